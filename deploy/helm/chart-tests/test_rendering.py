"""The chart as text: it needs no cluster."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from programs import ATOLL, CHART, HELM, HELM_FOLDER, run, try_run

ALL_OPTIONS = Path(__file__).with_name("all-options.yaml")
VALUES_FILES = [CHART / "values.yaml", ALL_OPTIONS, *sorted(HELM_FOLDER.glob("values-*.yaml"))]
TEMPLATE = HELM, "template", "atoll", CHART, "--namespace", "atoll", "--kube-version", "1.34.3"


def render(*arguments: object) -> dict[str, Any]:
    objects = filter(None, yaml.safe_load_all(run(*TEMPLATE, *arguments)))
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in objects}


def read_settings(workload: Any) -> str:
    return workload["spec"]["template"]["metadata"]["annotations"]["atoll/settings"]


@pytest.mark.parametrize("values", VALUES_FILES, ids=lambda path: path.name)
def test_chart_passes_lint_renders_the_same_twice_and_has_settings_that_atoll_reads(
    values: Path, tmp_path: Path
) -> None:
    run(HELM, "lint", "--strict", "--kube-version", "1.34.3", CHART, "--values", values)
    assert run(*TEMPLATE, "--values", values) == run(*TEMPLATE, "--values", values)
    objects = render("--values", values)
    assert not {"data", "stringData"} & objects["Secret/atoll"].keys()
    (tmp_path / "cluster.toml").write_text(objects["ConfigMap/atoll"]["data"]["cluster.toml"])
    for workload, name in ("StatefulSet/atoll", "node.toml"), ("Deployment/atoll-gateway", "gateway.toml"):
        (tmp_path / name).write_text(read_settings(objects[workload]))
        (container,) = objects[workload]["spec"]["template"]["spec"]["containers"]
        variables = {it["name"]: it["value"] for it in container["env"] if "value" in it}
        run(ATOLL, "serve", "--print-config", "--config", tmp_path / name, **variables)
    init = try_run(ATOLL, "init", "--config", tmp_path / "cluster.toml", "--at", "127.0.0.1:1")
    assert "no node answers" in init.stderr


def test_scaling_restarts_no_pod_and_a_changed_setting_restarts_all() -> None:
    def templates(*arguments: str) -> list[Any]:
        objects = render(*arguments)
        return [objects[it]["spec"]["template"] for it in ("StatefulSet/atoll", "Deployment/atoll-gateway")]

    assert templates() == templates("--set", "nodes.replicas=5,gateways.replicas=9")
    changed = templates("--set", "settings.log.slow_lookup=5ms")
    assert all(before != after for before, after in zip(templates(), changed))


def test_nodes_of_a_second_region_may_renew_their_join_token() -> None:
    objects = render("--set", "join.tokenSecret=join,join.seeds={eu:6572}")
    rules = [it for it in objects["Role/atoll-node"]["rules"] if it["resourceNames"] == ["join"]]
    assert [it["verbs"] for it in rules] == [["get", "patch"]]
    assert 'join_secret = "join"' in read_settings(objects["StatefulSet/atoll"])


def test_one_value_gives_the_gateways_the_reference_role_and_restarts_no_node() -> None:
    before, after = render(), render("--set", "gateways.reference=true")
    roles = re.compile(r'roles = \["gateway", "reference"\]')
    assert roles.search(read_settings(after["Deployment/atoll-gateway"]))
    assert not roles.search(read_settings(before["Deployment/atoll-gateway"]))
    assert before["StatefulSet/atoll"] == after["StatefulSet/atoll"]


@pytest.mark.parametrize(
    ("setting", "reason"),
    [("interval=1m", ""), ("intervals=1m", "intervals"), ("interval=1ms", "1s or more")],
)
def test_job_before_an_upgrade_checks_the_settings_of_the_pods(
    setting: str, reason: str, tmp_path: Path
) -> None:
    objects = render("--set", f"settings.history.{setting}")
    checked = objects["Job/atoll-check-settings"]["spec"]["template"]["metadata"]["annotations"]
    for workload, component in ("StatefulSet/atoll", "node"), ("Deployment/atoll-gateway", "gateway"):
        settings = read_settings(objects[workload])
        assert checked[f"atoll/{component}-settings"] == settings
        (tmp_path / "node.toml").write_text(settings)
        result = try_run(
            ATOLL, "serve", "--check", "--config", tmp_path / "node.toml", ATOLL_NODE__NAME="check"
        )
        assert bool(result.returncode) == bool(reason) and reason in result.stderr, result.stderr


def test_backups_can_have_a_cloud_role_of_their_own() -> None:
    objects = render("--values", HELM_FOLDER / "values-eks.yaml")
    node, gateway, backup = (
        objects[f"ServiceAccount/atoll-{name}"]["metadata"]["annotations"]
        for name in ("node", "gateway", "backup")
    )
    assert node == gateway != backup


def test_backups_have_their_own_labels_and_variables_and_the_ingress_waits_for_slow_calls() -> None:
    objects = render("--values", ALL_OPTIONS)
    pod = objects["CronJob/atoll-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    assert pod["metadata"]["labels"]["azure.workload.identity/use"] == "true"
    (container,) = pod["spec"]["containers"]
    assert [it["value"] for it in container["env"] if it["name"] == "AWS_REGION"] == ["us-west-2"]
    for port in "grpc", "http":
        annotations = objects[f"Ingress/atoll-{port}"]["metadata"]["annotations"]
        assert int(annotations["nginx.ingress.kubernetes.io/proxy-read-timeout"]) > 60


def test_optional_parts_have_the_alerts_and_the_dashboard_of_the_repository() -> None:
    objects, observability = render("--values", ALL_OPTIONS), HELM_FOLDER.parent / "observability"
    assert objects["PrometheusRule/atoll"]["spec"] == yaml.safe_load(
        (observability / "rules.yml").read_text()
    )
    dashboard = objects["ConfigMap/atoll-dashboard"]["data"]["atoll.json"]
    assert json.loads(dashboard) == json.loads((observability / "dashboard.json").read_text())
    assert "replicas" not in objects["Deployment/atoll-gateway"]["spec"]
    assert "audit = false" in read_settings(objects["StatefulSet/atoll"])
    for name in "Ingress/atoll-grpc", "Ingress/atoll-http", "CronJob/atoll-backup", "ServiceMonitor/atoll":
        assert name in objects and name not in render()


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ("nodes.replica=5", "replica"),
        ("nodes.replicas=2", "less than region.copies"),
        ("region.minInSync=4", "more than region.copies"),
        ("region.name=EU West", "/region/name"),
        ("nodes.storage.size=100G", "/nodes/storage/size"),
        ("join.seeds={eu:6572}", "join.tokenSecret"),
        ("cluster.transport=kafka", "region.kafka.brokers"),
        ("backup.schedule=@daily", "backup.url"),
        ("oidc[0].issuer=https://id.example.com", "audience"),
    ],
)
def test_mistakes_in_values_are_named(values: str, reason: str) -> None:
    result = try_run(*TEMPLATE, "--set", values)
    assert result.returncode != 0 and reason in result.stderr, result.stderr


def test_size_prints_values_of_the_chart(tmp_path: Path) -> None:
    load = (
        "--rows 2000M --row-bytes 400 --copies 3 --node-memory 64GiB --node-disk 1TiB --node-cores 8".split()
    )
    (tmp_path / "values.yaml").write_text(run(ATOLL, "size", *load, "--helm-values"))
    needs = [json.loads(line) for line in run(ATOLL, "size", *load, "--output", "json").splitlines()]
    spec = render("--values", tmp_path / "values.yaml")["StatefulSet/atoll"]["spec"]
    assert spec["replicas"] == next(it["amount"] for it in needs if it["need"] == "nodes")
    assert spec["template"]["spec"]["containers"][0]["resources"]["limits"] == {"memory": "64Gi"}


def test_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    (version,) = re.findall(r"\d+\.\d+\.\d+", run(ATOLL, "--version"))
    assert chart["version"] == chart["appVersion"] == version
