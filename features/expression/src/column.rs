//! Columns of values, and the loops over them from which the operators are built.

use crate::Arena;
use proto::types::{FeatureType, ScalarType};
use std::{cmp::Ordering, hint::select_unpredictable};

/// The values of an input or a step: either one value that all rows share, or one for each row.
#[derive(Debug, Clone, PartialEq)]
pub enum Column<'a> {
    Bools(Vec<Option<bool>>),
    /// Integers, or timestamps in microseconds.
    Integers(Vec<Option<i64>>),
    /// NaN stands for null, so arithmetic propagates nulls without a branch.
    Floats(Vec<f64>),
    /// Strings and bytes, and lists and vectors in the stored encoding of their input's type.
    Bytes(Vec<Option<&'a [u8]>>),
}

/// Evaluates `$body` with `$alias` as the [`Value`] type that holds scalars of type `$scalar`.
macro_rules! with_value_type {
    ($scalar:expr, $alias:ident => $body:expr) => {
        match $scalar {
            ScalarType::Bool => {
                type $alias = Option<bool>;
                $body
            }
            ScalarType::Int32 | ScalarType::Int64 | ScalarType::Timestamp => {
                type $alias = Option<i64>;
                $body
            }
            ScalarType::Float32 | ScalarType::Float64 => {
                type $alias = f64;
                $body
            }
            ScalarType::String | ScalarType::Bytes => {
                type $alias<'bytes> = Option<&'bytes [u8]>;
                $body
            }
        }
    };
}
pub(crate) use with_value_type;

impl<'a> Column<'a> {
    /// Decodes stored values of type `ty`, and widens numbers to 64 bits. Infinities and values of
    /// the wrong length become null.
    pub fn from_stored(ty: FeatureType, values: impl Iterator<Item = Option<&'a [u8]>>) -> Self {
        let width = ty.width();
        let has_width = move |bytes: &&[u8]| width.is_none_or(|width| bytes.len() == width);
        let values = values.map(move |value| value.filter(has_width));
        with_value_type!(column_type(ty), T => {
            T::into_column(values.map(|value| value.map_or(T::NULL, T::decode)).collect())
        })
    }

