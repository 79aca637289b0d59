#!/usr/bin/env bash
# Apache Flink for development and tests: SQL on a cluster in one process, with the Kafka connector.
#
#   deploy/dev/flink.sh install     download it once, outside the clone; needs a JDK 25 and Maven
#   deploy/dev/flink.sh run FILE    run the statements of a file, and print the first column of its queries
set -euo pipefail

version="2.3.0"
connector_version="5.0.0-2.2"
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
jars="$tools/flink-$version-kafka-$connector_version"

fail() { echo "$*" >&2; exit 1; }

dependency() {
    echo "<dependency><groupId>org.apache.flink</groupId><artifactId>flink-$1</artifactId><version>$2</version></dependency>"
}

install() {
    if [[ -d "$jars" ]]; then
        echo "present: $jars"
        return
    fi
    command -v javac >/dev/null || fail "Java is missing: install a JDK of version 25 or later"
    command -v mvn >/dev/null || fail "Maven is missing: install it"
    mkdir -p "$tools"
    # Download to a temporary folder and rename at the end, so that an interrupted download is not used.
    fetching="$(mktemp -d "$tools/fetching.XXXXXX")"
    trap 'rm -rf "$fetching"' EXIT
    {
        echo "<project><modelVersion>4.0.0</modelVersion>"
        echo "<groupId>atoll.dev</groupId><artifactId>flink</artifactId><version>1</version><dependencies>"
        for module in clients connector-base json table-api-java-bridge table-planner-loader table-runtime; do
            dependency "$module" "$version"
        done
        dependency connector-kafka "$connector_version"
        echo "</dependencies></project>"
    } >"$fetching/pom.xml"
    (cd "$fetching" && mvn -q -B dependency:copy-dependencies -DoutputDirectory="$fetching/jars")
    mv "$fetching/jars" "$jars"
    echo "installed: $jars"
}

case "${1:-} $#" in
"install 1") install ;;
"run 2")
    [[ -d "$jars" ]] || fail "Flink is not installed: run deploy/dev/flink.sh install"
    exec java -Xmx1g -XX:+UseSerialGC -XX:TieredStopAtLevel=1 --add-opens=java.base/java.util=ALL-UNNAMED \
        -cp "$jars/*" "$(dirname "$0")/RunFlinkSql.java" "$2"
    ;;
*)
    sed -n '2,5s/^# \{0,1\}//p' "$0"
    exit 2
    ;;
esac
