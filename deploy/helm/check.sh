#!/usr/bin/env bash
# Checks the Helm chart. Needs Python and micromamba. ATOLL_BINARY names the server; default: atoll on the PATH.
#
#   check.sh [lint | test [ARGUMENT...]]     default: both. `test --full` also runs the chart on a real control plane,
#                                            which needs root, iproute2, OpenSSL and the S3 server of deploy/dev.
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"

if [[ "${1:-test}" == test ]]; then
    folder="$("$here/../dev/kubernetes.sh" helm)"
    export ATOLL_HELM="$folder/helm"
fi
if [[ " $* " == *" --full "* ]]; then
    folder="$("$here/../dev/kubernetes.sh" control-plane)"
    export ATOLL_CONTROL_PLANE="$folder"
fi

ATOLL_PACKAGE=../deploy/helm/chart-tests exec "$here/../../clients/python/check.sh" "$@"
