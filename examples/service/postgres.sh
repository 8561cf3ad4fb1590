#!/usr/bin/env bash
# postgres.sh FOLDER: runs a new PostgreSQL server with its data in FOLDER, where only a socket
# leads to it.
set -euo pipefail
cd "$1"

# Debian does not add the server to the PATH.
for bin in /usr/lib/postgresql/*/bin; do PATH=$PATH:$bin; done

set --
if [ "$(id -u)" = 0 ]; then # PostgreSQL refuses to run as root
    chown postgres .
    # Unlike `runuser`, this leaves no process in between that would get our signals.
    set -- setpriv --reuid postgres --regid postgres --clear-groups --pdeathsig keep
fi
"$@" initdb --pgdata data --username postgres --auth trust --locale C --encoding UTF8 --no-sync >initdb.log
exec "$@" postgres -D data -k "$PWD" -c listen_addresses= -c fsync=off
