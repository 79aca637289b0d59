"""Runs nodes of Atoll and a Kafka broker in a folder, both to make an archive and to open one."""

import json
import os
import ssl
import subprocess
import tarfile
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import atoll
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from server import LISTENERS, find_binary, find_port, wait_for

HERE = Path(__file__).parent
DEV_SCRIPTS = HERE.parents[2] / "deploy/dev"
PROJECT = "shop"
COMMAND_SECONDS = 300
PARTITIONS = [0, 1]


def unpack(name, folder):
    """Unpacks an archive, such as "0.2.0/sample", and returns its recorded answers."""
    with tarfile.open(HERE / f"{name}.tar.xz") as tar:
        tar.extractall(folder, filter="data")
    return json.loads((HERE / f"{name}.json").read_text())


def pack(name, folder, parts, answers):
    def without_owner(entry):
        return entry.replace(uid=0, gid=0, uname="", gname="", deep=False)

    (HERE / name).parent.mkdir(exist_ok=True)
    with tarfile.open(HERE / f"{name}.tar.xz", "x:xz", preset=9) as tar:
        for part in parts:
            tar.add(folder / part, part, filter=without_owner)
    (HERE / f"{name}.json").write_text(json.dumps(answers, ensure_ascii=False) + "\n")


def find_release():
    return subprocess.check_output([find_binary(), "--version"], text=True).split()[1]


class Node:
    """A node of `atoll serve --single`. Its log is next to its data directory."""

    def __init__(self, data_dir, host="127.0.0.1"):
        self.data_dir = data_dir
        self.log = data_dir.with_suffix(".log")
        self.program = find_binary()
        self.host = host
        self.port = find_port(len(LISTENERS))
        self.process = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        if self.log.exists():
            print(f"The end of {self.log}:\n{self.log.read_text()[-3000:]}")

    def serve_options(self):
        return ["--single", "--data-dir", self.data_dir, "--port", str(self.port)]

    def client_options(self):
        return {"address": f"{self.host}:{self.port}"}

    def connect(self, **options):
        return atoll.Client(project=PROJECT, **self.client_options() | options)

    def environment(self):
        return os.environ | {"ATOLL_GATEWAY": self.client_options()["address"]}

    def run(self, *words):
        """Runs a command of the program against this node, and returns its output."""
        done = self.try_to_run(*words)
        assert done.returncode == 0, f"atoll {words[0]} failed: {done.stdout}{done.stderr}"
        return done.stdout

    def try_to_run(self, *words):
        return subprocess.run(
            [self.program, *words],
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
        )

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [self.program, "serve", *self.serve_options()], stdout=log, stderr=log
            )

    def open_http(self):
        return HTTPConnection(self.host, self.port + 1, timeout=5)

    def is_ready(self, path="/readyz"):
        assert self.process.poll() is None, f"the node has ended; see {self.log}"
        with suppress(OSError), ExitStack() as cleanup:
            connection = self.open_http()
            cleanup.callback(connection.close)
            connection.request("GET", path)
            return connection.getresponse().status == 200
        return False

    def wait_until_ready(self):
        wait_for(f"{self.data_dir.name} to be ready", self.is_ready)

    def wait_until_in_sync(self):
        wait_for(f"the replicas of {self.data_dir.name}", lambda: self.is_ready("/syncz"))

    def stop(self):
        self.process.terminate()
        assert self.process.wait(COMMAND_SECONDS) == 0

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def read_format(self):
        return (self.data_dir / "format").read_text()

    def forget_clean_stop(self):
        """Without these files, the node rebuilds its metadata from the Raft logs, as after a crash."""
        for inventory in list(self.data_dir.glob("meta/*.closed")):
            inventory.unlink()

    def wait_for_upgraded_nodes(self):
        """Returns once every node answers, or at once if no upgrade is pending."""

        def have_all_answered():
            status = self.run("upgrade", "status")
            return "all nodes read" in status or "the newest format" in status

        wait_for("all nodes", have_all_answered)

    @contextmanager
    def finalize_in_background(self):
        self.wait_for_upgraded_nodes()
        with subprocess.Popen([self.program, "upgrade", "finalize"], env=self.environment()) as finalize:
            try:
                yield
            finally:
                finalize.kill()

    def finish_upgrade(self):
        """Does nothing if no upgrade is pending. The command succeeds even if a view is stuck."""
        self.wait_for_upgraded_nodes()
        self.run("upgrade", "finalize")
        wait_for("the import of old events", lambda: not self.list_unfinished_views())

    def list_unfinished_views(self):
        return json.loads(self.run("upgrade", "status", "--output=json")).get("conversions")


class Member(Node):
    """A node of a secure cluster, with a name such as "eu-0"."""

    def __init__(self, data_dir, host):
        super().__init__(data_dir, host)
        self.region = data_dir.name.split("-")[0]
        self.peer_address = f"{host}:{self.port + LISTENERS.index('peer')}"
        self.token_file = data_dir.parent / "tokens/admin"
        self.authority_file = data_dir / "secrets/authority.pem"
        # A node whose certificate has expired in the archive joins again with this token.
        self.join_token_file = data_dir.parent / f"tokens/join-{self.region}"
        self.settings_file = data_dir.with_suffix(".toml")

    def configure(self, seeds, broker, history_interval):
        ports = enumerate(LISTENERS, self.port)
        settings = {f"listen.{listener}": f"{self.host}:{port}" for port, listener in ports} | {
            "node.name": self.data_dir.name,
            "node.zone": self.data_dir.name,
            "node.region": self.region,
            "node.data_dir": str(self.data_dir),
            "node.stop_within": "1s",
            "cluster.seeds": seeds,
            "store.segment_bytes": "2MiB",
            "history.interval": history_interval,
            "kafka.lab.brokers": [broker],
        }
        if self.join_token_file.exists():
            settings["cluster.join_token_file"] = str(self.join_token_file)
        lines = [f"{key} = {json.dumps(value)}" for key, value in settings.items()]
        self.settings_file.write_text("\n".join([*lines, "[tls]\n"]))

    def serve_options(self):
        return ["--config", self.settings_file]

    def client_options(self):
        address = f"https://{self.host}:{self.port}"
        return {"address": address, "token_file": self.token_file, "ca_file": self.authority_file}

    def environment(self):
        token = self.token_file.read_text().strip() if self.token_file.exists() else ""
        return super().environment() | {"ATOLL_TOKEN": token, "ATOLL_CA_FILE": str(self.authority_file)}

    def open_http(self):
        trust = ssl.create_default_context(cafile=self.authority_file)
        return HTTPSConnection(self.host, self.port + 1, timeout=5, context=trust)


