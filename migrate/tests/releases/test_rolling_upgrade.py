"""Nodes of an earlier release are replaced one by one. Release 0.2.0 needs a full stop instead."""

import subprocess
from contextlib import contextmanager

import pytest
from server import find_binary, wait_for

from nodes import DEV_SCRIPTS, Broker, Cluster, unpack
from test_clusters import Opened

pytestmark = pytest.mark.long


@contextmanager
def run_release(version, folder):
    """Opens the release's archive with the release's own program."""
    script = DEV_SCRIPTS / "previous-release.sh"
    subprocess.run([script, "install", version], check=True)
    program = subprocess.check_output([script, "path", version], text=True).strip()
    answers = unpack(f"{version}/regions", folder)
    with Broker(folder) as broker, Cluster(folder, answers["nodes"], broker) as cluster:
        for node in cluster.nodes:
            node.program = program
        cluster.start()
        for node in cluster.nodes:
            node.wait_until_in_sync()
        yield Opened(cluster, answers, is_restored=False)


def restart(cluster, node, program):
    node.stop()
    node.program = program
    cluster.start([node])


def test_each_event_counts_once_through_a_rolling_upgrade(folder):
    with run_release("0.3.0", folder) as opened:
        for node in opened.cluster.nodes:
            restart(opened.cluster, node, find_binary())
            node.wait_until_in_sync()
            opened.add_orders()
        opened.check_after_upgrade()


def test_node_of_0_2_that_is_upgraded_alone_waits_and_can_go_back(folder):
    with run_release("0.2.0", folder) as opened:
        cluster = opened.cluster
        node = cluster.first
        old_program = node.program
        old_format = node.read_format()

        def asks_for_a_full_stop():
            assert not node.is_ready()
            return any(
                "stop" in line and "all nodes" in line for line in node.log.read_text().lower().splitlines()
            )

        restart(cluster, node, find_binary())
        wait_for("the advice to stop all nodes", asks_for_a_full_stop)
        with cluster.nodes[1].connect() as client:
            opened.orders.write(client, [1])
        assert not node.is_ready()

        node.kill()
        assert node.read_format() == old_format
        node.program = old_program
        cluster.start([node])
        node.wait_until_in_sync()
        opened.check_lookups()

        cluster.kill()
        for member in cluster.nodes:
            member.program = find_binary()
        cluster.start()
        cluster.wait_until_ready()
        opened.check_after_upgrade()
