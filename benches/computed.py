"""Measures what computed features and keys from features cost, counting the client and the server.

    pip install "./clients/python[history]"
    python benches/computed.py target/release/atoll [EARLIER_BUILD]

Each request produces the float32 matrix of one user and 500 candidates. The ways to get the matrix take
turns, so that they share the machine's noise. The values are checked, but no timing is asserted.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from events import ARTICLES, DAY, FIELDS, Server, define_view, draw_events, now_micros, random, run_server

USERS = 1_000
AUTHORS = 2_000
CATEGORIES = 20
CANDIDATES = 500
DIMENSION = 128
EMBEDDING = {"name": "embedding", "type": f"vector<float32, {DIMENSION}>"}

# The entity of each view of rows, and how many float features the view has.
FLOAT_VIEWS = {
    "profile": ("user", 10),
    "content": ("article", 40),
    "author_stats": ("author", 5),
    "affinity": ("user_category", 3),
}
PLAIN = [f"profile:x{n}" for n in range(10)] + [f"content:x{n}" for n in range(20)] + ["popularity:*"]
INPUTS = ["content:author_id", "content:category", "user_vector:embedding", "article_vector:embedding"]

# Typical expressions over a feature of the article (a) and one of the user (u), each with its numpy form.
FORMULAS = [
    ("({a} + 1) / ({u} + 20)", lambda a, u: (a + 1) / (u + 20)),
    ("abs({a} - {u})", lambda a, u: np.abs(a - u)),
    ("ln(1 + {a}) * {u}", lambda a, u: np.log(1 + a) * u),
    ("if({a} > {u}, {a}, 0)", lambda a, u: np.where(a > u, a, 0)),
    ("least({a} * {u}, 0.5)", lambda a, u: np.minimum(a * u, 0.5)),
]


def define_expressions(count: int) -> list[dict[str, str]]:
    texts = [FORMULAS[n % 5][0].format(a=f"content:x{n}", u=f"profile:x{n % 10}") for n in range(count)]
    return [{"name": f"e{n}", "expression": text} for n, text in enumerate(texts)]


def store_features(client) -> None:
    views = {
        name: {"name": name, "entity": entity, "features": [{"name": f"x{n}", "type": "float32"} for n in range(count)]}
        for name, (entity, count) in FLOAT_VIEWS.items()
    }
    views["content"]["features"] += [{"name": name, "type": "int64"} for name in ("author_id", "category")]
    vectors = [{"name": f"{entity}_vector", "entity": entity, "features": [EMBEDDING]} for entity in ("user", "article")]
    popularity = define_view("popularity", "article", events={"fields": FIELDS})
    services = [
        {"name": "plain", "features": PLAIN},
        {"name": "wider", "features": PLAIN + [f"content:x{n}" for n in range(20, 40)]},
        {"name": "first", "features": PLAIN + INPUTS},
        {"name": "second", "features": ["author_stats:*", "affinity:*"]},
    ]
    client.apply({"views": [*views.values(), *vectors, popularity], "services": services})

    users = np.arange(USERS)
    articles = np.arange(ARTICLES)
    columns_by_view = {
        "profile": {"user_id": users},
        "content": {"article_id": articles, "author_id": articles % AUTHORS, "category": articles % CATEGORIES},
        "author_stats": {"author_id": np.arange(AUTHORS)},
        "affinity": {"user_id": users.repeat(CATEGORIES), "category": np.tile(np.arange(CATEGORIES), USERS)},
    }
    for name, columns in columns_by_view.items():
        row_count = len(next(iter(columns.values())))
        floats = {f"x{n}": random.random(row_count, np.float32) for n in range(FLOAT_VIEWS[name][1])}
        client.write(name, columns | floats, timeout=600)
    for entity, keys in ("user", users), ("article", articles):
        embeddings = random.random((len(keys), DIMENSION), np.float32)
        client.write(f"{entity}_vector", {f"{entity}_id": keys, "embedding": embeddings}, timeout=600)
    events = draw_events(100_000, USERS, now_micros() - 29 * DAY, now_micros())
    client.write("popularity", events.select(["article_id", "clicked", "dwell", "event_time"]), timeout=600)


def define_computed_services(client) -> None:
    by_author = {"features": "author_stats:*", "as": "author", "keys": {"author_id": "content:author_id"}}
    by_category = {"features": "affinity:*", "as": "affinity", "keys": {"category": "content:category"}}
    similarity = {"name": "similarity", "expression": "dot(user_vector:embedding, article_vector:embedding)"}
    ranker = {
        "name": "ranker",
        "features": [*PLAIN, by_author, by_category],
        "inputs": INPUTS,
        "computed": [similarity, *define_expressions(10)],
    }
    client.apply({"services": [ranker, {"name": "twenty", "features": PLAIN, "computed": define_expressions(20)}]})


def look_up(service: str) -> Callable:
    def request(client, shared, rows) -> np.ndarray:
        return client.lookup(service, shared=shared, rows=rows, matrix="float32", timeout=10).to_numpy("float32")

    return request


def rank_from_columns(client, shared, rows) -> np.ndarray:
    """Does the work of the service `ranker` by hand, and reads the first lookup as columns."""
    first = client.lookup("first", shared=shared, rows=rows, timeout=10)
    keys = {name: first[f"content:{name}"] for name in ("author_id", "category")}
    similarity = first["article_vector:embedding"] @ first["user_vector:embedding"][0]
    scalars = [FORMULAS[n % 5][1](first[f"content:x{n}"], first[f"profile:x{n}"]) for n in range(10)]
    plain = [first[name] for name in first.columns[: -len(INPUTS)]]
    second = look_up("second")(client, shared, keys)
    return np.vstack([*plain, second.T, similarity, *scalars], dtype=np.float32).T


def rank_from_matrix(client, shared, rows) -> np.ndarray:
    """The same with a matrix, which is only right because float32 can hold these small ids exactly."""
    first = look_up("first")(client, shared, rows)
    plain, ids, user, articles = np.hsplit(first, [-2 * DIMENSION - 2, -2 * DIMENSION, -DIMENSION])
    keys = {"author_id": ids[:, 0].astype(np.int64), "category": ids[:, 1].astype(np.int64)}
    scalars = [FORMULAS[n % 5][1](plain[:, 10 + n], plain[0, n]) for n in range(10)]
    return np.column_stack([plain, look_up("second")(client, shared, keys), articles @ user[0], *scalars])


def draw_request() -> tuple[dict, dict]:
    candidates = random.choice(ARTICLES, CANDIDATES, replace=False)
    return {"user_id": int(random.integers(USERS))}, {"article_id": candidates}


def read_precise_cpu_seconds(server: Server) -> float:
    """Reads the CPU clock of another process, whose id Linux derives from the process id."""
    return time.clock_gettime((~server.pid << 3) | 2)


@dataclass
class Way:
    label: str
    server: Server
    request: Callable
    client_micros: list[float] = field(default_factory=list)
    server_micros: list[float] = field(default_factory=list)
    latency_micros: list[float] = field(default_factory=list)

    def measure(self, request_count: int) -> None:
        requests = [draw_request() for _ in range(request_count)]
        client_before = time.process_time()
        server_before = read_precise_cpu_seconds(self.server)
        for shared, rows in requests:
            started = time.perf_counter()
            self.request(self.server.client, shared, rows)
            self.latency_micros.append(1e6 * (time.perf_counter() - started))
        self.client_micros.append(1e6 * (time.process_time() - client_before) / request_count)
        self.server_micros.append(1e6 * (read_precise_cpu_seconds(self.server) - server_before) / request_count)

    def total_micros(self) -> np.ndarray:
        return np.add(self.client_micros, self.server_micros)


def compare(ways: list[Way], rounds: int) -> None:
    """Prints the medians of all rounds. The ratio compares the total CPU time with that of the first way."""
    for _ in range(rounds):
        for way in ways:
            way.measure(100)
    print("\n| Request | Client CPU µs | Server CPU µs | Latency µs | CPU ratio |\n|---|--:|--:|--:|--:|")
    for way in ways:
        samples = way.client_micros, way.server_micros, way.latency_micros
        medians = " | ".join(f"{statistics.median(micros):.0f}" for micros in samples)
        ratio = np.median(way.total_micros() / ways[0].total_micros())
        print(f"| {way.label} | {medians} | {ratio:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("earlier", nargs="?", help="a build without computed features, as a baseline")
    parser.add_argument("--rounds", type=int, default=30, help="each round has 100 requests of each kind")
    options = parser.parse_args()
    with ExitStack() as stack:

        def start(program: str) -> Server:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            server = stack.enter_context(run_server(program, folder / "data", "4GiB"))
            store_features(server.client)
            server.run("history", "flush")
            return server

        server = start(options.program)
        define_computed_services(server.client)
        rankers = [
            Way("Two lookups and numpy, from columns", server, rank_from_columns),
            Way("Two lookups and numpy, from a matrix", server, rank_from_matrix),
            Way("One lookup", server, look_up("ranker")),
        ]
        shared, rows = draw_request()
        for way in rankers[:2]:
            # A window can move between two lookups, so only a repeated result is compared.
            before, by_hand, after = (each.request(server.client, shared, rows) for each in (rankers[2], way, rankers[2]))
            is_stable = np.isclose(before, after, equal_nan=True)
            np.testing.assert_allclose(by_hand[is_stable], before[is_stable], rtol=1e-5, atol=1e-6)
        compare(rankers, options.rounds)

        plain = [
            Way("42 stored features", server, look_up("plain")),
            Way("The same and 20 expressions", server, look_up("twenty")),
            Way("The same and 20 more stored features", server, look_up("wider")),
        ]
        if options.earlier:
            plain.append(Way("42 stored features, earlier build", start(options.earlier), look_up("plain")))
        compare(plain, options.rounds)


if __name__ == "__main__":
    main()
