"""Random typed expressions over edge values, with their results in plain Python."""

from __future__ import annotations

import math
import operator
import random
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import reduce
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa

from atoll import _messages as messages
from atoll._data.features import FeatureType
from atoll._data.frames import to_arrow_type

HOUR = 3_600_000_000
FLOAT32_MAX = 3.4028234663852886e38
FLOATS = [0.0, -0.0, 1.0, -1.0, 0.5, -2.5, 3.0, 0.1, 52.52, 13.4, 88.7, -103.0, 90.0, -180.0]
NOT_FINITE = [math.nan, math.inf, -math.inf]
LARGE_FLOATS = [2.0**53, 2.0**53 - 1, 2.0**63, FLOAT32_MAX, 3.4028235e38, 1.7976931348623157e308, -1e308]
EDGES: dict[str, list[Any]] = {
    "bool": [True, False],
    "int8": [0, 1, -128, 127],
    "int32": [0, 1, -1, 2, -2, 2**31 - 1, -(2**31)],
    "int64": [0, 1, -1, 2, -3, 2**32, 2**53 - 1, 2**53, 2**53 + 1, 2**63 - 1, -(2**63)],
    "float16": [*FLOATS, *FLOATS, *NOT_FINITE, 65504.0, 6e-8],
    "float32": [*FLOATS, *FLOATS, *NOT_FINITE, FLOAT32_MAX, 1e-45, 2.0**60, -(2.0**60)],
    "float64": [*FLOATS, *NOT_FINITE, *LARGE_FLOATS, 5e-324, -5e-324, 2.2250738585072014e-308],
    "string": ["", "a", "A", "a ", "a\0b", "é", "e\u0301", "\uff5e", "😀", "'; --", "\\", "{x} ${y} _time"],
    "bytes": [b"", b"a", b"\0", b"\xff'"],
    "timestamp": [0, -1, HOUR, -24 * HOUR, 1_700_000_000_123_457, 2**53 + 1, 2**63 - 1, 1 - 2**63, -(2**63)],
}
ZONES = ["America/New_York", "Asia/Kathmandu", "Pacific/Auckland"]
SCALARS = ["bool", "int64", "float64", "string", "bytes", "timestamp"]
STORED_TYPES = [
    *(form.format(kind) for form in ("{}", "list<{}>") for kind in [*SCALARS, "int32", "float32"]),
    *(f"vector<{kind}, 5>" for kind in ("float32", "float16", "int8")),
]
FEATURES = {f"f{number}": kind for number, kind in enumerate(STORED_TYPES * 2)}


def new_rows(count: int) -> pa.Table:
    draw = random.Random(count)

    def new_value(kind: FeatureType) -> Any:
        if draw.random() < 0.08:
            return None
        if kind.dimension and draw.random() < 0.05:
            return [0] * kind.dimension
        # The client writes a list of timestamps as datetimes, which end with the year 9999.
        if kind.is_list and kind.element == "timestamp":
            return draw.choices(
                [time for time in EDGES["timestamp"] if abs(time) < 2**54], k=draw.randrange(8)
            )
        if kind.dimension or kind.is_list:
            return draw.choices(EDGES[kind.element], k=kind.dimension or draw.randrange(8))
        return draw.choice(EDGES[kind.element])

    kinds = map(FeatureType.parse, FEATURES.values())
    arrays = [pa.array([new_value(kind) for _ in range(count)], to_arrow_type(kind)) for kind in kinds]
    return pa.table(arrays, names=list(FEATURES))


def to_values(array: pa.ChunkedArray) -> list[Any]:
    """Timestamps become microseconds, because a datetime cannot hold all of them."""
    if "timestamp" in str(array.type):
        array = array.cast(pa.list_(pa.int64()) if pa.types.is_list(array.type) else pa.int64())
    return array.to_pylist()


def finite(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(finite, value))
    return (value + 0.0 if math.isfinite(value) else None) if isinstance(value, float) else value


def rounded(value: float) -> float:
    with np.errstate(over="ignore"):
        return float(np.float32(value))


def distance_km(lat1: float, lon1: float, lat2: float, lon2: float) -> float | None:
    if max(abs(lat1), abs(lat2)) > 90 or max(abs(lon1), abs(lon2)) > 180:
        return None
    north = math.sin(math.radians(lat2 - lat1) / 2)
    east = math.sin(math.radians(lon2 - lon1) / 2)
    haversine = north * north + math.cos(math.radians(lat1)) * math.cos(math.radians(lat2)) * east * east
    return rounded(12742.0176 * math.asin(math.sqrt(min(haversine, 1))))


