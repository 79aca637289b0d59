"""Where a client gets the token of each call: a fixed text, a file, or a function."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

from ..errors import InvalidArgument, require_type

# How long a token is used before its source is asked again.
REUSE_SECONDS = 1.0


class TokenSource:
    """Returns the present token. If its source fails, the previous token stays: it may still be valid."""

    def __init__(self, fetch: Callable[[], str], argument: str) -> None:
        self._fetch, self._argument = fetch, argument
        self._last: tuple[str, float] | None = None

    @classmethod
    def new(
        cls, token: str | Callable[[], str] | None, file: str | os.PathLike[str] | None
    ) -> TokenSource | None:
        """Without both arguments, ATOLL_TOKEN and ATOLL_TOKEN_FILE replace them."""
        if token is not None and not callable(token):
            advice = (
                "give the access token, or a function that returns it. A consistency token belongs in"
                " lookup(consistency_token=…)"
            )
            require_type("token", token, str, advice)
        if file is not None:
            require_type("token_file", file, (str, os.PathLike), "give the path of a file with the token")
        if not token and not file:
            token, file = os.environ.get("ATOLL_TOKEN"), os.environ.get("ATOLL_TOKEN_FILE")
        if token and file:
            message = (
                "give a token (token or ATOLL_TOKEN) or its file (token_file or ATOLL_TOKEN_FILE), not both"
            )
            raise InvalidArgument(message, argument="token_file")
        if callable(token):
            return cls(token, "token")
        if file:
            source = cls(lambda: _read_file(Path(file)), "token_file")
        elif token:
            source = cls(lambda: token, "token")
        else:
            return None
        source.get()
        return source

    def get(self) -> str:
        # Without a lock, because one that a thread holds during `fork` would never be released.
        last, now = self._last, time.monotonic()
        if last is not None and now - last[1] < REUSE_SECONDS:
            return last[0]
        try:
            token = self._check(self._fetch())
        except Exception:
            if last is None:
                raise
            token = last[0]
        self._last = token, now
        return token

    def _check(self, token: str) -> str:
        require_type(self._argument, token, str, "let the function return the token itself")
        if not (token and token.isascii() and token.isprintable()):
            raise InvalidArgument(
                "the access token is empty, or has a line break or another invalid character; remove it, for"
                " example with token.strip()",
                argument=self._argument,
            )
        return token


def _read_file(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError as error:
        raise InvalidArgument(
            f"cannot read the token file: {error}; check token_file or ATOLL_TOKEN_FILE",
            argument="token_file",
        ) from None