class Cluster(ExitStack):
    """The nodes of a secure cluster. `gateways` has the first node of each region, by the region's name."""

    def __init__(self, folder, names, broker, host="127.0.0.1"):
        super().__init__()
        self.folder = folder
        self.broker = broker
        self.nodes = [self.enter_context(Member(folder / name, host)) for name in names]
        self.gateways = {node.region: node for node in reversed(self.nodes)}
        self.first = self.nodes[0]
        self.history_interval = "2s"

    def start(self, nodes=None):
        seeds = [node.peer_address for node in self.nodes]
        for node in nodes or self.nodes:
            node.configure(seeds, self.broker.address, self.history_interval)
            node.start()

    def wait_until_ready(self):
        for node in self.nodes:
            node.wait_until_ready()

    def kill(self):
        for node in self.nodes:
            node.kill()

    def connect(self):
        """Returns a client for each region."""
        regions = sorted(self.gateways)
        return {region: self.enter_context(self.gateways[region].connect()) for region in regions}

    def create(self, regions_with_store):
        lines = ["[cluster]", 'name = "lab"', "shards = 4", 'max_future = "1s"', "secure = true"]
        for region in sorted(self.gateways):
            copies = min(2, sum(node.region == region for node in self.nodes))
            lines += ["[[region]]", f'name = "{region}"', f"copies = {copies}"]
            if region in regions_with_store:
                # The cluster stores this URL for good. It means the working directory of each process.
                store = (self.folder / "stores" / region).relative_to(Path.cwd())
                store.mkdir(parents=True)
                lines.append(f'object_store.url = "file:///proc/self/cwd/{store}"')
        file = self.folder / "cluster.toml"
        file.write_text("\n".join(lines))

        first, *others = self.nodes
        self.start([first])
        init = ["init", "--at", first.peer_address, "--config", file]
        # The releases whose samples this also makes do not wait for seeds, and lack the flag.
        if "--ignore-silent-seeds" in subprocess.check_output([first.program, "init", "--help"], text=True):
            init.append("--ignore-silent-seeds")
        wait_for("the new cluster", lambda: first.try_to_run(*init).returncode == 0)
        first.token_file.parent.mkdir()
        first.token_file.write_text((first.data_dir / "secrets/first-admin-token").read_text())
        first.wait_until_ready()
        for region, node in self.gateways.items():
            token = first.run("token", "create", "--role=join", f"--reusable-in={region}")
            node.join_token_file.write_text(token)
        self.start(others)
        self.wait_until_ready()


class Broker:
    """A Kafka broker, whose topics are in `folder / "kafka/log"`."""

    def __init__(self, folder):
        self._port = find_port(2)
        self.address = f"127.0.0.1:{self._port}"
        self._environment = os.environ | {
            "ATOLL_KAFKA_DATA": str(folder),
            "ATOLL_KAFKA_OWNER": str(os.getpid()),
            # Without the optimizing compiler, a broker starts with much less CPU time.
            "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1",
        }

    def __enter__(self):
        self._run("start", "kafka", str(self._port))
        self._producer = Producer({"bootstrap.servers": self.address})
        return self

    def __exit__(self, *_):
        del self._producer
        self._run("stop", "kafka")

    def _run(self, *words):
        subprocess.run([DEV_SCRIPTS / "kafka.sh", *words], env=self._environment, check=True)

    def create_topics(self, names):
        settings = {"retention.ms": "-1"}
        admin = AdminClient({"bootstrap.servers": self.address})
        topics = [NewTopic(name, len(PARTITIONS), config=settings) for name in names]
        for created in admin.create_topics(topics).values():
            created.result()

    def send(self, topic, partition, record):
        self._producer.produce(topic, json.dumps(record).encode(), partition=partition)
        assert self._producer.flush(COMMAND_SECONDS) == 0, "the broker has not got the record"


def interrupt_upgrade(nodes, start):
    """Kills all nodes three times, each time at a later step of their first start."""

    def kill_when(description, condition):
        wait_for(description, condition, pause_seconds=0.002)
        for node in nodes:
            node.kill()

    def list_metadata_files():
        names = (
            os.path.join(root, name) for root, _, names in os.walk(first.data_dir / "raft") for name in names
        )
        with suppress(FileNotFoundError):
            return {name: os.stat(name).st_mtime_ns for name in names}

    first = nodes[0]
    old_format = first.read_format()
    old_files = list_metadata_files()
    start()
    kill_when("a change of the Raft files", lambda: list_metadata_files() != old_files)
    start()
    kill_when("the new format or a ready node", lambda: first.read_format() != old_format or first.is_ready())
    start()
    for node in nodes:
        node.wait_until_ready()
    with first.finalize_in_background():
        kill_when("the new format", lambda: first.read_format() != old_format)
