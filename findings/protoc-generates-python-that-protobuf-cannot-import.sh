#!/usr/bin/env bash
# grpcio-tools 1.86.1 with protobuf 7.37.1, Python 3.11: protoc compiles a message whose fields `unit_price` and
# `unitPrice` have the same name in JSON, with a warning. It does so in proto2, and in an edition with
# `json_format = LEGACY_BEST_EFFORT`, the feature that exists to allow this. But the module that it generates raises
# TypeError on import with the default runtime, upb. The runtime in pure Python imports it.
#
# Remedy: give one of the fields another `json_name`.
#
# Output seen:
#   proto2, upb: TypeError: Couldn't build proto file into descriptor pool: duplicate json_name (unitPrice)
#   proto2, python: imported
#   edition, upb: TypeError: Couldn't build proto file into descriptor pool: duplicate json_name (unitPrice)
#   edition, python: imported
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check grpcio-tools==1.86.1 protobuf==7.37.1

cat >proto2.proto <<'PROTO'
syntax = "proto2";
message Offer { optional int32 unit_price = 1; optional int32 unitPrice = 2; }
PROTO
cat >edition.proto <<'PROTO'
edition = "2023";
option features.json_format = LEGACY_BEST_EFFORT;
message Offer { int32 unit_price = 1; int32 unitPrice = 2; }
PROTO

failed=0
for schema in proto2 edition; do
    venv/bin/python -m grpc_tools.protoc -I. --python_out=. "$schema.proto" 2>/dev/null
    for runtime in upb python; do
        result="$(PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="$runtime" \
            venv/bin/python -c "import ${schema}_pb2; print('imported')" 2>&1 | tail -n 1)" || true
        echo "$schema, $runtime: $result"
        expected="imported"
        [[ "$runtime" == python ]] || expected="TypeError: *duplicate json_name (unitPrice)"
        # shellcheck disable=SC2053
        [[ "$result" == $expected ]] || failed=1
    done
done
exit "$failed"
