#!/usr/bin/env bash
# The previous release of Atoll, from which the upgrade test starts.
#
#   deploy/dev/previous-release.sh install    build it once, outside the clone; takes as long as a first build
#   deploy/dev/previous-release.sh path       print the path of its binary
set -euo pipefail

# Release 0.2.0. The tests of the conversion need exactly this release, so keep it for them when the
# upgrade test moves on to a later one.
commit=e3d5b881c4a35bcab38a7ca801d1aba731bc4882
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

case "$*" in
install) install ;;
path) echo "$program" ;;
*) sed -n '2,5s/^# \{0,1\}//p' "$0" && exit 2 ;;
esac
