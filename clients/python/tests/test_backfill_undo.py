"""A backfill counts as a whole, and can be taken back."""

import pytest
from batch_sources import ENTITIES, VALUE, day, new_client, train

import atoll

pytestmark = pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")


@pytest.fixture
def client(address):
    with new_client(address) as client:
        client.apply(
            {"entities": ENTITIES, "views": [{"name": "stats", "entity": "customer", "features": [VALUE]}]}
        )
        yield client


def backfill(client, value, known_after="1h", **options):
    rows = {"customer_id": [1], "value": [value]}
    return client.backfill("stats", rows, event_time=day(-5), known_after=known_after, **options)


def test_undo_takes_back_the_last_backfill_or_a_named_one(client):
    first = backfill(client, 1.0)
    backfill(client, 2.0, "2d", replace=True)
    examples = [(1, day(-4)), (1, day(-2))]
    assert train(client, *examples) == [None, 2.0]
    client.undo("stats")
    assert train(client, *examples) == [1.0, 1.0]
    assert backfill(client, 3.0, "3d").restated == 1
    client.undo("stats", backfill=first.backfill)
    assert train(client, *examples, (1, day(-1))) == [None, 3.0, 3.0]
    with pytest.raises(atoll.InvalidArgument, match="undone already"):
        client.undo("stats", backfill=first.backfill)


def test_backfill_with_a_rejected_row_adds_nothing(client):
    backfill(client, 1.0)
    rows = {"customer_id": [1, 2], "value": [2.0, 2.0], "event_time": [day(-5), day(9)]}
    with pytest.raises(atoll.RowsRejected, match="has not changed the history of view stats"):
        client.backfill("stats", rows, known_after="1h")
    assert train(client, (1, day(-4))) == [1.0]


def test_manifest_notices_an_undo(client):
    backfill(client, 1.0)
    backfill(client, 2.0)
    examples = {"customer_id": [1], "event_time": [day(-4)]}
    manifest = client.training_set(examples, features=["stats:value"]).manifest
    assert client.training_set(examples, manifest=manifest).to_numpy().tolist() == [[2.0]]
    client.undo("stats")
    with pytest.raises(atoll.IncompleteHistory, match="added or taken back 1 row"):
        client.training_set(examples, manifest=manifest)
