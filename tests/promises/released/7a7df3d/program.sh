# Readers share the lock.
redlatch run --shared --keep-nodes database -- redlatch run -s database -- sh -c 'echo "backing up with fence $REDLATCH_FENCE"'
redlatch run --close daemon -- sh -c 'echo "starting with fence $REDLATCH_FENCE"'

redlatch acquire --ttl 1m deploy >/dev/null
redlatch revoke --foreign deploy

# This client shares a node with the others, and never a lock.
REDLATCH_NODES=${REDLATCH_NODES%%,*} redlatch run --accept-other-nodes cache -- true
