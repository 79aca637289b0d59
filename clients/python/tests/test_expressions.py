"""Random expressions over edge values give the same results in lookups, DuckDB and plain Python."""

from __future__ import annotations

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
from atoll._plan.expression_sql import OPERATORS, check_expressions, write_query
from atoll._plan.sql import DUCKDB, SPARK
from atoll._training.duckdb_engine import evaluate_expressions, open_database


def train_on_duckdb(client: atoll.Client, examples: pa.Table, **options: Any) -> pa.Table:
    return client.training_set(examples, **options).to_arrow()


def check_on_duckdb(program: Program, rows: pa.Table) -> None:
    inputs = {f"edge:{name}": rows[name] for name in FEATURES}
    times = [row * 10**10 for row in range(len(rows))]
    with open_database() as database:
        program.check(evaluate_expressions(database, program.plan, inputs, times), rows, times)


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
    assert used - {"input", "literal"} == {*RULES, "now"} == set(OPERATORS)


@pytest.mark.parametrize("depth", [1, 2, 4])
def test_duckdb_equals_plain_python(depth: int) -> None:
    rows = new_rows(500)
    for program in new_programs(depth, depth):
        check_on_duckdb(program, rows)


def test_lookups_and_training_sets_equal_plain_python(store: Shop) -> None:
    check_random_services(store, train_on_duckdb, [*new_programs(0, 1), *new_programs(1, 3)])


def test_longest_chains_are_not_expanded() -> None:
    check_on_duckdb(new_largest_program(), new_rows(50))


def test_rows_keep_their_order_across_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("atoll._training.duckdb_engine.RESULT_BATCH_BYTES", 50_000)
    check_on_duckdb(new_programs(0, 1)[0], new_rows(100))


def test_no_text_of_a_user_reaches_an_engine() -> None:
    program = Program(0)
    program.add_feature(program.add_literal("string", "secret"))
    program.add_feature(program.add_step("input", "string", "", input="secret:secret"))
    program.plan.computed[-1].default_json = '"secret"'
    assert all("secret" not in write_query(program.plan, dialect, {}).sql for dialect in (DUCKDB, SPARK))


def test_unknown_operator_says_to_upgrade() -> None:
    program = Program(0)
    program.add_step("month", "int64", "", operands=[0])
    with pytest.raises(atoll.Error, match=r"'month'.*upgrade the client"):
        check_expressions(program.plan)
