"""The chart on a real control plane, under a writer that checks each acknowledged row.

The tests share one region, and run in their order. `-s` shows the longest wait of a write in each.
"""

import json
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane import ADDRESS, ISSUER, KUBECTL, start_control_plane
from kubelet import Kubelet, start_kubelet
from programs import ATOLL, CHART, ENVIRONMENT, HELM, HELM_FOLDER, run, try_run, wait_for
from release import DEFINITIONS, ROWS_PER_WRITE, CheckedWriter, Release

pytestmark = pytest.mark.long

SMALL = {
    "store": {"segment_bytes": "8MiB", "max_bytes": "2GiB"},
    "node": {"memory": "1GiB"},
}
S3 = {
    "AWS_ACCESS_KEY_ID": "tester",
    "AWS_SECRET_ACCESS_KEY": "a-secret-of-a-test",
    "AWS_REGION": "us-east-1",
    "AWS_ENDPOINT_URL": f"http://{ADDRESS}:9000",
}
LOOKUP = "get", "--project", "shop", "--features", "state:a", "--rows", "id=1"


@pytest.fixture(scope="module")
def kubelet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubelet]:
    with start_control_plane(tmp_path_factory.mktemp("kubernetes")) as plane, start_kubelet(plane) as kubelet:
        yield kubelet


@pytest.fixture(scope="module")
def eu(kubelet: Kubelet) -> Release:
    values = {
        "cluster": {"shards": 16},
        "region": {"name": "eu"},
        "nodes": {},
        "settings": SMALL,
        "serviceAccountLogin": {"grants": {"system:serviceaccount:eu:default": ["reader:shop"]}},
        "envFrom": [{"secretRef": {"name": "objects"}}],
        "backup": {"schedule": "0 0 29 2 *", "url": "s3://backups/atoll"},
    }
    release = Release(kubelet, "eu", values)
    release.kubectl(
        "create", "secret", "generic", "objects", *(f"--from-literal={k}={v}" for k, v in S3.items())
    )
    release.apply("--wait")
    release.connect()
    (kubelet.folder / "shop.yaml").write_text(DEFINITIONS)
    release.atoll("apply", "--yes", kubelet.folder / "shop.yaml")
    return release


@pytest.fixture(scope="module")
def writer(eu: Release) -> Iterator[CheckedWriter]:
    eu.wait_until_settled()
    writer = CheckedWriter(eu)
    writer.start()
    yield writer
    writer.is_done.set()
    writer.join()


def read_ids(release: Release) -> dict[str, str]:
    return {node["name"]: node["id"] for node in release.wait_until_settled()["nodes"]}


def take_down(release: Release, pod: str) -> None:
    """Lets a pod be not ready until it is taken from `Kubelet.held`."""
    release.kubelet.held.add(f"{release.namespace}.{pod}")
    release.kubectl("delete", "pod", pod)


def test_install_gives_a_secure_region_over_three_zones(eu: Release) -> None:
    nodes = [it for it in eu.wait_until_settled()["nodes"] if "gateway" not in it["name"]]
    assert sorted(node["zone"] for node in nodes) == ["a", "b", "c"]
    assert all(pod.starts == 1 for pod in eu.kubelet.pods.values())
    assert "not an Atoll token" in eu.try_atoll("status", token="guess").stderr
    assert all(json.loads(line) for line in eu.read_log("atoll-1").splitlines())
    assert "Succeeded" in eu.helm("test", "atoll")

    # The commands of the notes, with the Service in place of the forwarded port.
    notes = eu.helm("get", "notes", "atoll").replace("localhost", eu.host)
    commands = [it for it in re.findall(r"^  (\S.*)", notes, re.MULTILINE) if "port-forward" not in it]
    path = f"{eu.kubelet.folder}/image:{ENVIRONMENT['PATH']}"
    script = "\n".join([f"cd {eu.kubelet.folder}", *commands]).replace("kubectl", str(KUBECTL))
    assert "atoll-2" in run("bash", "-ec", script, PATH=path)


