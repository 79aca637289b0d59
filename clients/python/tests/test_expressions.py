"""Random expressions over edge values give the same results in lookups, training sets and plain Python."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from random_expressions import (
    FEATURES,
    RULES,
    Program,
    new_largest_program,
    new_programs,
    new_rows,
    to_values,
)
from shop import PAST, Shop
from test_conformance import Train

import atoll
from atoll._training.computed import evaluate_expressions


def train_locally(client: atoll.Client, examples: pa.Table, **options: Any) -> pa.Table:
    return client.training_set(examples, **options).to_arrow()


def check_locally(program: Program, rows: pa.Table) -> None:
    inputs = {f"edge:{name}": rows[name] for name in FEATURES}
    times = [row * 10**10 for row in range(len(rows))]
    program.check(evaluate_expressions(program.plan, inputs, times), rows, times)


def check_random_services(store: Shop, train: Train, programs: list[Program]) -> None:
    rows = new_rows(300)
    ids = pa.array(range(len(rows)))
    features = [{"name": name, "type": kind} for name, kind in FEATURES.items()]
    store.apply({"views": [{"name": "edge", "entity": "customer", "features": features}]})
    store.write("edge", rows.append_column("id", ids), event_time=PAST)
    for number, program in enumerate(programs):
        name = f"random_{number}"
        store.apply({"services": [{"name": name, "inputs": ["edge:*"], "computed": program.definitions}]})
        served = store.lookup(name, rows={"id": ids}, timeout=30).to_arrow()
        times = served["computed:c0"]
        program.check(served, rows, to_values(times))
        trained = train(store, pa.table({"id": ids, "event_time": times}), service=name, known="event")
        program.check(trained, rows, to_values(times))


def test_random_expressions_cover_every_operator() -> None:
    used = {step.operator for program in new_programs(0, 1) for step in program.plan.expression_steps}
    source = (Path(__file__).parents[3] / "features/expression/src/program.rs").read_text()
    assert used == {*RULES, "now", "input", "literal"} == set(re.findall(r'=> "(\w+)",', source))


@pytest.mark.parametrize("depth", [1, 2, 4])
def test_kernel_equals_plain_python(depth: int) -> None:
    rows = new_rows(500)
    for program in new_programs(depth, depth):
        check_locally(program, rows)


def test_lookups_and_training_sets_equal_plain_python(store: Shop) -> None:
    check_random_services(store, train_locally, [*new_programs(0, 1), *new_programs(1, 3)])


def test_longest_chains_are_not_expanded() -> None:
    check_locally(new_largest_program(), new_rows(50))


def test_rows_keep_their_order_across_passes() -> None:
    program = Program(0)
    program.add_feature(program.add_call("add", ["float64"] * 3, 1))
    check_locally(program, new_rows(9_000))


@pytest.mark.parametrize(
    ("operator", "kind", "operands"),
    [("year", "int64", [0]), ("dot", "float64", [0, 0]), ("hour", "int64", []), ("hour", "string", [0])],
)
def test_step_that_no_expression_can_have_says_to_upgrade(
    operator: str, kind: str, operands: list[int]
) -> None:
    program = Program(0)
    program.add_feature(program.add_step(operator, kind, "", operands=operands))
    with pytest.raises(atoll.Error, match=r"cannot compute the plan.*upgrade the client"):
        evaluate_expressions(program.plan, {}, [0])
