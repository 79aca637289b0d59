"""A real Keycloak with the realms `shop` and `other`, set up as docs/how-to/security.md says."""

import json
import os
import signal
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from clusters import ROOT, find_ports, wait_for

# For a browser, this is another site than the console at 127.0.0.1.
HOST = "127.0.0.2"
PASSWORD = "a-password-of-a-test"
AUDIENCE = {
    "name": "audience",
    "protocol": "openid-connect",
    "protocolMapper": "oidc-audience-mapper",
    "config": {"included.client.audience": "atoll", "access.token.claim": "true"},
}


def describe_realm(name: str) -> Any:
    def person(name: str, *roles: str) -> Any:
        profile = {"email": f"{name}@example.com", "firstName": name, "lastName": name, "enabled": True}
        credentials = [{"type": "password", "value": PASSWORD}]
        return {"username": name, "credentials": credentials, "clientRoles": {"atoll": roles}, **profile}

    def program(name: str, **more: Any) -> Any:
        return {"clientId": name, "secret": PASSWORD, "serviceAccountsEnabled": True, **more}

    def account(client: str) -> Any:
        user = {"username": f"service-account-{client}", "enabled": True, "serviceAccountClientId": client}
        return user | {"clientRoles": {"atoll": ["ml"]}}

    attributes = {"pkce.code.challenge.method": "S256", "oauth2.device.authorization.grant.enabled": "true"}
    atoll = {
        "clientId": "atoll",
        "publicClient": True,
        "attributes": attributes,
        "protocolMappers": [AUDIENCE],
    }
    brief = program("brief", attributes={"access.token.lifespan": "1"})
    return {
        "realm": name,
        "enabled": True,
        "oauth2DevicePollingInterval": 1,
        "clients": [atoll, program("job"), program("mail"), brief],
        "roles": {"client": {"atoll": [{"name": "ml"}, {"name": "sre"}]}},
        "users": [person("ada", "sre"), person("bob", "ml"), person("eve"), account("job"), account("brief")],
    }


class Keycloak:
    def __init__(self, port: int, process: subprocess.Popen[bytes]) -> None:
        self.url, self.process = f"http://{HOST}:{port}", process
        self.issuer = f"{self.url}/realms/shop"

    def _send(self, request: urllib.request.Request) -> Any:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=120) as response:
            return json.loads(response.read() or "null")

    def _request_token(self, realm: str, **form: str) -> str:
        url, body = f"{self.url}/realms/{realm}/protocol/openid-connect/token", urllib.parse.urlencode(form)
        return self._send(urllib.request.Request(url, body.encode()))["access_token"]

    def get_admin_token(self) -> str:
        login = {"username": "admin", "password": "admin"}
        return self._request_token("master", grant_type="password", client_id="admin-cli", **login)

    def get_token(self, client: str, realm: str = "shop") -> str:
        return self._request_token(
            realm, grant_type="client_credentials", client_id=client, client_secret=PASSWORD
        )

    def administer(self, method: str, path: str, body: Any = None) -> Any:
        headers = {"authorization": f"Bearer {self.get_admin_token()}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        return self._send(
            urllib.request.Request(f"{self.url}/admin/realms{path}", data, headers, method=method)
        )

    def update_client(self, **changes: Any) -> None:
        (client,) = self.administer("GET", "/shop/clients?clientId=atoll")
        attributes = client["attributes"] | changes.pop("attributes", {})
        self.administer("PUT", f"/shop/clients/{client['id']}", client | changes | {"attributes": attributes})

    @contextmanager
    def frozen(self) -> Iterator[None]:
        os.killpg(self.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.killpg(self.process.pid, signal.SIGCONT)


@contextmanager
def start_keycloak(folder: Path) -> Iterator[Keycloak]:
    port, log = find_ports(1), folder / "keycloak.log"
    with log.open("wb") as output:
        command = [ROOT / "deploy/dev/keycloak.sh", "start", HOST, str(port)]
        process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)
    keycloak = Keycloak(port, process)

    def has_started() -> bool:
        assert process.poll() is None, log.read_text()
        with suppress(OSError):
            return bool(keycloak.get_admin_token())
        return False

    try:
        wait_for("Keycloak", has_started)
        for realm in "shop", "other":
            keycloak.administer("POST", "", describe_realm(realm))
        yield keycloak
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
