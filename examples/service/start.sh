#!/usr/bin/env bash
# start.sh [PROGRAM]: starts three Redis servers, PostgreSQL and three replicas of the service (or
# of PROGRAM), until Ctrl-C. The replicas listen on the ports from PORT (8081) on.
set -euo pipefail
[ $# -eq 0 ] || set -- "$(realpath "$1")"
cd "$(dirname "${BASH_SOURCE[0]}")"
port=${PORT:-8081}

program=${1:-../../target/debug/redlatch-example-service}
[ $# -gt 0 ] || cargo build --locked --target-dir ../../target

folder=$(mktemp -d)
# Those that are paused end when they go on.
trap 'set +e; exec 2>/dev/null; kill $(jobs -p); kill -CONT $(jobs -p); wait; rm -rf "$folder"' EXIT
trap 'exit 130' INT TERM

nodes=()
for node in 1 2 3; do
    redis-server --port 0 --unixsocket "$folder/redis-$node" --save '' >"$folder/redis-$node.log" &
    echo "process $! is Redis server $node"
    nodes+=("redis+unix://$folder/redis-$node")
done
./postgres.sh "$folder" 2>"$folder/postgres.log" &
until pg_isready --quiet --host "$folder"; do
    kill -0 $! || { cat "$folder/postgres.log"; exit 1; }
    sleep 0.1
done

export REDLATCH_NODES DATABASE_URL="host=$folder user=postgres" REPORT_EVERY=${REPORT_EVERY:-60}
REDLATCH_NODES=$(IFS=,; echo "${nodes[*]}")
for replica in 0 1 2; do
    LISTEN=127.0.0.1:$((port > 0 ? port + replica : 0)) "$program" &
done
wait
