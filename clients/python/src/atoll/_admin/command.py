"""Runs the `atoll` program with a client's connection, for the tasks that read or write Atoll's own files."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from .._data.features import datetime_to_micros, format_micros
from .._data.zones import ZONE_VARIABLE
from .._rpc.connection import CREDENTIAL_VARIABLES, ConnectionConfig
from ..errors import DeadlineExceeded, Error, InvalidArgument, require_type

USAGE_ERROR = 2


def run_command(
    config: ConnectionConfig, zone: ZoneInfo | None, arguments: list[str], timeout: float | None
) -> dict[str, Any]:
    """Returns what the command prints with `--output json`."""
    environment = {name: value for name, value in os.environ.items() if name not in CREDENTIAL_VARIABLES}
    environment["ATOLL_GATEWAY"] = ",".join(config.addresses)
    environment.pop(ZONE_VARIABLE, None)
    if zone is not None:
        environment[ZONE_VARIABLE] = zone.key
    # Other users of the machine could read a token among the arguments.
    if config.token:
        environment["ATOLL_TOKEN"] = config.token.get()
    files = {} if config.certificates is None else {"ATOLL_CA_FILE": config.certificates}
    if own := config.client_certificate:
        files |= {"ATOLL_CLIENT_CERTIFICATE_FILE": own.chain, "ATOLL_CLIENT_KEY_FILE": own.key}
    # Only this user can open the folder, which protects the private key.
    with tempfile.TemporaryDirectory() as folder:
        for variable, content in files.items():
            environment[variable] = os.path.join(folder, f"{variable.lower()}.pem")
            Path(environment[variable]).write_bytes(content)
        command = [find_program(), "--output=json", "--quiet", *arguments]
        try:
            result = subprocess.run(
                command, env=environment, capture_output=True, encoding="utf-8", timeout=timeout, check=False
            )
        except subprocess.TimeoutExpired:
            message = f"`atoll {arguments[0]}` has not finished within {timeout} s; use a longer timeout"
            raise DeadlineExceeded(message, reason="DEADLINE") from None
    if result.returncode != 0:
        kind = InvalidArgument if result.returncode == USAGE_ERROR else Error
        raise kind(result.stderr.strip().removeprefix("atoll: "))
    return json.loads(result.stdout)


def format_time(argument: str, time: datetime, zone: ZoneInfo | None) -> str:
    require_type(argument, time, datetime, "give a datetime with a time zone")
    return format_micros(datetime_to_micros(argument, time, zone))


def format_key(key: Mapping[str, Any], zone: ZoneInfo | None) -> list[str]:
    """Returns the arguments KEY=VALUE."""

    def format_value(name: str, value: object) -> str:
        match value:
            case bool():
                return str(value).lower()
            case bytes():
                return base64.b64encode(value).decode()
            case datetime():
                return format_time(name, value, zone)
            case _ if isinstance(value, str) or hasattr(value, "__index__"):
                return str(value)
        raise InvalidArgument(f"join key {name} is {value!r}; give one value of its type", argument=name)

    return [f"{name}={format_value(name, value)}" for name, value in key.items()]


def find_program() -> str:
    """Returns the path of the server."""
    # This import is slow, and model servers do not need it.
    from importlib import metadata

    if named := os.environ.get("ATOLL_BINARY"):
        if program := shutil.which(named):
            return program
        raise Error(f"ATOLL_BINARY is {named!r}, which is not a program; correct or unset the variable")
    # A notebook's kernel often runs without its environment's programs on the PATH.
    with suppress(metadata.PackageNotFoundError):
        for file in metadata.files("atoll-server") or []:
            if file.name == "atoll" and (program := shutil.which(str(file.locate()))):
                return program
    if program := shutil.which("atoll"):
        return program
    raise Error(
        "the program atoll was not found; put it on the PATH (a clone builds it in target/debug), set"
        " ATOLL_BINARY to its path, or install the wheel atoll-server that deploy/package.sh builds"
    )
