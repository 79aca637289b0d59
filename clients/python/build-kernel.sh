#!/usr/bin/env bash
# Builds the Rust kernel and puts it among the client's sources, so that Python can run the client from the tree.
#
#   build-kernel.sh [dev | release]   default: dev
#
# The build has its own folder in ATOLL_DEV_DIR, or in target/dev, so that it does not wait for other Cargo commands.
set -euo pipefail
profile="${1:-dev}"
cd "$(dirname "${BASH_SOURCE[0]}")"
target="${ATOLL_DEV_DIR:-$PWD/../../target/dev}/kernel"
module=src/atoll/_kernel.abi3.so

cargo build --quiet --locked --package python-kernel --profile "$profile" --target-dir "$target"
library="$target/${profile/dev/debug}/libatoll_kernel.so"
if ! cmp --silent "$library" "$module"; then
    # Another suite may import the module at any time, so it must never be half written.
    cp "$library" "$module.$$.so"
    mv "$module.$$.so" "$module"
fi
