"""A reader's token is enough to train, and gives no more than the history of its project."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from secure_server import CREDENTIALS, SecureServer, run_secure_server
from server import wait_for
from test_regions import Region, run_regions
from test_training_set import DAY, JANUARY

import atoll
from atoll import _messages as messages
from atoll._history import shared_files
from atoll._history.shared_files import READ_FILE, SHARE_TABLE, SIGN_FILES, SharedFiles
from atoll._history.status import read_history_status
from atoll._rpc.calls import Method

IDS = np.arange(2_000)
VECTORS = np.random.default_rng(1).random((len(IDS), 256), dtype="float32")
EXAMPLES = [{"id": id, "event_time": JANUARY + DAY} for id in (7, 1_999)]
EXPECTED = [[id * 3, *VECTORS[id].tolist()] for id in (7, 1_999)]
FEATURES = ["items:price", "items:embedding"]

STORES = ["folder", "s3", pytest.param("seaweedfs", marks=pytest.mark.long)]


# This program trains on both engines, and prints the two results.
READER = """
import json, os, sys
import atoll, pandas
from pyspark.sql import SparkSession

address, token, server_folder, time, *features = sys.argv[1:]
assert os.listdir(server_folder) == []
examples = pandas.DataFrame({"id": [7, 1_999], "event_time": pandas.Timestamp(time)})
settings = {"spark.ui.enabled": False, "spark.sql.shuffle.partitions": 1}
spark = SparkSession.Builder().master("local[1]").config(map=settings).getOrCreate()
with atoll.Client(address, project="shop", token=token) as client:
    on_duckdb = client.training_set(examples, features=features).to_arrow()
    on_spark = client.training_set(spark.createDataFrame(examples), features=features).to_spark().toArrow()
