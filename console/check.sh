#!/usr/bin/env bash
# Checks the console: the vendored files, and the pages in a real browser against real clusters. Needs Python, npm and
# Chromium. ATOLL_BINARY names the server, and ATOLL_BROWSER the browser; default: atoll and chromium on the PATH.
#
#   check.sh [lint | test [ARGUMENT...]]     default: both. `test --full` adds the long tests, which need Go and Kafka.
#                                            `test --screenshots=FOLDER` saves each page in both themes and widths.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

if [[ "${1:-lint}" == lint ]]; then
    (cd "$here/vendor" && sha256sum --check --quiet SHA256SUMS)
fi

version=4.14.1
export ATOLL_AXE="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}/axe-core-$version/node_modules/axe-core/axe.min.js"
if [[ "${1:-test}" == test && ! -f "$ATOLL_AXE" ]]; then
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "${ATOLL_AXE%/node_modules/*}" "axe-core@$version"
fi

ATOLL_PACKAGE=../console/browser-tests exec "$here/../clients/python/check.sh" "$@"
