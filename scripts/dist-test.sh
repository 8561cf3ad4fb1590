#!/usr/bin/env bash
# Builds a release for this machine as the workflow does, and uses it: in a container that has
# nothing else, and as the GitHub Action does.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

profile=${1:-release}
case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
scripts/dist.sh "$(uname -m)-unknown-linux-musl" "$profile"
# A message that only this feature has.
if grep -aq 'waits in a busy loop' "target/$(uname -m)-unknown-linux-musl/$profile/redlatch"; then
    say "dist-test: the command is built with clock-faults"
    exit 1
fi

place=$(mktemp -d)
chmod 755 "$place"
trap 'kill "$(cat "$place/pid")" 2>/dev/null; docker image rm --force redlatch-dist-test >/dev/null; rm -rf "$place"' EXIT

# A lock, in the image. Its node is a socket in a folder, so that no network is needed.
redis-server --port 0 --unixsocket "$place/socket" --unixsocketperm 777 --save '' --daemonize yes --pidfile "$place/pid" >/dev/null
cp /etc/ssl/certs/ca-certificates.crt target/dist/
docker build --quiet --build-arg "TARGETARCH=$arch" --tag redlatch-dist-test --file scripts/Dockerfile target/dist
docker run --rm --network none --volume "$place:/nodes" --env REDLATCH_NODES=redis+unix:///nodes/socket redlatch-dist-test \
    run report -- /redlatch --version

mkdir "$place/project"
cd "$place/project"
REDLATCH_DOWNLOAD_URL=file://$root/target/dist RUNNER_TEMP=$place \
    COMMAND="'$tools/python/bin/python' '$root/harness/adapters/plain/adapter.py'" ARGS='--scenario calm --seed 1' \
    "$root/scripts/action.sh"
[ -s redlatch-harness/junit.xml ] || { say "dist-test: the action has written no report"; exit 1; }

echo 'calm: command fails' >known.txt
# shellcheck disable=SC2016 # the action's shell expands it
REDLATCH_DOWNLOAD_URL=file://$root/target/dist RUNNER_TEMP=$place GITHUB_STEP_SUMMARY=summary.md BASELINE=known.txt \
    REHEARSE='redis-cli -u "${REDLATCH_NODES%%,*}" ping && false' ARGS='--scenario calm' "$root/scripts/action.sh"
grep -q '^| calm | skipped |' summary.md || { say "dist-test: the action has written no summary"; exit 1; }
