"""Runs a server on this machine, for notebooks, scripts and the pytest fixture."""

from __future__ import annotations

import atexit
import json
import os
import selectors
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from zoneinfo import ZoneInfo

from .._admin.command import find_program
from .._data.zones import resolve_zone
from .._rpc.connection import ConnectionConfig
from ..errors import Error, InvalidArgument
from .base import ClientBase
from .sync_client import Client

START_SECONDS = 120.0
STOP_SECONDS = 60.0
ERROR_LOG_LINES = 10

# This shell script runs the server until its input has a line or ends. The input also ends if Python is
# killed, as it can be when a notebook restarts, so that neither the server nor its files are left behind.
SUPERVISOR = """
folder=$1
shift
"$@" </dev/null &
exec >&-
read -r _
kill $!
wait
rm -rf "$folder"
"""


def local(
    *, project: str = "default", data_dir: str | os.PathLike[str] | None = None, time_zone: str | None = None
) -> LocalClient:
    """Starts an Atoll server on this machine, and returns a client that is connected to it.

    The local server listens on free ports. It stops when you close the client, when the client's `with` block
    ends, or when Python exits. In a notebook, write `client = atoll.local()` to keep the server running
    across cells.

    To find the `atoll` program, the client first checks the environment variable `ATOLL_BINARY`, then the
    installed package `atoll-server`, and finally the `PATH`.

    Args:
        project: The name of the project. If your definition files name a project, use the same name.
        data_dir: A folder in which to keep the definitions, rows and history between runs. Only one server
            can use the folder at a time. By default, all data is deleted when the server stops.
        time_zone: See `Client`.

    Returns:
        A `LocalClient`, which offers all methods of `Client`.

    Raises:
        Error: The `atoll` program was not found, or the server did not start. The message gives the reason.

    Examples:
        with atoll.local(project="shop") as client:
            client.apply("examples/shop")
    """
    zone = resolve_zone(time_zone)
    server = LocalServer(data_dir)
    try:
        return LocalClient(server, project, zone)
    except BaseException:
        server.stop()
        raise


class LocalClient(Client):
    """The `Client` that `atoll.local` returns. Closing this client also stops its server.

    Attributes:
        address: The server's `HOST:PORT`, which you can pass to other clients or to `atoll --gateway`.
        console_url: The URL of the server's web console.
    """

    def __init__(self, server: LocalServer, project: str, zone: ZoneInfo | None) -> None:
        # Credentials in the environment belong to another cluster, so this client does not read them.
        config = ConnectionConfig([server.address], token=None, certificates=None)
        ClientBase.__init__(self, config, project, zone)
        self._server = server
        self.address = server.address
        self.console_url = server.console_url
        atexit.register(self.close)

    def __enter__(self) -> LocalClient:
        return self

    def close(self) -> None:
        """Flushes and closes all open writers, and then stops the server."""
        atexit.unregister(self.close)
        try:
            super().close()
        finally:
            self._server.stop()


class LocalServer:
    """A running `atoll serve --single`."""

    def __init__(self, data_dir: str | os.PathLike[str] | None = None) -> None:
        if data_dir is not None and not (isinstance(data_dir, (str, os.PathLike)) and os.fspath(data_dir)):
            message = f"data_dir is {data_dir!r}; give the path of a folder, or None for a temporary one"
            raise InvalidArgument(message, argument="data_dir")
        program = find_program()
        kept_data = None if data_dir is None else Path(data_dir).expanduser().resolve()
        if any(server._data_dir == kept_data for server in list(_running_servers)):
            raise Error(
                f"an earlier atoll.local() still uses {kept_data}; call close() on its client, or"
                " restart Python",
                argument="data_dir",
            )
        folder = Path(tempfile.mkdtemp(prefix="atoll-local-"))
        data = kept_data or folder / "data"
        serve = [program, "serve", "--single", "--port", "0", "--data-dir", data]
        # Settings of a real cluster must not reach this server.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("ATOLL_")}
        self._data_dir = data
        self._folder = folder
        with open(folder / "log", "wb") as log:
            self._process = subprocess.Popen(
                ["/bin/sh", "-c", SUPERVISOR, "atoll-local", folder, *serve],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=variables,
                # Interrupting a notebook's cell signals its whole process group.
                start_new_session=True,
            )
        _running_servers.add(self)
        try:
            addresses = self._read_addresses(program)
            self._wait_until_ready(program, addresses["http"])
        except BaseException:
            self.stop()
            raise
        self.address = addresses["grpc"]
        self.console_url = f"http://{addresses['http']}/console/"

    def stop(self) -> None:
        """Stops the server and waits for its end. A forked process leaves its parent's server running."""
        if self not in _running_servers:
            return
        _running_servers.discard(self)
        try:
            self._process.communicate(b"stop\n", STOP_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.communicate()
            shutil.rmtree(self._folder, ignore_errors=True)

    def _read_addresses(self, program: str) -> dict[str, str]:
        output = self._process.stdout
        assert output is not None
        with selectors.DefaultSelector() as selector:
            selector.register(output, selectors.EVENT_READ)
            has_answered = bool(selector.select(START_SECONDS))
        if has_answered:
            with suppress(ValueError):
                return json.loads(output.readline())
        problem = "did not start" if has_answered else f"did not start within {START_SECONDS:.0f} seconds"
        raise self._start_error(program, problem)

    def _wait_until_ready(self, program: str, http_address: str) -> None:
        """The server listens before it has loaded its rows, and reports them as unavailable until then."""
        deadline = time.monotonic() + START_SECONDS
        with closing(HTTPConnection(http_address, timeout=START_SECONDS)) as connection:
            while True:
                try:
                    connection.request("GET", "/readyz")
                    response = connection.getresponse()
                    reason = response.read().decode().strip()
                except OSError as error:
                    raise self._start_error(program, f"stopped answering ({error})") from None
                if response.status == 200:
                    return
                if time.monotonic() > deadline:
                    raise self._start_error(program, f"did not become ready ({reason})")
                time.sleep(0.02)

    def _start_error(self, program: str, problem: str) -> Error:
        log = (self._folder / "log").read_text(errors="replace").splitlines()[-ERROR_LOG_LINES:]
        return Error("\n".join([f"the server {program} {problem}; its log ends with:", *log]))


def _disown_servers() -> None:
    """A forked worker must neither stop its parent's servers nor keep them alive through their input."""
    while _running_servers:
        pipe = _running_servers.pop()._process.stdin
        assert pipe is not None
        pipe.close()


_running_servers: set[LocalServer] = set()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_servers)
