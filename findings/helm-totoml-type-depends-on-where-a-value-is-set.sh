#!/usr/bin/env bash
# Helm 4.2.0: `toToml` writes an integer from a values file as a float, and the same integer from --set as an integer.
# TOML tells the two apart, so a program that reads the rendered file accepts it or not depending on how its chart was
# called. `toJson` and `toYaml` write an integer in both cases.
#
# Remedy: write such keys by hand, with `int`.
#
# Output seen:
#   values file: shards = 64.0 {"shards":64} shards: 64
#   --set: shards = 64 {"shards":64} shards: 64
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
micromamba create --quiet --yes --prefix "$folder/tools" --channel conda-forge kubernetes-helm=4.2.0 >/dev/null

mkdir -p chart/templates
printf 'apiVersion: v2\nname: lab\nversion: 0.1.0\n' >chart/Chart.yaml
echo 'shards: 64' >chart/values.yaml
printf '# RESULT {{ toToml .Values | trim }} {{ toJson .Values }} {{ toYaml .Values }}\nkind: Example\n' >chart/templates/a.yaml
render() { tools/bin/helm template chart "$@" | sed -n 's/^# RESULT //p'; }
{
    echo "values file: $(render)"
    echo "--set: $(render --set shards=64)"
} | tee output
diff - output <<'END'
values file: shards = 64.0 {"shards":64} shards: 64
--set: shards = 64 {"shards":64} shards: 64
END
