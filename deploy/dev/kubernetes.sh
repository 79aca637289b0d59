#!/usr/bin/env bash
# Helm and the control plane of Kubernetes, for the tests of the chart. Installs one of them if necessary, outside the
# clone and with micromamba, and prints the folder of its programs.
#
#   deploy/dev/kubernetes.sh helm|control-plane
set -euo pipefail

helm=4.2.0
kubernetes=1.34.3
case "$*" in
helm) name="helm-$helm" packages=("kubernetes-helm=$helm") last=helm ;;
control-plane)
    name="kubernetes-$kubernetes" last=kube-apiserver
    packages=("kubernetes-server=$kubernetes" "kubernetes-client=$kubernetes" etcd)
    ;;
*) sed -n '2,5s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
folder="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}/$name"

if [[ ! -x "$folder/bin/$last" ]]; then
    command -v micromamba >/dev/null || { echo "micromamba is missing: see https://mamba.readthedocs.io" >&2; exit 1; }
    echo "installing $name in $folder" >&2
    rm -rf "$folder"
    micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "${packages[@]}" >&2
fi
echo "$folder/bin"
