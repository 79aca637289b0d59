"""Starts PostgreSQL for the tests."""

import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import adbc_driver_postgresql.dbapi as driver
from server import find_port, wait_for

SCRIPT = Path(__file__).parents[3] / "deploy" / "dev" / "postgres.sh"


@contextmanager
def run_postgres():
    """Yields the URI of an empty database."""
    port = find_port(1)
    uri = f"postgresql://postgres@127.0.0.1:{port}/postgres"

    def is_ready():
        assert process.poll() is None, "PostgreSQL has not started"
        with suppress(driver.Error), driver.connect(uri):
            return True
        return False

    with subprocess.Popen([SCRIPT, str(port)]) as process:
        try:
            wait_for("PostgreSQL", is_ready)
            yield uri
        finally:
            process.terminate()


def execute(uri, *statements):
    with driver.connect(uri, autocommit=True) as connection, connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
