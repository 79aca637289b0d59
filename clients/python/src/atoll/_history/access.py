"""Opens the tables of the history: through the gateway with a token, or directly in their object stores."""

from __future__ import annotations

import json
import os
import re
import tempfile
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from .. import _messages as messages
from .._data.frames import require_package
from ..errors import Error, InvalidArgument, NotFound, warn
from .shared_files import SHARE_TABLE, Gateway, SharedFiles

if TYPE_CHECKING:
    import pyarrow
    from deltalake import DeltaTable

StorageOptions = Mapping[str, str] | None
Access = Literal["gateway", "direct"]


@dataclass(frozen=True)
class HistoryTable:
    """One version of a table.

    Attributes:
        shared: Set if `delta` is only a local copy of the table's log. A data file must then be fetched
            before it is read.
        needed_files: If set, no files with other names are listed or fetched. A scan may still read them.
    """

    delta: DeltaTable
    shared: SharedFiles | None = None
    _files_by_period: dict[str | None, list[str]] = field(default_factory=dict)
    _files: list[pyarrow.Table] = field(default_factory=list)
    needed_files: frozenset[str] | None = None

    def with_files(self, names: frozenset[str]) -> HistoryTable:
        return replace(self, needed_files=names)

    def list_files(self, period: str | None) -> list[str]:
        """Returns the URIs of the files that may have rows of a period. deltalake reads the log for that."""
        if period not in self._files_by_period:
            self._files_by_period[period] = self.delta.file_uris(file_pruning_predicate=period)
        uris = self._files_by_period[period]
        if self.needed_files is None:
            return uris
        return [uri for uri in uris if os.path.basename(uri) in self.needed_files]

    def fetch(self, period: str | None = None, columns: Collection[str] | None = None) -> None:
        """Makes these columns readable in the files that may have rows of a period. Default: everything."""
        if self.shared is not None:
            self.shared.download(self.list_sizes(period), columns)

    def list_sizes(self, period: str | None) -> dict[str, int]:
        """Returns the size in bytes of each file that may have rows of a period, by its name."""
        names = list(map(os.path.basename, self.list_files(period)))
        if not names:
            return {}
        sizes = dict(zip(self.files["path"].to_pylist(), self.files["size_bytes"].to_pylist()))
        return {name: sizes[name] for name in names}

    @property
    def files(self) -> pyarrow.Table:
        """What the log says about each file, with columns such as "num_records" and "min.event_time"."""
        import pyarrow as pa

        # The results of `with_files` share this list.
        if not self._files:
            self._files.append(pa.table(self.delta.get_add_actions(flatten=True)))
        return self._files[0]


