"""Builds the dbt model every night, and then syncs it to Atoll."""

from pathlib import Path

import atoll
from airflow.sdk import Connection, dag, task

DBT_PROJECT = Path(__file__).parent / "dbt"


@dag(schedule="0 2 * * *", catchup=False, default_args={"retries": 3})
def customer_stats() -> None:
    @task.bash(cwd=str(DBT_PROJECT))
    def run_dbt() -> str:
        return "dbt run"

    @task
    def sync() -> None:
        with atoll.Client(project="default") as client:
            print(client.sync({"warehouse": Connection.get("warehouse").get_uri()}, progress=False))

    run_dbt() >> sync()


customer_stats()