@pytest.mark.parametrize(
    "values", [Path(__file__).with_name("all-options.yaml"), *HELM_FOLDER.glob("values-*.yaml")]
)
def test_api_server_accepts_all_options(eu: Release, values: Path) -> None:
    # It does not know the kinds of the Prometheus operator.
    text = run(
        HELM, "template", "other", CHART, "-n", "eu", "-f", values, "--set", "monitoring.enabled=false"
    )
    result = try_run(KUBECTL, "apply", "--dry-run=server", "--validate=strict", "-f", "-", text=text)
    assert result.returncode == 0 and "PodSecurity" not in result.stderr, result.stderr


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("cluster.shards=32", "cannot be changed after the first install"),
        ("nodes.replicas=1,region.copies=1,region.minInSync=1", "do not shrink"),
    ],
)
def test_upgrade_that_cannot_work_is_refused(eu: Release, change: str, reason: str) -> None:
    result = try_run(HELM, "-n", "eu", "upgrade", "atoll", CHART, "--reuse-values", "--set", change)
    assert result.returncode != 0 and reason in result.stderr, result.stderr


def test_deleted_token_is_replaced_by_another_one(eu: Release) -> None:
    before = eu.read_secret()["admin-token"]
    removal = [{"op": "remove", "path": "/data/admin-token"}]
    eu.kubectl("patch", "secret", "atoll", "--type", "json", "--patch", json.dumps(removal))
    token = wait_for("a new token", lambda: eu.read_secret().get("admin-token"))
    assert token != before
    wait_for("it to be accepted", lambda: eu.try_atoll("token", "list", token=token).returncode == 0)


def test_rolling_update_does_not_wait_for_dns(
    eu: Release, writer: CheckedWriter, monkeypatch: pytest.MonkeyPatch
) -> None:
    with writer.check("rolling update"):
        eu.kubectl("rollout", "restart", "statefulset/atoll")
    # Now the gateways never learn a new address from DNS, so success cannot be a matter of timing.
    for name in eu.list("pods"):
        if "gateway" in name:
            monkeypatch.setattr(eu.kubelet.find("eu", name), "_update_dns_cache", lambda: None)
    with writer.check("rolling update while the gateways' DNS caches do not expire"):
        eu.kubectl("rollout", "restart", "statefulset/atoll")


def test_mistyped_setting_stops_the_upgrade_and_not_the_region(eu: Release, writer: CheckedWriter) -> None:
    def restart_container(name: str) -> None:
        pod = eu.kubelet.find("eu", name)
        starts = pod.starts
        pod.send_signal(signal.SIGKILL)
        wait_for("the restart", lambda: pod.starts > starts and pod.is_ready)

    upgrade = "upgrade", "atoll", CHART, "--reuse-values", "--set", "settings.history.intervals=1m"
    with writer.check("a mistyped setting, and a restart of a container"):
        last_pod = eu.kubelet.find("eu", "atoll-2")
        result = try_run(HELM, "-n", "eu", *upgrade)
        assert result.returncode != 0 and "pre-upgrade" in result.stderr, result.stderr
        [check] = [name for name in eu.list("pods") if "check-settings" in name]
        assert "intervals" in eu.read_log(check)
        restart_container("atoll-0")
        assert last_pod.is_running()
    # Without the check, the first replaced pod fails. A second one that restarts meanwhile must return.
    with writer.check("the same without the check", is_outage=True):
        eu.helm(*upgrade, "--no-hooks")
        wait_for("the failure of the new pod", lambda: "intervals" in eu.read_log("atoll-2"))
        restart_container("atoll-0")
        assert "intervals" not in eu.read_log("atoll-0")
        eu.apply()


def test_client_of_one_gateway_gets_the_whole_quota(eu: Release, writer: CheckedWriter) -> None:
    definitions = eu.kubelet.folder / "limited.yaml"
    definitions.write_text(DEFINITIONS.replace("shop", "limited"))
    eu.atoll("apply", "--yes", definitions)
    eu.atoll("quota", "set", "limited", "--rows-per-second", "100")
    address = eu.kubelet.endpoints[eu.host][0]
    # These rows fit the burst of the whole quota. With a fifth of it, the second write would be refused.
    write = {"project": "limited", "view": "state", "rows": [{"id": id, "a": id} for id in range(90)]}
    eu.post(address, "/v1/write", write)
    eu.post(address, "/v1/write", write | {"rows": write["rows"] * 50})
    with pytest.raises(OSError, match="exceeded its quota"):
        eu.post(address, "/v1/write", write)


