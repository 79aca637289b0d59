#!/bin/sh
# Creates the cluster of deploy/compose.yaml, and writes a join token for each other node. Can be run again.
#
#   setup.sh PEER GATEWAY DATA_DIR JOIN_DIR    the first three belong to eu-1; JOIN_DIR receives the tokens
set -eu
umask 077

peer="$1" gateway="$2" first_token="$3/secrets/first-admin-token" join_dir="$4"
cluster="$(dirname "$0")/cluster.toml"

for node in eu-2 eu-3; do
    [ -s "$join_dir/$node" ] && continue
    until [ -s "$first_token" ]; do
        # The other nodes start only when this script has ended.
        atoll init --config "$cluster" --at "$peer" --ignore-silent-seeds || true
        [ -s "$first_token" ] || sleep 1
    done
    ATOLL_TOKEN="$(cat "$first_token")"
    export ATOLL_TOKEN
    until atoll --gateway "http://$gateway" token create --role join --quiet > "$join_dir/$node.new"; do sleep 1; done
    mv "$join_dir/$node.new" "$join_dir/$node"
done
