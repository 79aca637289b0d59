"""For random events, lookups and training sets give the same bits as plain Python."""

from __future__ import annotations

import math
import operator
import random
import statistics
import sys
import time
import uuid
from typing import Any

import aggregate_reference as reference
import pyarrow as pa
import pytest
from test_conformance import Train
from test_kernel_windows import DECAY, compute, step, with_settings

import atoll
from atoll import _messages as messages
from atoll._monitoring.bounds import WINDOW_FUNCTIONS
from atoll._monitoring.evidence import StepEvidence
from atoll._monitoring.in_flight import can_explain_window

HOUR = 3_600_000_000
DAY = 24 * HOUR
TIMESTAMP = pa.timestamp("us", tz="UTC")

FIELDS = {"price": "float64", "cents": "int64", "share": "float32", "card": "string", "paid": "bool"}
FEATURES: dict[str, dict[str, Any]] = {
    "cards": {"aggregate": "count_distinct", "of": "card", "n": 20},
    "prices": {"aggregate": "count_distinct", "of": "price", "n": 100, "window": "50d"},
    "last_cards": {"aggregate": "last_distinct", "of": "card", "n": 5},
    "last_shares": {"aggregate": "last_distinct", "of": "share", "n": 3, "where": {"card": None}},
    "price_spread": {"aggregate": "stddev", "of": "price"},
    "cent_spread": {"aggregate": "stddev", "of": "cents"},
    "median": {"aggregate": "percentile", "of": "price", "p": 0.5, "window": "50d"},
    "p90": {"aggregate": "percentile", "of": "price", "p": 0.9, "window": "50d"},
    "trend": {"aggregate": "count", "half_life": "5h"},
    "spend": {"aggregate": "sum", "of": "price", "half_life": "48h"},
    "typical": {"aggregate": "avg", "of": "cents", "half_life": "48h"},
    "payments": {"aggregate": "sum", "of": "paid", "where": {"share": {">=": 0.0, "<": 1.5}}},
    "paid_rate": {"aggregate": "avg", "of": "paid", "where": {"card": {"!=": "1"}, "cents": {">": 40}}},
}
COMPARISONS = {"<": operator.lt, ">": operator.gt, ">=": operator.ge, "!=": operator.ne}

# For each key: how many events it has, and over how many powers of two its prices spread.
KEYS = [(0, 1), (1, 1), (8, 1), (30, 0), (60, 3), (300, 0), (800, 3), (800, 12), (800, 26), (800, 70)]
EDGE_PRICES = [0.0, -0.0, 5e-324, sys.float_info.min, 1e-140, 1e139, -1e140, sys.float_info.max]


def draw_events(draw: random.Random, now: int, *, has_edges: bool) -> list[dict[str, Any]]:
    events = []
    for key, (count, octaves) in enumerate(KEYS):
        for _ in range(count):
            price = draw.choice([1, -1]) * 2 ** draw.uniform(-octaves / 2, octaves / 2) if octaves else 19.99
            if count == 30:
                price = draw.choice([0.0, -0.0, 8.0, math.nextafter(8, 0), *EDGE_PRICES * has_edges])
            fields = {
                "price": price,
                "cents": draw.choice([-(2**63), 2**53 + 1, 2**53]) if count == 30 else draw.randrange(100),
                "share": draw.choice([-0.5, -0.0, 0.0, 0.25, 1.5]),
                "card": draw.choice(["", "é", "1", str(draw.randrange(count))]),
                "paid": draw.random() < 0.3,
            }
            at = now - draw.randrange(DAY // 4, 60 * DAY)
            event = {"id": key, "at": draw.choice([at, at - at % DAY])}
            events.append(event | {name: value for name, value in fields.items() if draw.random() < 0.9})
    draw.shuffle(events)
    return events


def passes(value: Any, limits: dict[str, Any] | None) -> bool:
    if value is None or limits is None:
        return value is limits
    return all(COMPARISONS[sign](value, limit) for sign, limit in limits.items())


def compute_feature(feature: dict[str, Any], events: list[dict[str, Any]], now: int) -> Any:
    function = feature["aggregate"]
    window = int(feature.get("window", "10d")[:-1]) * DAY
    hop = 5 * DAY if function == "percentile" else DAY
    field = feature.get("of", "at")
    timed = sorted(
        (event["at"], 1 if function == "count" else event[field])
        for event in events
        if (now - window) // hop * hop <= event["at"] < now
        and field in event
        and all(passes(event.get(name), limits) for name, limits in feature.get("where", {}).items())
    )
    values = [abs(value) if value == 0 else value for _, value in reversed(timed)]

    def add_up(terms: list[tuple[int, Any]]) -> Any:
        if "half_life" not in feature:
            return sum(value for _, value in terms)
        half_life = int(feature["half_life"][:-1]) * HOUR
        return reference.sum_decayed(terms, now, half_life, math.ceil((window + hop) / half_life) + 18)

    return {
        "count": lambda: add_up(timed),
        "sum": lambda: add_up(timed),
        "avg": lambda: add_up(timed) / add_up([(at, 1) for at, _ in timed]) if timed else None,
        "count_distinct": lambda: min(len(set(values)), feature["n"]),
        "last_distinct": lambda: list(dict.fromkeys(values))[: feature["n"]],
        "stddev": lambda: reference.find_deviation(values),
        "percentile": lambda: reference.find_percentile(values, feature["p"]),
    }[function]()


def check_rows(result: pa.Table, keys: list[int], times: list[int], events: list[dict[str, Any]]) -> None:
    for row, key, now in zip(result.to_pylist(), keys, times, strict=True):
        own_events = [event for event in events if event["id"] == key]
        for name, feature in FEATURES.items():
            expected = compute_feature(feature, own_events, now)
            assert repr(row[f"sales:{name}"]) == repr(expected), (name, key, now)


def check_random_events(address: str, train: Train, seed: int, *, has_edges: bool = False) -> None:
    draw = random.Random(seed)
    now = time.time_ns() // 1000
    events = draw_events(draw, now, has_edges=has_edges)
    entity = {"name": "shop", "keys": [{"name": "id", "type": "int64"}]}
    view = {
        "name": "sales",
        "entity": "shop",
        "events": {"fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()]},
        "features": [{"name": name, "window": "10d"} | feature for name, feature in FEATURES.items()],
    }
    # A decayed value depends on the exact time of its lookup.
    service = {"name": "model", "features": ["sales:*"], "computed": [{"name": "at", "expression": "now()"}]}
    table = pa.Table.from_pylist(events, pa.schema({"id": "int64", "at": TIMESTAMP, **FIELDS}))
    keys = list(range(len(KEYS)))
    with atoll.Client(address, project=f"random_{uuid.uuid4().hex}") as client:
        client.apply({"entities": [entity], "views": [view], "services": [service]})
        # The writes get smaller, so that the last events remain in overlays.
        while len(table):
            count = (len(table) + 1) // 2
            client.write("sales", table[:count], event_time="at")
            table = table[count:]
        served = client.lookup("model", rows={"id": keys}, timeout=30).to_arrow()
        times = served["computed:at"].cast(pa.int64()).to_pylist()
        check_rows(served, keys, times, events)

        for key in keys * 20:
            keys.append(key)
            times.append(draw.choice(events)["at"] + draw.choice([-1, 0, 1]))
        examples = pa.table({"id": keys, "event_time": pa.array(times, TIMESTAMP)})
        check_rows(train(client, examples, features=["sales:*"], known="event"), keys, times, events)


@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 4))])
def test_lookups_and_training_sets_equal_the_reference(address: str, seed: int) -> None:
    def train(client: atoll.Client, examples: pa.Table, **options: Any) -> pa.Table:
        return client.training_set(examples, **options).to_arrow()

    check_random_events(address, train, seed, has_edges=seed % 2 == 0)


