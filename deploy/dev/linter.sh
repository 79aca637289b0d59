#!/usr/bin/env bash
# Runs a linter in its pinned version, and installs it first if necessary, outside the clone.
#
#   deploy/dev/linter.sh typos|lychee|cargo-deny|actionlint [ARGUMENT...]
#
# With micromamba it is downloaded. Otherwise it is built, which takes minutes, and actionlint needs Go.
set -euo pipefail

name="${1:-}"
case "$name" in
    typos) version=1.47.0 crate=typos-cli ;;
    lychee) version=0.23.0 crate=lychee ;;
    cargo-deny) version=0.19.0 crate=cargo-deny ;;
    actionlint) version=1.7.12 ;;
    *) sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
folder="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}/$name-$version"

if [[ ! -x "$folder/bin/$name" ]]; then
    echo "installing $name $version in $folder" >&2
    rm -rf "$folder"
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "$name=$version" >&2
    elif [[ "$name" == actionlint ]]; then
        GOBIN="$folder/bin" go install "github.com/rhysd/actionlint/cmd/actionlint@v$version"
    else
        (cd / && cargo install --locked --root "$folder" "$crate@$version")
    fi
fi
exec "$folder/bin/$name" "${@:2}"
