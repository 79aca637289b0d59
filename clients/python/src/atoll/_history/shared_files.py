"""Downloads files of the history with only a token: from signed URLs, or else through the gateway."""

from __future__ import annotations

import http.client
import os
import re
import ssl
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from google.protobuf.message import Message

from .. import _messages as messages
from .._rpc.calls import Method
from ..errors import Error

if TYPE_CHECKING:
    from pyarrow.parquet import FileMetaData

SHARE_TABLE = Method("/atoll.v1.AdminService/ShareHistoryTable", messages.ShareHistoryTableResponse)
SIGN_FILES = Method("/atoll.v1.AdminService/SignHistoryFiles", messages.SignHistoryFilesResponse)
READ_FILE = Method("/atoll.v1.AdminService/ReadHistoryFile", messages.ReadHistoryFileResponse)

# The server's limits for one call.
MAX_RANGE_BYTES = 4 << 20
MAX_SIGNED_FILES = 100

# Another request takes about as long as downloading so many bytes, so fewer are not worth skipping.
MIN_SKIPPED_BYTES = 256 << 10
PARALLEL_DOWNLOADS = 8
URL_ATTEMPTS = 3
URL_TIMEOUT_SECONDS = 10.0
URL_RETRY_SECONDS = 0.2

# A Parquet file ends with the length of its footer, and with four letters.
PARQUET_TRAILER_BYTES = 8


class Gateway(Protocol):
    """What the readers of the history need of a client."""

    project: str

    def call(self, method: Method[Any], request: Message) -> Any: ...

    def for_executors(self) -> Callable[[], Gateway]:
        """Returns a function that can be pickled, and that connects with the present token."""
        ...

    def close(self) -> None: ...


class SharedFiles:
    """Local copies of some files of one table.

    A copy has the size of the original, but the columns that nobody has asked for are holes in it. So any
    reader of Parquet can open it, and it costs neither their download nor their disk space.

    Args:
        url_problems: Why signed URLs were given up, by region. All bytes of such a region come through the
            gateway. The tables of a call share this, so only the first one waits for a store in vain.
    """

    def __init__(
        self,
        gateway: Gateway,
        table: messages.SharedTable,
        folder: Path,
        url_problems: dict[str, str],
        *,
        has_urls: bool,
    ) -> None:
        self.gateway = gateway
        self.table = table
        self.folder = folder
        self.has_urls = has_urls
        self._url_problems = url_problems
        self._is_cancelled = False
        self._copies: dict[str, _Copy] = {}
        self._batch: list[str] = []
        self._urls: dict[str, str] = {}
        self._renew_at = 0.0
        self._signing = threading.Lock()
        self._writing = threading.Lock()

    def download_log(self, files: Sequence[messages.SharedLogFile]) -> None:
        with self._explain_disk_errors():
            (self.folder / "_delta_log").mkdir()
            for file in files:
                if not re.fullmatch(r"_delta_log/\d+[.a-z]+", file.name):
                    raise Error(f"the gateway sent {file.name!r}, which is not a file of a Delta log")
                (self.folder / file.name).write_bytes(file.content)
        self.download({file.name: file.size for file in files if not file.HasField("content")})

    def download(self, sizes: Mapping[str, int], columns: Collection[str] | None = None) -> None:
        """Makes these files readable in `folder`.

        Args:
            sizes: The size of each file in bytes, by its path in the table.
            columns: The columns that will be read. Default: all.

        Raises:
            PermissionDenied: The token was revoked or has expired.
            Error: A file no longer exists, or the local disk is full.
        """
        names = list(sizes)
        threads = ThreadPoolExecutor(PARALLEL_DOWNLOADS)
        try:
            for start in range(0, len(names), MAX_SIGNED_FILES):
                self._batch = names[start : start + MAX_SIGNED_FILES]
                list(threads.map(lambda name: self._download_file(name, sizes[name], columns), self._batch))
        except BaseException:
            # Ctrl-C does not wait for the requests that are under way. Their threads write nothing more.
            with self._writing:
                self._is_cancelled = True
            raise
        finally:
            threads.shutdown(wait=not self._is_cancelled, cancel_futures=True)

    @contextmanager
    def _explain_disk_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            advice = "set TMPDIR to a larger disk, or use Spark"
            raise Error(f"cannot store the history in {self.folder} ({error}); {advice}") from error

    def _check_not_cancelled(self) -> None:
        if self._is_cancelled:
            raise CancelledError

    def _download_file(self, name: str, size: int, columns: Collection[str] | None) -> None:
        if name not in self._copies:
            self._copies[name] = _Copy(missing=[(0, size)])
        copy = self._copies[name]
        if columns is not None and copy.missing and size > 2 * MIN_SKIPPED_BYTES:
            copy.chunks = copy.chunks or _list_chunks(self._download_footer(name, size))
            ranges = _leave_out_other_columns(size, copy.chunks, columns)
        else:
            ranges = [(0, size)]
        for start, end in ranges:
            self._download_range(name, start, end)

    def _download_footer(self, name: str, size: int) -> FileMetaData:
        import pyarrow.parquet as pq

        self._download_range(name, size - MIN_SKIPPED_BYTES, size)
        with open(self.folder / name, "rb") as file:
            file.seek(-PARQUET_TRAILER_BYTES, os.SEEK_END)
            footer_bytes = int.from_bytes(file.read(4), "little")
        self._download_range(name, max(size - PARQUET_TRAILER_BYTES - footer_bytes, 0), size)
        try:
            return pq.read_metadata(self.folder / name)
        except (OSError, ValueError) as error:
            raise Error(f"{self._describe(name)} is damaged ({error})") from error

    def _download_range(self, name: str, start: int, end: int) -> None:
        copy = self._copies[name]
        for offset, length in copy.list_missing(start, end):
            content = self._read(name, offset, length)
            with self._writing, self._explain_disk_errors():
                self._check_not_cancelled()
                (self.folder / name).touch()
                with open(self.folder / name, "r+b") as file:
                    file.seek(offset)
                    file.write(content)
        copy.mark_present(start, end)

    def _read(self, name: str, offset: int, length: int) -> bytes:
        problem = None
        uses_urls = self.has_urls and self.table.region not in self._url_problems
        for attempt in range(URL_ATTEMPTS if uses_urls else 0):
            self._check_not_cancelled()
            time.sleep(attempt * URL_RETRY_SECONDS)
            url = self._find_url(name, is_retry=attempt > 0)
            if url is None:
                break
            try:
                return _read_url(url, offset, length)
            except (OSError, http.client.HTTPException) as error:
                problem = str(error)
        content = self._read_through_gateway(name, offset, length)
        # Only now is it clear that the file is fine, and that the way to the store is not.
        if problem is not None:
            self._url_problems[self.table.region] = problem
        return content

    def _find_url(self, name: str, *, is_retry: bool) -> str | None:
        """Returns None if the server cannot sign URLs, which needs a permission of its own in some clouds.

        A URL can expire early, together with the server's credentials, so each retry gets a new one.
        """
        with self._signing:
            if self.table.region in self._url_problems:
                return None
            if is_retry or name not in self._urls or time.monotonic() >= self._renew_at:
                requested_at = time.monotonic()
                request = messages.SignHistoryFilesRequest(
                    project=self.gateway.project, table=self.table, names=self._batch
                )
                try:
                    signed = self.gateway.call(SIGN_FILES, request)
                except Error as error:
                    if error.reason != "HISTORY_UNAVAILABLE":
                        raise
                    self._url_problems[self.table.region] = f"the server cannot sign URLs: {error}"
                    return None
                self._urls = dict(zip(self._batch, signed.urls, strict=True))
                self._renew_at = requested_at + signed.lifetime_seconds / 2
            return self._urls[name]

    def _read_through_gateway(self, name: str, offset: int, length: int) -> bytes:
        request = messages.ReadHistoryFileRequest(
            project=self.gateway.project, table=self.table, name=name, offset=offset, length=length
        )
        response = self.gateway.call(READ_FILE, request)
        if not response.HasField("content"):
            raise Error(
                f"cannot read the history: {self._describe(name)} is missing. It may have been compacted"
                " meanwhile, so try again"
            )
        content = response.content
        if len(content) != length:
            raise Error(f"{self._describe(name)} is shorter than the table's log says, so it is damaged")
        return content

    def _describe(self, name: str) -> str:
        return f"the file {self.table.path}/{name} of region {self.table.region}"


