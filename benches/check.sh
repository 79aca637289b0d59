#!/usr/bin/env bash
# Runs the Python benchmarks briefly, to check that they still work. Their figures mean nothing here.
# ATOLL_BINARY names the server.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source benches/python-environment.sh

"$venv/bin/python" benches/history.py "$ATOLL_BINARY" --smoke
PYTHONPATH="$PYTHONPATH:$PWD/clients/python/tests" "$venv/bin/python" benches/history_access.py --changes 2000 --rounds 1
"$venv/bin/python" benches/events.py write "$ATOLL_BINARY" --events 20000
"$venv/bin/python" benches/events.py build "$ATOLL_BINARY" --events 1000000 --memory 512MiB
for benchmark in single ids memory; do
    "$venv/bin/python" benches/event_costs.py "$benchmark" "$ATOLL_BINARY" --events 1000
done
"$venv/bin/python" benches/derived_fields.py "$ATOLL_BINARY" --events 5000 --loaded 5000 --lookups 5
"$venv/bin/python" benches/warehouse.py "$ATOLL_BINARY" --events 200000 --rows 2000
deploy/dev/kafka.sh install
for benchmark in local regions; do
    "$venv/bin/python" benches/event_delays.py "$benchmark" "$ATOLL_BINARY" --seconds 1
done
"$venv/bin/python" benches/training.py "$ATOLL_BINARY" --events 20000
"$venv/bin/python" benches/computed.py "$ATOLL_BINARY" --rounds 1
"$venv/bin/python" benches/cold_rows.py "$ATOLL_BINARY" --rows 50000 --rate 5 --rounds 1 --seconds 4
for benchmark in cpu catalog cluster latency monitoring other-work; do
    "$venv/bin/python" benches/ranker.py "$benchmark" "$ATOLL_BINARY" --rounds 1 --requests 5 \
        --seconds 1 --events 20000 --articles 20000 --nodes 3 --rates 5 --plot "$venv/latency.svg"
done
ROUNDS=1 "$venv/bin/python" clients/feast-atoll/benchmark.py
