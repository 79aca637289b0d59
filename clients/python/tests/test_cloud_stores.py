"""Each region keeps its history in its own AWS region or Azure account, or in Google's store."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from cloud_stores import azure_key, create_sas_token, run_azure, run_google
from deltalake import DeltaTable
from secure_server import CREDENTIALS, run_object_store
from server import wait_for, wait_until_ready
from test_erasure import run_atoll, succeed
from test_regions import Region, run_regions, succeeds

import atoll

pytestmark = pytest.mark.slow

IDS = {"id": [1, 2]}
ASSUMED_LAG = "the second that training sets assume for the replication of a row"


def define(region: Region, kind: str = "int32") -> None:
    entity = {"name": "item", "keys": [{"name": "id", "type": "int64"}]}
    view = {"name": "items", "entity": "item", "features": [{"name": "price", "type": kind}]}
    region.client.apply({"entities": [entity], "views": [view]})


def look_up(region: Region) -> list[Any]:
    return region.client.lookup(features=["items:price"], rows=IDS).to_dict()["items:price"]


def train(region: Region, moment: datetime | None = None, **options: Any) -> list[Any]:
    examples = IDS | {"event_time": [moment or datetime.now(UTC)] * 2}
    training = region.client.training_set(examples, features=["items:price"], progress=False, **options)
    return training.to_arrow()["items:price"].to_pylist()


def read_status(region: Region, field: str) -> list[str]:
    status = json.loads(succeed(region, "history", "status", "--output", "json"))
    return [it.get(field, "") for it in status["regions"]]


def write_in_both(eu: Region, us: Region, scopes: list[str]) -> None:
    """Only the environment of each region names its scope, until the region has recorded it."""
    define(eu)
    eu.client.write("items", {"id": 1, "price": 10})
    wait_for("the view", lambda: succeeds(lambda: look_up(us)))
    us.client.write("items", {"id": 2, "price": 20})
    wait_for("both rows", lambda: look_up(eu) == look_up(us) == [10, 20])
    succeed(eu, "history", "flush")
    wait_for("the scopes", lambda: read_status(eu, "scope") == scopes)


def check_view_restore(region: Region) -> datetime:
    """Returns the time to which it has restored the view."""
    moment = datetime.now(UTC)
    region.client.write("items", IDS | {"price": [0, 0]})
    succeed(region, "view", "restore", "items", "--project", "shop", "--as-of", moment.isoformat())
    assert look_up(region) == [10, 20]
    return moment


def check_restore(folder: Path, backup: str, moment: datetime) -> None:
    """The new cluster's environment names only the scope of the region eu."""
    folder.mkdir()
    with run_regions(folder, stores={"eu": "eu-store", "us": "us-store"}) as [eu, _]:
        succeed(eu, "restore", "--from", backup)
        assert look_up(eu) == [10, 20]
        assert train(eu, moment) == [10, 20]


def set_environment(monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


def test_buckets_in_two_aws_regions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    set_environment(
        monkeypatch, CREDENTIALS | {"AWS_REGION": "eu-west-1", "AWS_EC2_METADATA_DISABLED": "true"}
    )
    with (
        run_object_store(tmp_path / "first", "s3", "eu-west-1") as first,
        run_object_store(tmp_path / "second", "s3", "us-west-2") as second,
    ):
        stores = {
            name: f'{{ url = "s3://history", endpoint = "{endpoint}" }}'
            for name, endpoint in [("eu", first), ("us", second)]
        }
        with run_regions(tmp_path, stores=stores, variables={"us": {"AWS_REGION": "us-west-2"}}) as [eu, us]:
            write_in_both(eu, us, ["eu-west-1", "us-west-2"])
            wait_for(ASSUMED_LAG, lambda: train(eu, access="direct") == [10, 20])
            moment = check_view_restore(eu)
            monkeypatch.setenv("AWS_ENDPOINT_URL", second)
            succeed(eu, "backup", "--to", "s3://history@us-west-2/backup")

        check_restore(tmp_path / "new", "s3://history@us-west-2/backup", moment)


def test_equal_urls_in_two_azure_accounts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def environment(account: str, other: str) -> dict[str, str]:
        return {
            "AZURE_STORAGE_ACCOUNT_NAME": account,
            "AZURE_STORAGE_ENDPOINT": f"{server}/{account}",
            f"AZURE_STORAGE_ACCOUNT_KEY_{other.upper()}": azure_key(other),
        }

    with run_azure(tmp_path / "objects", ["europe", "america"]) as server:
        variables = {
            "eu": environment("europe", "america") | {"AZURE_STORAGE_ACCOUNT_KEY": azure_key("europe")},
            "us": environment("america", "europe") | {"AZURE_STORAGE_SAS_KEY": create_sas_token("america")},
        }
        stores = dict.fromkeys(variables, '{ url = "az://history" }')
        with run_regions(tmp_path, stores=stores, variables=variables) as [eu, us]:
            write_in_both(eu, us, ["europe", "america"])
            with pytest.warns(atoll.HistoryWarning, match="region us .the server cannot sign URLs"):
                wait_for(ASSUMED_LAG, lambda: train(eu) == [10, 20])
            # The store's test fails at its end, because Azurite takes no bulk delete with a SAS token.
            run_atoll(us, "region", "set-object-store", "us", "az://history/other", "--dry-run")
            assert "this node cannot sign URLs" in (tmp_path / "us.log").read_text()
            set_environment(monkeypatch, variables["eu"])
            assert train(eu, access="direct") == [10, 20]
            moment = check_view_restore(eu)
            succeed(eu, "backup", "--to", "az://history@america/backup")
        check_restore(tmp_path / "new", "az://history@america/backup", moment)


def test_google_store_through_a_proxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with run_google(tmp_path / "objects") as variables:
        set_environment(monkeypatch, variables)
        with run_regions(tmp_path, stores={"eu": '{ url = "gs://history" }'}) as [region]:
            define(region)
            region.client.write("items", IDS | {"price": [10, 20]})
            assert train(region) == [10, 20]
            check_view_restore(region)
            succeed(region, "backup", "--to", "gs://history/backup", "--verify")
            view = "--project", "shop", "--view", "items"
            succeed(region, "export", *view, "--to", "gs://history/export")
            succeed(region, "load", *view, "--file", "gs://history/export")


def test_widening_rewrites_the_table_and_a_failure_is_in_the_status(tmp_path: Path) -> None:
    def read_types() -> set[pa.DataType]:
        uris = DeltaTable(table).file_uris()
        return {pq.read_schema(uri.removeprefix("file://")).field("price").type for uri in uris}

    with run_regions(tmp_path, stores={"eu": "store"}) as [region]:
        define(region)
        region.client.write("items", IDS | {"price": [10, 20]})
        succeed(region, "history", "flush")
        [table] = tmp_path.glob("store/history/*/views/shop/items-*")
        [file] = table.glob("*.parquet")
        hidden = file.rename(tmp_path / "hidden")
        define(region, "int64")
        failure = f"{file.name} is missing"
        wait_for("the failure", lambda: failure in succeed(region, "history", "status"))

        # With these settings, the restarted node maintains the tables every second.
        region.kill()
        hidden.rename(file)
        assert read_types() == {pa.int32()}
        with open(tmp_path / "eu.toml", "a") as settings:
            settings.write('compact_every = "4s"')
        region.start()
        wait_until_ready(region.process, region.port)
        wait_for("the wider files", lambda: read_types() == {pa.int64()})
        assert train(region) == [10, 20]
