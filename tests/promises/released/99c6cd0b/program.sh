redlatch run --key-prefix lock: nightly-report -- sh -c 'echo "writing with fence $REDLATCH_FENCE"'
redlatch run --key-prefix lock: --once 10m --max-hold 6h nightly-report@2026-12-24 -- true
redlatch run --key-prefix lock: --once 10m --wait 0 nightly-report@2026-12-24 -- false
redlatch run --key-prefix lock: --limit 3 exports -- sh -c 'echo "exporting with fence $REDLATCH_FENCE"'
