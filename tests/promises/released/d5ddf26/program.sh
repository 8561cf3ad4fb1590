# The second host finds that the job is done.
redlatch run --once 10m report -- sh -c 'echo "reporting with fence $REDLATCH_FENCE"'
code=0
redlatch run --once 10m --exit-if-done 3 --exit-if-running 4 report -- false || code=$?
[ "$code" = 3 ]

redlatch run --wait-for-daemons deploy -- true
