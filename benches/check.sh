#!/usr/bin/env bash
# Runs the Python benchmarks briefly, to check that they still work. Their figures mean nothing here.
# ATOLL_BINARY names the server. ATOLL_DEV_DIR overrides the folder of the virtual environment, target/dev.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
venv="${ATOLL_DEV_DIR:-$PWD/target/dev}/benches"

# A change of the dependencies makes a new environment.
wanted="$(git hash-object benches/check.sh clients/python/pyproject.toml)"
if [[ "$(cat "$venv/installed" 2>/dev/null)" != "$wanted" ]]; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
        "./clients/python[history]" pandas "feast[duckdb,redis]==0.68.0" matplotlib msgpack pytest hopsworks==5.2.1
    echo "$wanted" >"$venv/installed"
fi

# The sources precede the installed client, which may be older. Nothing is written to the tree.
export PYTHONPATH="$PWD/clients/python/src:$PWD/clients/feast-atoll/src" PYTHONPYCACHEPREFIX="$venv/bytecode"
unset PYTHONDONTWRITEBYTECODE
"$venv/bin/python" benches/history.py "$ATOLL_BINARY" --smoke
PYTHONPATH="$PYTHONPATH:$PWD/clients/python/tests" "$venv/bin/python" benches/history_access.py --changes 2000 --rounds 1
"$venv/bin/python" benches/events.py write "$ATOLL_BINARY" --events 20000
"$venv/bin/python" benches/events.py build "$ATOLL_BINARY" --events 1000000 --memory 512MiB
"$venv/bin/python" benches/computed.py "$ATOLL_BINARY" --rounds 1
"$venv/bin/python" benches/cold_rows.py "$ATOLL_BINARY" --rows 50000 --rate 5 --rounds 1 --seconds 4
peers="$(deploy/dev/peers.sh)"
for benchmark in cpu catalog cluster latency monitoring other-work; do
    PATH="$peers:$PATH" "$venv/bin/python" benches/ranker.py "$benchmark" "$ATOLL_BINARY" --rounds 1 --requests 5 \
        --seconds 1 --events 20000 --articles 20000 --nodes 3 --rates 5 --plot "$venv/latency.svg"
done
ROUNDS=1 REDIS_SERVER="$peers/valkey-server" "$venv/bin/python" clients/feast-atoll/benchmark.py
