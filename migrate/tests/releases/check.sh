#!/usr/bin/env bash
# Opens the data of all earlier releases with the program in ATOLL_BINARY; default: atoll on the PATH. Needs Python, Java
# and Maven.
#
#   check.sh [lint | test [ARGUMENT...]]     default: both. `test -m long` runs the tests that take long.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

if [[ "${1:-test}" == test ]]; then
    "$here/../../../deploy/dev/kafka.sh" install >&2
fi

# The workers of pytest use the ports from 9,500 to 9,950, which no other suite needs.
export ATOLL_TEST_PORT="${ATOLL_TEST_PORT:-9000}"
# Without a program, the tests must fail instead of being skipped.
CI=true ATOLL_FOLDER="$here" exec "$here/../../../clients/python/check.sh" "$@"
