#!/usr/bin/env bash
# Checks the Feast online store as ../python/check.sh checks the client, with the same arguments.
# Its ports differ from those of the client's tests, which can run at the same time.
export ATOLL_TEST_PORT="$((${ATOLL_TEST_PORT:-27000} + 400))"
ATOLL_PACKAGE=feast-atoll exec "$(dirname "${BASH_SOURCE[0]}")/../python/check.sh" "$@"
