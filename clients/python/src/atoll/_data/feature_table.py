"""What an on-demand function gets, from a lookup and from a training set alike."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from ..errors import InvalidArgument, NotFound, require_type
from .features import FeatureColumn, FeatureType
from .tables import Mask

# Finds a feature or a join key by its name.
ReadColumn = Callable[[str], FeatureColumn | None]


class _NoKey(Exception):
    """A function reads a join key that is null in all rows. A lookup does not know the type of such a key."""


class Features:
    """The features and join keys that your function receives from `with_features`.

    An on-demand function receives each feature as an array whose type depends only on the feature's
    definition, and never on the values in the batch. The function therefore computes the same result for a
    row in training and in serving. Each array is a copy, so you may modify it.

    Attributes:
        columns: The feature names, as "view:feature".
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
        """Returns a feature or a join key as an array, as in `features["item_sales:units_24h"]`.

        Integer and boolean features are converted to float64, so that NaN can mark missing values. Float
        features keep their type, and join keys stay exact, as in `Features.values`.

        Returns:
            An array of shape (rows,), or (rows, elements) for a vector. A missing timestamp is NaT, and a
            missing string or list is None.
        """
        if feature not in self.columns:
            return self.values(feature)
        return mark_missing(self._column(feature), self.row_count)

    def values(self, feature: str) -> npt.NDArray[Any]:
        """Returns a feature or a join key as an array of its exact type.

        Unlike `features[name]`, `values` does not convert to float64, so boolean features stay boolean and
        integers above 2^53 stay exact. Missing values appear as zero or empty, and `Features.missing` shows
        where they are.

        Integer and boolean join keys are returned as int64. If an on-demand function reads a join key that is
        null in some rows, the feature that it computes is marked as missing in those rows.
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
        """Returns a boolean array of shape (rows,) that is True where a feature or a join key is missing.

        A value that was filled in from the feature's default does not count as missing.
        """
        _, missing = self._column(feature).expand(self.row_count)
        return np.zeros(self.row_count, np.bool_) if missing is None else missing.copy()

    def _column(self, name: str) -> FeatureColumn:
        require_type("feature", name, str, 'give one name, such as "view:feature", or use to_numpy()')
        if (column := self._read(name)) is None:
            raise self._unknown_feature(name)
        return column

    def _unknown_feature(self, name: str) -> NotFound:
        if labels := [repr(label) for label in self.columns if label.endswith(f":{name}")]:
            message = f"the result has no feature {name!r}; did you mean {' or '.join(labels)}?"
            return NotFound(message, argument=name)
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
            raise InvalidArgument(
                f"there already is a column {name}; choose another name for the new feature", argument=name
            )
        features = Features(names, row_count, read)
        try:
            values = np.asarray(function(features))
        except _NoKey:
            values = np.asarray(np.nan)
        except TypeError as error:
            if not re.match(r"ufunc '(invert|bitwise_|\w+_shift)", str(error)):
                raise
            raise InvalidArgument(
                f"the function for {name} uses ~, &, | or a shift on floats. The function receives integers"
                " and booleans as floats, so that NaN can mark missing values; use"
                ' features.values("view:feature") for the exact type',
                argument=name,
            ) from error
        if values.shape not in ((), (row_count,)) or values.dtype.kind not in "biuf":
            raise InvalidArgument(
                f"the function for {name} returned shape {values.shape} of {values.dtype}; it must return"
                f" one number for each row, with shape ({row_count},)",
                argument=name,
            )
        floats = np.where(features._lacks_key, np.nan, values.astype(np.float64))
        columns[name] = FeatureColumn(name, FeatureType("float64"), floats, np.isnan(floats), False)
    return columns