def test_rolling_update_waits_while_another_pod_is_not_ready(eu: Release, writer: CheckedWriter) -> None:
    secret = eu.read_secret()
    with writer.check("rolling update while a pod is not ready"):
        take_down(eu, "atoll-0")
        healthy = eu.kubelet.find("eu", "atoll-2")
        eu.values["nodes"]["podAnnotations"] = {"revision": "2"}
        eu.apply()
        wait_for("the deleted pod to wait", lambda: "keeps serving" in eu.read_log("atoll-2"))
        target = writer.rows + 1_000
        wait_for("writes meanwhile", lambda: writer.rows > target)
        assert healthy.is_running()
        eu.kubelet.held.clear()
    assert eu.read_secret() == secret


def test_scaling_down_drains_and_removes_nodes_and_their_volumes(eu: Release, writer: CheckedWriter) -> None:
    with writer.check("from 3 to 5 nodes"):
        eu.values["nodes"]["replicas"] = 5
        eu.apply()
        wait_for(
            "five nodes with shards",
            lambda: sum(it["secondaries"] > 0 for it in eu.wait_until_settled()["nodes"]) == 5,
        )
    with writer.check("from 5 to 3 nodes"):
        eu.values["nodes"]["replicas"] = 3
        eu.apply()
    wait_for("three volumes", lambda: len(eu.list("persistentvolumeclaims")) == 3)
    assert "moves its shards" in eu.read_log("atoll-4") and "stops anyway" not in eu.read_log("atoll-4")


def test_gateways_leave_when_they_stop_and_expire_when_they_vanish(
    eu: Release, writer: CheckedWriter
) -> None:
    for round in 1, 2, 3:
        with writer.check(f"new gateways, round {round}"):
            eu.kubectl("rollout", "restart", "deployment/atoll-gateway")
    assert not any("the gateway is silent" in eu.read_log(f"atoll-{it}") for it in range(3))
    with writer.check("a gateway's machine vanishes", is_outage=True):
        gateway = next(name for name in eu.list("pods") if "gateway" in name)
        eu.kubelet.held.add(f"eu.{gateway}")
        eu.kubelet.find("eu", gateway).send_signal(signal.SIGKILL)
        eu.kubectl("delete", "pod", gateway, "--force")
    assert any("the gateway is silent" in eu.read_log(f"atoll-{it}") for it in range(3))


def test_first_pod_with_an_empty_volume_replaces_its_predecessor(eu: Release, writer: CheckedWriter) -> None:
    before = read_ids(eu)
    with writer.check("a deleted volume"):
        eu.kubectl("delete", "persistentvolumeclaim", "data-atoll-0", "--wait=false")
        eu.kubectl("delete", "pod", "atoll-0")
        wait_for("the successor", lambda: read_ids(eu)["atoll-0"] != before["atoll-0"])


def test_eviction_is_refused_while_another_pod_is_not_ready(eu: Release, writer: CheckedWriter) -> None:
    def evict(pod: str) -> int:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return eu.kubelet.plane.call("POST", f"/api/v1/namespaces/eu/pods/{pod}/eviction", eviction)[0]

    with writer.check("evictions"):
        eu.kubelet.held.add("eu.atoll-1")
        wait_for("the first eviction", lambda: evict("atoll-1") == 201)
        assert evict("atoll-2") == 429
        eu.kubelet.held.clear()
        wait_for("the second eviction", lambda: evict("atoll-2") == 201)


def test_region_returns_after_a_restart_of_all_pods(eu: Release, writer: CheckedWriter) -> None:
    nodes = {name: id for name, id in read_ids(eu).items() if "gateway" not in name}
    with writer.check("all nodes are deleted at once"):
        eu.kubectl("delete", "pods", "--selector", "app.kubernetes.io/component=node")
    with writer.check("all pods lose their power", is_outage=True):
        for pod in list(eu.kubelet.pods.values()):
            pod.send_signal(signal.SIGKILL)
        eu.kubectl("delete", "pods", "--all", "--force")
    with writer.check("uninstall and install", is_outage=True):
        eu.helm("uninstall", "atoll")
        wait_for("the pods to end", lambda: not eu.list("pods"))
        eu.apply()
    assert nodes.items() <= read_ids(eu).items()
    assert not any("after node.stop_within" in eu.read_log(name) for name in nodes)


