redlatch run --once 10m nightly-report -- sh -c 'echo "writing the report with fence $REDLATCH_FENCE"'
redlatch lead scheduler -- sh -c 'echo "leading with fence $REDLATCH_FENCE"'
redlatch run --limit 3 exports -- sh -c 'echo "exporting with fence $REDLATCH_FENCE"'
