"""The connections of one sync. It opens those that are URIs when it needs them, and closes only those."""

from __future__ import annotations

import importlib
import re
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from ..errors import Error, InvalidArgument, require_type
from .warehouses import RunQuery, choose_runner

URI = re.compile(r"(?P<scheme>[a-z][a-z0-9]+):(?://)?(?P<rest>.*)", re.DOTALL)
PASSWORD = re.compile(r"://[^:]*:(.*)@|(?:password|token|secret|key)=(.*)", re.IGNORECASE | re.DOTALL)


class Connections:
    def __init__(self, connections: Mapping[str, Any], cleanup: ExitStack) -> None:
        advice = 'give a dict such as {"warehouse": connection}'
        if not isinstance(connections, Mapping):
            # The message must not show a URI, which can contain a password.
            message = f"connections is a {type(connections).__name__}; {advice}"
            raise InvalidArgument(message, argument="connections")
        for name in connections:
            require_type("connections", name, str, advice)
        self._given = dict(connections)
        self._cleanup = cleanup

    def open(self, name: str) -> RunQuery:
        if name not in self._given:
            raise InvalidArgument(
                f"it needs the connection {name}, but the sync has only these: {', '.join(self._given)}; add"
                " that connection, or name the views and streams that you want to sync",
                argument="connections",
            )
        uri = self._given[name] if isinstance(self._given[name], str) else ""
        try:
            if isinstance(self._given[name], str):
                self._given[name] = self._cleanup.enter_context(_connect(name, uri))
            return choose_runner(name, self._given[name])
        except Error as error:
            error._reword(_hide_password(error.message, uri))
            raise
        except Exception as error:
            message = f"cannot open connection {name}: {_hide_password(str(error).strip(), uri)}"
            raise Error(message, argument="connections") from None


def _connect(name: str, uri: str) -> Any:
    if not (parts := URI.fullmatch(uri)):
        raise InvalidArgument(
            f"connection {name} is not a URI; give one such as postgresql://USER@HOST/DATABASE, duckdb:FILE"
            " or sqlite:FILE",
            argument="connections",
        )
    scheme, path = parts["scheme"], parts["rest"]
    if scheme == "duckdb" and path in ("", ":memory:"):
        return _import_driver(name, "duckdb").connect()
    if scheme in ("duckdb", "sqlite") and not Path(path).is_file():
        message = f"connection {name} names the file {path}, which does not exist; check its path"
        raise InvalidArgument(message, argument="connections")
    if scheme == "duckdb":
        return _import_driver(name, "duckdb").connect(path, read_only=True)
    if scheme == "sqlite":
        uri = f"file:{quote(str(Path(path).resolve()))}?mode=ro"
    driver = "postgresql" if scheme == "postgres" else scheme
    return _import_driver(name, f"adbc_driver_{driver}.dbapi").connect(uri=uri, autocommit=True)


def _import_driver(name: str, module: str) -> Any:
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError:
        package = module.removesuffix(".dbapi").replace("_", "-")
        message = f"connection {name} needs the package {package}; install it, or correct the URI's scheme"
        raise InvalidArgument(message, argument="connections") from None


def _hide_password(message: str, uri: str) -> str:
    """A driver quotes the parts of a URI that it cannot read, and may have split a password."""
    for password in map("".join, PASSWORD.findall(uri)):
        parts = {password, unquote(password), *re.split("[@/:?#&]", password)} - {""}
        for part in sorted(parts, key=len, reverse=True):
            message = re.sub(rf"(?<!\w){re.escape(part)}(?!\w)", "***", message)
    return message
