#!/usr/bin/env bash
# Checks the Java client: the compiler's warnings, and tests against real servers. Needs a JDK 25, Maven and a Maven
# repository. The tests also need openssl, and Python with venv and a package index. ATOLL_BINARY names the server;
# default: atoll on the PATH. ATOLL_DEV_DIR overrides the folder of the virtual environment, target/dev.
#
#   check.sh [lint | test [ARGUMENT...]]     default: test, which includes lint
set -euo pipefail
[[ "${1:-test}" =~ ^(lint|test)$ ]] || { echo "usage: $0 [lint | test [ARGUMENT...]]" >&2; exit 2; }
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
command -v javac >/dev/null || { echo "javac is missing: install a JDK of Java 25 or later" >&2; exit 1; }
command -v mvn >/dev/null || { echo "Maven is missing: install it" >&2; exit 1; }
maven=(mvn --batch-mode --no-transfer-progress --file "$here/pom.xml")
export MAVEN_OPTS="${MAVEN_OPTS:--XX:TieredStopAtLevel=1}"

if [[ "${1:-test}" == lint ]]; then
    exec "${maven[@]}" --quiet test-compile
fi

# One test compares a matrix with that of the Python client. The Python client's own tests can run at the same time,
# so this test has a virtual environment of its own.
python_client="$(dirname "$here")/python"
folder="${ATOLL_DEV_DIR:-$here/../../target/dev}"
mkdir -p "$folder"
venv="$(cd "$folder" && pwd)/client-java"
wanted="$(git hash-object "$python_client/pyproject.toml")"
if [[ "$(cat "$venv/installed" 2>/dev/null)" != "$wanted" ]]; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --only-deps "$python_client"
    echo "$wanted" >"$venv/installed"
fi
# Lookups need no kernel, so the client runs from its sources.
export ATOLL_PYTHON="$venv/bin/python" PYTHONPATH="$python_client/src" PYTHONPYCACHEPREFIX="$venv/bytecode"
"${maven[@]}" test "${@:2}"
