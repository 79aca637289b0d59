"""The result of a lookup: decodes columns only when they are needed."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import timedelta
from enum import IntEnum
from functools import cached_property
from itertools import accumulate
from typing import TYPE_CHECKING, Any, NoReturn

import numpy as np
import numpy.typing as npt

from .. import _messages as messages
from .._data.feature_table import FeatureFunction, Features, compute_features, mark_missing
from .._data.features import (
    EPOCH,
    PACKED_FIELDS,
    TYPE_NAMES,
    TYPE_NUMBERS,
    FeatureColumn,
    FeatureType,
    exact_limit,
)
from .._data.frames import (
    ColumnNames,
    name_for_model,
    new_arrow_table,
    new_model_pandas_frame,
    new_model_polars_frame,
    new_pandas_frame,
    new_polars_frame,
    parse_matrix_type,
    refuse_dtype,
    refuse_non_numeric,
    rename_columns,
)
from .._data.tables import Mask
from .._display import format_count
from ..errors import Error, InvalidArgument, require_type
from .request import LookupRequest

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

# The gateway adds this to the status of a value that is the feature's default.
DEFAULTED = 16

# The packed fields of the scalar types that a matrix can contain, by the number of the type.
_NUMERIC_FIELDS = {
    TYPE_NUMBERS[name]: PACKED_FIELDS[name] for name in ("bool", "int32", "int64", "float32", "float64")
}


# The types of the numbers in a matrix response.
_MATRIX_TYPES = {"float32": np.dtype("<f4"), "float64": np.dtype("<f8")}

# The numbers of the types whose values are all exact as float32.
_FITS_FLOAT32 = {TYPE_NUMBERS[name] for name in ("bool", "int8", "float16", "float32", "string")}

# The first byte of the encoded field `LookupResponse.matrix`.
_MATRIX_FIELD = b"\x62"


class Status(IntEnum):
    """Says whether a lookup found a value, and why a value is missing.

    Attributes:
        PRESENT: The lookup found a value.
        NULL_VALUE: A null was written for the feature.
        NOT_FOUND: The row does not exist, or this feature was never written for the row.
        OUTSIDE_MAX_AGE: The value has expired, because it is older than the view's `ttl`.
        UNAVAILABLE: A failure kept Atoll from reading the value, or the feature is new and still being built
            (see `Client.wait_for_builds`). Only a lookup with `on_unavailable="serve"` returns this status.
    """

    PRESENT = 1
    NULL_VALUE = 2
    NOT_FOUND = 3
    OUTSIDE_MAX_AGE = 4
    UNAVAILABLE = 5


@dataclass
class _MatrixLayout:
    """Where the columns of a matrix come from.

    Attributes:
        width: The number of columns.
        scalars: For each type, and separately for shared columns: positions and packed values.
        statuses: The positions of the columns that have this list of statuses.
        others: Vectors and computed columns, each with its first position.
    """

    width: int = 0
    scalars: dict[tuple[int, bool], tuple[list[int], list[bytes]]] = field(default_factory=dict)
    statuses: dict[int, list[int]] = field(default_factory=dict)
    others: list[tuple[int, FeatureColumn]] = field(default_factory=list)


class LookupResult(Features):
    """The feature values that `Client.lookup` returns, ready to convert to a matrix or a DataFrame.

    A lookup result keeps the rows in the order of your request, and the columns in the order of the feature
    service. Features that belong to the `shared` keys, such as the customer's, are repeated in every row.

    Attributes:
        row_count: The number of rows, which is 1 for a lookup without `rows`.

    Examples:
        >>> written = client.write("item_catalog", {"stock_code": "71053", "unit_price": 3.39})
        >>> result = client.lookup(
        ...     features=["item_catalog:unit_price"],
        ...     rows={"stock_code": ["71053", "unknown"]},
        ...     consistency_token=written.consistency_token,
        ... )
        >>> result
        <LookupResult: 2 rows × 1 feature>
        >>> result.to_numpy()
        array([[3.39],
               [ nan]])
        >>> result.to_pandas(names="feature", keys=True)
          stock_code  unit_price
        0      71053        3.39
        1    unknown         NaN
        >>> atoll.Status(result.statuses[1, 0]).name
        'NOT_FOUND'
    """

    def __init__(self, encoded: bytes, request: LookupRequest) -> None:
        self._encoded = encoded
        self._request = request
        self._matrix_type = request.matrix
        self._added: dict[str, FeatureColumn] = {}
        self._decoded: dict[int, FeatureColumn] = {}
        self.row_count = request.row_count

    @property
    def stale(self) -> bool:
        """Whether Atoll answered the lookup without meeting its `max_staleness` or `consistency_token`.

        A result can be stale only if you pass `on_stale="serve"`.
        """
        return self._response.stale

    @property
    def consistency_token(self) -> bytes:
        """A token that you can pass to a later call, so that it sees everything that this lookup saw."""
        return self._response.token

    @property
    def region(self) -> str:
        """The region whose replicas returned the rows."""
        return self._response.region

    @property
    def revision(self) -> int:
        """The revision of the definitions that Atoll used to answer the lookup."""
        return self._response.revision

    @cached_property
    def columns(self) -> list[str]:  # type: ignore[override]
        """The name of each feature, as "view:feature"."""
        return [column.feature for column in self._response.columns]

    @property
    def staleness(self) -> dict[str, float | None]:
        """An upper bound on the replication lag from each writing region, in seconds.

        For example, a staleness of `{"us": 0.2}` means that the result includes every write that region `us`
        acknowledged more than 0.2 seconds before the lookup. None means that the lag is unknown.
        """
        return {
            item.origin: item.micros / 1e6 if item.HasField("micros") else None
            for item in self._response.staleness
        }

    def __repr__(self) -> str:
        return (
            f"<LookupResult: {format_count(self.row_count, 'row')} ×"
            f" {format_count(len(self.columns), 'feature')}>"
        )

    def __getitem__(self, feature: str) -> npt.NDArray[Any]:
        """Returns one feature as an array, as in `result["item_sales:units_24h"]`.

        The array normally uses the feature's type. If any value is missing, integers and booleans become
        float64, so that NaN can mark the missing values. For a fixed type that keeps integers above 2^53
        exact, use `LookupResult.values` or a DataFrame.

        Returns:
            An array of shape (rows,), or (rows, elements) for a vector. A missing number is NaN, a missing
            timestamp is NaT, and any other missing value is None.
        """
        column = self._column(feature)
        if column.missing is None or not column.missing.any():
            return column.expand(self.row_count)[0]
        return mark_missing(column, self.row_count)

    def values(self, feature: str) -> npt.NDArray[Any]:
        """Returns one feature as an array of its exact type, even if values are missing.

        Returns:
            An array of shape (rows,), or (rows, elements) for a vector. Missing values appear as zero or
            empty, so use `LookupResult.statuses` to tell them from real values.
        """
        return self._column(feature).expand(self.row_count)[0]

    def __array__(self, dtype: object = None, copy: object = None) -> NoReturn:
        raise InvalidArgument("a LookupResult is not an array; call to_numpy() and pass that matrix")

    @cached_property
    def statuses(self) -> npt.NDArray[np.uint8]:
        """The `Status` of each value, as an array of shape (rows, features).

        When Atoll fills in a default, the status still says why the stored value was missing, such as
        `NOT_FOUND`. `LookupResult.defaulted` shows where defaults were filled in.
        """
        return np.bitwise_and(self._raw_statuses, np.uint8(DEFAULTED - 1))

    @cached_property
    def defaulted(self) -> npt.NDArray[np.bool_]:
        """A boolean array of shape (rows, features) that is True where Atoll filled in a default."""
        return self._raw_statuses >= DEFAULTED

    @cached_property
    def event_times(self) -> npt.NDArray[np.datetime64]:
        """Each value's event time in UTC, or NaT, as an array of shape (rows, features).

        Aggregates have no event time. A computed feature has the time of the lookup.

        Raises:
            InvalidArgument: The lookup was made without `event_times=True`.
        """
        result = np.zeros((self.row_count, len(self.columns)), np.int64)
        for index, column in enumerate(self._response.columns):
            if not column.times:
                raise InvalidArgument(
                    "the lookup did not ask for event times; use lookup(…, event_times=True)",
                    argument="event_times",
                )
            times = self._response.times[column.times - 1].micros
            result[:, index] = np.frombuffer(b"".join(times), "<i8")
        times = result.view("datetime64[us]")
        times[result == 0] = np.datetime64("NaT", "us")
        return times

    def with_features(self, **functions: FeatureFunction) -> LookupResult:
        """Adds on-demand features, which your Python functions compute from the looked-up values.

        If an expression can compute the feature, prefer a `definitions.ComputedFeature` in the service, which
        all clients and training sets share. Python functions cannot read a service's hidden inputs.

        To avoid training-serving skew, pass the same functions to `TrainingSet.with_features`. A function
        must compute each row's value from that row alone, because training groups the rows differently than
        serving does.

        Args:
            **functions: One function for each new column, with the column's name as the keyword. Each
                function receives a `Features` object, and returns an array of numbers with shape (rows,).

        Returns:
            A new `LookupResult` in which the computed columns follow the existing columns.

        Raises:
            InvalidArgument: A function reads a float64 feature that the lookup rounded with
                `matrix="float32"`.

        Examples:
            >>> customer = {"customer_id": 15311}
            >>> written = client.write("customer_profile", {**customer, "orders": 4, "spend": 90.0})
            >>> result = client.lookup(
            ...     features=["customer_profile:*"],
            ...     shared=customer,
            ...     consistency_token=written.consistency_token,
            ... )
            >>> def basket(features):
            ...     return features["customer_profile:spend"] / features["customer_profile:orders"]
            >>> result.with_features(basket=basket)["basket"]
            array([22.5])
        """
        added = compute_features(functions, self.columns, self.row_count, self._read_exactly)
        result = LookupResult(self._encoded, self._request)
        result._added = self._added | added
        result.columns = [*self.columns, *added]
        return result

    def to_numpy(
        self,
        dtype: npt.DTypeLike | None = None,
        *,
        columns: list[str] | None = None,
        missing: float = float("nan"),
    ) -> npt.NDArray[Any]:
        """Converts the features to a matrix of floats that you can pass to a model.

        In the matrix, booleans become 0 or 1, and timestamps become seconds since 1970. A vector takes one
        column for each element. A string feature that declares `categories` becomes the index of its
        category, and a string outside that list counts as missing.

        Args:
            dtype: "float64", "float32" or "float16". Defaults to the lookup's `matrix` argument, if you
                passed one. If you pass neither argument, the type is float32, unless a float64, int32, int64
                or timestamp feature needs the precision of float64.
            columns: The features to include, in the order that you want. Defaults to all features.
            missing: The number that stands for a missing value.

        Returns:
            A row-major array of shape (rows, columns). `LookupResult.matrix_columns` lists the column names.

        Raises:
            InvalidArgument: A feature is not numeric, or you asked for float64 after the lookup rounded the
                values with `matrix="float32"`.

        Notes:
            float32 keeps about 7 digits, so it rounds a price such as 19.99, and integers above 16,777,216.
            float64 is exact for all floats, and for integers up to 2^53.

            Serving float32 is safe if the model was trained on float32 or converts its input to float32, as
            XGBoost, CatBoost and random forests do. Other models, such as `HistGradientBoostingClassifier`,
            may predict differently from rounded values.
        """
        if isinstance(columns, str):
            raise InvalidArgument(f'columns is a string; give a list: ["{columns}"]', argument="columns")
        require_type("missing", missing, (int, float, np.number), "give a number")
        target = self._select_dtype(dtype, columns)
        # Any other number for missing values must not replace a NaN that was written.
        numbers = self._matrix
        if numbers is not None and columns is None and missing != missing:
            if not self._added:
                return numbers.astype(target)
            added = (column.values[:, None] for column in self._added.values())
            return np.concatenate([numbers, *added], axis=1, dtype=target)
        layout = self._lay_out(self.columns if columns is None else columns)
        matrix = np.empty((self.row_count, layout.width), target)
        for (number, _), (positions, data) in layout.scalars.items():
            dtype_sent = _NUMERIC_FIELDS[number][1]
            values = np.frombuffer(b"".join(data), dtype_sent).reshape(len(positions), -1)
            # A shared value has one row, which numpy repeats.
            matrix[:, _as_slice(positions)] = values.T
        for statuses, positions in layout.statuses.items():
            mask = self._missing[statuses - 1]
            if mask is None:
                continue
            rows = np.flatnonzero(mask) if len(mask) == self.row_count else np.arange(self.row_count)
            matrix[rows[:, None], positions] = missing
        for start, column in layout.others:
            values, mask = column.expand(self.row_count)
            part = matrix[:, start : start + column.width]
            part[...] = values.reshape(self.row_count, column.width)
            if mask is not None:
                part[mask] = missing
        return matrix

    def _select_dtype(self, dtype: npt.DTypeLike | None, names: list[str] | None) -> np.dtype[Any]:
        """Returns the type of a matrix. It depends on the types of the features, not on their values."""
        if dtype is None:
            if self._matrix_type:
                return _MATRIX_TYPES[self._matrix_type]
            has_added = any(names is None or name in names for name in self._added)
            return np.dtype("float64" if has_added or self._find_wide_feature(names) else "float32")
        target = parse_matrix_type(dtype)
        if self._matrix_type == "float32" and target.itemsize > 4:
            if rounded := self._find_wide_feature(names):
                raise InvalidArgument(
                    f'dtype is {target}, but the lookup has rounded {rounded} with matrix="float32"; use'
                    ' lookup(…, matrix="float64")',
                    argument="dtype",
                )
        return target

    def _find_wide_feature(self, names: list[str] | None) -> str | None:
        """Returns the first of these features, or of all, whose type does not fit into float32."""
        wide = (column.feature for column in self._response.columns if column.type not in _FITS_FLOAT32)
        return next((name for name in wide if names is None or name in names), None)

    def _lay_out(self, names: list[str]) -> _MatrixLayout:
        """Groups the columns of a matrix, so that numpy copies each group in one step."""
        layout = _MatrixLayout()
        not_numeric: list[str] = []
        columns = list(self._response.columns)
        for name in names:
            index = self._positions.get(name)
            column = None if index is None or self._matrix_type else columns[index]
            packed = None if column is None or column.list else _NUMERIC_FIELDS.get(column.type)
            if column is None or packed is None or column.dimension:
                other = self._column(name)
                if not other.type.fits_matrix:
                    not_numeric.append(f"{name} ({other.type})")
                layout.others.append((layout.width, other.to_numbers()))
                layout.width += other.width
                continue
            positions, data = layout.scalars.setdefault((column.type, column.shared), ([], []))
            positions.append(layout.width)
            # Protobuf copies a slice three times as fast as it iterates.
            data += getattr(column, packed[0])[:]
            if column.statuses:
                layout.statuses.setdefault(column.statuses, []).append(layout.width)
            layout.width += 1
        refuse_non_numeric(not_numeric)
        return layout

    @property
    def matrix_columns(self) -> list[str]:
        """The column names for `to_numpy()`. Vector elements are named "view:feature[0]" and so on."""
        names: list[str] = []
        for name in self.columns:
            width = self._column(name).width
            names += [name] if width == 1 else [f"{name}[{index}]" for index in range(width)]
        return names

    def to_dict(self) -> dict[str, list[Any]]:
        """Returns a dict that maps each feature to a list of Python values, with None for missing values."""
        result: dict[str, list[Any]] = {}
        for name in self.columns:
            values, missing = self._column(name).expand(self.row_count)
            if values.dtype.kind == "M":
                items: list[Any] = _to_datetimes(values)
            else:
                items = values.tolist()
            for row in [] if missing is None else np.flatnonzero(missing).tolist():
                items[row] = None
            result[name] = items
        return result

    def to_arrow(self) -> pyarrow.Table:
        """Converts the features to an Arrow table with their exact types, and nulls for missing values.

        A string feature that declares `categories` becomes a dictionary column with the categories in their
        declared order. A string outside that list becomes null.
        """
        return new_arrow_table([self._column(name) for name in self.columns], self.row_count)

    def to_pandas(
        self,
        *,
        names: ColumnNames | None = None,
        keys: bool = False,
        model_ready: bool = False,
        dtype: npt.DTypeLike | None = None,
    ) -> pandas.DataFrame:
        """Converts the features to a pandas DataFrame.

        Integers and booleans use the nullable pandas types `Int64`, `Int32` and `boolean`, so they stay exact
        when values are missing. Missing floats are NaN, and timestamps are in UTC. A string feature that
        declares `categories` becomes a categorical in the declared order, and a string outside that list
        counts as missing.

        Args:
            names: The style of the column names: "view:feature", "view__feature" (as in Feast) or "feature".
                Defaults to "view:feature", or to "view__feature" with `model_ready=True`.
            keys: Whether to include the lookup's join keys as the first columns.
            model_ready: Whether to convert every column to floats, as `LookupResult.to_numpy` does. Vectors
                and lists then take one column for each element. LightGBM, XGBoost, CatBoost, scikit-learn and
                MLflow signatures all accept such a frame.
            dtype: The type of a model-ready frame: "float64" (the default) or "float32".

        Raises:
            InvalidArgument: Two columns would get the same name, or a model-ready frame would contain a
                feature that is not numeric.
        """
        if model_ready and keys:
            raise InvalidArgument(
                "a model-ready frame cannot contain join keys; leave out keys=True", argument="keys"
            )
        if model_ready:
            return new_model_pandas_frame(*self._read_for_model(names, dtype))
        refuse_dtype(dtype)
        key_values = self._keys if keys else {}
        columns = rename_columns([self._column(name) for name in self.columns], names, key_values)
        return new_pandas_frame(key_values, columns, self.row_count)

    def to_polars(
        self,
        *,
        names: ColumnNames | None = None,
        model_ready: bool = False,
        dtype: npt.DTypeLike | None = None,
    ) -> polars.DataFrame:
        """Converts the features to a polars DataFrame with their exact types, and nulls for missing values.

        A string feature that declares `categories` becomes a polars `Enum`. See `LookupResult.to_pandas` for
        the arguments and errors.
        """
        if model_ready:
            return new_model_polars_frame(*self._read_for_model(names, dtype))
        refuse_dtype(dtype)
        return new_polars_frame(
            rename_columns([self._column(name) for name in self.columns], names, ()), self.row_count
        )

    def _read_for_model(
        self, names: ColumnNames | None, dtype: npt.DTypeLike | None
    ) -> tuple[list[str], npt.NDArray[Any]]:
        types = [*map(_type_of, self._response.columns), *(column.type for column in self._added.values())]
        return name_for_model(zip(self.columns, types), names), self.to_numpy(dtype or "float64")

    @cached_property
    def _keys(self) -> dict[str, FeatureColumn]:
        return self._request.decode_keys()

    @cached_property
    def _matrix_starts(self) -> list[int]:
        """Where each feature begins in a row of the matrix."""
        return list(accumulate(map(_width_of, self._response.columns), initial=0))

    @cached_property
    def _response(self) -> messages.LookupResponse:
        return messages.LookupResponse.FromString(self._encoded)

    @cached_property
    def _positions(self) -> dict[str, int]:
        return {column.feature: index for index, column in enumerate(self._response.columns)}

    @cached_property
    def _raw_statuses(self) -> npt.NDArray[np.uint8]:
        result = np.full((self.row_count, len(self.columns)), Status.PRESENT, np.uint8)
        for index, column in enumerate(self._response.columns):
            if column.statuses:
                # A shared column has one status, which numpy repeats.
                result[:, index] = np.frombuffer(self._response.statuses[column.statuses - 1], np.uint8)
        for index, name in enumerate(self.columns):
            if name in self._added:
                result[self._added[name].missing, index] = Status.NULL_VALUE
        return result

    @cached_property
    def _missing(self) -> list[Mask | None]:
        """For each list of statuses: where there is no value, not even a default."""
        masks: list[Mask | None] = []
        for entry in self._response.statuses:
            statuses = np.frombuffer(entry, np.uint8)
            mask = (statuses != Status.PRESENT) & (statuses < DEFAULTED)
            masks.append(mask if mask.any() else None)
        return masks

    @property
    def _matrix(self) -> npt.NDArray[Any] | None:
        """The values of all columns, if the lookup asked for a matrix. The columns then have none."""
        if not self._matrix_type:
            return None
        data = _read_leading_matrix(self._encoded) or self._response.matrix
        numbers = np.frombuffer(data, _MATRIX_TYPES[self._matrix_type])
        if len(numbers):
            return numbers.reshape(self.row_count, -1)
        return numbers.reshape(0, sum(map(_width_of, self._response.columns)))

    def _column(self, name: str) -> FeatureColumn:
        require_type("feature", name, str, 'give one name, such as "view:feature", or use to_numpy()')
        if name in self._added:
            return self._added[name]
        index = self._positions.get(name)
        if index is None:
            raise self._unknown_feature(name)
        if index not in self._decoded:
            matrix = self._matrix
            self._decoded[index] = self._decode(index) if matrix is None else self._slice(matrix, index)
        return self._decoded[index]

    def _read_exactly(self, name: str) -> FeatureColumn | None:
        """Returns a feature or a join key with the type that it has in a training set."""
        index = self._positions.get(name)
        if index is None:
            return self._added.get(name) or self._keys.get(name)
        described = self._response.columns[index]
        if not self._matrix_type or not self.row_count or _has_values(described):
            return self._decode(index)
        kind, column = _type_of(described), self._column(name)
        if kind.element == "float64" and self._matrix_type == "float32":
            raise InvalidArgument(
                f'matrix="float32" has rounded {name}, so your function would get different values than in'
                ' training; look up with matrix="float64", and call to_numpy("float32")',
                argument=name,
            )
        values = column.values
        if not kind.is_numeric or (
            kind.element.startswith("int") and (np.abs(values) >= exact_limit(values.dtype)).any()
        ):
            message = (
                f"the server has not sent the exact values of {name}; upgrade the server, or look up"
                " without `matrix`"
            )
            raise InvalidArgument(message, argument=name)
        if not kind.element.startswith("float"):
            values = np.where(np.isnan(values), 0, values)
        return FeatureColumn(
            name, kind, values.astype(kind.element, copy=False), column.missing, column.is_shared
        )

    def _slice(self, matrix: npt.NDArray[Any], index: int) -> FeatureColumn:
        """Returns a feature as the numbers that the matrix has for it."""
        column = self._response.columns[index]
        missing = self._missing[column.statuses - 1] if column.statuses else None
        start, end = self._matrix_starts[index : index + 2]
        values = (matrix[:1] if column.shared else matrix)[:, start:end]
        kind = FeatureType(matrix.dtype.name, column.list, column.dimension, max_length=column.max_length)
        if column.list:
            is_item = ~np.isnan(values)
            values = _split_lists(values[is_item], is_item.sum(axis=1).cumsum().tolist())
        elif not column.dimension:
            values = values[:, 0]
        if _type_of(column).element == "string":
            # An undeclared category has the status PRESENT, but no number.
            missing = np.isnan(values)
        return FeatureColumn(column.feature, kind, values, missing, column.shared)

    def _decode(self, index: int) -> FeatureColumn:
        column = self._response.columns[index]
        feature_type = _type_of(column)
        element = feature_type.element
        missing = self._missing[column.statuses - 1] if column.statuses else None
        if element in PACKED_FIELDS:
            field_name, dtype = PACKED_FIELDS[element]
            data = getattr(column, field_name)
            values = np.frombuffer(data if field_name == "raw" else b"".join(data), dtype)
            if element == "timestamp":
                values = values.view("datetime64[us]")
        else:
            items = column.strings if element == "string" else column.blobs
            values = np.empty(len(items), dtype=object)
            values[:] = items
        if column.dimension:
            values = values.reshape(-1, column.dimension)
        elif column.list:
            values = _split_lists(values, column.ends)
        return FeatureColumn(column.feature, feature_type, values, missing, column.shared)


def _type_of(column: messages.Column) -> FeatureType:
    element = TYPE_NAMES.get(column.type)
    if element is None:
        raise Error(
            f"feature {column.feature} has type {column.type}, which this client does not know; upgrade the"
            " client"
        )
    return FeatureType(element, column.list, column.dimension, tuple(column.categories), column.max_length)


def _has_values(column: messages.Column) -> bool:
    """Whether a column has its own values beside a matrix; see `LookupRequest.exact_values`."""
    return bool(column.ends or column.strings or column.i64 or column.i32)


def _width_of(column: messages.Column) -> int:
    return column.dimension or column.max_length or 1


def _read_leading_matrix(response: bytes) -> memoryview | None:
    """Returns the matrix without a copy, if it is the first field of the encoded response."""
    if response[:1] != _MATRIX_FIELD:
        return None
    # The length follows as a varint: 7 bits in each byte, and the highest bit if more bytes follow.
    length, end = 0, 1
    while True:
        byte = response[end]
        length |= (byte & 0x7F) << 7 * (end - 1)
        end += 1
        if byte < 0x80:
            return memoryview(response)[end : end + length]


def _as_slice(positions: list[int]) -> list[int] | slice:
    """Returns adjacent positions as a slice, which numpy writes faster."""
    is_adjacent = positions[-1] - positions[0] == len(positions) - 1
    return slice(positions[0], positions[-1] + 1) if is_adjacent else positions


def _split_lists(values: npt.NDArray[Any], ends: Any) -> npt.NDArray[Any]:
    result = np.empty(len(ends), dtype=object)
    items = _to_datetimes(values) if values.dtype.kind == "M" else values.tolist()
    start = 0
    for row, end in enumerate(ends):
        result[row] = items[start:end]
        start = end
    return result


def _to_datetimes(values: npt.NDArray[Any]) -> list[Any]:
    return [EPOCH + timedelta(microseconds=micros) for micros in values.view(np.int64).tolist()]
