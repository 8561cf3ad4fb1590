redlatch run --node-timeout 5s --keep-nodes outer -- redlatch run --node-timeout 5s inner -- sh -c 'echo "writing with fence $REDLATCH_FENCE"'
