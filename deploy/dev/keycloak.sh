#!/usr/bin/env bash
# Keycloak for the tests of single sign-on. Needs Java 25 or later, and Maven.
#
#   deploy/dev/keycloak.sh install             download and prepare it once, outside the clone
#   deploy/dev/keycloak.sh start HOST PORT     serve until killed, with a database in memory
#
# The administrator is `admin`, with the password `admin`.
set -euo pipefail

version=26.7.3
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
folder="$tools/keycloak-$version"

install() {
    if [[ -d "$folder" ]]; then
        echo "present: $folder"
        return
    fi
    mkdir -p "$tools"
    fetching="$(mktemp -d "$tools/fetching.XXXXXX")"
    trap 'rm -rf "$fetching"' EXIT
    cd "$fetching"
    mvn -q -B dependency:copy "-Dartifact=org.keycloak:keycloak-quarkus-dist:$version:tar.gz" -DoutputDirectory=.
    tar -xzf ./*.tar.gz
    # Otherwise each start would spend a minute on this.
    "keycloak-$version/bin/kc.sh" build --db dev-mem >build.log || { cat build.log >&2; exit 1; }
    mv "keycloak-$version" "$folder"
    echo "installed: $folder"
}

start() {
    [[ -d "$folder" ]] || { echo "Keycloak is not installed: run deploy/dev/keycloak.sh install" >&2; exit 1; }
    export KC_BOOTSTRAP_ADMIN_USERNAME=admin KC_BOOTSTRAP_ADMIN_PASSWORD=admin
    export JAVA_OPTS_KC_HEAP="-Xmx512m" JAVA_OPTS_APPEND="-XX:TieredStopAtLevel=1"
    exec "$folder/bin/kc.sh" start --optimized --cache local --http-enabled true \
        --http-host "$1" --http-port "$2" --hostname "http://$1:$2"
}

case "${1:-} $#" in
"install 1") install ;;
"start 3") start "$2" "$3" ;;
*) sed -n '2,7s/^# \{0,1\}//p' "$0" && exit 2 ;;
esac
