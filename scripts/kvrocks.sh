#!/usr/bin/env bash
# Puts Apache Kvrocks of conda-forge at target/servers/kvrocks/kvrocks-server.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

place=$root/target/servers/kvrocks
if [ -x "$place/kvrocks-server" ]; then exit 0; fi
micromamba create -qy -p "$place/files" -c conda-forge kvrocks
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
