"""Stand-ins for the clouds: Azurite with several accounts, and a proxy that lets S3 imitate Google."""

from __future__ import annotations

import base64
import hashlib
import hmac
import http.client
import json
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from secure_server import CREDENTIALS, run_object_store, run_store_script
from server import find_port, wait_for

AZURE_VERSION = "2023-11-03"


def azure_key(account: str) -> str:
    return base64.b64encode(f"the key of {account}".encode()).decode()


def _sign_for_azure(account: str, text: str) -> str:
    signature = hmac.digest(base64.b64decode(azure_key(account)), text.encode(), "sha256")
    return base64.b64encode(signature).decode()


def create_sas_token(account: str) -> str:
    """A token for all blobs of an account. Unlike a key, it cannot sign URLs."""
    fields = {"sp": "rwdlac", "ss": "b", "srt": "sco", "se": "2100-01-01T00:00:00Z", "sv": "2019-12-12"}
    lines = [account, fields["sp"], fields["ss"], fields["srt"], "", fields["se"], "", "", fields["sv"], ""]
    return urlencode(fields | {"sig": _sign_for_azure(account, "\n".join(lines))})


def _create_container(endpoint: str, account: str) -> bool:
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": AZURE_VERSION}
    # The empty lines are the values of optional headers.
    lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items())]
    lines += [f"/{account}/{account}/history", "restype:container"]
    signature = _sign_for_azure(account, "\n".join(lines))
    headers["authorization"] = f"SharedKey {account}:{signature}"
    with suppress(ConnectionError), closing(http.client.HTTPConnection(urlsplit(endpoint).netloc)) as server:
        server.request("PUT", f"/{account}/history?restype=container", headers=headers)
        assert server.getresponse().status == 201
        return True
    return False


@contextmanager
def run_azure(folder: Path, accounts: list[str]) -> Iterator[str]:
    """Gives each account the container `history`, and yields the address of the server."""
    keys = ";".join(f"{account}:{azure_key(account)}" for account in accounts)
    with run_store_script(folder, "azure", AZURITE_ACCOUNTS=keys) as endpoint:
        for account in accounts:
            wait_for("the container", lambda account=account: _create_container(endpoint, account))
        yield endpoint


def _sign_for_s3(method: str, host: str, path: str, query: str) -> dict[str, str]:
    """Returns the headers of AWS's signature version 4."""
    time = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    headers = {"host": host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": time}
    names = ";".join(headers)
    lines = [f"{name}:{value}" for name, value in headers.items()]
    request = "\n".join([method, path, query, *lines, "", names, "UNSIGNED-PAYLOAD"])
    scope = f"{time[:8]}/{CREDENTIALS['AWS_REGION']}/s3/aws4_request"
    text = "\n".join(["AWS4-HMAC-SHA256", time, scope, hashlib.sha256(request.encode()).hexdigest()])
    key = f"AWS4{CREDENTIALS['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in *scope.split("/"), text:
        key = hmac.digest(key, part.encode(), "sha256")
    credential = f"{CREDENTIALS['AWS_ACCESS_KEY_ID']}/{scope}"
    signature = f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={key.hex()}"
    return headers | {"authorization": signature}


class _GoogleProxy(BaseHTTPRequestHandler):
    """Google's XML API differs from S3 mainly in its signatures and conditions. This checks no signature."""

    protocol_version = "HTTP/1.1"
    s3_host: str

    def forward(self) -> None:
        url = urlsplit(self.path)
        path = quote(unquote(url.path))
        fields = sorted(parse_qsl(url.query, keep_blank_values=True))
        query = urlencode([it for it in fields if not it[0].lower().startswith("x-goog-")], quote_via=quote)
        headers = _sign_for_s3(self.command, self.s3_host, path, query)
        headers |= {name: self.headers[name] for name in ("range", "if-match") if name in self.headers}
        if self.headers["x-goog-if-generation-match"] == "0":
            headers["if-none-match"] = "*"
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        with closing(http.client.HTTPConnection(self.s3_host)) as server:
            server.request(self.command, f"{path}?{query}", body, headers)
            response = server.getresponse()
            content = response.read()
        self.send_response_only(response.status)
        for name in "etag", "last-modified", "content-range":
            if name in response.headers:
                self.send_header(name, response.headers[name])
        self.send_header("content-length", response.getheader("content-length", str(len(content))))
        self.end_headers()
        self.wfile.write(content)

    def __getattr__(self, name: str) -> object:
        """The base class calls `do_GET`, `do_PUT` and so on."""
        if name.startswith("do_"):
            return self.forward
        raise AttributeError(name)


@contextmanager
def run_google(folder: Path) -> Iterator[dict[str, str]]:
    """Serves the bucket `history`, and yields the environment with which a process reaches it."""
    # With a private key, the library signs its tokens and URLs itself, and does not call Google.
    key = subprocess.check_output(["openssl", "genpkey", "-quiet", "-algorithm", "RSA"], text=True)
    account = {"type": "service_account", "client_email": "a@example.com", "private_key_id": "1"}
    key_file = folder.with_suffix(".json")
    key_file.write_text(json.dumps(account | {"private_key": key}))
    with run_object_store(folder, "s3") as endpoint:
        handler = type("Handler", (_GoogleProxy,), {"s3_host": urlsplit(endpoint).netloc})
        with ThreadingHTTPServer(("127.0.0.1", find_port(1)), handler) as proxy:
            threading.Thread(target=proxy.serve_forever).start()
            try:
                base_url = f"http://127.0.0.1:{proxy.server_port}"
                yield {
                    "GOOGLE_APPLICATION_CREDENTIALS": str(key_file),
                    "GOOGLE_BASE_URL": base_url,
                    # Bulk deletes belong to Google's JSON API, which has no counterpart in S3.
                    "GOOGLE_DISABLE_BULK_DELETE": "true",
                }
            finally:
                proxy.shutdown()