@dataclass(frozen=True, order=True, slots=True)
class _Chunk:
    """The bytes of one column in one row group."""

    start: int
    end: int
    column: str


@dataclass
class _Copy:
    """What is known of a local copy. `missing` has the start and the end of each of its holes."""

    missing: list[tuple[int, int]]
    chunks: list[_Chunk] = field(default_factory=list)

    def list_missing(self, start: int, end: int) -> Iterator[tuple[int, int]]:
        """Yields the offset and the length of each request that a range still needs."""
        for hole_start, hole_end in self.missing:
            last = min(end, hole_end)
            for offset in range(max(start, hole_start), last, MAX_RANGE_BYTES):
                yield offset, min(last - offset, MAX_RANGE_BYTES)

    def mark_present(self, start: int, end: int) -> None:
        before = [(first, min(last, start)) for first, last in self.missing if first < start]
        after = [(max(first, end), last) for first, last in self.missing if last > end]
        self.missing = before + after


def _list_chunks(footer: FileMetaData) -> list[_Chunk]:
    chunks = []
    for group in map(footer.row_group, range(footer.num_row_groups)):
        for chunk in map(group.column, range(group.num_columns)):
            start = chunk.dictionary_page_offset or chunk.data_page_offset
            chunks.append(
                _Chunk(start, start + chunk.total_compressed_size, chunk.path_in_schema.partition(".")[0])
            )
    return sorted(chunks)


def _leave_out_other_columns(
    size: int, chunks: list[_Chunk], columns: Collection[str]
) -> list[tuple[int, int]]:
    """Returns the ranges to download. They include all bytes outside columns, such as the page index."""
    unwanted: list[tuple[int, int]] = []
    for chunk in chunks:
        if chunk.column not in columns:
            is_adjacent = unwanted and unwanted[-1][1] == chunk.start
            unwanted.append((unwanted.pop()[0] if is_adjacent else chunk.start, chunk.end))
    ranges = []
    position = 0
    for start, end in unwanted:
        if end - start >= MIN_SKIPPED_BYTES:
            ranges.append((position, start))
            position = end
    return [*ranges, (position, size)]


@cache
def _load_certificates() -> ssl.SSLContext:
    """Without a shared context, urllib would read all trusted certificates for each request."""
    return ssl.create_default_context()


def _read_url(url: str, offset: int, length: int) -> bytes:
    """No error quotes the URL, because anybody who has it can read the file."""
    request = urllib.request.Request(url, headers={"Range": f"bytes={offset}-{offset + length - 1}"})
    context = _load_certificates() if url.startswith("https:") else None
    try:
        with urllib.request.urlopen(request, timeout=URL_TIMEOUT_SECONDS, context=context) as response:
            content = response.read(length + 1)
    except urllib.error.HTTPError as error:
        error.close()
        raise
    if len(content) != length:
        raise OSError("the store did not return the range that was requested")
    return content
