#!/usr/bin/env bash
# pyspark 4.3.0: after `repartition(n)`, `sample(fraction, seed=…)` draws other rows if a later step selects other
# columns. Spark reads only the columns that a query needs, and their bytes decide the order within the partitions.
#
# So a sample that is joined with something derived from itself, such as its own keys, loses most of its rows, although
# it has a seed and each query alone is repeatable.
#
# Remedy: call `localCheckpoint()` on the sample, or write it to a table.
#
# Output seen:
#   the same query twice has the same ids: True
#   with and without the second column: False
#   after localCheckpoint: True
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pyspark==4.3.0

SPARK_LOCAL_IP=127.0.0.1 venv/bin/python - 2>spark.log <<'PYTHON'
from pyspark.sql import SparkSession

spark = SparkSession.builder.master("local[1]").config("spark.ui.enabled", False).getOrCreate()
sample = spark.range(5_000).selectExpr("id", "id * 7 % 100 AS label").repartition(4).sample(0.2, seed=1)


def expect(name, expected, one, other):
    is_equal = {row.id for row in one.collect()} == {row.id for row in other.collect()}
    print(f"{name}: {is_equal}")
    assert is_equal == expected


expect("the same query twice has the same ids", True, sample.select("id"), sample.select("id"))
expect("with and without the second column", False, sample, sample.select("id"))
kept = sample.localCheckpoint()
expect("after localCheckpoint", True, kept, kept.select("id"))
PYTHON