def test_reference_is_close_to_the_textbook_formulas() -> None:
    draw = random.Random(0)
    timed = [(draw.randrange(90 * DAY, 110 * DAY), draw.lognormvariate(3, 1)) for _ in range(1001)]
    values = [value for _, value in timed]
    decayed = sum(value * 0.5 ** (110 - at / DAY) for at, value in timed)
    assert reference.sum_decayed(timed, 110 * DAY, DAY, 54) == pytest.approx(decayed, rel=1e-11)
    assert reference.find_deviation(values) == pytest.approx(statistics.stdev(values), rel=1e-14)
    assert reference.find_percentile(values, 0.5) == pytest.approx(statistics.median(values), rel=0.016)


DEVIATION = [
    *(step(name, "price", 125) for name in ("COUNT", "FLOAT_SUM", "SUM_OF_SQUARES", "MIN", "MAX")),
    messages.PlanStep(operation="PLAN_OPERATION_STANDARD_DEVIATION", operands=range(5)),
]


@pytest.mark.parametrize(
    "steps",
    [
        [with_settings(step("COUNT_DISTINCT", "price", 125), n=100)],
        [step("LAST_DISTINCT", "price", 125, ["price"])],
        [with_settings(step("PERCENTILE", "price", 125), p=0.3)],
        [with_settings(step("DECAYED_SUM", "price", 125), **DECAY)],
        DEVIATION,
    ],
)
def test_events_in_flight_explain_any_subset_of_them_but_no_wrong_value(
    steps: list[messages.PlanStep],
) -> None:
    draw = random.Random(0)

    def draw_sales(count: int) -> list[dict[str, Any]]:
        return [{"event_time": DAY, "price": draw.randrange(1, 40) / 10} for _ in range(count)]

    for settled_count in [0, 1, 2, 5, 300] * 20:
        settled = draw_sales(settled_count)
        counted = draw_sales(draw.randrange(4))
        uncounted = draw_sales(draw.randrange(4))
        evidence = {}
        for index, part in enumerate(steps[:5]):
            power = 2 if part == DEVIATION[2] else 1
            related = WINDOW_FUNCTIONS[part.operation].list_related(part.events)
            evidence[index] = StepEvidence(
                compute(part, settled + counted, DAY),
                [event["price"] ** power for event in counted],
                [event["price"] ** power for event in uncounted],
                compute(part, settled, DAY),
                {name: compute(other, settled + counted, DAY) for name, other in related.items()},
            )
        seen = settled + [event for event in counted + uncounted if draw.random() < 0.5]
        served = compute(steps[0], seen, DAY)
        if steps is DEVIATION:
            served = reference.find_deviation([event["price"] for event in seen])
        assert can_explain_window(served, steps, evidence), evidence
        if settled_count == 300:
            assert served and not can_explain_window(served * 2, steps, evidence), evidence
