"""Concurrent writers of single rows over HTTP. They share one thread, to need less CPU than the server."""

import json
import selectors
import socket
from collections.abc import Iterable, Mapping
from contextlib import ExitStack

TIMEOUT_SECONDS = 60


def encode_request(address: str, project: str, target: str, row: Mapping[str, object]) -> bytes:
    body = json.dumps({"project": project, "view": target, "rows": [row]})
    return f"POST /v1/write HTTP/1.1\r\nhost: {address}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode()


def is_complete(response: bytes) -> bool:
    head, separator, body = response.partition(b"\r\n\r\n")
    if not separator:
        return False
    return len(body) == int(head.partition(b"content-length:")[2].partition(b"\r\n")[0])


def check_accepted(response: bytes) -> None:
    if not response.startswith(b"HTTP/1.1 200") or b'"accepted":1,' not in response:
        raise RuntimeError(f"the server did not accept a write: {response.decode()}")


def write_singly(
    address: str, project: str, target: str, rows: Iterable[Mapping[str, object]], writers: int
) -> None:
    """Writes each row in its own request. Each writer has a connection, and one request in flight."""
    host, port = address.split(":")
    requests = (encode_request(address, project, target, row) for row in rows)
    responses: dict[socket.socket, bytes] = {}

    def send_next(connection: socket.socket) -> None:
        if request := next(requests, None):
            connection.sendall(request)
            responses[connection] = b""

    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(writers):
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            selector.register(connection, selectors.EVENT_READ, connection)
            send_next(connection)
        while responses:
            readable = selector.select(TIMEOUT_SECONDS)
            if not readable:
                raise TimeoutError(f"the server answered no write for {TIMEOUT_SECONDS} s")
            for key, _ in readable:
                connection = key.data
                received = connection.recv(65_536)
                if not received:
                    raise ConnectionError("the server closed a writer's connection")
                responses[connection] += received
                if is_complete(responses[connection]):
                    check_accepted(responses.pop(connection))
                    send_next(connection)
