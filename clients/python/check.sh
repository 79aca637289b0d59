#!/usr/bin/env bash
# Checks the Python client: formatting, types, and tests against a real server. Needs Python 3.10 or later with
# venv, and a package index. ATOLL_BINARY names the server; default: atoll on the PATH. ATOLL_DEV_DIR overrides the
# folder of the virtual environment, target/dev. ATOLL_PACKAGE is the path from clients/ to another package that uses it.
#
#   check.sh [lint | test [ARGUMENT...]]     default: both
set -euo pipefail
[[ "${1:-test}" =~ ^(lint|test)$ ]] || { echo "usage: $0 [lint | test [ARGUMENT...]]" >&2; exit 2; }
client="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
package="${ATOLL_PACKAGE:-python}"
here="$(dirname "$client")/$package"
folder="${ATOLL_DEV_DIR:-$client/../../target/dev}"
mkdir -p "$folder"
venv="$(cd "$folder" && pwd)/client-$(basename "$package")"

# A change of the dependencies makes a new environment.
wanted="$(git hash-object "$here/pyproject.toml" "$client/pyproject.toml")"
if [[ "$(cat "$venv/installed" 2>/dev/null)" != "$wanted" ]]; then
    command -v python3 >/dev/null || { echo "python3 is missing: install Python 3.10 or later" >&2; exit 1; }
    rm -rf "$venv"
    python3 -m venv "$venv"
    requirements=("$here[test,check]")
    [[ "$here" == "$client" ]] || requirements+=("$client")
    "$venv/bin/pip" install --quiet --disable-pip-version-check "${requirements[@]}"
    echo "$wanted" >"$venv/installed"
fi

cd "$here"
# The sources precede the installed packages, which may be older.
export PYTHONPATH="$here/src:$client/src" PYTHONDONTWRITEBYTECODE=1 RUFF_NO_CACHE=true
if [[ "${1:-lint}" == lint ]]; then
    "$venv/bin/ruff" format --check .
    "$venv/bin/ruff" check .
    "$venv/bin/pyright" --pythonpath "$venv/bin/python"
fi
if [[ "${1:-test}" == test ]]; then
    "$venv/bin/pytest" -q -p no:cacheprovider "${@:2}"
fi
