"""The data of a single node of each earlier release opens whole, and can be worked with as before."""

import json
from datetime import UTC, datetime

import atoll
import pytest

from answers import (
    CALL_SECONDS,
    DAY,
    compare,
    look_up,
    look_up_customers,
    now,
    read_first_logged_prices,
    train,
    train_now,
)
from nodes import Node, interrupt_upgrade, unpack

ARCHIVES = ["0.2.0/sample", "0.3.0/sample", "0.3.0/upgraded"]
CASES = [(archive, way) for archive in ARCHIVES for way in ["stopped", "crashed", "backup"]]
CASES.append(("0.2.0/sample", "interrupted"))


def restore(node, folder, answers):
    """Returns whether the history is restored too. A single node of 0.2.0 does not name it in a backup."""
    has_history = "history_url" in json.loads((folder / "backup/manifest.json").read_text())["backup"]
    move = ["--moved-history", f"file://{answers['data_dir']}=file://{folder}/data"]
    node.run("backup", "verify", folder / "backup")
    node.run("restore", "--from", folder / "backup", *(move if has_history else []))
    return has_history


def check_lookup(client, lookup, has_history):
    """Once the old events begin to leave their windows, the history says what a lookup must return."""
    found = look_up(client, lookup)
    if "until" not in lookup or now() < datetime.fromisoformat(lookup["until"]):
        compare(f"lookup of {lookup['name']}", found, lookup["expected"])
    elif has_history:
        del found["statuses"]
        compare(f"lookup of {lookup['name']}", found, train_now(client, lookup, allow_gaps=True))


def check_old_rows_stay_hidden(client):
    """An old row must lose against a newer value, a deletion and an erasure."""
    old_time = datetime(2026, 12, 1, tzinfo=UTC)
    client.write("profile", {"customer_id": [2, 4, 5, 8], "points": [-1] * 4}, event_time=old_time)
    assert look_up_customers(client, "profile:points", [2, 4, 5, 8]) == [2**53 + 2, None, None, -1]


def check_new_window(client, file, made):
    """A new window is built from the history, which must not bring back deleted or erased keys."""
    feature = "      - { name: long_total, aggregate: count, window: 5y, where: { channel: [app, web] } }\n"
    anchor = "      - { name: in_app,"
    file.write_text(file.read_text().replace(anchor, feature + anchor))
    client.apply(file)
    client.wait_for_builds("orders", timeout=CALL_SECONDS, progress=False)
    lookup = {
        "name": "the new window",
        "select": {"features": ["orders:long_total"]},
        "rows": {"customer_id": [1, 2, 4, 5]},
        "until": (made + (5 * 365 - 11) * DAY).isoformat(),
        "expected": {"orders:long_total": [10, 5, 0, 0], "statuses": [[atoll.Status.PRESENT.value]] * 4},
    }
    check_lookup(client, lookup, has_history=True)


def check_new_event_counts_once(client):
    [before] = look_up_customers(client, "orders:spend", [2])
    client.write("orders", {"customer_id": 2, "value": 1000.0, "channel": "app"}, event_time=now())
    assert look_up_customers(client, "orders:spend", [2]) == [before + 1000.0]


def check_deleted_key_has_no_events(client):
    lookup = {"select": {"features": ["orders:spend"]}, "rows": {"customer_id": [4]}}
    assert look_up_customers(client, "orders:spend", [4]) == [0.0]
    assert train_now(client, lookup, allow_gaps=True) == {"orders:spend": [0.0]}


def check_restore_of_a_view(client, folder, answers):
    client.write("profile", {"customer_id": 1, "points": -1})
    client.restore("profile", backup=folder / "backup")
    [lookup] = [lookup for lookup in answers["lookups"] if lookup["name"] == "profile"]
    found = look_up(client, lookup)
    assert found["profile:points"] == lookup["expected"]["profile:points"]


@pytest.mark.parametrize(("archive", "way"), CASES)
def test_single_node_opens(archive, way, folder):
    answers = unpack(archive, folder)
    is_restored = way == "backup"
    with Node(folder / ("restored" if is_restored else "data")) as node, node.connect() as client:
        if way == "crashed":
            node.forget_clean_stop()
        if way == "interrupted":
            interrupt_upgrade([node], node.start)
        node.start()
        node.wait_until_ready()
        if way == "stopped":
            # A node that is ready serves a replaced view, even before it knows its staleness.
            first = client.lookup(features=["prices:price"], rows={"item_id": ["a"]}, timeout=30)
            assert first.to_dict() == {"prices:price": [2.5]}
            # This late event of a deleted key may arrive before the migration has listed the deletion.
            order = {"customer_id": 4, "value": 50.0, "channel": "app"}
            client.write("orders", order, event_time=datetime.fromisoformat(answers["made"]) - DAY)
        has_history = not is_restored or restore(node, folder, answers)
        node.finish_upgrade()
        client.wait_for_builds(timeout=CALL_SECONDS, progress=False)

        for lookup in answers["lookups"]:
            check_lookup(client, lookup, has_history)
        for service, models in answers.get("models", {}).items():
            assert [[model.name, model.version, model.examples] for model in client.models(service)] == models
        for question in answers["training_sets"]:
            if has_history and (question.get("is_in_backup", True) or not is_restored):
                compare(f"training set of {question['name']}", train(client, question), question["expected"])
        if has_history:
            assert read_first_logged_prices(node.data_dir) == answers["first_logged_prices"]

        assert list(client.plan(folder / "features.yaml").changes) == []
        check_old_rows_stay_hidden(client)
        if has_history:
            check_new_window(client, folder / "features.yaml", datetime.fromisoformat(answers["made"]))
        check_new_event_counts_once(client)
        if way == "stopped":
            check_deleted_key_has_no_events(client)
            check_restore_of_a_view(client, folder, answers)
