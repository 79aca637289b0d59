#!/usr/bin/env bash
# The earlier releases of Atoll, from which the upgrade tests start. Each has a folder in migrate/tests/releases.
#
#   deploy/dev/previous-release.sh install VERSION    build it once, outside the clone; takes as long as a first build
#   deploy/dev/previous-release.sh path VERSION       print the path of its binary
set -euo pipefail

usage() { sed -n '2,5s/^# \{0,1\}//p' "$0" && exit 2; }

commit_file="$(dirname "${BASH_SOURCE[0]}")/../../migrate/tests/releases/${2:-}/commit"
[[ -f "$commit_file" ]] || usage
commit="$(cat "$commit_file")"
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
program="$tools/atoll-${commit:0:12}"

install() {
    if [[ -x "$program" ]]; then
        echo "present: $program"
        return
    fi
    cd "$(dirname "${BASH_SOURCE[0]}")/../.."
    git cat-file -e "$commit" 2>/dev/null || git fetch --quiet --depth 1 origin "$commit"
    mkdir -p "$tools"
    building="$(mktemp -d "$tools/building.XXXXXX")"
    trap 'rm -rf "$building"' EXIT
    git archive "$commit" | tar -x -C "$building"
    (cd "$building" && CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 cargo build --locked --quiet --package cli)
    mv "$building/target/debug/atoll" "$program"
    echo "installed: $program"
}

case "$1" in
install) install ;;
path) echo "$program" ;;
*) usage ;;
esac
