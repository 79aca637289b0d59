#!/usr/bin/env bash
# Runs a development tool in its pinned version, and installs it first if necessary, outside the clone.
#
#   deploy/dev/tool.sh cargo-nextest|typos|lychee|cargo-deny|actionlint [ARGUMENT...]
#
# With micromamba, the tool is downloaded. Otherwise it is built, which takes minutes, and actionlint needs Go.
# cargo-nextest, which everybody needs for the tests, is only built if its makers' binary cannot be downloaded either.
set -euo pipefail

name="${1:-}"
case "$name" in
    cargo-nextest) version=0.9.132 crate=cargo-nextest ;;
    typos) version=1.47.0 crate=typos-cli ;;
    lychee) version=0.23.0 crate=lychee ;;
    cargo-deny) version=0.19.0 crate=cargo-deny ;;
    actionlint) version=1.7.12 ;;
    *) sed -n '2,7s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
folder="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}/$name-$version"

download_nextest() {
    local platform
    case "$(uname -sm)" in
        "Linux x86_64") platform=linux ;;
        "Linux aarch64") platform=linux-arm ;;
        *) return 1 ;;
    esac
    mkdir -p "$folder/bin"
    curl --fail --silent --show-error --location --max-time 300 --output "$folder/download.tar.gz" \
        "https://get.nexte.st/$version/$platform" &&
        tar -xzf "$folder/download.tar.gz" -C "$folder/bin"
}

build_crate() {
    # The tool has little to do here, so optimizing it would take longer than it saves.
    (cd / && CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --root "$folder" "$crate@$version")
}

if [[ ! -x "$folder/bin/$name" ]]; then
    echo "installing $name $version in $folder" >&2
    rm -rf "$folder"
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "$name=$version" >&2
    elif [[ "$name" == actionlint ]]; then
        GOBIN="$folder/bin" go install "github.com/rhysd/actionlint/cmd/actionlint@v$version"
    elif [[ "$name" == cargo-nextest ]]; then
        download_nextest || build_crate
    else
        build_crate
    fi
fi
exec "$folder/bin/$name" "${@:2}"