def test_first_pod_creates_no_second_cluster_when_its_volume_and_the_secret_are_lost(
    eu: Release, writer: CheckedWriter
) -> None:
    cluster = eu.read_secret()["cluster-id"]
    with writer.check("uninstall, and loss of the Secret and a volume", is_outage=True):
        eu.helm("uninstall", "atoll")
        wait_for("the pods to end", lambda: not eu.list("pods"))
        eu.kubectl("delete", "secret/atoll", "persistentvolumeclaim/data-atoll-0")
        eu.kubelet.held.update({"eu.atoll-1", "eu.atoll-2"})
        waits = eu.read_log("atoll-0").count("has not said yet")
        eu.apply()
        wait_for("pod 0 to wait", lambda: eu.read_log("atoll-0").count("has not said yet") > waits + 1)
        eu.kubelet.held.clear()
        assert wait_for("the Secret", lambda: eu.read_secret().get("cluster-id")) == cluster
        # The lost volume may have had the newest writes, so a person decides. No Service has a ready pod.
        pod = "--gateway", "https://atoll-1.atoll-nodes.eu.svc.cluster.local:6570"
        recover = "recover", "--region", "eu", "--accept-loss", "--cluster", "atoll"

        def is_recovered() -> bool:
            try_run(ATOLL, *recover, *pod, "--ca-file", eu.authority_file, ATOLL_TOKEN=eu.token)
            return eu.try_atoll(*LOOKUP).returncode == 0

        wait_for("the recovery", is_recovered)


@pytest.fixture(scope="module")
def buckets(eu: Release) -> Path:
    """Starts an S3 server, and returns the folder of its buckets."""
    folder = eu.kubelet.folder / "objects"
    for bucket in "backups", "first", "second":
        (folder / bucket).mkdir(parents=True)
    server = run(HELM_FOLDER.parent / "dev/object-store.sh", "path", "s3", HOME=str(Path.home())).strip()
    account = "--access", S3["AWS_ACCESS_KEY_ID"], "--secret", S3["AWS_SECRET_ACCESS_KEY"]
    eu.kubelet.plane.start("s3", server, *account, "--port", f"{ADDRESS}:9000", "posix", folder)
    return folder


def test_region_gets_an_object_store_and_then_another(
    eu: Release, writer: CheckedWriter, buckets: Path
) -> None:
    def set_store(url: str, expected_status: str) -> None:
        eu.values["region"]["objectStore"] = {"url": url}
        eu.apply()
        wait_for(expected_status, lambda: expected_status in eu.atoll("status"))

    def list_data_files(bucket: str) -> set[str]:
        eu.atoll("history", "flush")
        return {file.name for file in (buckets / bucket).rglob("views/shop/state-*/*.parquet")}

    with writer.check("a bucket that does not exist"):
        set_store("s3://missing/eu", "the worker kubernetes-object-store")
        assert "region.objectStore is not in effect" in eu.atoll("status", "--workers")
    with writer.check("the first object store"):
        set_store("s3://first/eu", "the history is in s3://first/eu")
        files = list_data_files("first")
        assert files
    with writer.check("a move to another object store, during a rolling update"):
        eu.values["nodes"]["podAnnotations"] = {"credentials": "new"}
        set_store("s3://second/eu", "the history is in s3://second/eu")
    assert list_data_files("second") > files


def test_scheduled_backup_is_complete(eu: Release, writer: CheckedWriter, buckets: Path) -> None:
    with writer.check("a backup"):
        eu.kubectl("create", "job", "now", "--from", "cronjob/atoll-backup")
        eu.kubectl("wait", "job/now", "--for", "condition=Complete", "--timeout", "5m")
    run(ATOLL, "backup", "verify", "s3://backups/atoll/now", **S3)


