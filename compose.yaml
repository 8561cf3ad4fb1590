# Five Redis servers to try Redlatch with, configured as docs/nodes.md asks:
#
#     docker compose up --detach --wait
#     export REDLATCH_NODES=redis://localhost:7101,redis://localhost:7102,redis://localhost:7103,redis://localhost:7104,redis://localhost:7105
#
# In production, run each on a machine of its own.
name: redlatch

x-node: &node
  image: redis:8
  command: redis-server --appendonly yes --appendfsync always --maxmemory-policy noeviction
  healthcheck:
    test: redis-cli ping
    interval: 1s

services:
  node-1: { <<: *node, ports: ["127.0.0.1:7101:6379"], volumes: ["node-1:/data"] }
  node-2: { <<: *node, ports: ["127.0.0.1:7102:6379"], volumes: ["node-2:/data"] }
  node-3: { <<: *node, ports: ["127.0.0.1:7103:6379"], volumes: ["node-3:/data"] }
  node-4: { <<: *node, ports: ["127.0.0.1:7104:6379"], volumes: ["node-4:/data"] }
  node-5: { <<: *node, ports: ["127.0.0.1:7105:6379"], volumes: ["node-5:/data"] }

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
