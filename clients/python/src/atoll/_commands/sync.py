"""`python -m atoll sync --connection NAME=URI`: runs the periods of batch sources that are due."""

from __future__ import annotations

import argparse
import re
import sys

from .._batch.calls import list_batch_sources
from .._client.sync_client import Client
from ..errors import Error, InvalidArgument

SUMMARY = "run the batch queries for every period that is due; exits with status 1 if one fails"


def _parse_connection(text: str) -> tuple[str, str]:
    if not (match := re.fullmatch(r"(\w+)=(.+)", text, re.DOTALL)):
        # The message must not show the text, which can contain a password.
        raise argparse.ArgumentTypeError("give NAME=URI, such as warehouse=postgresql://USER@HOST/DATABASE")
    return match[1], match[2]


def _parse_name(text: str) -> str:
    if not re.fullmatch(r"[\w@-]+", text):
        raise argparse.ArgumentTypeError(
            "give the name of a view or a stream; each URI needs its own --connection"
        )
    return text


def add_arguments(sync: argparse.ArgumentParser) -> None:
    sync.add_argument(
        "names",
        nargs="*",
        type=_parse_name,
        metavar="NAME",
        help="the views and streams to sync (default: all)",
    )
    sync.add_argument(
        "--connection",
        action="append",
        required=True,
        type=_parse_connection,
        metavar="NAME=URI",
        help="a connection that the definitions name, with a URI such as postgresql://USER@HOST/DATABASE,"
        " duckdb:FILE or sqlite:FILE; can be repeated",
    )
    sync.add_argument("--project", help="the project (default: the only one that uses these connections)")
    sync.add_argument("--gateway", help="the gateway's HOST:PORT (default: $ATOLL_GATEWAY)")
    sync.add_argument(
        "--period",
        help="run this period again and replace its rows: a date or a time in it, or START/END for several",
    )
    sync.add_argument(
        "--allow-smaller", action="store_true", help="accept a result that is empty or much smaller"
    )
    sync.add_argument("--time-zone", help="the zone of times that have none (default: $ATOLL_TIME_ZONE)")


def _find_project(gateway: str | None, connections: dict[str, str]) -> str:
    with Client(gateway, project="") as client:
        sources = client._run(list_batch_sources(client._core, 60.0)).sources
    projects = sorted({source.project for source in sources if source.connection in connections})
    if len(projects) > 1:
        raise InvalidArgument(
            f"the projects {', '.join(projects)} use these connections; choose one with --project"
        )
    if not projects:
        known = ", ".join(sorted({source.connection for source in sources})) or "none"
        raise InvalidArgument(
            f"no `batch` names the connection {' or '.join(connections)}; those in use are: {known}"
        )
    return projects[0]


def run(options: argparse.Namespace) -> int:
    connections = dict(options.connection)
    try:
        project = options.project or _find_project(options.gateway, connections)
        with Client(options.gateway, project=project, time_zone=options.time_zone) as client:
            result = client.sync(
                connections,
                names=options.names or None,
                period=options.period,
                allow_smaller=options.allow_smaller,
                progress=sys.stderr.isatty(),
            )
    except Error as error:
        if error.result is not None and error.result.periods:
            print(error.result)
        print(f"error: {error}", file=sys.stderr)
        return 1
    print(result)
    return 0
