# Passes once the Service answers over TLS, accepts the token, and reports all copies of all shards.
for attempt in $(seq 30); do
    status="$(atoll status --output json)"
    if echo "$status" | grep -q '"shards_without_primary":0' && echo "$status" | grep -q '"shards_under_replicated":0'; then
        exec atoll status
    fi
    sleep 2
done
atoll status
exit 1
