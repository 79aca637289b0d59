#!/usr/bin/env bash
# Keycloak 26.7.3: if a client requires PKCE, as is advised for logins in a browser, Keycloak also demands it in the
# device flow. RFC 8628 has no such parameter, so a request as the standard describes it is refused.
#
# Remedy: send code_challenge with the device request, and code_verifier with each poll.
#
# Output seen:
#   as in RFC 8628: Missing parameter: code_challenge_method
#   with a challenge: got a device code
set -euo pipefail
folder="$(mktemp -d)"
cd "$folder"
trap 'kill "${server:-}" 2>/dev/null && wait; rm -rf "$folder"' EXIT

mvn -q -B dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz -DoutputDirectory=. >/dev/null
tar -xzf ./*.tar.gz --strip-components 1
mkdir -p data/import
cat >data/import/lab-realm.json <<'JSON'
{"realm": "lab", "enabled": true, "clients": [{"clientId": "terminal", "publicClient": true, "attributes": {
  "oauth2.device.authorization.grant.enabled": "true", "pkce.code.challenge.method": "S256"}}]}
JSON
port="$(python3 -c 'import socket; s = socket.create_server(("127.0.0.1", 0)); print(s.getsockname()[1])')"
bin/kc.sh start-dev --http-host 127.0.0.1 --http-port "$port" --import-realm >log 2>&1 &
server=$!
realm="http://127.0.0.1:$port/realms/lab"
for _ in $(seq 600); do curl --noproxy '*' -sf "$realm" >/dev/null && break || sleep 1; done

ask() {
    curl --noproxy '*' -s "$realm/protocol/openid-connect/auth/device" -d client_id=terminal "$@" | python3 -c '
import json, sys
answer = json.load(sys.stdin)
print("got a device code" if "device_code" in answer else answer["error_description"])'
}
{
    echo "as in RFC 8628: $(ask)"
    echo "with a challenge: $(ask -d code_challenge_method=S256 -d "code_challenge=$(printf 'a%.0s' {1..43})")"
} | tee output
diff - output <<'END'
as in RFC 8628: Missing parameter: code_challenge_method
with a challenge: got a device code
END
