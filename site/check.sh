#!/usr/bin/env bash
# Builds, tests or serves the documentation site. It needs Node.js 26 or later, and the tests also need Chromium.
#
#   check.sh build    builds the site into target/site, and fails on a dead link or a page that no index lists
#   check.sh test     builds the site and tests it in a browser; ATOLL_SCREENSHOTS names a folder for screenshots
#   check.sh serve    serves the site on this machine, and reloads a page when you save it
set -euo pipefail
[[ "${1:-}" =~ ^(build|test|serve)$ ]] || { sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2; }
cd "$(dirname "${BASH_SOURCE[0]}")"

node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' ||
    { echo "The site needs Node.js 26 or later: install it, and run this command again" >&2; exit 1; }

wanted="$(git hash-object package-lock.json)"
if [[ "$(cat node_modules/.installed 2>/dev/null)" != "$wanted" ]]; then
    npm ci --prefer-offline --loglevel=error
    echo "$wanted" >node_modules/.installed
fi

if [[ "$1" == serve ]]; then
    exec node_modules/.bin/vitepress dev
fi
node_modules/.bin/vitepress build
if [[ "$1" == test ]]; then
    ATOLL_BROWSER="$(command -v "${ATOLL_BROWSER:-chromium}")" ||
        { echo "Chromium is missing: install it, or name it in ATOLL_BROWSER" >&2; exit 1; }
    export ATOLL_BROWSER
    node --test --test-reporter=spec site.test.js
fi
