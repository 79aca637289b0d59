"""Finds the shards of keys, so that a late shard delays only its own keys in a training set.

`proto/src/key.rs` defines the bytes of a key, and `Sharding` in the same crate defines its hash.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from .. import _messages as messages
from .._data.frames import require_package

if TYPE_CHECKING:
    import pyarrow

NUMBER_TAG = b"\x01"
STRING_TAG = b"\x02"
BYTES_TAG = b"\x03"


def find_shards(sharding: messages.ViewSharding, keys: Sequence[Any], row_count: int) -> pyarrow.Array:
    """Returns the shard of each row, from an Arrow array for each join key. A key with a null has none."""
    require_package("xxhash", extra="history")
    import pyarrow as pa
    from xxhash import xxh3_64_intdigest

    project = sharding.project_id.to_bytes(4, "little")
    columns = [_encode(keys[index]) for index in sharding.shard_by]

    def find_shard(*parts: Any) -> int | None:
        if None in parts:
            return None
        digest = xxh3_64_intdigest(b"".join(parts), sharding.seed)
        return sharding.first_shard + (digest * sharding.shard_count >> 64)

    return pa.array(map(find_shard, [project] * row_count, *columns, strict=True), pa.int32())


def _encode(column: Any) -> list[bytes | None]:
    import pyarrow as pa

    if pa.types.is_primitive(column.type):
        numbers = column.cast(pa.int64()).to_pylist()
        return [None if it is None else NUMBER_TAG + it.to_bytes(8, "little", signed=True) for it in numbers]
    tag = STRING_TAG if column.type in (pa.string(), pa.large_string(), pa.string_view()) else BYTES_TAG
    texts = column.cast(pa.large_binary()).to_pylist()
    # No stored key is too long for its length field, so it does not matter which shard such a key gets.
    return [None if it is None else tag + (len(it) % 2**16).to_bytes(2, "little") + it for it in texts]
