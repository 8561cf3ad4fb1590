redlatch run --key-prefix lock: --node-timeout 5s nightly-report -- sh -c 'echo "writing with fence $REDLATCH_FENCE"'
