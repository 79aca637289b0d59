"""Writes the same two rows with each tool, in the types that the tool chooses by itself.

Run it in this folder with pandas, pyarrow, polars, duckdb, datasets and pyspark installed. The data
is made up, so the files have no licence of their own.
"""
import datetime as dt
import glob
import shutil
from decimal import Decimal

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
from datasets import Dataset
from pyspark.sql import SparkSession

IDS = ["00000000-0000-0000-0000-00000000000a", "00000000-0000-0000-0000-00000000000b"]
AT = [dt.datetime(9999, 12, 31, tzinfo=dt.UTC), dt.datetime(1600, 1, 1, tzinfo=dt.UTC)]
TIMES = [dt.datetime(2026, 11, 20, tzinfo=dt.UTC)] * 2

# A frame that was filtered has an index, integers with a missing value are floats, and so is a
# column without any value.
frame = pd.DataFrame(
    {
        "id": IDS,
        "whole": [5, None],
        "ratio": [0.1, 0.2],
        "at": AT,
        "name": [float("nan")] * 2,
        "embedding": [[0.1, 2.0], None],
        "event_timestamp": TIMES,
    }
)
frame = frame.set_index(pd.Index(["x", "y"]))
frame.to_parquet("pandas.parquet")
frame.to_csv("pandas.csv")
frame.to_json("pandas.jsonl", orient="records", lines=True, date_format="iso")

duckdb.sql(f"""
    CREATE TABLE rows AS
        SELECT id::UUID AS id, sum(whole) AS whole, any_value(ratio)::DECIMAL(4, 1) AS ratio, any_value(moment) AS "at",
               NULL AS name, any_value(embedding) AS embedding, TIMESTAMP '2026-11-20' AS event_timestamp
        FROM (VALUES ('{IDS[0]}', 5, 0.1, TIMESTAMP '9999-12-31', [0.1::DOUBLE, 2]),
                     ('{IDS[1]}', NULL, 0.2, TIMESTAMP '1600-01-01', NULL)) t(id, whole, ratio, moment, embedding)
        GROUP BY id ORDER BY id
""")
duckdb.sql("COPY rows TO 'duckdb.parquet' (COMPRESSION brotli)")
duckdb.sql("COPY rows TO 'duckdb.csv.gz'")
duckdb.sql("COPY rows TO 'duckdb.json'")

table = pl.DataFrame(
    {
        "id": pl.Series(IDS, dtype=pl.Categorical),
        "whole": pl.Series([5, None], dtype=pl.UInt8),
        "ratio": [0.1, 0.2],
        "at": pl.Series(AT, dtype=pl.Datetime("ms", "UTC")),
        "name": [None, None],
        "embedding": pl.Series([[0.1, 2.0], None], dtype=pl.Array(pl.Float64, 2)),
        "event_timestamp": pl.Series([t.date() for t in TIMES]),
    }
)
table.write_parquet("polars.parquet")
table.write_ndjson("polars.ndjson")

rows = {"id": IDS, "whole": [5, None], "ratio": [0.1, 0.2], "at": AT, "name": [None, None]}
rows |= {"embedding": [[0.1, 2.0], None], "event_timestamp": TIMES}
Dataset.from_dict(rows).to_parquet("datasets.parquet")

# Snowflake's documentation of COPY INTO: names are in capitals, integers are decimals, and arrays
# are JSON.
columns = {
    "ID": pa.array(IDS),
    "WHOLE": pa.array([Decimal(5), None], pa.decimal128(38, 0)),
    "RATIO": pa.array([Decimal("0.10"), Decimal("0.20")], pa.decimal128(10, 2)),
    "AT": pa.array(AT, pa.timestamp("ms")),
    "NAME": pa.array([None, None], pa.string()),
    "EMBEDDING": pa.array(["[\n  0.1,\n  2\n]", None], pa.string()),
    "EVENT_TIMESTAMP": pa.array(TIMES, pa.timestamp("ms")),
}
pq.write_table(pa.table(columns), "snowflake.parquet", store_schema=False)

# Spark's timestamps are INT96.
spark = SparkSession.builder.master("local[1]").config("spark.sql.session.timeZone", "UTC").getOrCreate()
spark.sql(f"""
    SELECT id, whole, ratio, moment AS at, CAST(NULL AS STRING) AS name, embedding, TIMESTAMP '2026-11-20' AS event_timestamp
    FROM VALUES ('{IDS[0]}', 5L, 0.1, TIMESTAMP '9999-12-31', array(0.1D, 2D)),
                ('{IDS[1]}', NULL, 0.2, TIMESTAMP '1600-01-01', NULL) t(id, whole, ratio, moment, embedding)
""").coalesce(1).write.parquet("spark")
spark.stop()
shutil.move(glob.glob("spark/*.parquet")[0], "spark.parquet")
shutil.rmtree("spark")
