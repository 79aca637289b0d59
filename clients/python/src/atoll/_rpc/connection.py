"""What both clients need to connect: addresses, credentials and the options of channels."""

from __future__ import annotations

import ipaddress
import os
import re
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NoReturn

import grpc

from ..errors import CallFailure, Error, InvalidArgument, parse_failure, require_type
from .calls import Call, parse_addresses
from .token import TokenSource

# A fork does not wait longer for calls than this. Only writes and definitions can take longer.
FORK_WAIT_SECONDS = 5.0

DEFAULT_ADDRESS = "127.0.0.1:6570"

# The environment variables that say who a client is, and whom it trusts.
CREDENTIAL_VARIABLES = (
    "ATOLL_TOKEN",
    "ATOLL_TOKEN_FILE",
    "ATOLL_CA_FILE",
    "ATOLL_CLIENT_CERTIFICATE_FILE",
    "ATOLL_CLIENT_KEY_FILE",
)

CHANNEL_OPTIONS = [
    # The server's limit for a message.
    ("grpc.max_receive_message_length", 64 * 1024 * 1024),
    ("grpc.max_send_message_length", 64 * 1024 * 1024),
    # The client decides on retries itself, since only it knows which ones are safe.
    ("grpc.enable_retries", 0),
    # Otherwise a new channel after `fork` can take over the parent's connection. Its first call then
    # fails, and the process leaves the nearest gateway.
    ("grpc.use_local_subchannel_pool", 1),
    # A gateway that restarts is used again within a second.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Notices a connection that no longer transports anything, for example after a firewall dropped it.
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 10_000),
]


@dataclass(frozen=True)
class ClientCertificate:
    """The content of the PEM files with which a client proves its identity in mutual TLS."""

    chain: bytes
    key: bytes = field(repr=False)

    @classmethod
    def read(
        cls, certificate_file: str | os.PathLike[str] | None, key_file: str | os.PathLike[str] | None
    ) -> ClientCertificate | None:
        chain = _read_pem_file("client_certificate_file", certificate_file, "the client certificate")
        key = _read_pem_file("client_key_file", key_file, "the client certificate's private key")
        if chain is None and key is None:
            return None
        if chain is None or key is None:
            missing = "client_certificate_file" if chain is None else "client_key_file"
            raise InvalidArgument(
                f"a client certificate and its private key belong together; set {missing} or"
                f" ATOLL_{missing.upper()} too",
                argument=missing,
            )
        # gRPC would report these mistakes only as a failure to connect.
        if b"CERTIFICATE-----" not in chain:
            message = "client_certificate_file contains no certificate; give a file in PEM format"
            raise InvalidArgument(message, argument="client_certificate_file")
        if b"PRIVATE KEY-----" not in key or re.search(rb"BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED", key):
            message = "client_key_file contains no usable private key; give an unencrypted key in PEM format"
            raise InvalidArgument(message, argument="client_key_file")
        return cls(chain, key)


def _read_pem_file(argument: str, path: str | os.PathLike[str] | None, content: str) -> bytes | None:
    """Reads the file that an argument names, or else the file of the argument's environment variable."""
    variable = f"ATOLL_{argument.upper()}"
    if path is not None:
        require_type(argument, path, (str, os.PathLike), f"give the path of {content}")
    path = path or os.environ.get(variable)
    if not path:
        return None
    advice = f"set {argument} or {variable} to the path of {content}"
    if not Path(path).is_file():
        raise InvalidArgument(f"there is no file {path}; {advice}", argument=argument)
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror}; {advice}", argument=argument) from None


def _is_loopback(target: str) -> bool:
    """Whether the HOST:PORT is on this machine, whatever DNS says."""
    host = target.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


