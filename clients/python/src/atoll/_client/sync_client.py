"""The synchronous client. Each of its base classes has the methods for one job."""

from __future__ import annotations

import os
from collections.abc import Callable
from html import escape

from .._data.zones import resolve_zone
from .._rpc.connection import ConnectionConfig
from ..errors import Error
from .admin import AdminMethods
from .monitoring import MonitoringMethods
from .online import OnlineMethods
from .syncing import SyncMethods
from .training import TrainingMethods


class Client(OnlineMethods, SyncMethods, TrainingMethods, MonitoringMethods, AdminMethods):
    """Looks up features, writes them, and builds training sets for one project.

    Create one client and reuse it. Several threads can share a client, and the client keeps working in
    processes that you fork later. Call `close` when you are done, or use a `with` block.

    A method that fails raises a subclass of `atoll.Error`. Every `timeout` is in seconds and includes
    retries. If the server is still starting, a new client waits for it until the call times out.

    Args:
        address: The `HOST:PORT` of a gateway, which is an Atoll node that answers clients. Use
            `https://HOST:PORT` for TLS. For failover, list several gateways with the nearest first, as
            "eu:6570,us:6570" or as a list. If a gateway fails, the client switches to the next, and tries the
            failed gateway again after 30 seconds. Defaults to the environment variable `ATOLL_GATEWAY`, or
            else 127.0.0.1:6570.
        project: The name of the project that contains your views and services.
        time_zone: The zone of all times that you pass without one, such as "UTC" or "America/New_York". If
            you declare no zone, the client refuses such times. It always refuses a time that the zone's
            clocks skip or repeat. Dates mean midnight UTC in every zone. Defaults to the environment
            variable `ATOLL_TIME_ZONE`.
        token: The access token for a secure cluster, issued by Atoll or by your identity provider. For tokens
            that expire, pass a function that returns the current token. A busy client calls the function
            about once a second, so the function should cache its result. Defaults to the environment variable
            `ATOLL_TOKEN`. The client sends a token to another machine only if the address begins with
            `https://`, or with `http://` for a network that you trust.
        token_file: A file to read the access token from, instead of `token`. Use a file when another program
            renews the token, as Kubernetes does for service accounts. Defaults to the environment variable
            `ATOLL_TOKEN_FILE`.
        ca_file: The path of the cluster's CA certificate (`authority.pem`), for TLS. Defaults to the
            environment variable `ATOLL_CA_FILE`, or else the certificate authorities that gRPC trusts.
        client_certificate_file: The path of a PEM file with a client certificate and its chain, for gateways
            that require mutual TLS. The client reads the file once. Defaults to the environment variable
            `ATOLL_CLIENT_CERTIFICATE_FILE`.
        client_key_file: The path of a PEM file with the client certificate's unencrypted private key.
            Defaults to the environment variable `ATOLL_CLIENT_KEY_FILE`.

    Examples:
        with atoll.Client("localhost:6570", project="shop") as client:
            result = client.lookup(features=["customer_activity:*"], shared={"customer_id": 17850})
    """

    def __init__(
        self,
        address: str | list[str] | None = None,
        *,
        project: str,
        time_zone: str | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        client_certificate_file: str | os.PathLike[str] | None = None,
        client_key_file: str | os.PathLike[str] | None = None,
    ) -> None:
        config = ConnectionConfig.new(
            address, token, token_file, ca_file, client_certificate_file, client_key_file
        )
        super().__init__(config, project, resolve_zone(time_zone))

    def __repr__(self) -> str:
        return f"<Client: project {self._core.project} at {','.join(self._config.addresses)}>"

    def _repr_html_(self) -> str:
        try:
            table = self.definitions(timeout=2.0)._repr_html_()
        except Error as error:
            table = f"<p>{escape(error.message)}</p>"
        return f"<p>{escape(repr(self)[1:-1])}</p>{table}"

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
