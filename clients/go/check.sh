#!/usr/bin/env bash
# Checks the Go client: formatting, vet, and tests against a real server. Needs Go and a module proxy. ATOLL_BINARY
# names the server; default: atoll on the PATH.
#
#   check.sh [lint | test [ARGUMENT...]]     default: both
set -euo pipefail
[[ "${1:-test}" =~ ^(lint|test)$ ]] || { echo "usage: $0 [lint | test [ARGUMENT...]]" >&2; exit 2; }
cd "$(dirname "${BASH_SOURCE[0]}")"
command -v go >/dev/null || { echo "Go is missing: install it from https://go.dev/dl" >&2; exit 1; }

if [[ "${1:-lint}" == lint ]]; then
    ./generate.sh check
    unformatted="$(gofmt -l .)"
    [[ -z "$unformatted" ]] || { echo "run gofmt -w clients/go: $unformatted" >&2; exit 1; }
    go vet ./...
fi
if [[ "${1:-test}" == test ]]; then
    go test -count=1 "${@:2}" ./...
fi
