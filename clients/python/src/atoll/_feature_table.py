"""What an on-demand function gets, from a lookup and from a training set alike."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from ._features import FeatureColumn, FeatureType
from .errors import InvalidArgument, NotFound, require_type


class Features:
    """The features of some rows, by their names.

    Attributes:
        columns: The name of each feature, as "view:feature".
        row_count: The number of rows.
    """

    columns: list[str]
    row_count: int

    def __init__(self, columns: list[FeatureColumn], row_count: int) -> None:
        self._by_name = {column.name: column for column in columns}
        self.columns, self.row_count = list(self._by_name), row_count

    def __len__(self) -> int:
        return self.row_count

    def __contains__(self, feature: object) -> bool:
        return feature in self.columns

    def __getitem__(self, feature: str) -> npt.NDArray[Any]:
        """Returns one feature for all rows, for example `result["item_sales:units_24h"]`.

        The array has the feature's type; vectors have shape (rows, elements). If a value is missing,
        numbers become float64 with NaN, datetimes have NaT, and other types None. `values` and the
        frames have types that do not depend on the values, and keep integers above 2^53 exact.
        """
        column = self._column(feature)
        values, missing = column.expand(self.row_count)
        if missing is None or not missing.any():
            return values
        if column.type.is_numeric:
            values = values.astype(np.float64 if values.dtype.kind != "f" else values.dtype)
            values[missing] = np.nan
        elif values.dtype.kind == "M":
            values = np.where(missing, np.datetime64("NaT", "us"), values)
        else:
            values = values.copy()
            values[missing] = None
        return values

    def values(self, feature: str) -> npt.NDArray[Any]:
        """Returns one feature for all rows in its exact type. A missing value is zero or empty.

        `statuses` tells where values are missing.
        """
        return self._column(feature).expand(self.row_count)[0]

    def _column(self, name: str) -> FeatureColumn:
        require_type("feature", name, str, 'give one name, such as "view:feature", or use to_numpy()')
        if name not in self._by_name:
            raise self._unknown_feature(name)
        return self._by_name[name]

    def _unknown_feature(self, name: str) -> NotFound:
        known = ", ".join(self.columns[:10]) + (", …" if len(self.columns) > 10 else "")
        return NotFound(f"the result has no feature {name!r}; it has {known}", argument=name)

    def _compute(self, functions: Mapping[str, FeatureFunction]) -> list[FeatureColumn]:
        columns: list[FeatureColumn] = []
        for name, function in functions.items():
            if not callable(function):
                raise InvalidArgument(
                    f"{name} is not a function; give one, such as {name}=lambda result: …", argument=name
                )
            values = np.asarray(function(self))
            if values.shape not in ((), (self.row_count,)) or values.dtype.kind not in "biuf":
                raise InvalidArgument(
                    f"the function for {name} returned shape {values.shape} of {values.dtype}; it must"
                    f" return one number for each of the {self.row_count} rows",
                    argument=name,
                )
            if name in self.columns:
                raise InvalidArgument(f"there already is a column {name}", argument=name)
            floats = np.broadcast_to(values.astype(np.float64), (self.row_count,))
            columns.append(FeatureColumn(name, FeatureType("float64"), floats, np.isnan(floats), False))
        return columns


FeatureFunction = Callable[[Features], npt.ArrayLike]


def compute_features(
    columns: list[FeatureColumn], row_count: int, steps: list[dict[str, FeatureFunction]]
) -> list[FeatureColumn]:
    """Returns the columns that calls of `with_features` add. Each call sees those of the earlier ones."""
    added: list[FeatureColumn] = []
    for functions in steps:
        added += Features(columns + added, row_count)._compute(functions)
    return added
