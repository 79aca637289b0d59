"""A release of the chart, and a client that checks each row that the region acknowledges."""

import base64
import http.client
import itertools
import json
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from control_plane import KUBECTL
from kubelet import Kubelet
from programs import ATOLL, CHART, HELM, run, try_run, wait_for

DEFINITIONS = """
project: shop
entities: [{ name: customer, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: customer, features: [{ name: a, type: int64 }] }]
"""
ROWS_PER_WRITE = 20
KEYS_PER_LOOKUP = 500


class Release:
    """The release `atoll` in a namespace that admits only restricted pods."""

    def __init__(self, kubelet: Kubelet, namespace: str, values: dict[str, Any]) -> None:
        self.kubelet, self.namespace, self.values = kubelet, namespace, values
        self.host = f"atoll.{namespace}.svc"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        kubelet.plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})

    def helm(self, *arguments: object, text: str = "") -> str:
        return run(HELM, "--namespace", self.namespace, *arguments, text=text)

    def kubectl(self, *arguments: object) -> str:
        return run(KUBECTL, "--namespace", self.namespace, *arguments)

    def apply(self, *arguments: str) -> str:
        """Installs or upgrades the release with the present values, and returns its notes."""
        command = "upgrade", "--install", "atoll", CHART, "--values", "-", *arguments
        return self.helm(*command, text=json.dumps(self.values))

    def list(self, kind: str) -> dict[str, Any]:
        items = self.kubelet.plane.get(f"/api/v1/namespaces/{self.namespace}/{kind}")["items"]
        return {it["metadata"]["name"]: it for it in items}

    def read_secret(self, name: str = "atoll") -> dict[str, str]:
        data = self.list("secrets")[name].get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def read_log(self, pod: str) -> str:
        return (self.kubelet.folder / f"{self.namespace}.{pod}.log").read_text()

    def connect(self) -> None:
        """Takes the token and the authority, which all later calls use."""
        secret = self.read_secret()
        self.token, self.authority_file = secret["admin-token"], self.kubelet.folder / f"{self.namespace}.pem"
        self.authority_file.write_text(secret["authority.pem"])
        self.tls = ssl.create_default_context(cadata=secret["authority.pem"])

    def try_atoll(self, *arguments: object, token: str = "") -> subprocess.CompletedProcess[str]:
        connection = "--gateway", f"https://{self.host}:6570", "--ca-file", self.authority_file
        return try_run(ATOLL, *arguments, *connection, ATOLL_TOKEN=token or self.token)

    def atoll(self, *arguments: object) -> str:
        result = self.try_atoll(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def wait_until_settled(self) -> Any:
        """Returns the status once all pods are up to date and ready, and are the region's only members."""

        def check() -> Any:
            workloads = f"/apis/apps/v1/namespaces/{self.namespace}"
            wanted = 0
            for path in "statefulsets/atoll", "deployments/atoll-gateway":
                it = self.kubelet.plane.get(f"{workloads}/{path}")
                counts = {it["status"].get(key) for key in ("replicas", "updatedReplicas", "readyReplicas")}
                is_current = it["status"].get("observedGeneration") == it["metadata"]["generation"]
                if not is_current or counts != {it["spec"]["replicas"]}:
                    return None
                wanted += it["spec"]["replicas"]
            pods = {
                name: it for name, it in self.list("pods").items() if it["spec"]["restartPolicy"] == "Always"
            }
            if len(pods) != wanted or any("deletionTimestamp" in it["metadata"] for it in pods.values()):
                return None
            status = json.loads(self.try_atoll("status", "--output", "json").stdout or "{}")
            members = sorted(it["name"] for it in status.get("nodes", []))
            is_whole = (
                members == sorted(pods) and status["shards_under_replicated"] == 0 and not status["moves"]
            )
            return is_whole and all(it["reachable"] for it in status["nodes"]) and status

        return wait_for(f"the region in {self.namespace} to settle", check)

    def post(self, address: str, path: str, body: Any) -> Any:
        """Calls one pod by the name of the Service. Raises `OSError` unless that succeeds."""
        connection = http.client.HTTPConnection(self.host)
        try:
            plain = socket.create_connection((address, 6571), timeout=20)
            connection.sock = self.tls.wrap_socket(plain, server_hostname=self.host)
            request = json.dumps({"project": "shop", "deadline": "15s", **body})
            connection.request("POST", path, request, {"authorization": f"Bearer {self.token}"})
            response = connection.getresponse()
            answer = json.load(response)
        except (ValueError, http.client.HTTPException) as error:
            raise OSError(error) from error
        finally:
            connection.close()
        if response.status != 200 or answer.get("rejected") or answer.get("unknown"):
            raise OSError(str(answer)[:400])
        return answer

    def look_up(self, address: str, ids: range, **options: Any) -> Any:
        body = {"features": ["state:a"], "rows": {"id": [*ids]}, **options}
        return self.post(address, "/v1/lookup", body)["features"][0]["values"]

    def has_rows(self, count: int) -> bool:
        address = self.kubelet.endpoints[self.host][0]
        parts = [range(first, min(first + 500, count)) for first in range(0, count, 500)]
        return all(self.look_up(address, ids) == [*ids] for ids in parts)


class CheckedWriter(threading.Thread):
    """Writes through the ready pods of the Service in turn, and reads each write again through the next."""

    def __init__(self, release: Release) -> None:
        super().__init__(daemon=True)
        self.release, self.is_done = release, threading.Event()
        # The rows with lower ids are acknowledged.
        self.rows = 0
        self._turns = itertools.count()
        self._wrong_values: list[str] = []
        self._failed_lookups: list[str] = []
        self._failed_writes: list[str] = []
        self._longest_write = 0.0

    def run(self) -> None:
        while not self.is_done.wait(0.1):
            ids, start = range(self.rows, self.rows + ROWS_PER_WRITE), time.monotonic()
            token = self._write(ids)
            self._longest_write = max(self._longest_write, time.monotonic() - start)
            if token is None:
                return
            self.rows = ids.stop
            ids = range(max(0, ids.stop - KEYS_PER_LOOKUP), ids.stop)
            try:
                if (address := self._choose_pod()) and self.release.look_up(address, ids, token=token) != [
                    *ids
                ]:
                    self._wrong_values.append(f"{ids} at {address}")
            except OSError as error:
                self._failed_lookups.append(f"{time.strftime('%X')}: {error}")

    def _choose_pod(self) -> str | None:
        addresses = self.release.kubelet.endpoints.get(self.release.host)
        return addresses[next(self._turns) // 3 % len(addresses)] if addresses else None

    def _write(self, ids: range) -> str | None:
        body = {"view": "state", "rows": [{"id": id, "a": id} for id in ids]}
        while not self.is_done.is_set():
            try:
                if address := self._choose_pod():
                    return self.release.post(address, "/v1/write", body)["token"]
            except OSError as error:
                self._failed_writes.append(f"{time.strftime('%X')}: {error}")
            time.sleep(0.05)
        return None

    @contextmanager
    def check(self, step: str, is_outage: bool = False) -> Iterator[None]:
        """Fails if a row is lost during the step or, unless it is an outage, if a ready pod fails a call.

        The longest wait of a write is only printed, because it depends on the machine's other load.
        """
        start = time.monotonic()
        yield
        self.release.wait_until_settled()
        target = self.rows + 5 * ROWS_PER_WRITE
        wait_for("more writes", lambda: self.rows >= target)
        seconds, failures = time.monotonic() - start, self._failed_lookups + self._failed_writes
        print(
            f"\n{step}: {seconds:.0f} s, {self.rows} rows, longest write {self._longest_write:.2f} s",
            flush=True,
        )
        self._failed_lookups, self._failed_writes, self._longest_write = [], [], 0.0
        assert self._wrong_values == [] and self.release.has_rows(self.rows)
        assert is_outage or failures == []
