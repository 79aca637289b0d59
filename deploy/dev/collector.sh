#!/usr/bin/env bash
# An OpenTelemetry Collector for tests, which receives and exports OTLP. Needs Go.
#
#   deploy/dev/collector.sh install        build the collector once, outside the clone
#   deploy/dev/collector.sh start CONFIG   run it with this YAML file until killed
set -euo pipefail

# The collector's stable modules have another version than the rest of the same release.
version="v0.153.0"
stable_version="v1.59.0"
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
collector="$tools/otelcol-$version"

# Neither Debian nor conda-forge has a build of the collector, so this builds it from its own modules.
install() (
    [[ ! -x "$collector" ]] || exit 0
    command -v go >/dev/null || { echo "Go is missing: install it from https://go.dev/dl" >&2; exit 1; }
    mkdir -p "$tools"
    building="$(mktemp -d "$tools/building.XXXXXX")"
    trap 'rm -rf "$building"' EXIT
    cp "$(dirname "${BASH_SOURCE[0]}")/collector/main.go" "$building"
    cd "$building"
    go mod init collector
    go get go.opentelemetry.io/collector/{otelcol,service,receiver/otlpreceiver,exporter/otlphttpexporter}@"$version" \
        go.opentelemetry.io/collector/confmap{,/provider/fileprovider}@"$stable_version"
    go build -mod=mod -ldflags="-s -w" -o otelcol .
    mv otelcol "$collector"
)

case "${1:-}" in
install)
    install
    echo "present: $collector"
    ;;
start)
    install
    exec "$collector" --config "file:${2:?name the configuration file}"
    ;;
*)
    sed -n '2,5s/^# \{0,1\}//p' "$0"
    exit 2
    ;;
esac
