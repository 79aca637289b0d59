#!/usr/bin/env bash
# Checks the Feast online store as ../python/check.sh checks the client, with the same arguments.
ATOLL_PACKAGE=feast-atoll exec "$(dirname "${BASH_SOURCE[0]}")/../python/check.sh" "$@"
