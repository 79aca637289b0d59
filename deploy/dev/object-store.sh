#!/usr/bin/env bash
# Object stores for development and tests, which store their objects in a local folder. STORE is s3 (versitygw, needs
# Go), seaweedfs (S3 too, needs micromamba) or azure (Azurite, needs Node.js with npm).
#
#   deploy/dev/object-store.sh install STORE             install the server once, outside the clone
#   deploy/dev/object-store.sh path STORE                print the path of the server
#   deploy/dev/object-store.sh start STORE PORT FOLDER   serve FOLDER until killed
#
# `start` takes the credentials from the same variables as `atoll`: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or
# AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY. With s3, each folder in FOLDER is a bucket, and VGW_CERT
# and VGW_KEY (PEM files) turn on TLS. SeaweedFS also uses the next seven ports, and creates a bucket with its first object.
# s3 refuses requests for another region than AWS_REGION. AZURITE_ACCOUNTS=NAME:KEY;NAME:KEY gives azure several accounts.
set -euo pipefail

versitygw="v1.8.0"
seaweedfs="4.18"
azurite="3.38.0"
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"

fail() { echo "$*" >&2; exit 1; }

usage() {
    sed -n '2,12s/^# \{0,1\}//p' "$0"
    exit 2
}

install() {
    if [[ -x "$server" ]]; then
        echo "present: $server"
        return
    fi
    mkdir -p "$tools"
    # Install to a temporary folder and rename at the end, so that an interrupted installation is not used.
    building="$(mktemp -d "$tools/building.XXXXXX")"
    trap 'rm -rf "$building"' EXIT
    if [[ "$store" == s3 ]]; then
        command -v go >/dev/null || fail "Go is missing: install it from https://go.dev/dl"
        # Neither Debian nor conda-forge has a build of versitygw. Tests need it because it keeps objects as plain files.
        GOBIN="$building" go install -ldflags="-s -w" "github.com/versity/versitygw/cmd/versitygw@$versitygw"
        mv "$building/versitygw" "$server"
    elif [[ "$store" == seaweedfs ]]; then
        command -v micromamba >/dev/null || fail "micromamba is missing: install it, see https://mamba.readthedocs.io"
        micromamba create --yes --quiet --prefix "$building/packages" --channel conda-forge "seaweedfs=$seaweedfs"
        cp "$building/packages/bin/weed" "$building/weed"
        mv "$building/weed" "$server"
    else
        command -v npm >/dev/null || fail "npm is missing: install Node.js from https://nodejs.org"
        npm install --prefix "$building" --no-audit --no-fund --loglevel=error "azurite@$azurite"
        mv "$building" "$tools/azurite-$azurite"
    fi
    echo "installed: $server"
}

start() {
    [[ -x "$server" ]] || fail "the server is not installed: run deploy/dev/object-store.sh install $store"
    if [[ "$store" == s3 ]]; then
        exec "$server" --access "$AWS_ACCESS_KEY_ID" --secret "$AWS_SECRET_ACCESS_KEY" \
            --region "${AWS_REGION:-us-east-1}" --port "127.0.0.1:$1" posix "$2"
    fi
    if [[ "$store" == seaweedfs ]]; then
        exec "$server" server -dir="$2" -ip=127.0.0.1 -s3 -s3.port="$1" -s3.port.grpc=$(($1 + 1)) -s3.port.iceberg=0 \
            -master.port=$(($1 + 2)) -master.port.grpc=$(($1 + 3)) -master.volumeSizeLimitMB=100 \
            -volume.port=$(($1 + 4)) -volume.port.grpc=$(($1 + 5)) -volume.max=30 \
            -filer.port=$(($1 + 6)) -filer.port.grpc=$(($1 + 7)) \
            -filer.localSocket="$2/filer.socket" -s3.localSocket="$2/s3.socket"
    fi
    export AZURITE_ACCOUNTS="${AZURITE_ACCOUNTS:-$AZURE_STORAGE_ACCOUNT_NAME:$AZURE_STORAGE_ACCOUNT_KEY}"
    exec "$server" --blobHost 127.0.0.1 --blobPort "$1" --location "$2" --silent --disableTelemetry
}

store="${2:-}"
case "$store" in
s3) server="$tools/versitygw-$versitygw" ;;
seaweedfs) server="$tools/seaweedfs-$seaweedfs" ;;
azure) server="$tools/azurite-$azurite/node_modules/.bin/azurite-blob" ;;
*) usage ;;
esac
case "$1 $#" in
"install 2") install ;;
"path 2") echo "$server" ;;
"start 4") start "$3" "$4" ;;
*) usage ;;
esac
