"""The definitions that event_costs.py and event_delays.py share, and the check of their totals."""

from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Any

import atoll

PROJECT = "feed"
ENTITIES = ["user", "item", "shop", "device"]
KEYS_PER_LOOKUP = 1_000

type Definition = dict[str, Any]


def define_integer(name: str) -> Definition:
    return {"name": name, "type": "int64"}


def define_entities() -> list[Definition]:
    return [{"name": entity, "keys": [define_integer(f"{entity}_id")]} for entity in ENTITIES]


def define_payments(entities: Sequence[str], **settings: object) -> Definition:
    """Returns the stream `payments`, and for each entity a view that sums the amounts in three windows."""
    fields = [define_integer(f"{entity}_id") for entity in entities] + [define_integer("amount")]
    totals = [
        {"name": f"total_{window}", "aggregate": "sum", "of": "amount", "window": window}
        for window in ("1h", "24h", "30d")
    ]
    return {
        "entities": define_entities(),
        "streams": [{"name": "payments", "fields": fields} | settings],
        "views": [
            {"name": f"by_{entity}", "entity": entity, "stream": "payments", "features": totals}
            for entity in entities
        ],
    }


def define_stored_view() -> Definition:
    return {"name": "stored", "entity": "user", "features": [define_integer("amount")]}


def name_total(entity: str) -> str:
    return f"by_{entity}:total_24h"


def read_values(client: atoll.Client, feature: str, rows: Mapping[str, Sequence[int]]) -> list[int | None]:
    return list(client.lookup(features=[feature], rows=rows, timeout=60).to_dict()[feature])


def check_values(client: atoll.Client, feature: str, entity: str, expected: Mapping[int, int]) -> None:
    for keys in batched(expected, KEYS_PER_LOOKUP, strict=False):
        for key, value in zip(keys, read_values(client, feature, {f"{entity}_id": list(keys)})):
            assert value == expected[key], f"{feature} of {entity} {key} is {value}, not {expected[key]}"