print(json.dumps([table.sort_by("id").select(features).to_pylist() for table in (on_duckdb, on_spark)]))
"""


def add_items(server: SecureServer, project: str) -> None:
    entity = {"name": "item", "keys": [{"name": "id", "type": "int64"}]}
    features = [{"name": "embedding", "type": "vector<float32, 256>"}, {"name": "price", "type": "int64"}]
    with server.connect(project) as client:
        client.apply(
            {"entities": [entity], "views": [{"name": "items", "entity": "item", "features": features}]}
        )
        rows = {"id": IDS, "price": IDS * 3, "embedding": VECTORS}
        client.backfill("items", rows, event_time=JANUARY, known_after="0s")


def train(client: atoll.Client, features: list[str] = FEATURES, **options: Any) -> list[list[float]]:
    return client.training_set(EXAMPLES, features=features, **options).to_numpy().tolist()


def call(client: atoll.Client, method: Method[Any], request: object) -> Any:
    return client._run(client._core.call(method, request, 60))


def find_table(client: atoll.Client) -> messages.SharedTable:
    return messages.SharedTable(region="eu", path=client._describe_view("items", 60).views[0].path)


def read_status(url: str, method: str = "GET") -> int | None:
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status


@pytest.fixture(scope="module", params=STORES)
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[SecureServer]:
    with run_secure_server(tmp_path_factory.mktemp("shared"), request.param) as server:
        add_items(server, "shop")
        add_items(server, "bank")
        yield server


def test_token_is_enough_to_check_a_manifest_of_its_own_project(server: SecureServer) -> None:
    with server.connect("shop") as owner:
        owner.apply({"services": [{"name": "offers", "features": FEATURES}]})
        manifest = owner.training_set(EXAMPLES, "offers").manifest
    with server.connect("shop", server.create_token("shop")) as reader:
        reader.check_manifest(manifest)
    stranger = server.connect("shop", server.create_token("bank"))
    with stranger, pytest.raises(atoll.PermissionDenied):
        stranger.check_manifest(manifest)


def test_token_gives_what_direct_access_gives_and_is_audited(
    server: SecureServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    token = server.create_token("shop")
    with server.connect("shop", token) as reader:
        assert train(reader) == EXPECTED
        assert train(reader, storage_options=CREDENTIALS) == EXPECTED
    assert list(tmp_path.iterdir()) == []
    entries = [line for line in server.run("audit-log").splitlines() if token.split("_")[1] in line]
    assert any("ShareHistoryTable" in entry and "views/shop/items" in entry for entry in entries)


@pytest.mark.long
def test_process_without_credentials_and_without_the_disk_trains_on_both_engines(
    server: SecureServer, tmp_path: Path
) -> None:
    # In a mount namespace of its own, an empty file system hides the files of the server and of its store.
    hide_folder = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-ec",
        'mount -t tmpfs empty "$0"; exec "$@"',
        server.folder,
    ]
    arguments = [server.address, server.create_token("shop"), server.folder, str(JANUARY + DAY), *FEATURES]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    variables |= {"PYSPARK_PYTHON": sys.executable, "SPARK_LOCAL_IP": "127.0.0.1"}
    output = subprocess.check_output(
        [*hide_folder, sys.executable, "-c", READER, *arguments], env=variables, cwd=tmp_path
    )
    expected = [{"items:price": price, "items:embedding": embedding} for price, *embedding in EXPECTED]
    assert json.loads(output.splitlines()[-1]) == [expected, expected]


def test_only_the_columns_of_the_query_are_downloaded_and_only_once(
    server: SecureServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    lengths: list[int] = []
    read = SharedFiles._read

    def count_and_read(files: SharedFiles, name: str, offset: int, length: int) -> bytes:
        lengths.append(length)
        return read(files, name, offset, length)

    monkeypatch.setattr(SharedFiles, "_read", count_and_read)
    monkeypatch.setattr(shared_files, "MIN_SKIPPED_BYTES", 100)
    with server.connect("shop") as client:
        table_bytes = sum(
            client.history("items", storage_options=CREDENTIALS).get_add_actions()["size_bytes"].to_pylist()
        )
        assert train(client, ["items:price"]) == [row[:1] for row in EXPECTED]
        assert 0 < sum(lengths) < table_bytes / 10
        lengths.clear()
        assert train(client) == EXPECTED
        assert table_bytes * 0.9 < sum(lengths) <= table_bytes


def test_revoked_token_gets_no_further_files(server: SecureServer) -> None:
    token = server.create_token("shop")
    with server.connect("shop", token) as reader, reader._access_history(None, None, 60) as access:
        [table] = access.open_tables([messages.HistoryRegion(name="eu")], find_table(reader).path)
        server.run("token", "revoke", token.split("_")[1])
        with pytest.raises(atoll.PermissionDenied, match="revoked"):
            table.fetch()


def test_token_gets_nothing_of_another_project(server: SecureServer) -> None:
    with server.connect("bank") as owner:
        table = find_table(owner)
    name = f"_delta_log/{0:020}.json"
    with server.connect("shop", server.create_token("shop")) as reader:
        for project, refusal in [("bank", atoll.PermissionDenied), ("shop", atoll.NotFound)]:
            requests = {
                SHARE_TABLE: messages.ShareHistoryTableRequest(project=project, table=table),
                SIGN_FILES: messages.SignHistoryFilesRequest(project=project, table=table, names=[name]),
                READ_FILE: messages.ReadHistoryFileRequest(project=project, table=table, name=name, length=1),
            }
            for method, request in requests.items():
                with pytest.raises(refusal):
                    call(reader, method, request)


@pytest.mark.parametrize("store", STORES[1:])
def test_query_outlasts_its_urls_and_the_way_to_the_store(
    store: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_url = shared_files._read_url
    urls: list[str] = []

    def let_first_url_expire(url: str, offset: int, length: int) -> bytes:
        urls.append(url)
        if len(urls) == 1:
            assert read_status(url, "DELETE") == 403
            wait_for("the end of the URL", lambda: read_status(url) == 403)
        return read_url(url, offset, length)

    with run_secure_server(tmp_path_factory.mktemp("urls"), store, url_lifetime="3s") as server:
        add_items(server, "shop")
        with server.connect("shop", server.create_token("shop")) as reader:
            monkeypatch.setattr(shared_files, "_read_url", let_first_url_expire)
            assert train(reader) == EXPECTED
            assert len(set(urls)) > 1

            monkeypatch.setattr(
                shared_files, "_read_url", lambda _, *range: read_url("http://127.0.0.1:1", *range)
            )
            with pytest.warns(atoll.HistoryWarning, match="comes through the gateway"):
                assert train(reader) == EXPECTED


def test_stuck_table_is_named_only_to_its_own_project(tmp_path: Path) -> None:
    def read_problem(project: str) -> str:
        with server.connect(project, server.create_token(project)) as reader:
            return reader._run(read_history_status(reader._core, 60)).regions[0].problem

    with run_secure_server(tmp_path, "folder") as server:
        add_items(server, "shop")
        add_items(server, "bank")
        with server.connect("bank") as owner:
            owner.history("items").update(new_values={"_shard": 0})
            owner.write("items", {"id": 1, "price": 1})
        with server.connect("shop", server.create_token("shop")) as reader:
            assert train(reader) == EXPECTED
        assert "views/bank/items" in read_problem("bank")
        assert "an administrator" in read_problem("shop") and "bank" not in read_problem("shop")


def test_each_region_shares_its_table_as_far_as_the_residency_allows(tmp_path: Path) -> None:
    def has_applied(region: Region) -> bool:
        return region.client.status().revision >= eu.client.status().revision

    entity = {"name": "item", "keys": [{"name": "id", "type": "int64"}]}
    view = {"entity": "item", "regions": ["eu"], "features": [{"name": "price", "type": "int64"}]}
    views = [view | {"name": "local"}, view | {"name": "items", "remote_reads": "fetch"}]
    with run_regions(tmp_path, stores={"eu": "eu-store", "us": "us-store"}) as [eu, us]:
        eu.client.apply({"entities": [entity], "views": views})
        eu.client.backfill("items", {"id": [7, 1_999], "price": [1, 2]}, event_time=JANUARY, known_after="0s")
        wait_for("the definitions", lambda: has_applied(us))
        assert train(us.client, ["items:price"]) == [[1], [2]]
        with pytest.raises(atoll.Error, match="region us does not hold view local"):
            train(us.client, ["local:price"])

        # Two machines can have different folders with the same path.
        regions = [
            messages.HistoryRegion(name=name, url="file:///data", is_writing=True) for name in ("eu", "us")
        ]
        with us.client._access_history(None, None, 60) as access:
            assert len(access.open_tables(regions, "gaps")) == 2

        eu.kill()
        request = messages.ShareHistoryTableRequest(project="shop", table=find_table(us.client))
        assert call(us.client, SHARE_TABLE, request).table.is_read_by_gateway
        (tmp_path / "eu-store").rename(tmp_path / "on another machine")
        with pytest.raises(atoll.Unavailable, match=r"cannot read the history .* of region eu"):
            call(us.client, SHARE_TABLE, request)