class HistoryAccess:
    """The way to the tables for one call of the client. Leaving its context deletes all downloads."""

    def __init__(self, gateway: Gateway, access: Access | None, storage_options: StorageOptions) -> None:
        if access not in (None, "gateway", "direct"):
            raise InvalidArgument(f'access is {access!r}; use "gateway" or "direct"', argument="access")
        if access == "gateway" and storage_options is not None:
            message = 'storage_options are only for access="direct"; leave one of them out'
            raise InvalidArgument(message, argument="storage_options")
        self._gateway = gateway
        self._is_direct = access == "direct" or storage_options is not None
        self._url_problems: dict[str, str] = {}
        self._storage_options = storage_options or {}
        self._folders = ExitStack()

    def __enter__(self) -> HistoryAccess:
        return self

    def __exit__(self, *exception: object) -> None:
        self._folders.close()
        for region, problem in self._url_problems.items():
            warn(
                f"this process cannot download from the object store of region {region} ({problem}), so the"
                " history comes through the gateway, which is slower"
            )

    def open_tables(
        self, regions: list[messages.HistoryRegion], path: str, *, may_be_missing: bool | None = None
    ) -> list[HistoryTable]:
        """Opens a table in each object store of the regions.

        Args:
            may_be_missing: Whether a store may lack the table. By default, only that of a region which has
                stopped for good may, because it has no tables for the views that were created later.

        Raises:
            NotFound: A table does not exist.
            Error: A table cannot be read, or another program has changed it.
        """
        tables = []
        for region in self._select_owners(regions):
            try:
                tables.append(self._open(region, path, regions))
            except NotFound:
                is_required = region.is_writing if may_be_missing is None else not may_be_missing
                if is_required:
                    raise
        return list({table.delta.metadata().id: table for table in tables}.values())

    def _select_owners(self, regions: list[messages.HistoryRegion]) -> list[messages.HistoryRegion]:
        """Asks each running region, since one URL can mean two stores, such as folders on two machines."""
        owners = []
        places = set()
        for region in sorted(regions, key=lambda region: not region.is_writing):
            place = find_place(region)
            if place not in places or (region.is_writing and not self._is_direct):
                owners.append(region)
            places.add(place)
        return owners

    def _open(
        self, region: messages.HistoryRegion, path: str, all_regions: list[messages.HistoryRegion]
    ) -> HistoryTable:
        url = f"{region.url}/{path}"
        if self._is_direct:
            options = _complete_options(url, region.endpoint, self._storage_options)
            options = _add_scope(region, options)
            delta = _open_delta_table(url, options, url)
            for writer in (other for other in all_regions if find_place(other) == find_place(region)):
                committed = _read_committed_transactions(writer, path, options)
                if _lacks_commits(delta, committed, writer, path):
                    # The region may have committed since the table was opened.
                    delta = _open_delta_table(url, options, url)
                    _check_commits(delta, committed, writer, path)
            return HistoryTable(delta)
        table = messages.SharedTable(region=region.name, path=path)
        request = messages.ShareHistoryTableRequest(project=self._gateway.project, table=table)
        response = self._gateway.call(SHARE_TABLE, request)
        if not response.log:
            raise NotFound(f"there is no table at {url}; see `atoll history status`")
        try:
            folder = Path(self._folders.enter_context(tempfile.TemporaryDirectory(prefix="atoll-")))
        except OSError as error:
            raise Error(f"cannot create a temporary folder ({error}); set TMPDIR to another one") from error
        if special := re.search(r"[#?\\]|%[0-9a-fA-F]{2}", folder.as_posix()):
            raise Error(
                f"deltalake cannot read {folder}; set TMPDIR to a folder without {special[0]!r} in its path"
            )
        shared = SharedFiles(
            self._gateway, response.table, folder, self._url_problems, has_urls=response.has_urls
        )
        shared.download_log(response.log)
        delta = _open_delta_table(f"file://{folder}", {}, url)
        _check_commits(delta, response.committed_transactions, region, path)
        return HistoryTable(delta, shared)


def find_place(region: messages.HistoryRegion) -> tuple[str, str, str]:
    """Tells stores apart. Unlike the name of a bucket, that of a container is unique only in its account."""
    return region.url, region.endpoint, region.scope if region.url.startswith("az:") else ""


def _read_committed_transactions(
    region: messages.HistoryRegion, path: str, options: dict[str, str]
) -> dict[str, int]:
    """Returns the last version that each writer of a region has committed to a table, by the writer's id."""
    from deltalake.exceptions import DeltaError
    from deltalake.fs import DeltaStorageHandler

    name = f"regions/region-{region.id}.json"
    try:
        with DeltaStorageHandler(region.url, options).open_input_file(name) as file:
            record = json.loads(file.read())
    except FileNotFoundError:
        if region.url.startswith("az:") and not region.scope and not region.is_removed:
            raise Error(
                f"{region.url} has no history of region {region.name}, which may use another Azure"
                ' account; use access="gateway"'
            ) from None
        # A history can lack this record.
        return {}
    except (DeltaError, OSError, ValueError) as error:
        warn(
            f"cannot read {region.url}/{name} ({error}), so it is unknown whether somebody has deleted"
            " the last commits of the history; allow your credentials to read that file"
        )
        return {}
    suffix = f"/{path}"
    batches = record["committed_batches"].items()
    return {key.removesuffix(suffix): batch for key, batch in batches if key.endswith(suffix)}


def _lacks_commits(
    table: DeltaTable, committed: Mapping[str, int], region: messages.HistoryRegion, path: str
) -> bool:
    versions = {writer: table.transaction_version(writer) for writer in committed}
    found = {writer: version for writer, version in versions.items() if version is not None}
    if not found:
        # Only the commits of other regions are left. A running region notices that, and records a gap.
        return region.is_writing and path.startswith("views/") and any(committed.values())
    # A table that was begun again after a loss does not know the earlier writers, and has a gap instead.
    return any(version < committed[writer] for writer, version in found.items())


def _check_commits(
    table: DeltaTable, committed: Mapping[str, int], region: messages.HistoryRegion, path: str
) -> None:
    if _lacks_commits(table, committed, region, path):
        url = f"{region.url}/{path}"
        raise Error(
            f"the last commits of the table at {url} are missing, so it lacks rows; put the deleted files"
            " back into its _delta_log folder, or move the table's folder away so that Atoll begins a new one"
        )


