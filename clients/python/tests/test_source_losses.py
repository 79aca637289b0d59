"""A real broker deletes and truncates records. The source stops, and resuming it records a gap."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from operations.cluster import Topic
from server import wait_for, wait_until_ready
from test_erasure import succeed
from test_regions import Region, run_regions
from test_shop_events import KAFKA, Broker, broker  # noqa: F401
from test_stream_faults import Activity

import atoll


def wait_for_state(region: Region, state: str) -> str:
    """Returns the reason of the source's state."""

    def read() -> dict[str, str]:
        return json.loads(succeed(region, "ingest", "status", "--output", "json"))

    wait_for(f"the state {state}", lambda: read()["state"] == state)
    return read()["reason"]


def train(region: Region) -> None:
    examples = [{"user_id": 1, "at": datetime.now(UTC)}]
    region.client.training_set(examples, features=["users:events"], time="at", progress=False).to_arrow()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::atoll.HistoryWarning")
def test_source_stops_at_lost_records_and_training_sets_report_the_gap(
    broker: Broker,  # noqa: F811
    tmp_path: Path,
) -> None:
    def run_script(*arguments: str) -> subprocess.CompletedProcess[bytes]:
        variables = os.environ | {"ATOLL_KAFKA_DATA": str(tmp_path), "ATOLL_KAFKA_OWNER": str(os.getpid())}
        return subprocess.run([KAFKA, *arguments], env=variables, stdout=subprocess.PIPE)

    topic = Topic(broker.address)
    with run_regions(tmp_path, f'[kafka.lab]\nbrokers = ["{broker.address}"]\n', {"eu": "own"}) as [eu]:
        activity = Activity([eu], {"eu": topic})
        activity.apply()
        activity.produce(eu, activity.draw_events(2))
        activity.wait_until_exact()
        train(eu)

        succeed(eu, "ingest", "pause", "feed_eu")
        # The reader of a restarted node cannot have seen the next records.
        eu.kill()
        eu.start()
        wait_until_ready(eu.process, eu.port)
        for _ in range(3):
            topic.send({"ts": 1})
        admin = AdminClient({"bootstrap.servers": broker.address})
        (deletion,) = admin.delete_records([TopicPartition(topic.name, 0, 5)]).values()
        deletion.result()
        succeed(eu, "ingest", "resume", "feed_eu")
        assert "deleted those before offset 5" in wait_for_state(eu, "stopped")
        succeed(eu, "ingest", "resume", "feed_eu")
        activity.produce(eu, activity.draw_events(2))
        activity.wait_until_exact()
        with pytest.raises(atoll.IncompleteHistory, match="Kafka lost records"):
            train(eu)

        # The broker crashes, and loses the last five records. Ten new ones reuse their offsets.
        segment = max((tmp_path / "shop" / "log" / f"{topic.name}-0").glob("*.log"))
        size = segment.stat().st_size
        activity.produce(eu, activity.draw_events(5))
        activity.wait_until_exact()
        os.kill(int(run_script("pid", "shop").stdout), signal.SIGKILL)
        wait_for_state(eu, "unreachable")
        succeed(eu, "ingest", "pause", "feed_eu")
        os.truncate(segment, size)
        run_script("start", "shop", broker.address.split(":")[1]).check_returncode()
        activity.produce(eu, activity.draw_events(10))
        succeed(eu, "ingest", "resume", "feed_eu")
        assert "truncated the partition at offset 7," in wait_for_state(eu, "stopped")
        succeed(eu, "ingest", "resume", "feed_eu")
        activity.wait_until_exact()
