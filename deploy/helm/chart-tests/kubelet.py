"""Stands in for the kubelet, a volume provisioner and DNS: runs the pods of a real API server as processes.

A pod has its own address, process ids, user and read-only root, with its volumes, probes and grace
period. There are no images, resource limits, network policies or cluster IPs: the name of a Service
resolves to its ready pods. Each pod has a DNS cache of its own, and these caches expire at different times.
"""

import base64
import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from control_plane import ADDRESS, ENDS_WITH_PARENT, ControlPlane
from programs import ATOLL, run

ZONES = "a", "b", "c"
TICK_SECONDS = 0.25
# A real kubelet takes up to a minute.
VOLUME_SYNC_SECONDS = 4
RESTART_SECONDS = 3
HOSTS_BYTES = 16_384
# The default of CoreDNS in Kubernetes.
DNS_CACHE_SECONDS = 30


class MissingVolumeError(Exception):
    """A pod needs a key or an object that does not exist yet."""


class Kubelet:
    def __init__(self, plane: ControlPlane) -> None:
        self.plane, self.folder = plane, plane.folder
        self.pods: dict[str, Pod] = {}
        self.wanted: dict[str, Any] = {}
        # The addresses of the ready pods of each Service, by NAME.NAMESPACE.svc.
        self.endpoints: dict[str, list[str]] = {}
        # The present DNS records, as lines of a hosts file.
        self.records: list[str] = []
        # Pods with these names do not start.
        self.held: set[str] = set()
        self.is_done = threading.Event()
        self.numbers = itertools.count(2)
        (self.folder / "image").mkdir()
        shutil.copy(ATOLL, self.folder / "image/atoll")
        for zone in ZONES:
            labels = {"topology.kubernetes.io/zone": zone, "kubernetes.io/hostname": f"machine-{zone}"}
            room = {"cpu": "64", "memory": "256Gi", "pods": "100"}
            status = {
                "allocatable": room,
                "capacity": room,
                "conditions": [{"type": "Ready", "status": "True"}],
            }
            machine = {"metadata": {"name": f"machine-{zone}", "labels": labels}, "status": status}
            plane.call("POST", "/api/v1/nodes", machine)
            plane.call("PATCH", f"/api/v1/nodes/machine-{zone}", {"spec": {"taints": None}})

    def run(self) -> None:
        while not self.is_done.wait(2 * TICK_SECONDS):
            with suppress(OSError):
                pods = self.plane.get("/api/v1/pods")["items"]
                self.wanted = {it["metadata"]["uid"]: it for it in pods if it["spec"].get("nodeName")}
                for uid in self.wanted.keys() - self.pods.keys():
                    self.pods[uid] = Pod(self, self.wanted[uid])
                    self.pods[uid].start()
                if len(self.wanted) < len(pods):
                    self._provide_volumes()
                self._publish_names()

    def find(self, namespace: str, name: str) -> Pod:
        return [it for it in list(self.pods.values()) if it.label == f"{namespace}.{name}"][-1]

    def _provide_volumes(self) -> None:
        for claim in self.plane.get("/api/v1/persistentvolumeclaims")["items"]:
            if "volumeName" not in claim["spec"]:
                reference = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
                spec = {
                    "claimRef": reference,
                    "accessModes": claim["spec"]["accessModes"],
                    "capacity": claim["spec"]["resources"]["requests"],
                    "hostPath": {"path": str(self.folder / "volumes" / reference["uid"])},
                }
                volume = {"metadata": {"name": reference["uid"]}, "spec": spec}
                self.plane.call("POST", "/api/v1/persistentvolumes", volume)

    def _publish_names(self) -> None:
        lines, endpoints = ["127.0.0.1 localhost", f"{ADDRESS} kubernetes.default.svc"], {}
        for part in self.plane.get("/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            metadata = part["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc"
            for endpoint in part.get("endpoints") or []:
                if endpoint["conditions"].get("ready"):
                    (address,) = endpoint["addresses"]
                    endpoints.setdefault(service, []).append(address)
                    name = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else service
                    lines.append(f"{address} {name} {name}.cluster.local")
        self.endpoints = endpoints
        self.records = lines
        _write_hosts(self.folder / "hosts", lines)


class Pod(threading.Thread):
    def __init__(self, kubelet: Kubelet, pod: Any) -> None:
        super().__init__(daemon=True)
        self.kubelet, self.plane = kubelet, kubelet.plane
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        (self.container,) = self.spec["containers"]
        self.label = f"{self.metadata['namespace']}.{self.metadata['name']}"
        self.objects = f"/api/v1/namespaces/{self.metadata['namespace']}"
        self.number = next(kubelet.numbers)
        self.address = f"10.24.{self.number // 250}.{self.number % 250 + 2}"
        self.folder = kubelet.folder / "pods" / self.metadata["uid"]
        self.process: subprocess.Popen[bytes] | None = None
        self.is_ready, self.starts = False, 0
        self._reported: Any = None
        self._due: dict[str, float] = {}
        self._cached_records: list[str] = []
        self._failures = {"readinessProbe": 0, "livenessProbe": 0}

    def run(self) -> None:
        link = f"pod{self.number}"
        script = f"""
            ip netns add {link} && ip link add {link} type veth peer name eth0 netns {link}
            ip link set {link} master pods up && ip -n {link} address add {self.address}/16 dev eth0
            ip -n {link} link set eth0 up && ip -n {link} link set lo up
        """
        run("sh", "-ec", script)
        try:
            while not self._is_deleted() and not self.kubelet.is_done.wait(TICK_SECONDS):
                with suppress(OSError, MissingVolumeError):
                    self._take_care()
            if not self.kubelet.is_done.is_set():
                self._terminate()
        finally:
            if self.process:
                self.send_signal(signal.SIGKILL)
                self.process.wait()
            run("sh", "-ec", f"ip link delete {link} && ip netns delete {link}")
            shutil.rmtree(self.folder, ignore_errors=True)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        with suppress(OSError):
            self.plane.call("DELETE", f"{self.objects}/pods/{self.metadata['name']}", options)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def send_signal(self, number: int) -> None:
        """Signals the first process of the container."""
        if self.process and self.is_running():
            with suppress(OSError):
                for child in (
                    Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
                ):
                    os.kill(int(child), number)

    def _is_deleted(self) -> bool:
        pod = self.kubelet.wanted.get(self.metadata["uid"])
        return pod is None or "deletionTimestamp" in pod["metadata"]

    def _is_due(self, task: str, period: float) -> bool:
        is_due = time.monotonic() >= self._due.get(task, 0)
        if is_due:
            self._due[task] = time.monotonic() + period
        return is_due

    def _update_dns_cache(self) -> None:
        """A new name resolves at once, but a known one keeps its addresses until the cache expires."""
        if self._is_due("dns", DNS_CACHE_SECONDS - self.number % 5):
            self._cached_records = []
        known = {record.split()[1] for record in self._cached_records}
        self._cached_records += [record for record in self.kubelet.records if record.split()[1] not in known]
        self.folder.mkdir(parents=True, exist_ok=True)
        _write_hosts(self.folder / "hosts", self._cached_records)

    def _take_care(self) -> None:
        self._update_dns_cache()
        if self.is_running():
            self.is_ready = self._probe("readinessProbe", self.is_ready)
            if not self._probe("livenessProbe", True):
                self.send_signal(signal.SIGKILL)
            if self._is_due("volumes", VOLUME_SYNC_SECONDS):
                self._prepare_mounts()
        else:
            self.is_ready = False
            may_start = self.process is None or self.spec["restartPolicy"] == "Always"
            if may_start and self.label not in self.kubelet.held and self._is_due("start", RESTART_SECONDS):
                self._start_container()
        self._report()

    def _terminate(self) -> None:
        pod = self.kubelet.wanted.get(self.metadata["uid"])
        deadline = time.monotonic() + (pod["metadata"]["deletionGracePeriodSeconds"] if pod else 0)
        if self.is_running():
            time.sleep(
                self.container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
            )
        self.send_signal(signal.SIGTERM)
        while (
            self.is_running() and time.monotonic() < deadline and not self.kubelet.is_done.wait(TICK_SECONDS)
        ):
            self._update_dns_cache()

    def _probe(self, kind: str, previous: bool) -> bool:
        probe = self.container.get(kind)
        if not probe or not self._is_due(kind, probe["periodSeconds"]):
            return previous or not probe
        port = next(it for it in self.container["ports"] if it["name"] == probe["httpGet"]["port"])
        url = f"http://{self.address}:{port['containerPort']}{probe['httpGet']['path']}"
        try:
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            opener.open(url, timeout=probe["timeoutSeconds"]).close()
        except OSError:
            self._failures[kind] += 1
            return previous and self._failures[kind] < probe["failureThreshold"]
        self._failures[kind] = 0
        return True

    def _report(self) -> None:
        code = self.process.poll() if self.process else None
        phase = "Running" if self.process else "Pending"
        if code is not None and self.spec["restartPolicy"] == "Never":
            phase = "Failed" if code else "Succeeded"
        if self._reported == (phase, self.is_ready):
            return
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
        status = {
            "phase": phase,
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [ready],
        }
        patch = {"metadata": {"uid": self.metadata["uid"]}, "status": status}
        if self.plane.call("PATCH", f"{self.objects}/pods/{self.metadata['name']}/status", patch)[0] == 200:
            self._reported = phase, self.is_ready

    def _start_container(self) -> None:
        variables = self._read_environment()
        root, user = self.folder / "root", self.spec["securityContext"]["runAsUser"]
        mounts = [(Path(it), it, True) for it in ("/usr", "/etc/ssl")] + [(Path("/dev"), "/dev", False)]
        mounts += [(self.kubelet.folder / "image", "/image", True), *self._prepare_mounts()]
        script = [
            f"mkdir -p {root} && mount -t tmpfs -o mode=755 root {root} && cd {root} && mkdir etc proc",
            "ln -s usr/bin usr/lib usr/lib64 . && mount -t proc proc proc",
            f"touch etc/hosts && mount --bind {self.folder}/hosts etc/hosts",
            "echo 'hosts: files' > etc/nsswitch.conf",
        ]
        for source, target, is_read_only in mounts:
            script.append(f"mkdir -p .{target} && mount --rbind {source} .{target}")
            script += [f"mount -o remount,bind,ro .{target}"] if is_read_only else []
        script += (
            ["mount -o remount,ro ."] if self.container["securityContext"]["readOnlyRootFilesystem"] else []
        )
        identity = f"--reuid={user}", f"--regid={user}", "--clear-groups", "--no-new-privs"
        command = [_expand(word, variables) for word in self.container["command"]]
        script.append(shlex.join(["exec", "chroot", ".", *ENDS_WITH_PARENT, *identity, *command]))
        isolation = f"nsenter --net=/run/netns/pod{self.number} unshare --mount --pid --kill-child".split()
        with (self.kubelet.folder / f"{self.label}.log").open("ab") as log:
            words = [*ENDS_WITH_PARENT, *isolation, "sh", "-ec", "\n".join(script)]
            self.process = subprocess.Popen(words, env=variables, stdout=log, stderr=log)
        self.starts += 1

    def _read_environment(self) -> dict[str, str]:
        variables = {"PATH": "/image:/usr/bin:/usr/sbin:/bin:/sbin"}
        variables |= {"KUBERNETES_SERVICE_HOST": ADDRESS, "KUBERNETES_SERVICE_PORT": "443"}
        for source in self.container.get("envFrom", []):
            keys = self._read_keys("secrets", source["secretRef"]["name"], {})
            variables |= {name: value.decode() for name, value in keys.items()}
        for it in self.container["env"]:
            is_field = "valueFrom" in it
            variables[it["name"]] = (
                self._read_field(it["valueFrom"]) if is_field else _expand(it["value"], variables)
            )
        return variables

    def _read_field(self, source: Any) -> str:
        path = source["fieldRef"]["fieldPath"]
        if entry := re.fullmatch(r"metadata\.(labels|annotations)\['(.*)'\]", path):
            return self.metadata[entry[1]].get(entry[2], "")
        part, name = path.split(".")
        return {"metadata": self.metadata, "spec": self.spec, "status": {"podIP": self.address}}[part][name]

    def _prepare_mounts(self) -> list[tuple[Path, str, bool]]:
        folders = {volume["name"]: self._prepare_volume(volume) for volume in self.spec["volumes"]}
        mounts = self.container["volumeMounts"]
        return [(folders[it["name"]], it["mountPath"], it.get("readOnly", False)) for it in mounts]

    def _prepare_volume(self, volume: Any) -> Path:
        folder = self.folder / volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            claim = self.plane.get(f"{self.objects}/persistentvolumeclaims/{claim['claimName']}")
            if claim is None:
                raise MissingVolumeError
            folder = self.kubelet.folder / "volumes" / claim["spec"]["volumeName"]
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, self.spec["securityContext"]["fsGroup"])
        folder.chmod(0o2775)
        files: dict[str, bytes] = {}
        for source in volume.get("projected", {}).get("sources", [volume]):
            files |= self._read_files(source, folder)
        for name, content in files.items():
            (folder / ".next").write_bytes(content)
            (folder / ".next").replace(folder / name)
        return folder

    def _read_files(self, source: Any, folder: Path) -> dict[str, bytes]:
        if it := source.get("configMap"):
            return self._read_keys("configmaps", it["name"], it)
        if it := source.get("secret"):
            return self._read_keys("secrets", it.get("secretName") or it["name"], it)
        if it := source.get("downwardAPI"):
            return {item["path"]: self._read_field(item).encode() for item in it["items"]}
        if (it := source.get("serviceAccountToken")) and not (folder / it["path"]).exists():
            pod = {
                "kind": "Pod",
                "apiVersion": "v1",
                "name": self.metadata["name"],
                "uid": self.metadata["uid"],
            }
            path = f"{self.objects}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            status, response = self.plane.call("POST", path, {"spec": {"boundObjectRef": pod}})
            if status != 201:
                raise MissingVolumeError
            return {it["path"]: response["status"]["token"].encode()}
        return {}

    def _read_keys(self, kind: str, name: str, source: Any) -> dict[str, bytes]:
        found = self.plane.get(f"{self.objects}/{kind}/{name}")
        decode = base64.b64decode if kind == "secrets" else str.encode
        keys = {key: decode(value) for key, value in (found or {}).get("data", {}).items()}
        paths = {it["key"]: it["path"] for it in source.get("items", [])} or {key: key for key in keys}
        if not source.get("optional") and (found is None or paths.keys() - keys.keys()):
            raise MissingVolumeError
        return {path: keys[key] for key, path in paths.items() if key in keys}


def _write_hosts(file: Path, lines: list[str]) -> None:
    """Processes have this very file mounted, and must never see it empty."""
    file.touch()
    with file.open("r+b", buffering=0) as hosts:
        hosts.write("\n".join(lines).encode().ljust(HOSTS_BYTES, b"\n"))


def _expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda it: variables.get(it[1], it[0]), text)


@contextmanager
def start_kubelet(plane: ControlPlane) -> Iterator[Kubelet]:
    kubelet = Kubelet(plane)
    thread = threading.Thread(target=kubelet.run)
    thread.start()
    try:
        yield kubelet
    finally:
        kubelet.is_done.set()
        for it in [thread, *list(kubelet.pods.values())]:
            it.join()
        for name in "volumes", "image":
            shutil.rmtree(plane.folder / name, ignore_errors=True)
