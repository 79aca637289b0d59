"""A real etcd, API server, controller manager and scheduler, in namespaces that this process creates."""

import ctypes
import http.client
import json
import os
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from programs import ENVIRONMENT, run, try_run, wait_for

# The address of the machine in the network of the pods.
ADDRESS = "10.24.0.1"
ISSUER = "https://kubernetes.default.svc.cluster.local"
PROGRAMS = Path(os.environ.get("ATOLL_CONTROL_PLANE", "/usr/bin"))
KUBECTL = PROGRAMS / "kubectl"
NEW_MOUNTS_AND_NETWORK = 0x20000 | 0x40000000
# Also if the tests are killed, no process stays.
ENDS_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]


class ControlPlane:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack, self._local = folder, stack, threading.local()
        self._enter_namespaces()
        names = f"subjectAltName=IP:{ADDRESS},DNS:kubernetes.default.svc"
        for name, arguments in (
            ("ca", []),
            ("server", ["-CA", folder / "ca.crt", "-CAkey", folder / "ca.key"]),
        ):
            extensions = ["-addext", names, "-addext", "basicConstraints=CA:FALSE"] if arguments else []
            files = "-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt"
            request = "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}"
            run(*request, *files, *arguments, *extensions)
        self._tls = ssl.create_default_context(cafile=folder / "ca.crt")
        self._tls.verify_flags = ssl.VERIFY_DEFAULT
        (folder / "users.csv").write_text("secret,tester,1,system:masters\n")
        ENVIRONMENT["KUBECONFIG"] = str(self._write_kubeconfig())
        self.start("etcd", PROGRAMS / "etcd", f"--data-dir={folder}/etcd", "--unsafe-no-fsync")
        self._signing_keys: list[Path] = []
        self.add_signing_key()
        self.start_api_server()
        common = f"--kubeconfig={folder}/kubeconfig", "--leader-elect=false", "--secure-port=0"
        # No kubelet sends heartbeats, so that controller would declare all machines lost.
        controllers = "--controllers=*,-node-lifecycle-controller", f"--root-ca-file={folder}/ca.crt"
        self.start("controllers", PROGRAMS / "kube-controller-manager", *common, *controllers)
        self.start("scheduler", PROGRAMS / "kube-scheduler", *common)

    def _enter_namespaces(self) -> None:
        has_entered = ctypes.CDLL(None).unshare(NEW_MOUNTS_AND_NETWORK) == 0
        assert has_entered, "this test needs root, to create namespaces"
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n")
        script = f"""
            mount --make-rprivate / && mount --bind {self.folder}/hosts /etc/hosts
            mount -t tmpfs run /run && ip link set lo up
            ip link add pods address 02:00:00:00:00:01 type bridge
            ip address add {ADDRESS}/16 dev pods && ip link set pods up
        """
        run("sh", "-ec", script)

    def _write_kubeconfig(self) -> Path:
        cluster = {"server": f"https://{ADDRESS}", "certificate-authority": f"{self.folder}/ca.crt"}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "secret"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        ENVIRONMENT["HOME"] = str(self.folder)
        return self.folder / "kubeconfig"

    def start(self, name: str, *command: object, **variables: str) -> subprocess.Popen[bytes]:
        """Starts a process that ends with the control plane."""
        with (self.folder / f"{name}.log").open("ab") as log:
            words = [*ENDS_WITH_PARENT, *map(str, command)]
            process = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | variables)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        return process

    def add_signing_key(self) -> None:
        """From its next start on, the API server signs the tokens of service accounts with a new key."""
        self._signing_keys.append(self.folder / f"accounts-{len(self._signing_keys)}.key")
        run("openssl", "genrsa", "-out", self._signing_keys[-1], 2048)

    def start_api_server(self) -> None:
        flags = {
            "etcd-servers": "http://127.0.0.1:2379",
            "advertise-address": ADDRESS,
            "secure-port": 443,
            "tls-cert-file": self.folder / "server.crt",
            "tls-private-key-file": self.folder / "server.key",
            "token-auth-file": self.folder / "users.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": ISSUER,
            "service-account-signing-key-file": self._signing_keys[-1],
            "service-cluster-ip-range": "10.96.0.0/24",
        }
        words = [f"--{name}={value}" for name, value in flags.items()]
        words += [f"--service-account-key-file={key}" for key in self._signing_keys]
        self._api_server = self.start("api-server", PROGRAMS / "kube-apiserver", *words)
        wait_for("the API server", lambda: try_run(KUBECTL, "get", "--raw", "/readyz").returncode == 0)

    def kill_api_server(self) -> None:
        self._api_server.kill()
        self._api_server.wait()
        self._local = threading.local()

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Returns status and body. Raises `OSError` while the API server is down."""
        if not hasattr(self._local, "connection"):
            self._local.connection = http.client.HTTPSConnection(ADDRESS, context=self._tls, timeout=30)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": "Bearer secret", "content-type": kind}
        try:
            self._local.connection.request(method, path, body and json.dumps(body), headers)
            response = self._local.connection.getresponse()
            return response.status, json.load(response)
        except (OSError, ValueError, http.client.HTTPException) as error:
            self._local.connection.close()
            raise OSError(f"{method} {path}: {error}") from error

    def get(self, path: str) -> Any:
        """Returns `None` if the object does not exist."""
        status, found = self.call("GET", path)
        if status not in (200, 404):
            raise OSError(f"{path}: {found}")
        return found if status == 200 else None


@contextmanager
def start_control_plane(folder: Path) -> Iterator[ControlPlane]:
    with ExitStack() as stack:
        yield ControlPlane(folder, stack)
