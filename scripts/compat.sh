#!/usr/bin/env bash
# Runs the native driver against every server that the package registries have, and prints what
# works on which. Older and other servers than the tests need are put below target/servers first;
# one that cannot be had is said so, and the table is made of the others.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

servers="$root/target/servers"

# debian PLACE REDIS VALKEY SUITES: the newest of these suites, if they are at least that new
debian() {
    SERVERS_PLACE="$servers/$1" SERVERS_REDIS=$2 SERVERS_VALKEY=$3 SERVERS_SUITES=$4 scripts/newer-servers.sh redis valkey
}

kvrocks() {
    local place=$servers/kvrocks conda
    if [ -x "$place/kvrocks-server" ]; then return; fi
    # GitHub's runners have only conda.
    conda=$(command -v micromamba || command -v conda) || return
    "$conda" create -qy -p "$place/files" --override-channels -c conda-forge kvrocks || return
    # The tests start servers with the options of Redis, of which it knows few.
    cat >"$place/kvrocks-server" <<'EOF'
#!/usr/bin/env bash
known=(--workers 1)
while [ $# -gt 0 ]; do
    case $1 in --bind | --port | --dir | --unixsocket) known+=("$1" "$2") ;; esac
    shift
done
exec "${0%/*}/files/bin/kvrocks" "${known[@]}"
EOF
    chmod 755 "$place/kvrocks-server"
}

scripts/oldest-server.sh || say "compat: without Redis 6.2, whose package cannot be had"
debian backports 7.0 8.0 "bookworm bookworm-backports" || say "compat: without the servers of bookworm"
debian trixie 8.0 8.1 trixie || say "compat: without the servers of trixie"
scripts/newer-servers.sh redis valkey || say "compat: without the newest servers"
kvrocks || say "compat: without Kvrocks, which needs micromamba or conda"
cargo test --locked --quiet --workspace --all-features --test compat -- --include-ignored --nocapture