def _open_delta_table(url: str, options: dict[str, str], original_url: str) -> DeltaTable:
    """Opens a table, or a local copy of the one at `original_url`."""
    require_package("deltalake", extra="history")
    from deltalake import DeltaTable
    from deltalake.exceptions import DeltaError, TableNotFoundError

    # deltalake 1.7 misreads such a path, whether it is escaped or not.
    if url.startswith("file:") and (special := re.search("#|%[0-9a-fA-F]{2}", url)):
        raise Error(
            f"deltalake cannot read {url}; move the data to a folder without {special[0]!r} in its path"
        )
    try:
        table = DeltaTable(url, storage_options=options)
        # Despite the limit, deltalake 1.7 first lists the commits that have landed since the line above.
        *_, last_commit = table.history(1)
    except TableNotFoundError as error:
        advice = "check the permission to list it, and `atoll history status`"
        if url.startswith("file:"):
            advice = (
                "the history is stored on the server's machine. Run this code on that machine, or give the"
                " region an object store"
            )
        raise NotFound(f"there is no table at {url}; {advice}") from error
    except (DeltaError, OSError) as error:
        advice = "see `atoll history status`"
        if url == original_url:
            advice = (
                "direct access needs credentials for that store, in the environment or in `storage_options`"
            )
        raise Error(f"cannot read the table at {original_url} ({error}); {advice}") from error
    except BaseException as error:
        # deltalake panics in that case, and a panic is no `Exception`.
        if "Forked process" not in str(error):
            raise
        raise Error(
            "a forked process cannot read the history if its parent has used deltalake, as training sets do;"
            ' start processes with the method "spawn" or "forkserver"'
        ) from error
    # Atoll adds nothing after the commit of another program, so such a commit is the last one.
    if last_commit.get("engineInfo") != "Atoll":
        raise Error(
            f"another program has changed the table at {original_url} (version {table.version()},"
            f" {last_commit.get('operation')}), so it no longer says what lookups returned; `atoll history"
            " status` says how to repair it"
        )
    return table


def _complete_options(url: str, endpoint: str, options: Mapping[str, str]) -> dict[str, str]:
    """Adds the region's S3 server, unless the caller names one. Of two spellings, deltalake takes any."""
    by_name = {name.lower().removeprefix("aws_"): value for name, value in options.items()}
    named = by_name.get("endpoint_url") or by_name.get("endpoint")
    endpoint = named or endpoint or os.environ.get("AWS_ENDPOINT_URL", "")
    added = {}
    if url.startswith(("s3:", "s3a:")) and endpoint:
        if not named:
            added["aws_endpoint_url"] = endpoint
        if "allow_http" not in by_name:
            added["allow_http"] = str(endpoint.startswith("http:")).lower()
    return added | dict(options)


def _add_scope(region: messages.HistoryRegion, options: dict[str, str]) -> dict[str, str]:
    """Sets the store's AWS region or Azure account. The caller's options cannot be right for all regions."""
    if not region.scope:
        return options
    by_name = {
        re.sub("^(aws|azure_storage|azure)_", "", name.lower()): (name, value)
        for name, value in options.items()
    }

    def replace_option(name: str, full_name: str, value: str) -> None:
        by_name[name] = full_name, value

    def read_azure_option(name: str) -> str:
        return by_name[name][1] if name in by_name else os.environ.get(f"AZURE_STORAGE_{name.upper()}", "")

    if region.url.startswith("s3:"):
        replace_option("region", "aws_region", region.scope)
        return dict(by_name.values())
    own_account = read_azure_option("account_name")
    endpoint = read_azure_option("endpoint")
    if endpoint and own_account not in ("", region.scope):
        endpoint = region.endpoint or _find_endpoint_of(region.scope, own_account, endpoint)
    elif "endpoint" not in by_name:
        endpoint = region.endpoint or endpoint
    replace_option("account_name", "azure_storage_account_name", region.scope)
    if key := os.environ.get(f"AZURE_STORAGE_ACCOUNT_KEY_{region.scope.upper()}"):
        replace_option("account_key", "azure_storage_account_key", key)
    if endpoint:
        replace_option("endpoint", "azure_storage_endpoint", endpoint)
        by_name.setdefault("allow_http", ("allow_http", str(endpoint.startswith("http:")).lower()))
    return dict(by_name.values())


def _find_endpoint_of(account: str, own_account: str, own_endpoint: str) -> str:
    """An Azure endpoint serves a single account, whose name begins the host or ends the path."""
    name = re.escape(own_account)
    endpoint, count = re.subn(rf"(?<=/){name}/?$|(?<=://){name}(?=\.)", account, own_endpoint)
    return endpoint if count else f"https://{account}.blob.core.windows.net"
