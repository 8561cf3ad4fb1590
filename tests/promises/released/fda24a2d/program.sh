redlatch run -n "${REDLATCH_NODES%%,*}?ssl=off" --key-prefix lock: nightly-report -- sh -c 'echo "writing with fence $REDLATCH_FENCE"'
