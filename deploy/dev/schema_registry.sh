#!/usr/bin/env bash
# A schema registry for development and tests: Apicurio, which stores its schemas in memory.
#
#   deploy/dev/schema_registry.sh install       download it once, outside the clone; needs Java 25 and Maven
#   deploy/dev/schema_registry.sh path          print its folder
#   deploy/dev/schema_registry.sh start PORT    serve until killed. The interface that Atoll and Confluent's
#                                               clients use is http://127.0.0.1:PORT/apis/ccompat/v6
set -euo pipefail

version="2.3.1.Final"
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
folder="$tools/apicurio-registry-$version"

case "${1:-}" in
install)
    if [[ -d "$folder" ]]; then
        echo "present: $folder"
        exit 0
    fi
    command -v java >/dev/null || { echo "Java is missing: install a JDK or JRE of version 25 or later" >&2; exit 1; }
    command -v mvn >/dev/null || { echo "Maven is missing: install it" >&2; exit 1; }
    mkdir -p "$tools"
    # Unpack in a temporary folder and rename at the end, so that an interrupted download is not used.
    fetching="$(mktemp -d "$tools/fetching.XXXXXX")"
    trap 'rm -rf "$fetching"' EXIT
    (cd "$fetching" && mvn -q -B dependency:copy -DoutputDirectory="$fetching" \
        -Dartifact="io.apicurio:apicurio-registry-app:$version:tar.gz:all")
    mkdir "$fetching/registry"
    tar -xzf "$fetching"/*.tar.gz -C "$fetching/registry"
    mv "$fetching/registry" "$folder"
    echo "installed: $folder"
    ;;
path)
    echo "$folder"
    ;;
start)
    [[ $# -eq 2 ]] || { echo "usage: schema_registry.sh start PORT" >&2; exit 2; }
    [[ -d "$folder" ]] || { echo "the schema registry is not installed: run deploy/dev/schema_registry.sh install" >&2; exit 1; }
    export QUARKUS_HTTP_HOST=127.0.0.1 QUARKUS_HTTP_PORT="$2"
    exec java -Xmx300m -XX:TieredStopAtLevel=1 -jar "$folder/apicurio-registry-app-$version-runner.jar"
    ;;
*)
    sed -n '2,7s/^# \{0,1\}//p' "$0"
    exit 2
    ;;
esac
