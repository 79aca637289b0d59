#!/usr/bin/env bash
# Runs an empty PostgreSQL server for development and tests, until it is killed. Then its data is removed.
# Needs PostgreSQL's programs, such as those of Debian's package postgresql.
#
#   deploy/dev/postgres.sh PORT
#
# The server listens only on this machine and asks for no password: postgresql://postgres@127.0.0.1:PORT/postgres
set -euo pipefail
[[ $# -eq 1 && "$1" =~ ^[0-9]+$ ]] || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 2; }

# Debian keeps the server's programs off the PATH.
for folder in /usr/lib/postgresql/*/bin; do PATH="$folder:$PATH"; done
command -v initdb >/dev/null || { echo "PostgreSQL is missing: install the package postgresql" >&2; exit 1; }

data="$(mktemp -d)"
trap 'kill -INT "${server:-}" 2>/dev/null && wait; rm -rf "$data"' EXIT
cd "$data"
as_user=()
# PostgreSQL refuses to run as root.
if [[ $EUID -eq 0 ]]; then
    chown nobody .
    as_user=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
fi
"${as_user[@]}" initdb --pgdata . --username postgres --auth trust --encoding UTF8 --no-locale --no-sync >/dev/null
"${as_user[@]}" postgres -D . -h 127.0.0.1 -p "$1" -k "" -F &
server=$!
wait "$server"
