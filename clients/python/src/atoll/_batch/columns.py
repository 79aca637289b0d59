"""Picks the columns of a view or a stream from the result of a query, and converts the types of databases."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from .._data.features import FeatureType, ViewSchema, split_time_unit, wrong_type
from ..errors import InvalidArgument

if TYPE_CHECKING:
    import pyarrow

# The name that the column with the event times gets. No feature and no field can have it.
TIME_COLUMN = "event_time"


class ColumnSelection:
    """Other columns are left out, so a query can say `SELECT *`.

    Attributes:
        event_time: The argument of that name for writes of the selected columns.
    """

    def __init__(self, schema: ViewSchema, event_time: str, result: pyarrow.Schema) -> None:
        self._result = result
        self._types = schema.keys | schema.features
        self._indexes: dict[str, int] = {}
        fields = [(name,) for name in schema.features if schema.is_stream and name not in schema.lookups]
        for names in [*((key,) for key in schema.keys), *schema.active_names, *fields]:
            name, index = self._require(names, f"which {schema.kind} {schema.name} needs")
            self._indexes[name] = index
        active = {name for names in schema.active_names for name in names}
        for name in schema.features.keys() - active - self._indexes.keys():
            if (index := self._find(name)) is not None:
                self._indexes[name] = index
        self.event_time: str | None = None
        if event_time:
            column, unit = split_time_unit(event_time, "event_time")
            _, self._indexes[TIME_COLUMN] = self._require([column], "which `batch` names as its event_time")
            self._types[TIME_COLUMN] = FeatureType("int64" if unit else "timestamp")
            self.event_time = f"{TIME_COLUMN}:{unit}" if unit else TIME_COLUMN

    def _find(self, name: str) -> int | None:
        """Some databases return names in capitals."""
        names = self._result.names
        exact = [index for index, other in enumerate(names) if other == name]
        found = exact or [index for index, other in enumerate(names) if other.lower() == name.lower()]
        if len(found) > 1:
            raise InvalidArgument(
                f"the query returns several columns {name!r}; select only one", argument=name
            )
        return found[0] if found else None

    def _require(self, names: Sequence[str], purpose: str) -> tuple[str, int]:
        for name in names:
            if (index := self._find(name)) is not None:
                return name, index
        raise InvalidArgument(
            f"the query returns no column {names[0]!r}, {purpose}; it returns"
            f" {', '.join(self._result.names)}. Add the column, or rename one with AS",
            argument=names[0],
        )

    def has_local_times(self, selected: pyarrow.RecordBatch | None) -> bool | None:
        """Returns None if the times may be text, and there are no rows that show their form."""
        import pyarrow as pa

        if self.event_time != TIME_COLUMN:
            return False
        kind = selected[TIME_COLUMN].type if selected else self._result.types[self._indexes[TIME_COLUMN]]
        if not pa.types.is_temporal(kind):
            return None
        return pa.types.is_timestamp(kind) and kind.tz is None

    def select(self, batch: pyarrow.RecordBatch) -> pyarrow.RecordBatch:
        import pyarrow as pa

        columns = {}
        for name, index in self._indexes.items():
            try:
                if (self._result.field(index).metadata or {}).get(b"POSTGRESQL:type") == b"money":
                    raise pa.ArrowInvalid("the driver returns money without its decimal point")
                columns[name] = _convert(batch.column(index), self._types[name])
            except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
                found = f"its column cannot be converted ({error})"
                raise wrong_type(name, self._types[name], found, "cast it in the query") from None
        return pa.record_batch(columns)


def _convert(array: Any, wanted: FeatureType) -> pyarrow.Array:
    """Converts what a write would refuse, or read value by value. The write checks the result."""
    import pyarrow as pa

    kind = array.type
    if pa.types.is_list(kind) and (wanted.is_list or wanted.dimension):
        items = _convert(array.values, FeatureType(wanted.element))
        offsets = pa.array(array.offsets.to_numpy())
        return pa.ListArray.from_arrays(offsets, items, mask=array.is_null())
    if isinstance(kind, pa.OpaqueType) and kind.type_name != "numeric":
        raise pa.ArrowInvalid(f"the driver does not know the type {kind.type_name}")
    if isinstance(kind, pa.OpaqueType) or pa.types.is_decimal(kind):
        # By way of its digits, a decimal becomes the nearest float.
        digits = array.storage if isinstance(kind, pa.OpaqueType) else array.cast(pa.string())
        if wanted.element.startswith("float"):
            return digits.cast(pa.float64())
        if wanted.element == "string":
            # Arrow would write a small fraction with an exponent.
            return array if getattr(kind, "scale", 0) else digits
        return digits.cast(pa.decimal256(76, 38)).cast(pa.int64())
    if wanted.element == "timestamp" and (pa.types.is_string(kind) or pa.types.is_large_string(kind)):
        return _parse_times(array)
    if pa.types.is_timestamp(kind) or pa.types.is_date32(kind):
        _refuse_infinity(array)
    return array


def _refuse_infinity(times: Any) -> None:
    import pyarrow as pa
    import pyarrow.compute as pc

    plain = times if pa.types.is_date32(times.type) else times.cast(pa.timestamp("us"), safe=False)
    try:
        # Python's own times have these limits.
        pc.call_function("min_max", [plain]).as_py()
    except OverflowError:
        raise pa.ArrowInvalid("it has an infinite time, or one outside the years 1 to 9999") from None


def _parse_times(texts: Any) -> pyarrow.Array:
    """The first value says whether a column has dates, local times or times with a zone."""
    import pyarrow as pa

    first = "".join(texts.drop_null()[:1].to_pylist())
    clock = first[len("2026-01-01") :]
    if not clock:
        return texts.cast(pa.date32())
    return texts.cast(pa.timestamp("us", "UTC" if set(clock) & set("Z+-") else None))
