"""Opens DuckDB, for the checks that compare a few rows with the history."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from .._data.frames import require_package
from ..errors import Error

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


@contextmanager
def open_database() -> Iterator[DuckDBPyConnection]:
    """Yields a database that spills to a temporary folder, and turns its errors into the client's."""
    for package in ("duckdb", "pyarrow"):
        require_package(package, extra="history")
    import duckdb

    with (
        tempfile.TemporaryDirectory(prefix="atoll-") as folder,
        duckdb.connect(config={"temp_directory": folder}) as database,
    ):
        # DuckDB takes a stream for small, and would keep all changes in the hash table of a join.
        database.execute("SET disabled_optimizers = 'join_order,build_side_probe_side'")
        database.execute("SET enable_progress_bar = false; SET TimeZone = 'UTC'")
        try:
            yield database
        except (duckdb.Error, OSError) as error:
            raise Error(
                f"cannot read the history ({error}). If a file is missing, the history was compacted"
                " meanwhile, so try again. If the disk is full, set TMPDIR"
            ) from error
