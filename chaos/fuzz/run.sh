#!/usr/bin/env bash
# Fuzzes Atoll's decoders of foreign input and stored files. Needs a nightly toolchain and cargo-fuzz.
#
#   chaos/fuzz/run.sh [SECONDS [TARGET...]]
#
# Each target runs for SECONDS (60), from the valid files of the tests. An input that fails is saved in
# artifacts/. The fuzzer also stops at panics that `proto::panic_guard` would catch in a node.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
root=../..
seconds="${1:-60}"
targets=("${@:2}")
fuzz() { cargo +nightly fuzz "$1" --fuzz-dir . "${@:2}"; }
[[ ${#targets[@]} -gt 0 ]] || mapfile -t targets < <(fuzz list)

for target in $(fuzz list); do mkdir -p "corpus/$target"; done
cp "$root"/raft/tests/golden/*-commands-* corpus/raft_command/
cp "$root"/raft/tests/golden/{log,snapshot}-* corpus/raft_file/
bodies="$root/gateway/tests/api/corpus"
cp "$bodies"/*.pb corpus/grpc_message/
number=0
for name in lookup write delete feast-get feast-push feast-write; do
    { printf %d $((number++)); cat "$bodies/$name.json"; } >"corpus/json_body/$name"
done
cat >corpus/computed_feature/functions <<'END'
if(a and not b in (1, -2) or f = 'x', ln(abs(c)) / exp(-d), pow(floor(e), sqrt(.5)))
coalesce(x0, null, least(dot(q, r), cosine(q, s)), distance_km(b, c, d, e)) is not null
seconds(h, now()) * greatest(hour(h), weekday(element(p, c))) <= median(l) - length(o)
count_of(m, e) + position(i, g in o) + overlap(j, k) != value_at(n, k, request:f)
END
cp "$root"/examples/shop/*.yaml corpus/definition_file/
cp "$root"/proto/tests/golden/link-* corpus/link_record/
cp "$root"/proto/tests/golden/{entry,record}-* corpus/log_entry/
cp "$root"/store/tests/golden/* corpus/store_file/
number=0
while read -r value; do
    base64 --decode <<<"$value" >"corpus/topic_record/recorded-$((++number))"
done < <(sed -n 's/.*"value": *"\([A-Za-z0-9+/=]*\)".*/\1/p' "$root"/node/ingest/tests/records/*.jsonl)
# The first recorded value is Avro after a zero byte and four bytes of its schema's id.
{ cat "$root/node/ingest/tests/records/click.avsc"; printf '\0'; tail -c +6 corpus/topic_record/recorded-1; } \
    >corpus/avro_schema/click

for target in "${targets[@]}"; do
    # The decoders have no unsafe code, so a sanitizer would only slow them down.
    fuzz run --sanitizer none --debug-assertions "$target" -- -max_total_time="$seconds" -timeout=10
done
