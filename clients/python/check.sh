#!/usr/bin/env bash
# Checks the Python client: formatting, types, and tests against a real server. Needs Rust, Python 3.14 with
# venv, and a package index. ATOLL_BINARY names the server; default: atoll on the PATH. ATOLL_DEV_DIR overrides the
# folder of the virtual environment, target/dev. ATOLL_PACKAGE is the path from clients/ to another package that uses it.
# ATOLL_FOLDER is a folder of other tests, which are checked in the environment of the client.
#
#   check.sh [lint | test [ARGUMENT...]]   default: both
#   check.sh test-quick                    the client's tests except the slow ones; needs neither Java nor large downloads
#   check.sh test-all | test-full          then runs the slow tests too, or the slow and the long ones
set -euo pipefail
command="${1:-both}"
case "$command" in
both | lint | test | test-all | test-full) extras=test,check ;;
test-quick) extras=test ;;
*) sed -n '2,9s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
client="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
package="${ATOLL_PACKAGE:-python}"
here="$(dirname "$client")/$package"
folder="${ATOLL_DEV_DIR:-$client/../../target/dev}"
mkdir -p "$folder"
folder="$(cd "$folder" && pwd)"
venv="$folder/client-$(basename "$package")"

# Several suites share this environment, and they can start at the same time.
exec {lock}>"$venv.lock"
flock "$lock"
# A change of the dependencies makes a new environment.
wanted="$(sed -n '/^\[project\]/,/^\[tool\./p' "$here/pyproject.toml" "$client/pyproject.toml" | git hash-object --stdin)"
if [[ "$(cat "$venv/dependencies" 2>/dev/null)" != "$wanted" ]]; then
    command -v python3 >/dev/null || { echo "python3 is missing: install Python 3.14 or later" >&2; exit 1; }
    rm -rf "$venv"
    python3 -m venv "$venv"
    echo "$wanted" >"$venv/dependencies"
fi
if [[ ! -e "$venv/installed-$extras" ]]; then
    requirements=("$here[$extras]")
    [[ "$here" == "$client" ]] || requirements+=("$client")
    # Most modules are never imported, so Python compiles each one only when it is first used.
    # The installed kernel is never used, so it needs no optimization.
    CARGO_TARGET_DIR="$folder/kernel" MATURIN_PEP517_ARGS="--profile dev" \
        "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile "${requirements[@]}"
    touch "$venv/installed-$extras"
fi
exec {lock}>&-
[[ "$command" == lint ]] || ATOLL_DEV_DIR="$folder" "$client/build-kernel.sh"

cd "${ATOLL_FOLDER:-$here}"
# The sources precede the installed packages, which may be older. No cache is written to the tree.
export PYTHONPATH="$here/src:$client/src" PYTHONPYCACHEPREFIX="$venv/bytecode" RUFF_NO_CACHE=true
unset PYTHONDONTWRITEBYTECODE
if [[ "$command" =~ ^(both|lint)$ ]]; then
    "$venv/bin/ruff" format --check .
    "$venv/bin/ruff" check .
    # Tests need no type annotations, and some packages consist only of tests.
    [[ ! -d src ]] || "$venv/bin/pyright" --pythonpath "$venv/bin/python"
fi

pytest=("$venv/bin/pytest" -q -rfEs -p no:cacheprovider --durations=5 --override-ini=tmp_path_retention_policy=failed)
quick=("${pytest[@]}" -m "not slow and not long" --ignore=tests/test_{spark,models,span_export}.py)
status=0
case "$command" in
both | test) "${pytest[@]}" "${@:2}" || status=$? ;;
test-quick | test-all | test-full) "${quick[@]}" "${@:2}" || status=$? ;;
esac
case "$command" in
test-all) "${pytest[@]}" -m "slow and not long" || status=$? ;;
test-full) "${pytest[@]}" -m "slow or long" || status=$? ;;
esac
exit "$status"