@dataclass(frozen=True)
class ConnectionConfig:
    """Where and how to connect.

    An address with https:// uses TLS.
    """

    addresses: list[str]
    token: TokenSource | None = field(repr=False)
    certificates: bytes | None = field(repr=False)
    client_certificate: ClientCertificate | None = field(default=None, repr=False)

    @classmethod
    def new(
        cls,
        address: str | list[str] | None,
        token: str | Callable[[], str] | None,
        token_file: str | os.PathLike[str] | None,
        ca_file: str | os.PathLike[str] | None,
        client_certificate_file: str | os.PathLike[str] | None,
        client_key_file: str | os.PathLike[str] | None,
    ) -> ConnectionConfig:
        """Replaces missing arguments by the environment variables of the `atoll` command."""
        address = address or os.environ.get("ATOLL_GATEWAY") or DEFAULT_ADDRESS
        certificates = _read_pem_file("ca_file", ca_file, "the cluster's authority.pem")
        client_certificate = ClientCertificate.read(client_certificate_file, client_key_file)
        tokens = TokenSource.new(token, token_file)
        addresses = parse_addresses(address)
        schemes = ("https://", "http://")
        exposed = [text for text in addresses if not text.startswith(schemes) and not _is_loopback(text)]
        if tokens and exposed:
            raise InvalidArgument(
                f"address {exposed[0]} would get the access token without TLS; write https://{exposed[0]},"
                f" or http://{exposed[0]} if you trust the network",
                argument="address",
            )
        return cls(addresses, tokens, certificates, client_certificate)

    def with_token(self, token: TokenSource | None) -> ConnectionConfig:
        return replace(self, token=token)

    def open_channel(self, library: Any, address: str) -> Any:
        """Opens a channel of `grpc` or `grpc.aio`. It connects with the first call."""
        if address.startswith("https://"):
            own = self.client_certificate
            key, chain = (own.key, own.chain) if own else (None, None)
            credentials = grpc.ssl_channel_credentials(self.certificates, key, chain)
            target = address.removeprefix("https://")
            return library.secure_channel(target, credentials, options=CHANNEL_OPTIONS)
        target = address.removeprefix("http://")
        # gRPC would send these to the proxy in `https_proxy` too, which cannot reach this machine's loopback.
        options = [*CHANNEL_OPTIONS, ("grpc.enable_http_proxy", int(not _is_loopback(target)))]
        return library.insecure_channel(target, options=options)

    def metadata(self, call: Call) -> list[tuple[str, str]]:
        headers = [("authorization", f"Bearer {self.token.get()}")] if self.token else []
        # A writer's stream carries the rows of many callers, so it belongs to no single span.
        if not call.method.is_stream and (traceparent := _format_traceparent()):
            headers.append(("traceparent", traceparent))
        # Bulk writes yield to lookups and to other writes.
        return [*headers, ("atoll-class", "bulk")] if call.is_bulk else headers


def _format_traceparent() -> str | None:
    """Returns the W3C header for the current OpenTelemetry span, if there is one."""
    # An application that has not imported OpenTelemetry has no spans, so the client never imports it.
    get_current_span = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    if get_current_span is None:
        return None
    span = get_current_span().get_span_context()
    return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}" if span.is_valid else None


class ForkBarrier:
    """Lets `fork` wait until no thread of this process is in a call.

    gRPC cannot prepare for a fork during a call: calls in the child would then never end.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._condition = threading.Condition(self._lock)
        self._calls = 0
        self._is_forking = False
        os.register_at_fork(
            before=self._close, after_in_parent=self._open, after_in_child=self._open_in_child
        )

    def __enter__(self) -> None:
        with self._lock:
            while self._is_forking:
                self._condition.wait()
            self._calls += 1

    @property
    def is_forking(self) -> bool:
        """Whether a `fork` waits for the end of calls."""
        return self._is_forking

    def __exit__(self, *exception: object) -> None:
        with self._lock:
            self._calls -= 1
            if self._is_forking:
                self._condition.notify_all()

    def _close(self) -> None:
        with self._condition:
            self._is_forking = True
            self._condition.wait_for(lambda: self._calls == 0, FORK_WAIT_SECONDS)

    def _open(self) -> None:
        with self._condition:
            self._is_forking = False
            self._condition.notify_all()

    def _open_in_child(self) -> None:
        # The threads that were in a call, or held the lock, do not exist here.
        self._lock = threading.Lock()
        self._condition = threading.Condition(self._lock)
        self._calls = 0
        self._is_forking = False


FORK_BARRIER = ForkBarrier()


class Channels:
    """The channels of one process and, for asyncio, of one event loop.

    Channels do not work after `fork` or in another event loop. The client then opens new ones.
    """

    def __init__(self, config: ConnectionConfig, library: Any) -> None:
        self._config = config
        self._library = library
        self._owner: object = None
        self._channels: dict[str, Any] = {}
        self._methods: dict[tuple[str, str], Any] = {}

    def __reduce__(self) -> NoReturn:
        # Also keeps the access token out of saved models.
        raise Error("a client cannot be pickled; create it in the process that uses it")

    def method(self, call: Call, loop: object = None) -> Any:
        """Returns the function that sends `call`."""
        owner = (os.getpid(), loop)
        if owner != self._owner:
            self._owner, self._channels, self._methods = owner, {}, {}
        key = (call.address, call.method.path)
        method = self._methods.get(key)
        if method is None:
            channel = self._channels.get(call.address)
            if channel is None:
                channel = self._config.open_channel(self._library, call.address)
                self._channels[call.address] = channel
            is_encoded = isinstance(call.request, bytes)
            new_method = channel.stream_stream if call.method.is_stream else channel.unary_unary
            method = new_method(
                call.method.path,
                request_serializer=None if is_encoded else lambda request: request.SerializeToString(),
                response_deserializer=None if is_encoded else call.method.response.FromString,
            )
            self._methods[key] = method
        return method

    def take_all(self) -> list[Any]:
        """Removes and returns all channels of this process, so that the caller can close them."""
        is_owner = isinstance(self._owner, tuple) and self._owner[0] == os.getpid()
        channels = list(self._channels.values()) if is_owner else []
        self._owner, self._channels, self._methods = None, {}, {}
        return channels


def read_failure(error: Any) -> CallFailure:
    """Converts an exception of grpcio."""
    metadata = error.trailing_metadata() or ()
    details = next((value for name, value in metadata if name == "grpc-status-details-bin"), None)
    return parse_failure(error.code().value[0], error.details() or "", details)
