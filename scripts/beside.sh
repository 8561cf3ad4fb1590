#!/usr/bin/env bash
# beside.sh JUST RECIPES OTHERS: runs recipes that mostly wait for servers, and lets others use the
# processors meanwhile. Runs all of them even if one fails, and prints the time of each.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

just=$1 recipes=$2 others=$3
logs=$(mktemp -d)

# each RECIPES [COMMAND…]: runs them in turn, by the command if there is one
each() {
    local names=$1 name began result
    shift
    for name in $names; do
        began=$SECONDS result=passed
        "$@" "$just" "$name" || result=FAILED
        echo "$name: $result after $((SECONDS - began)) s" >>"$logs/results"
    done
}

# Servers and tests must get a processor at once.
if chrt --idle 0 true 2>/dev/null; then lowly=(chrt --idle 0); else lowly=(nice -n 19); fi

# With job control, the others are a process group, which ends when this does.
set -m
each "$others" "${lowly[@]}" >"$logs/others" 2>&1 </dev/null &
set +m
trap 'kill -- "-$!" 2>/dev/null || true; rm -rf "$logs"' EXIT
each "$recipes"
wait "$!"
cat "$logs/others" "$logs/results"
! grep -q FAILED "$logs/results"
