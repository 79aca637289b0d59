#!/usr/bin/env bash
# Checks the alert rules, the example scrape configuration and the dashboard.
#
#   deploy/observability/check.sh install        install promtool once, outside the clone; needs apt or Go
#   deploy/observability/check.sh path           print the path of promtool
#   deploy/observability/check.sh rules          check the syntax of all three, and run the unit tests of the alerts
#   deploy/observability/check.sh names SOURCE   check that every metric and error code in them exists; SOURCE is
#                                                the URL of a node's /metrics, or a saved copy of it
#
# For a secure cluster, `names` needs the token in ATOLL_TOKEN and the cluster's authority.pem in ATOLL_CA_FILE.
#
# Without promtool, `rules` prints `skipped:` with the reason; with CI=true it fails.
set -euo pipefail

tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
promtool="$tools/promtool"
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

fail() { echo "error: $*" >&2; exit 1; }

install() {
    if [[ -x "$promtool" ]]; then
        echo "present: $promtool"
        return
    fi
    mkdir -p "$tools"
    # Work in a temporary folder and rename at the end, so that an interrupted installation is not used.
    building="$(mktemp -d "$tools/building.XXXXXX")"
    trap 'rm -rf "$building"' EXIT
    # Newer distributions have moved promtool to a package of its own.
    unpack_debian_package promtool || unpack_debian_package prometheus || build_from_source
    mv "$building/usr/bin/promtool" "$promtool"
    echo "installed: $promtool"
}

# Unpacking needs no root, and does not start a Prometheus server as installing the package would.
unpack_debian_package() {
    (cd "$building" && apt-get download "$1" && dpkg-deb --extract "$1"_*.deb .) >/dev/null 2>&1 &&
        [[ -x "$building/usr/bin/promtool" ]]
}

build_from_source() {
    command -v go >/dev/null || fail "promtool needs a package or Go: run apt-get update, or install Go from https://go.dev/dl"
    echo "apt has no promtool, so it is built from source, which takes minutes"
    # `go install` rejects modules with `replace` directives, so promtool is built in the folder of the
    # downloaded module, with the versions of its own go.sum.
    local sources
    sources="$(cd "$building" && go mod download -json "github.com/prometheus/prometheus@v0.305.0" |
        sed -n 's/^[[:space:]]*"Dir": "\(.*\)",\{0,1\}$/\1/p')"
    (cd "$sources" && go build -mod=readonly -o "$building/usr/bin/promtool" ./cmd/promtool)
}

# Converts the dashboard's expressions to rules, so that promtool can check them.
dashboard_rules() {
    echo "groups: [{ name: dashboard, rules: ["
    sed -n 's/^ *"expr": "\(.*\)",\{0,1\}$/\1/p' "$here/dashboard.json" |
        sed -e 's/\\"/"/g' -e 's/\$__rate_interval/5m/g' |
        awk -v q="'" '{ printf "  { record: \"dashboard:panel:%d\", expr: %s%s%s },\n", NR, q, $0, q }'
    echo "] }]"
}

rules() {
    if [[ ! -x "$promtool" ]]; then
        local why="promtool is not installed: deploy/observability/check.sh install"
        [[ "${CI:-}" == "true" ]] && fail "$why"
        echo "skipped: $why"
        return
    fi
    cd "$here"
    "$promtool" check config --syntax-only prometheus.yml
    "$promtool" test rules rules_test.yml
    untested="$(comm -23 <(sed -n 's/^ *- alert: //p' rules.yml | sort -u) \
        <(sed -n 's/.*alertname="\([A-Za-z]*\)".*/\1/p' rules_test.yml | sort -u))"
    [[ -z "$untested" ]] || fail "alerts without a test in rules_test.yml: ${untested//$'\n'/, }"
    undescribed="$(sed -n 's/^ *- alert: //p' rules.yml |
        while read -r alert; do grep -q "\`$alert\`" ../../docs/how-to/monitoring.md || echo "$alert"; done)"
    [[ -z "$undescribed" ]] || fail "alerts without instructions in docs/how-to/monitoring.md: ${undescribed//$'\n'/, }"
    panels="$(mktemp)"
    trap 'rm -f "$panels"' EXIT
    dashboard_rules >"$panels"
    "$promtool" check rules "$panels" | sed 's/^  SUCCESS: \(.*\) rules found/dashboard: \1 expressions/;/^Checking/d;/^$/d'
    if command -v python3 >/dev/null; then
        python3 -m json.tool dashboard.json >/dev/null && echo "dashboard: JSON"
    else
        [[ "${CI:-}" == "true" ]] && fail "python3 is missing: install it, since it checks that the dashboard is valid JSON"
        echo "skipped: python3 is missing, so the dashboard was not checked as JSON"
    fi
}

# The names of all exported series. Metrics without samples are only known by their TYPE lines.
series_names() {
    sed -n -e 's/^\([a-z_0-9]*\)[{ ].*/\1/p' \
        -e 's/^# TYPE \([a-z_0-9]*\) counter/\1_total/p' -e 's/^# TYPE \([a-z_0-9]*\) gauge/\1/p' <<<"$1"
    sed -n 's/^# TYPE \([a-z_0-9]*\) histogram/\1/p' <<<"$1" |
        while read -r family; do printf '%s\n' "$family"_{bucket,sum,count}; done
}

names() {
    local text named known
    case "$1" in
    http://* | https://*)
        # The token is passed by standard input, since other users can see the arguments of a process.
        text="$(curl -fsS ${ATOLL_CA_FILE:+--cacert "$ATOLL_CA_FILE"} --config - "$1" \
            <<<"${ATOLL_TOKEN:+header = \"authorization: Bearer $ATOLL_TOKEN\"}")"
        ;;
    *) text="$(cat "$1")" ;;
    esac
    cd "$here"
    named="$(grep -ohE '\b(atoll|process)_[a-z_0-9]+' rules.yml rules_test.yml dashboard.json | sort -u)"
    known="$(series_names "$text" | sort -u)"
    missing="$(comm -23 <(echo "$named") <(echo "$known"))"
    [[ -z "$missing" ]] || fail "metrics that no node exports: ${missing//$'\n'/, }"
    codes="$(grep -ohE 'code=~?"[A-Z_|]+"' rules.yml | grep -oE '[A-Z_]{2,}' | sort -u)"
    unknown="$(comm -23 <(echo "$codes") <(grep -oE '"[A-Z_]+"' ../../proto/src/reason.rs | tr -d '"' | sort -u))"
    [[ -z "$unknown" ]] || fail "error codes that do not exist: ${unknown//$'\n'/, }"
    echo "exported: all $(wc -l <<<"$named") metrics; $(wc -l <<<"$codes") error codes exist"
    echo "not used here: $(comm -13 <(echo "$named") <(echo "$known") | tr '\n' ' ')"
}

case "${1:-}" in
install) install ;;
path) echo "$promtool" ;;
rules) rules ;;
names)
    [[ $# -eq 2 ]] || { echo "usage: check.sh names URL|FILE" >&2; exit 2; }
    names "$2"
    ;;
*)
    sed -n '2,12s/^# \{0,1\}//p' "$0"
    exit 2
    ;;
esac