    /// The reverse of [`Self::from_stored`].
    pub(crate) fn into_stored(self, arena: &'a Arena) -> Vec<Option<&'a [u8]>> {
        match self {
            Self::Bools(values) => {
                values.into_iter().map(|value| arena.store(&[value?.into()])).collect()
            }
            Self::Integers(values) => {
                values.into_iter().map(|value| arena.store(&value?.to_le_bytes())).collect()
            }
            Self::Floats(values) => values
                .into_iter()
                .map(|value| arena.store(&value.present()?.to_le_bytes()))
                .collect(),
            Self::Bytes(values) => values,
        }
    }

    /// Replaces each value for which `is_null` yields true with null.
    pub fn set_nulls(&mut self, is_null: impl Iterator<Item = bool>) {
        match self {
            Self::Bools(values) => set_nulls(values, is_null),
            Self::Integers(values) => set_nulls(values, is_null),
            Self::Floats(values) => set_nulls(values, is_null),
            Self::Bytes(values) => set_nulls(values, is_null),
        }
    }

    /// The number of values, which is 1 if all rows share the value.
    pub fn len(&self) -> usize {
        match self {
            Self::Bools(values) => values.len(),
            Self::Integers(values) => values.len(),
            Self::Floats(values) => values.len(),
            Self::Bytes(values) => values.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn set_nulls<'a, T: Value<'a>>(values: &mut [T], is_null: impl Iterator<Item = bool>) {
    for (value, is_null) in values.iter_mut().zip(is_null) {
        *value = select_unpredictable(is_null, T::NULL, *value);
    }
}

/// The scalar type as which a column holds values of type `ty`.
pub(crate) fn column_type(ty: FeatureType) -> ScalarType {
    match ty {
        FeatureType::Scalar(scalar) => scalar,
        FeatureType::List(_) | FeatureType::Vector(..) => ScalarType::Bytes,
    }
}

/// One value of a column, which may be null.
pub(crate) trait Value<'a>: Copy {
    /// A value that is not null.
    type Present: Copy + PartialOrd;
    const NULL: Self;

    fn present(self) -> Option<Self::Present>;
    /// Decodes a stored scalar. The length tells whether a number has 32 or 64 bits.
    fn decode(bytes: &'a [u8]) -> Self;
    fn from_column<'column>(column: &'column Column<'a>) -> Option<&'column [Self]>;
    fn into_column(values: Vec<Self>) -> Column<'a>;
}

impl<'a> Value<'a> for Option<bool> {
    type Present = bool;
    const NULL: Self = None;

    fn present(self) -> Option<bool> {
        self
    }

    #[inline]
    fn decode(bytes: &'a [u8]) -> Self {
        bytes.first().map(|byte| *byte != 0)
    }

    fn from_column<'column>(column: &'column Column<'a>) -> Option<&'column [Self]> {
        if let Column::Bools(values) = column { Some(values) } else { None }
    }

    fn into_column(values: Vec<Self>) -> Column<'a> {
        Column::Bools(values)
    }
}

impl<'a> Value<'a> for Option<i64> {
    type Present = i64;
    const NULL: Self = None;

    fn present(self) -> Option<i64> {
        self
    }

    #[inline]
    fn decode(bytes: &'a [u8]) -> Self {
        match bytes.try_into() {
            Ok(wide) => Some(i64::from_le_bytes(wide)),
            Err(_) => bytes.try_into().ok().map(i32::from_le_bytes).map(i64::from),
        }
    }

    fn from_column<'column>(column: &'column Column<'a>) -> Option<&'column [Self]> {
        if let Column::Integers(values) = column { Some(values) } else { None }
    }

    fn into_column(values: Vec<Self>) -> Column<'a> {
        Column::Integers(values)
    }
}

impl<'a> Value<'a> for f64 {
    type Present = f64;
    const NULL: Self = f64::NAN;

    fn present(self) -> Option<f64> {
        (!self.is_nan()).then_some(self)
    }

    #[inline]
    fn decode(bytes: &'a [u8]) -> Self {
        normalize(match bytes.try_into() {
            Ok(wide) => f64::from_le_bytes(wide),
            Err(_) => f64::from(bytes.try_into().map_or(f32::NAN, f32::from_le_bytes)),
        })
    }

    fn from_column<'column>(column: &'column Column<'a>) -> Option<&'column [Self]> {
        if let Column::Floats(values) = column { Some(values) } else { None }
    }

    fn into_column(values: Vec<Self>) -> Column<'a> {
        Column::Floats(values)
    }
}

impl<'a> Value<'a> for Option<&'a [u8]> {
    type Present = &'a [u8];
    const NULL: Self = None;

    fn present(self) -> Option<&'a [u8]> {
        self
    }

    #[inline]
    fn decode(bytes: &'a [u8]) -> Self {
        Some(bytes)
    }

    fn from_column<'column>(column: &'column Column<'a>) -> Option<&'column [Self]> {
        if let Column::Bytes(values) = column { Some(values) } else { None }
    }

    fn into_column(values: Vec<Self>) -> Column<'a> {
        Column::Bytes(values)
    }
}

/// Turns an infinity into NaN and -0.0 into 0.0, without a branch.
#[inline]
#[expect(clippy::eq_op, reason = "the difference is NaN for an infinity, and 0.0 for a number")]
pub(crate) fn normalize(value: f64) -> f64 {
    value + (value - value)
}

/// The order of values that are not null.
pub(crate) fn order<T: PartialOrd>(left: &T, right: &T) -> Ordering {
    left.partial_cmp(right).expect("only NaN has no order, and NaN is null")
}

/// The length of a result whose operands have these lengths.
pub(crate) fn count_rows<const N: usize>(lengths: [usize; N]) -> usize {
    lengths.into_iter().find(|length| *length != 1).unwrap_or(1)
}

/// The value of a row in a column that may be shared.
pub(crate) fn value_in_row<T: Copy>(values: &[T], row: usize) -> T {
    if let [shared] = values { *shared } else { values[row] }
}

/// Combines two columns row by row. Each case has its own loop, which the compiler can vectorize.
pub(crate) fn combine<A: Copy, B: Copy, R>(
    left: &[A],
    right: &[B],
    apply: impl Fn(A, B) -> R,
) -> Vec<R> {
    match (left, right) {
        (&[shared], _) => right.iter().map(move |right| apply(shared, *right)).collect(),
        (_, &[shared]) => left.iter().map(move |left| apply(*left, shared)).collect(),
        _ => left.iter().zip(right).map(|(left, right)| apply(*left, *right)).collect(),
    }
}
