"""A server that requires tokens, and object stores whose credentials only that server has."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from server import LISTENERS, find_binary, find_port, wait_for, wait_until_ready

import atoll

STORE_SCRIPT = Path(__file__).parents[3] / "deploy" / "dev" / "object-store.sh"
CERTIFICATE_SCRIPT = Path(__file__).parent / "create-client-certificate.sh"
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "tester",
    "AWS_SECRET_ACCESS_KEY": "a-secret-of-a-test",
    "AWS_REGION": "us-east-1",
}
# SeaweedFS has four services with two ports each.
STORE_PORTS = 8


@dataclass(frozen=True)
class SecureServer:
    address: str
    admin_token: str
    folder: Path
    store_endpoint: str | None

    def run(self, *arguments: str) -> str:
        """Runs the `atoll` command as the administrator."""
        variables = os.environ | {"ATOLL_GATEWAY": self.address, "ATOLL_TOKEN": self.admin_token}
        return subprocess.check_output([find_binary(), *arguments], env=variables, text=True)

    def create_token(self, project: str, role: str = "reader") -> str:
        return self.run("token", "create", "--role", role, "--project", project).strip()

    def connect(self, project: str, token: str | None = None) -> atoll.Client:
        return atoll.Client(self.address, project=project, token=token or self.admin_token)


@contextmanager
def _run_with_credentials(
    log: Path, *command: str | Path, **variables: str
) -> Iterator[subprocess.Popen[bytes]]:
    with (
        log.open("wb") as output,
        subprocess.Popen(
            command, env=os.environ | CREDENTIALS | variables, stdout=output, stderr=output
        ) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def _succeeds(*command: str | Path) -> bool:
    return subprocess.run(command, capture_output=True).returncode == 0


@contextmanager
def run_store_script(folder: Path, kind: str, **variables: str) -> Iterator[str]:
    """Starts an object store, and yields its endpoint at once."""
    if not Path(subprocess.check_output([STORE_SCRIPT, "path", kind], text=True).strip()).exists():
        (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(f"run {STORE_SCRIPT} install {kind}")
    (folder / "history").mkdir(parents=True)
    port = find_port(STORE_PORTS)
    endpoint = f"http://127.0.0.1:{port}"
    command = STORE_SCRIPT, "start", kind, str(port), folder
    with _run_with_credentials(folder.with_suffix(".log"), *command, **variables):
        yield endpoint


@contextmanager
def run_object_store(folder: Path, kind: str, region: str = "us-east-1") -> Iterator[str]:
    """Runs "s3" or "seaweedfs" with the bucket `history`, and yields its endpoint."""
    account = f"{CREDENTIALS['AWS_ACCESS_KEY_ID']}:{CREDENTIALS['AWS_SECRET_ACCESS_KEY']}"
    put = ["curl", "--fail", "--noproxy", "*", "--request", "PUT", "--data", "1", "--user", account]
    put += ["--aws-sigv4", f"aws:amz:{region}:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
    with run_store_script(folder, kind, AWS_REGION=region) as endpoint:
        wait_for("the bucket", lambda: _succeeds(*put, f"{endpoint}/history/first"))
        yield endpoint


@contextmanager
def run_mutual_tls_server(folder: Path) -> Iterator[dict[str, Any]]:
    """Runs a node that requires client certificates, and yields the arguments with which to connect."""
    subprocess.run([CERTIFICATE_SCRIPT, folder], check=True, capture_output=True)
    with _start_node(folder, "folder", [f'tls.client_ca_file = "{folder}/client-ca.pem"']) as (_, port, _):
        secrets = folder / "data" / "secrets"
        wait_for("the admin token", lambda: any(secrets.glob("*admin*token*")))
        wait_for("the CA certificate", (secrets / "authority.pem").exists)
        yield {
            "address": f"https://127.0.0.1:{port}",
            "token_file": str(next(secrets.glob("*admin*token*"))),
            "ca_file": str(secrets / "authority.pem"),
            "client_certificate_file": str(folder / "client.pem"),
            "client_key_file": str(folder / "client.key"),
        }


@contextmanager
def run_secure_server(folder: Path, store: str, url_lifetime: str = "5m") -> Iterator[SecureServer]:
    """Runs one node whose history is in `folder / "objects"`. `store` is "folder", "s3" or "seaweedfs"."""
    with _start_node(folder, store, [f'history.url_lifetime = "{url_lifetime}"']) as (
        process,
        port,
        endpoint,
    ):
        wait_until_ready(process, port)
        [token_file] = (folder / "data").rglob("*admin*token*")
        yield SecureServer(f"127.0.0.1:{port}", token_file.read_text().strip(), folder, endpoint)


@contextmanager
def _start_node(
    folder: Path, store: str, settings: list[str]
) -> Iterator[tuple[subprocess.Popen[bytes], int, str | None]]:
    """Starts a secure cluster of one node, and yields its process, gRPC port and object store endpoint."""
    with ExitStack() as cleanup:
        cluster = [
            "[cluster]",
            'name = "lab"',
            "shards = 4",
            "secure = true",
            "[[region]]",
            'name = "eu"',
            "copies = 1",
        ]
        endpoint = None
        if store == "folder":
            cluster.append(f'object_store.url = "{(folder / "objects").as_uri()}"')
        else:
            endpoint = cleanup.enter_context(run_object_store(folder / "objects", store))
            cluster += ['object_store.url = "s3://history"', f'object_store.endpoint = "{endpoint}"']
        (folder / "cluster.toml").write_text("\n".join(cluster))
        port = find_port(len(LISTENERS))
        addresses = {listener: f"127.0.0.1:{number}" for number, listener in enumerate(LISTENERS, port)}
        node = ['node.name = "eu-0"', 'node.region = "eu"', f'node.data_dir = "{folder}/data"']
        node += [f'cluster.seeds = ["{addresses["peer"]}"]', *settings]
        node += [f'listen.{listener} = "{address}"' for listener, address in addresses.items()]
        (folder / "node.toml").write_text("\n".join(node))

        serve = [find_binary(), "serve", "--config", folder / "node.toml"]
        process = cleanup.enter_context(_run_with_credentials(folder / "node.log", *serve))
        init = [find_binary(), "init", "--at", addresses["peer"], "--config", folder / "cluster.toml"]
        wait_for("the cluster", lambda: _succeeds(*init))
        yield process, port, endpoint
