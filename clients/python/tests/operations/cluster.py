"""A cluster with one node in each region, and the ways in which users reach it."""

from __future__ import annotations

import json
import subprocess
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from server import LISTENERS, find_binary, wait_for, wait_until_ready

import atoll

PROJECT = "p"
TIMEOUT_SECONDS = 120

# An erasure is dated `max_future` ahead, and a lift has to wait for that date.
MAX_FUTURE_SECONDS = 1


@dataclass(frozen=True)
class Setup:
    """Where a sequence runs. It needs five ports for each region."""

    first_port: int
    region_count: int = 1
    broker: str | None = None


def wait_until(moment: float) -> None:
    """Waits until the clock, which the nodes share with the test, has passed a time."""
    time.sleep(max(0, moment - time.time()))


def wait_for_success(description: str, call: Callable[[], object]) -> None:
    def succeeds() -> bool:
        with suppress(atoll.Error):
            return call() is not False
        return False

    wait_for(description, succeeds)


class Cluster:
    """The next command goes through the gateway of `region`."""

    def __init__(self, folder: Path, bucket: Path, setup: Setup) -> None:
        self.folder = folder
        self.region = 0
        self.clients: list[atoll.Client] = []
        self._bucket = bucket
        self._broker = setup.broker
        self._ports = [setup.first_port + len(LISTENERS) * number for number in range(setup.region_count)]
        self._seeds = [f"127.0.0.1:{port + LISTENERS.index('peer')}" for port in self._ports]
        self._processes: list[subprocess.Popen[bytes]] = []

    @property
    def client(self) -> atoll.Client:
        return self.clients[self.region]

    def create(self) -> None:
        self.folder.mkdir()
        settings = ["[cluster]", 'name = "model"', "shards = 4", f'max_future = "{MAX_FUTURE_SECONDS}s"']
        for number in range(len(self._ports)):
            self._write_node_settings(number)
            settings += ["[[region]]", f'name = "r{number}"', "copies = 1"]
            settings.append(f'object_store.url = "{self._bucket.as_uri()}"')
        (self.folder / "cluster.toml").write_text("\n".join(settings))
        self.start()
        wait_for_success(
            "the cluster", lambda: self.run("init", "--config", "cluster.toml", "--at", self._seeds[0])
        )
        self.wait_until_ready()

    def _write_node_settings(self, number: int) -> None:
        settings = [
            f"cluster.seeds = {self._seeds}",
            f'node.name = "n{number}"',
            f'node.region = "r{number}"',
            f'node.data_dir = "{self.folder}/data-{number}"',
            'node.memory = "1GiB"',
            'store.erase_within = "30s"',
            'store.segment_bytes = "2MiB"',
        ]
        for port, listener in enumerate(LISTENERS, self._ports[number]):
            settings.append(f'listen.{listener} = "127.0.0.1:{port}"')
        if self._broker:
            settings.append(f'kafka.lab.brokers = ["{self._broker}"]')
        (self.folder / f"node-{number}.toml").write_text("\n".join(settings))

    def start(self) -> None:
        for number, port in enumerate(self._ports):
            command = [find_binary(), "serve", "--config", self.folder / f"node-{number}.toml"]
            with open(self.folder / f"node-{number}.log", "ab") as log:
                self._processes.append(subprocess.Popen(command, stdout=log, stderr=log))
            self.clients.append(atoll.Client(f"127.0.0.1:{port}", project=PROJECT))

    def wait_until_ready(self) -> None:
        for process, port in zip(self._processes, self._ports):
            wait_until_ready(process, port)
        wait_for_success("all regions", lambda: self.run("history", "flush"))

    def kill(self) -> None:
        for process, client in zip(self._processes, self.clients):
            process.kill()
            process.wait()
            client.close()
        self._processes = []
        self.clients = []

    def run(self, *arguments: object) -> str:
        """Runs the `atoll` command. Raises `atoll.Error` if it fails."""
        command = [find_binary(), "--gateway", f"127.0.0.1:{self._ports[self.region]}", *map(str, arguments)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=300, cwd=self.folder)
        if result.returncode != 0:
            raise atoll.Error(f"{result.stderr.strip()} {result.stdout.strip()}")
        return result.stdout


class Topic:
    """A new topic."""

    def __init__(self, broker: str, partition_count: int = 1) -> None:
        self.name = f"model-{uuid.uuid4().hex}"
        self._broker = broker
        self._definition = NewTopic(self.name, partition_count)
        admin = AdminClient({"bootstrap.servers": broker})
        admin.create_topics([self._definition])[self.name].result()
        self._producer = Producer({"bootstrap.servers": broker})

    def delete_and_create_again(self) -> None:
        # The old producer remembers the topic's id, and might create the topic by asking for it.
        self._producer = Producer({"bootstrap.servers": self._broker})
        admin = AdminClient({"bootstrap.servers": self._broker})
        admin.delete_topics([self.name])[self.name].result()
        wait_for(
            "the new topic", lambda: admin.create_topics([self._definition])[self.name].exception() is None
        )

    def send(self, record: dict[str, Any]) -> None:
        self._producer.produce(self.name, json.dumps(record).encode())
        assert self._producer.flush(TIMEOUT_SECONDS) == 0, "the broker has not got the record"
