redlatch run --wait 24h report -- sh -c 'echo "writing with fence $REDLATCH_FENCE"'
redlatch lead --key-prefix lock: scheduler -- sh -c 'echo "scheduling with fence $REDLATCH_FENCE"'
