"""Asyncio, processes, several addresses, and the registry."""

import asyncio
import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import atoll

DEFINITIONS = Path(__file__).parent / "definitions"


def test_async_client_does_the_same(address: str) -> None:
    async def run() -> None:
        async with atoll.AsyncClient(address, project="lab") as client:
            written = await client.write("profile", {"user_id": [1, 2], "orders": [10, 20]})
            async with client.writer("profile", batch_rows=7) as writer:
                for n in range(3, 50):
                    await writer.write({"user_id": n, "orders": n * 10})
            assert writer.result.accepted == 47
            lookups = [
                client.lookup(
                    features=["profile:orders"],
                    shared={"user_id": n},
                    consistency_token=written.consistency_token,
                    timeout=5,
                )
                for n in range(1, 50)
            ]
            results = await asyncio.gather(*lookups)
            assert [int(result.to_numpy()[0, 0]) for result in results] == [n * 10 for n in range(1, 50)]
            assert (await client.plan(DEFINITIONS)).changes == []
            assert (await client.status()).region == "local"
            with pytest.raises(atoll.NotFound):
                await client.lookup("none", shared={"user_id": 1})

    asyncio.run(run())


def test_async_client_works_in_a_second_event_loop(address: str) -> None:
    client = atoll.AsyncClient(address, project="lab")
    for _ in range(2):
        assert asyncio.run(client.status()).region == "local"


def read_in_child(client: atoll.Client, results: multiprocessing.Queue[float]) -> None:
    result = client.lookup(features=["profile:orders"], shared={"user_id": 1}, timeout=10)
    results.put(float(result.to_numpy()[0, 0]))


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_client_works_in_forked_processes(client: atoll.Client) -> None:
    client.write("profile", {"user_id": 1, "orders": 10})
    context = multiprocessing.get_context("fork")
    results = context.Queue()
    children = [context.Process(target=read_in_child, args=(client, results)) for _ in range(3)]
    for child in children:
        child.start()
    assert [results.get(timeout=20) for _ in children] == [10, 10, 10]
    for child in children:
        child.join(20)
        assert child.exitcode == 0
    assert client.status().region == "local"


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_first_call_of_a_forked_process_needs_no_retry(
    client: atoll.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.status()
    monkeypatch.setattr("atoll._rpc.calls.MAX_ATTEMPTS", 1)
    # A child that takes over the connection of its parent fails only now and then.
    for _ in range(100):
        child = multiprocessing.get_context("fork").Process(target=client.status)
        child.start()
        child.join(20)
        assert child.exitcode == 0


def write_in_child(writer: atoll.Writer) -> None:
    with pytest.raises(atoll.Error, match="a writer in each process"), writer:
        writer.write({"user_id": 1, "orders": 10})


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_writer_refuses_rows_in_a_forked_process(client: atoll.Client) -> None:
    with client.writer("profile") as writer:
        child = multiprocessing.get_context("fork").Process(target=write_in_child, args=(writer,))
        child.start()
        child.join(20)
    assert child.exitcode == 0


def test_infinite_timeout_waits_for_the_answer(client: atoll.Client) -> None:
    assert client.status(timeout=float("inf")).region == "local"


def test_threads_share_a_client(client: atoll.Client) -> None:
    client.write("profile", {"user_id": list(range(20)), "orders": list(range(20))})

    def read(n: int) -> float:
        return client.lookup(features=["profile:orders"], shared={"user_id": n}, timeout=5).to_numpy()[0, 0]

    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(read, range(20))) == list(range(20))


def test_next_address_answers_if_the_first_is_down(address: str) -> None:
    with atoll.Client(f"127.0.0.1:9,{address}", project="lab") as client:
        written = client.write("profile", {"user_id": 1, "orders": 10})
        assert written.accepted == 1
        assert client.status().region == "local"


def test_regional_value_is_not_written_to_the_next_address(address: str) -> None:
    with atoll.Client(f"127.0.0.1:9,{address}", project="lab") as client:
        assert client.write("traffic", {"code": "x", "title": "a"}).accepted == 1
        with pytest.raises(atoll.Unavailable, match="cannot reach"):
            client.write("traffic", {"code": "x", "views": 1})
        assert client.write("traffic", {"code": "x", "views": 1}, value_region="local").accepted == 1


def test_plan_shows_changes_and_apply_makes_them(client: atoll.Client, tmp_path: Path) -> None:
    text = (DEFINITIONS / "lab.yaml").read_text()
    text = text.replace(
        "      - { name: units, type: int64 }",
        "      - { name: units, type: int64 }\n      - { name: stock, type: int64 }",
    )
    (tmp_path / "lab.yaml").write_text(text)
    client.write("sales", {"code": "x", "units": 1})
    plan = client.plan(tmp_path)
    assert str(plan).startswith(f"project {plan.project}\n")
    assert "stock" in str(plan) and plan.errors == [] and not plan.breaks_readers
    applied = client.apply(tmp_path, expect_revision=plan.revision)
    assert applied.revision > plan.revision
    with pytest.raises(atoll.Error) as error:
        client.apply(DEFINITIONS, prune=True, expect_revision=plan.revision)
    assert error.value.reason == "REVISION_CHANGED"
    assert client.write("sales", {"code": "x", "stock": 1}).accepted == 1


def test_feature_that_another_client_added_can_be_written(
    address: str, client: atoll.Client, tmp_path: Path
) -> None:
    client.write("sales", {"code": "x", "units": 1})
    text = (DEFINITIONS / "lab.yaml").read_text()
    text = text.replace(
        "      - { name: units, type: int64 }",
        "      - { name: units, type: int64 }\n      - { name: seen, type: int64 }",
    )
    (tmp_path / "lab.yaml").write_text(text)
    with atoll.Client(address, project="lab") as other:
        other.apply([tmp_path / "lab.yaml"])
    assert client.write("sales", {"code": "x", "seen": 1}).accepted == 1
