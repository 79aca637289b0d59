"""`atoll.local()`, and the wheel that contains its server."""

import os
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from server import find_binary, wait_for

import atoll

REPOSITORY = Path(__file__).parents[3]
DEFINITIONS = {
    "entities": [{"name": "user", "keys": [{"name": "id", "type": "int64"}]}],
    "views": [{"name": "profile", "entity": "user", "features": [{"name": "age", "type": "int64"}]}],
}


@pytest.fixture(autouse=True)
def program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ATOLL_BINARY", find_binary())


def read_age(client: atoll.Client) -> object:
    return client.lookup(features=["profile:age"], rows={"id": [1]}, timeout=30).to_dict()["profile:age"][0]


def test_data_dir_keeps_rows_and_serves_one_server_at_a_time(tmp_path: Path) -> None:
    with atoll.local(data_dir=tmp_path) as client:
        client.apply(DEFINITIONS)
        client.write("profile", {"id": 1, "age": 37})
        with pytest.raises(atoll.Error, match=r"call close\(\) on its client"):
            atoll.local(data_dir=tmp_path)
    client.close()
    with atoll.local(data_dir=tmp_path) as client:
        assert read_age(client) == 37


def test_server_has_no_warnings_and_ignores_the_settings_of_another_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in "ATOLL_GATEWAY", "ATOLL_TOKEN_FILE", "ATOLL_CA_FILE", "ATOLL_NODE__MEMORY":
        monkeypatch.setenv(name, "/nonexistent")
    with atoll.local() as client:
        assert client.status().warnings == []
        with urllib.request.urlopen(client.console_url) as page:
            assert b"Nothing needs attention" in page.read()


def test_open_writer_is_flushed_when_python_exits(tmp_path: Path) -> None:
    script = f"""
import importlib.metadata

import atoll
client = atoll.local(data_dir={str(tmp_path)!r})
client.apply({DEFINITIONS})
client.writer("profile").write(dict(id=1, age=37))
"""
    subprocess.run([sys.executable, "-c", script], check=True)
    with atoll.local(data_dir=tmp_path) as client:
        assert read_age(client) == 37


def test_server_survives_an_interrupt_and_a_fork_but_not_its_owner(tmp_path: Path) -> None:
    script = f"""
import atoll, os, signal
client = atoll.local()
signal.signal(signal.SIGINT, signal.SIG_IGN)
os.killpg(0, signal.SIGINT)
if os.fork() == 0:
    client.close()
    os._exit(0)
os.wait()
client.apply({DEFINITIONS})
assert os.listdir(os.environ["TMPDIR"])
if os.fork() == 0:
    os.read(0, 1)  # This worker outlives its parent.
os.kill(os.getpid(), signal.SIGKILL)
"""
    variables = os.environ | {"TMPDIR": str(tmp_path)}
    command = [sys.executable, "-c", script]
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, start_new_session=True) as owner:
        assert owner.wait() == -signal.SIGKILL
        # The files are deleted only after the server has ended.
        wait_for("the server's files to be deleted", lambda: not any(tmp_path.iterdir()))


def test_proxy_is_not_used_for_the_local_server() -> None:
    proxy = "http://127.0.0.1:9"
    variables = os.environ | {"http_proxy": proxy, "https_proxy": proxy, "no_proxy": ""}
    script = "import atoll; atoll.local().status(timeout=60)"
    subprocess.run([sys.executable, "-c", script], env=variables, check=True)


def test_errors_say_why_there_is_no_server(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with pytest.raises(atoll.InvalidArgument, match="give the path of a folder"):
        atoll.local(data_dir="")
    (tmp_path / "file").touch()
    with pytest.raises(atoll.Error, match=f"(?s)did not start.*{tmp_path}"):
        atoll.local(data_dir=tmp_path / "file")
    monkeypatch.setenv("ATOLL_BINARY", str(tmp_path / "atol"))
    with pytest.raises(atoll.Error, match="correct or unset"):
        atoll.local()
    monkeypatch.delenv("ATOLL_BINARY")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(atoll.Error, match="put it on the PATH"):
        atoll.local()


@pytest.mark.long
def test_installed_wheel_gives_local_and_the_fixture_a_server(tmp_path: Path) -> None:
    def run(*command: object, **variables: str) -> None:
        inherited = {
            name: value for name, value in os.environ.items() if name not in ("ATOLL_BINARY", "PYTHONPATH")
        }
        subprocess.run([str(word) for word in command], cwd=tmp_path, env=inherited | variables, check=True)

    run(REPOSITORY / "deploy/package.sh", "wheel", ATOLL_BINARY=find_binary(), CARGO_TARGET_DIR=str(tmp_path))
    (server,) = tmp_path.glob("package/atoll_server-*-py3-none-linux_*.whl")
    (client,) = tmp_path.glob("package/atoll-*-abi3-*.whl")
    programs = tmp_path / "venv/bin"
    run(sys.executable, "-m", "venv", programs.parent)
    run(programs / "pip", "install", "--quiet", server, f"{client}[history]", "pytest")
    (tmp_path / "test_wheel.py").write_text(f"""
import atoll

def test_both_servers_accept_rows(atoll_client):
    with atoll.local() as local_client:
        for client in atoll_client, local_client:
            client.apply({DEFINITIONS})
            assert client.write("profile", dict(id=1, age=37)).accepted == 1

def test_client_has_its_kernel():
    from atoll import _kernel

    assert _kernel.VERSION == importlib.metadata.version("atoll")
""")
    # As in a notebook, the environment's programs are not on the PATH.
    run(programs / "pytest", "test_wheel.py", PATH=os.defpath)
    run(programs / "atoll", "--version")
