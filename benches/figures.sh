#!/usr/bin/env bash
# Measures the figures of docs/performance.md in one run, prints them, and redraws that page's plot.
# Run it on an idle machine. Besides the build tools, it needs Python, micromamba, a JDK and Maven.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

cargo build --locked --release --package cli --package benches --bins
programs="${CARGO_TARGET_DIR:-$PWD/target}/release"
export ATOLL_BINARY="$programs/atoll"
source benches/python-environment.sh
deploy/dev/kafka.sh install

run() {
    printf '\n## %s\n\n' "$*"
    case "$1" in
    *.py) "$venv/bin/python" "$@" ;;
    *) "$programs/benches" "$@" ;;
    esac
}

run report
run scale
run windows
run flink
run aggregates
run benches/ranker.py cpu "$ATOLL_BINARY"
run benches/ranker.py cluster "$ATOLL_BINARY"
run benches/ranker.py latency "$ATOLL_BINARY" --plot docs/images/ranker-latency.svg
run benches/events.py write "$ATOLL_BINARY"
run benches/events.py build "$ATOLL_BINARY" --events 10000000
run benches/event_costs.py single "$ATOLL_BINARY"
run benches/event_costs.py ids "$ATOLL_BINARY"
run benches/event_costs.py memory "$ATOLL_BINARY"
run benches/derived_fields.py "$ATOLL_BINARY"
run benches/warehouse.py "$ATOLL_BINARY"
run benches/event_delays.py local "$ATOLL_BINARY"
run benches/event_delays.py regions "$ATOLL_BINARY"
run benches/history.py "$ATOLL_BINARY" query
run benches/training.py "$ATOLL_BINARY"
run clients/feast-atoll/benchmark.py
