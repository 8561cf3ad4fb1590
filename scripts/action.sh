#!/usr/bin/env bash
# What the GitHub Action does (action.yml): installs Redis and the harness of this version, and
# tests the adapter COMMAND, or runs the command REHEARSE. Reports are in redlatch-harness/.
set -efuo pipefail # -f: a pattern in ARGS is for keys, not for files
here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

if [ -n "${COMMAND:-}" ] && [ -z "${REHEARSE:-}" ]; then
    mode=live command=$COMMAND ARGS=${ARGS:---smoke}
elif [ -n "${REHEARSE:-}" ] && [ -z "${COMMAND:-}" ]; then
    mode=rehearse command=$REHEARSE
else
    echo "::error::set either the input 'command' (an adapter) or 'rehearse' (your tests)"
    exit 2
fi
flags=(--out redlatch-harness --junit redlatch-harness/junit.xml)
while read -r pattern; do [ -z "$pattern" ] || flags+=("--lock=$pattern"); done <<<"${LOCK:-}"
[ -z "${BASELINE:-}" ] || flags+=(--baseline "$BASELINE")
[ -z "${GITHUB_STEP_SUMMARY:-}" ] || flags+=(--summary "$GITHUB_STEP_SUMMARY")

"$here/scripts/action-install.sh"

# shellcheck disable=SC2086 # both are lists of words
exec "$RUNNER_TEMP/redlatch-action/bin/redlatch-harness" "$mode" ${ARGS:-} ${EXTRA_ARGS:-} "${flags[@]}" -- bash -eo pipefail -c "$command"