def dot(left: list[Any], right: list[Any]) -> float:
    return (
        math.nan
        if None in left + right
        else reduce(operator.add, map(operator.mul, left, right, strict=False), 0.0)
    )


def present(items: list[Any]) -> list[Any]:
    return [item for item in items if item is not None]


def total(items: list[Any]) -> float:
    return reduce(operator.add, present(items), 0.0)


def frequent(items: list[Any], rank: int) -> Any:
    return Counter(present(items)).most_common()[rank][0] if rank >= 0 else None


def to_datetime(time: int) -> datetime:
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time)


def in_zone(time: int, zone: str) -> int:
    return time + to_datetime(time).astimezone(ZoneInfo(zone)).utcoffset() // timedelta(microseconds=1)


def median(items: list[Any]) -> float:
    numbers = sorted(map(float, present(items)))
    middle = len(numbers) // 2
    return numbers[middle] if len(numbers) % 2 else numbers[middle - 1] / 2 + numbers[middle] / 2


def coalesce(value: Any, other: Any) -> Any:
    return other if value is None else value


def for_types(signature: str, kinds: list[str] = SCALARS) -> list[str]:
    return [signature.replace("T", kind) for kind in kinds]


UNARY = ["float64 float64"]
BINARY = ["float64 float64 float64"]
EXTREME = for_types("T T T", ["int64", "float64", "timestamp"])
ORDERING = for_types("T T bool", ["int64", "float64", "timestamp", "string"])
CALENDAR = ["timestamp int64", "local_time int64"]
NUMBER_LIST = for_types("list<T> float64", ["int64", "float64"])
ORDERED_LIST = for_types("list<T> T", ["int64", "float64", "timestamp"])
# The operands that come from a step which cannot be a feature of its own.
INNER_CALLS = {
    "local_time": ("in_zone", ["timestamp", "zone", "timestamp"]),
    "pieces": ("split", ["string", "string", "list<string>"]),
    "digits": ("to_text", ["int64", "string"]),
}
ACCEPT_NULLS = {"and", "or", "is_null", "if", "coalesce", "with_default"}

