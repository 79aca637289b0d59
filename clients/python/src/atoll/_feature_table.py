"""What an on-demand function gets, from a lookup and from a training set alike."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from ._features import FeatureColumn, FeatureType
from ._tables import Mask
from .errors import InvalidArgument, NotFound, require_type

# Finds a feature or a join key by its name.
ReadColumn = Callable[[str], FeatureColumn | None]


class _NoKey(Exception):
    """A function reads a join key that is null in all rows. A lookup does not know the type of such a key."""


class Features:
    """The features and join keys of some rows, as an on-demand function gets them.

    The type of each array follows from the definitions alone, so a function computes the same for a row in
    training and in serving, whatever the other rows contain. Each array is a copy that you may change.

    Attributes:
        columns: The name of each feature, as "view:feature".
        row_count: The number of rows.
    """

    columns: list[str]
    row_count: int

    def __init__(self, columns: list[str], row_count: int, read: ReadColumn) -> None:
        self.columns = columns
        self.row_count = row_count
        self._read = read
        self._lacks_key = np.zeros(row_count, np.bool_)

    def __len__(self) -> int:
        return self.row_count

    def __contains__(self, feature: object) -> bool:
        return feature in self.columns

    def __getitem__(self, feature: str) -> npt.NDArray[Any]:
        """Returns a feature or a join key for all rows, for example `features["item_sales:units_24h"]`.

        Integers and booleans are float64, so that a missing value can be NaN. Floats keep their type, and
        vectors have the shape (rows, elements). A missing time is NaT, and a missing text or list is None.
        A join key is exact, as in `values`.
        """
        if feature not in self.columns:
            return self.values(feature)
        return mark_missing(self._column(feature), self.row_count)

    def values(self, feature: str) -> npt.NDArray[Any]:
        """Returns a feature or a join key for all rows in its exact type. A missing value is zero or empty.

        Use it for logic on booleans and for integers above 2^53. Join keys of integers and booleans are
        int64. If a function reads a join key, its result is missing in the rows where that key is null.
        """
        column = self._column(feature)
        values, missing = column.expand(self.row_count)
        is_key = feature not in self.columns
        values = values.astype(np.int64) if is_key and column.type.is_numeric else values.copy()
        if missing is None or not missing.any():
            return values
        if is_key:
            self._lacks_key |= missing
            if missing.all():
                raise _NoKey
        if column.type.is_list:
            for row in np.flatnonzero(missing):
                values[row] = []
        else:
            values[missing] = {"string": "", "bytes": b""}.get(column.type.element, 0)
        return values

    def missing(self, feature: str) -> Mask:
        """Returns for each row whether a feature has no value, not even a default, or a join key is null."""
        _, missing = self._column(feature).expand(self.row_count)
        return np.zeros(self.row_count, np.bool_) if missing is None else missing.copy()

    def _column(self, name: str) -> FeatureColumn:
        require_type("feature", name, str, 'give one name, such as "view:feature", or use to_numpy()')
        if (column := self._read(name)) is None:
            raise self._unknown_feature(name)
        return column

    def _unknown_feature(self, name: str) -> NotFound:
        known = ", ".join(self.columns[:10]) + (", …" if len(self.columns) > 10 else "")
        return NotFound(f"the result has no feature {name!r}; it has {known}", argument=name)


FeatureFunction = Callable[[Features], npt.ArrayLike]


def mark_missing(column: FeatureColumn, row_count: int) -> npt.NDArray[Any]:
    """Returns a copy of the values in a type that has NaN, NaT or None for a missing one."""
    values, missing = column.expand(row_count)
    values = values.astype(np.float64 if values.dtype.kind in "biu" else values.dtype, order="C")
    if missing is not None:
        # numpy converts None to NaN and to NaT.
        values[missing] = None
    return values


def compute_features(
    functions: Mapping[str, FeatureFunction], names: list[str], row_count: int, read: ReadColumn
) -> dict[str, FeatureColumn]:
    """Returns the columns that one call of `with_features` adds to the features with these names."""
    columns = {}
    for name, function in functions.items():
        if not callable(function):
            raise InvalidArgument(
                f"{name} is not a function; give one, such as {name}=lambda result: …", argument=name
            )
        if name in names:
            raise InvalidArgument(f"there already is a column {name}", argument=name)
        features = Features(names, row_count, read)
        try:
            values = np.asarray(function(features))
        except _NoKey:
            values = np.asarray(np.nan)
        except TypeError as error:
            if not re.match(r"ufunc '(invert|bitwise_|\w+_shift)", str(error)):
                raise
            raise InvalidArgument(
                f"the function for {name} uses ~, &, | or a shift on floats. Integers and booleans are floats"
                ' there, so that they can be missing; use features.values("view:feature") for the exact type',
                argument=name,
            ) from error
        if values.shape not in ((), (row_count,)) or values.dtype.kind not in "biuf":
            raise InvalidArgument(
                f"the function for {name} returned shape {values.shape} of {values.dtype}; it must"
                f" return one number for each of the {row_count} rows",
                argument=name,
            )
        floats = np.where(features._lacks_key, np.nan, values.astype(np.float64))
        columns[name] = FeatureColumn(name, FeatureType("float64"), floats, np.isnan(floats), False)
    return columns