def test_interrupted_restore_is_named_and_continues_through_a_pod(kubelet: Kubelet, buckets: Path) -> None:
    values = {
        "cluster": {"shards": 8},
        "region": {"name": "eu"},
        "gateways": {"replicas": 1},
        "settings": SMALL,
    }
    restored = Release(kubelet, "restored", values)
    restored.apply("--wait")
    restored.connect()
    pod = "https://atoll-0.atoll-nodes.restored.svc.cluster.local:6570"
    command = ATOLL, "--gateway", pod, "--ca-file", restored.authority_file
    restore = "restore", "--from", buckets / "backups/atoll/now", "--skip-old-history"
    # The restore fails when it gets to this part.
    part = max(file for file in (buckets / "backups/atoll/now/rows").rglob("*") if file.is_file())
    hidden = part.rename(kubelet.folder / "hidden-part")
    assert try_run(*command, *restore, ATOLL_TOKEN=restored.token).returncode != 0
    assert "atoll restore" in run(*command, "status", ATOLL_TOKEN=restored.token)

    hidden.rename(part)
    run(*command, *restore, ATOLL_TOKEN=restored.token)
    restored.wait_until_settled()
    assert restored.has_rows(ROWS_PER_WRITE)
    restored.helm("uninstall", "atoll")


def test_pods_log_in_with_their_service_accounts(eu: Release, writer: CheckedWriter) -> None:
    def create_token(account: str = "default", audience: str = "atoll") -> str:
        return eu.kubectl("create", "token", account, "--audience", audience).strip()

    def refusal(token: str, *command: str) -> str:
        return eu.try_atoll(*(command or LOOKUP), token=token).stderr

    token, plane = create_token(), eu.kubelet.plane
    assert refusal(token) == ""
    assert f"system:serviceaccount:eu:default ({ISSUER}) does not have" in refusal(token, "token", "list")
    assert "for the audience" in refusal(create_token(audience="mail"))
    assert "has no role" in refusal(create_token("atoll-backup"))
    with writer.check("the API server is down, and returns with a new key"):
        unseen = create_token()
        plane.kill_api_server()
        assert refusal(unseen) == ""
        plane.add_signing_key()
        plane.start_api_server()
        rotated = create_token()
        assert rotated.split(".")[0] != token.split(".")[0]
        wait_for("the new key to be fetched", lambda: refusal(rotated) == "")
        assert refusal(token) == ""


def test_second_region_joins_and_the_authority_is_rotated(eu: Release, writer: CheckedWriter) -> None:
    values = {
        "region": {"name": "us"},
        "join": {"seeds": ["atoll-0.atoll-nodes.eu.svc.cluster.local:6572"], "tokenSecret": "join"},
        "gateways": {"replicas": 1},
        "settings": SMALL,
    }
    us = Release(eu.kubelet, "us", values)
    with writer.check("a second region"):
        token = eu.atoll("token", "create", "--role", "join", "--reusable-in", "us").strip()
        us.kubectl("create", "secret", "generic", "join", f"--from-literal=join-token={token}")
        us.apply("--wait")
        us.connect()
        us.wait_until_settled()

    before = eu.read_secret()
    with writer.check("a rotation of the authority"):
        eu.atoll("authority", "rotate")
        authority = eu.atoll("authority", "show")
        assert before["authority.pem"] not in authority
        wait_for(
            "the Secrets", lambda: all(it.read_secret()["authority.pem"] == authority for it in (eu, us))
        )
        wait_for("the join token to be renewed", lambda: us.read_secret("join")["join-token"] != token)
    with writer.check("new gateways and a new volume after the rotation"):
        predecessor = read_ids(us)["atoll-1"]
        eu.kubectl("rollout", "restart", "deployment/atoll-gateway")
        us.kubectl("delete", "persistentvolumeclaim", "data-atoll-1", "--wait=false")
        us.kubectl("delete", "pod", "atoll-1")
        wait_for("the successor", lambda: read_ids(us)["atoll-1"] != predecessor)
    rows = writer.rows
    wait_for("all rows in the second region", lambda: us.has_rows(rows))
    assert eu.read_secret()["admin-token"] == before["admin-token"]