# For each operator: its text unless it is a call, the types of its operands and its result, and its meaning.
RULES: dict[str, tuple[str, list[str], Callable[..., Any]]] = {
    "to_float": ("{} + 0", ["int64 float64", "bool float64"], float),
    "add": ("{} + {}", BINARY, operator.add),
    "subtract": ("{} - {}", BINARY, operator.sub),
    "multiply": ("{} * {}", BINARY, operator.mul),
    "divide": ("{} / {}", BINARY, operator.truediv),
    "negate": ("-({})", UNARY, operator.neg),
    "abs": ("", UNARY, abs),
    "floor": ("", UNARY, lambda number: float(math.floor(number))),
    "sqrt": ("", UNARY, math.sqrt),
    "ln": ("", UNARY, lambda number: rounded(math.log(number))),
    "log2": ("", UNARY, lambda number: rounded(math.log2(number))),
    "log10": ("", UNARY, lambda number: rounded(math.log10(number))),
    "exp": ("", UNARY, lambda number: rounded(math.exp(number))),
    "pow": ("", BINARY, lambda base, exponent: rounded(math.pow(base, exponent))),
    "distance_km": ("", ["float64 " * 5], distance_km),
    "least": ("", EXTREME, min),
    "greatest": ("", EXTREME, max),
    "equal": ("{} = {}", for_types("T T bool"), operator.eq),
    "not_equal": ("{} != {}", for_types("T T bool"), operator.ne),
    "less": ("{} < {}", ORDERING, operator.lt),
    "less_or_equal": ("{} <= {}", ORDERING, operator.le),
    "greater": ("{} > {}", ORDERING, operator.gt),
    "greater_or_equal": ("{} >= {}", ORDERING, operator.ge),
    "in": ("{} in ({}, {})", for_types("T =T =T bool", SCALARS[:4]), lambda value, *items: value in items),
    "and": ("{} and {}", ["bool bool bool"], lambda *both: min(both, key=[False, None, True].index)),
    "or": ("{} or {}", ["bool bool bool"], lambda *both: max(both, key=[False, None, True].index)),
    "not": ("not {}", ["bool bool"], operator.not_),
    "is_null": ("{} is null", for_types("T bool", [*SCALARS, "vector"]), lambda value: value is None),
    "if": ("", for_types("bool T T T"), lambda condition, then, otherwise: then if condition else otherwise),
    "coalesce": ("", for_types("T T T"), coalesce),
    "with_default": ("", [], coalesce),
    "seconds": ("", ["timestamp timestamp float64"], lambda start, end: float(end - start) / 1e6),
    "hour": ("", CALENDAR, lambda time: time // HOUR % 24),
    "weekday": ("", CALENDAR, lambda time: (time // (24 * HOUR) + 3) % 7),
    "day": ("", CALENDAR, lambda time: to_datetime(time).day),
    "week": ("", CALENDAR, lambda time: to_datetime(time).isocalendar().week),
    "month": ("", CALENDAR, lambda time: to_datetime(time).month),
    "in_zone": ("{}, {}", [], in_zone),
    "int": ("", ["float64 int64"], lambda number: int(number) if -(2**63) <= number < 2**63 else None),
    "sin": ("", UNARY, lambda number: rounded(math.sin(number))),
    "cos": ("", UNARY, lambda number: rounded(math.cos(number))),
    "text_length": ("length({})", ["string int64"], len),
    "contains": ("", ["string string bool"], operator.contains),
    "starts_with": ("", ["string string bool"], str.startswith),
    "lower": ("", ["string string"], str.lower),
    "substring": (
        "",
        ["string int64 int64 string"],
        lambda text, start, length: text[start:][:length] if length >= 0 else None,
    ),
    "split": ("", [], str.split),
    "concat": ("", ["string digits string"], operator.add),
    "to_text": ("{}", [], str),
    "dot": ("", ["vector vector float64"], dot),
    "cosine": (
        "",
        ["vector vector float64"],
        lambda left, right: dot(left, right) / (math.sqrt(dot(left, left)) * math.sqrt(dot(right, right))),
    ),
    "length": ("", [*for_types("list<T> int64"), "pieces int64"], len),
    "element": ("", [*for_types("list<T> int64 T"), "pieces int64 string"], operator.getitem),
    "count_of": ("", for_types("list<T> T int64"), list.count),
    "position": ("", for_types("list<T> T int64"), list.index),
    "overlap": ("", for_types("list<T> list<T> int64"), lambda left, right: len({*left} & {*right} - {None})),
    "median": ("", NUMBER_LIST, median),
    "sum": ("", NUMBER_LIST, total),
    "mean": ("", NUMBER_LIST, lambda items: total(items) / len(present(items))),
    "min": ("", ORDERED_LIST, lambda items: min(present(items))),
    "max": ("", ORDERED_LIST, lambda items: max(present(items))),
    "count_distinct": ("", for_types("list<T> int64"), lambda items: len({*present(items)})),
    "frequent": ("", for_types("list<T> int64 T"), frequent),
}
SIGNATURES = [(name, text.split()) for name, (_, texts, _) in RULES.items() for text in texts]
LITERAL_FIELDS = dict(zip(SCALARS, ["bool_value", "integer_value", "float_value", "string_value"]))
DEFAULTS = {"int64": -7, "float64": 0.25}


def apply(name: str, *operands: Any) -> Any:
    if None in operands and name not in ACCEPT_NULLS:
        return None
    try:
        return finite(RULES[name][2](*operands))
    except ArithmeticError, ValueError, IndexError:
        return None


class Program:
    """Computed features over the view `edge`, both as definitions and as the steps of a plan.

    The first one is `now()`. The methods return the index of the step that they add.
    """

    def __init__(self, seed: int) -> None:
        self._draw = random.Random(seed)
        self._texts: list[str] = []
        self._earlier: dict[str, list[int]] = {}
        self.plan = messages.DescribeTrainingSetResponse()
        self.plan.columns.extend(
            messages.TrainingColumn(name=f"edge:{name}", type=kind) for name, kind in FEATURES.items()
        )
        self.definitions: list[dict[str, Any]] = []
        self.add_feature(self.add_step("now", "timestamp", "now()"))

    def add_step(self, name: str, kind: str, text: str, **fields: Any) -> int:
        self.plan.expression_steps.add(operator=name, type=kind, **fields)
        self._texts.append(text)
        return len(self._texts) - 1

    def add_feature(self, step: int) -> None:
        name = f"c{len(self.definitions)}"
        kind = self.plan.expression_steps[step].type
        column = self.plan.computed.add(name=f"computed:{name}", type=kind, expression_step=step)
        self.definitions.append({"name": name, "expression": self._texts[step]})
        if kind in DEFAULTS and self._draw.random() < 0.2:
            self.definitions[-1]["default"] = DEFAULTS[kind]
            column.default_json = str(DEFAULTS[kind])
            step = self.add_step(
                "with_default", kind, name, operands=[step, self.add_literal(kind, DEFAULTS[kind])]
            )
        self._texts[step] = name
        self._earlier.setdefault(kind, []).append(step)

    def add_literal(self, kind: str, value: Any) -> int:
        text = "'" + value.replace("'", "''") + "'" if kind == "string" else repr(value)
        return self.add_step("literal", kind, text, **{LITERAL_FIELDS[kind]: value})

    def add_input(self, kind: str) -> int:
        names = [name for name, stored in FEATURES.items() if stored.replace("32", "64").startswith(kind)]
        name = self._draw.choice(names)
        kind = FEATURES[name] if kind == "vector" else kind
        return self.add_step("input", kind, f"edge:{name}", input=f"edge:{name}")

    def add_call(self, name: str, kinds: list[str], depth: int) -> int:
        operands = [self._add_operand(kind, depth - 1) for kind in kinds[:-1]]
        texts = [self._texts[operand] for operand in operands]
        text = RULES[name][0].format(*texts) or f"{name}({', '.join(texts)})"
        is_operator = RULES[name][0] and RULES[name][1]
        return self.add_step(name, kinds[-1], f"({text})" if is_operator else text, operands=operands)

    def _add_operand(self, kind: str, depth: int) -> int:
        """A type that begins with "=" asks for a literal."""
        draw = self._draw
        if kind in INNER_CALLS:
            return self.add_call(*INNER_CALLS[kind], depth + 1)
        if kind == "zone":
            return self.add_literal("string", draw.choice(ZONES))
        if kind.startswith("=") or (depth and kind in LITERAL_FIELDS and draw.random() < 0.25):
            kind = kind.removeprefix("=")
            return self.add_literal(
                kind, draw.choice([item for item in EDGES[kind] if finite(item) is not None])
            )
        if not depth or kind not in SCALARS or draw.random() < 0.3:
            return self.add_input(kind)
        if kind in self._earlier and draw.random() < 0.3:
            return draw.choice(self._earlier[kind])
        return self.add_call(*draw.choice([item for item in SIGNATURES if item[1][-1] == kind]), depth)

    def check(self, result: pa.Table, rows: pa.Table, times: list[int]) -> None:
        values: list[list[Any]] = []
        for step in self.plan.expression_steps:
            if step.operator == "now":
                values.append(times)
            elif step.operator == "input":
                values.append(finite(to_values(rows[step.input.removeprefix("edge:")])))
            elif step.operator == "literal":
                values.append([finite(getattr(step, LITERAL_FIELDS[step.type]))] * len(rows))
            else:
                operands = (values[index] for index in step.operands)
                values.append([apply(step.operator, *row) for row in zip(*operands)])
        null_count = 0
        for column, definition in zip(self.plan.computed, self.definitions):
            expected = values[column.expression_step]
            null_count += expected.count(None)
            for row, (found, value) in enumerate(zip(to_values(result[column.name]), expected, strict=True)):
                # As texts, 0.0 differs from -0.0 and from 0.
                assert repr(found) == repr(coalesce(value, definition.get("default"))), (definition, row)
        assert null_count < len(rows) * len(self.definitions) / 2, "most results are null, which shows little"


def new_programs(seed: int, depth: int) -> list[Program]:
    """Each operator is the outermost one of a feature, with each of the types that it accepts."""
    programs = [Program(seed * 2), Program(seed * 2 + 1)]
    for number, (name, kinds) in enumerate(SIGNATURES):
        program = programs[number % 2]
        program.add_feature(program.add_call(name, kinds, depth))
    return programs


def new_largest_program() -> Program:
    """Returns about 1,000 steps in chains of up to 128, each of which reads the two steps before it."""
    program = Program(0)
    for chain in range(8):
        steps = [program.add_input("float64"), program.add_literal("float64", chain + 0.1)]
        for number in range(127 if chain else 96):
            name = ("add", "greatest", "subtract", "coalesce")[number % 4]
            steps.append(program.add_step(name, "float64", "", operands=steps[-2:]))
        program.add_feature(steps[-1])
    return program
