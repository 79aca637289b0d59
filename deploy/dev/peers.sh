#!/usr/bin/env bash
# The programs that `benches scale` compares Atoll with: Kvrocks, Valkey and fio. Installs them if necessary, outside
# the clone and with micromamba, and prints their folder.
#
#   PATH="$(deploy/dev/peers.sh):$PATH"
set -euo pipefail

packages=(kvrocks=2.14.0 valkey-server=9.1.0 fio=3.41)
folder="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}/peers-$(printf %s "${packages[*]}" | cksum | cut -d' ' -f1)"

if [[ ! -x "$folder/bin/fio" ]]; then
    command -v micromamba >/dev/null || { echo "micromamba is missing: see https://mamba.readthedocs.io" >&2; exit 1; }
    echo "installing ${packages[*]} in $folder" >&2
    rm -rf "$folder"
    micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "${packages[@]}" >&2
fi
echo "$folder/bin"
