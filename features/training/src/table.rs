//! Reads the columns of a batch by their names, after checking their types.

use crate::{
    coverage::Reason,
    error::{Error, Result},
    spec::{NEVER, ReasonPlace},
};
use arrow_array::{
    Array, ArrayRef, BooleanArray, RecordBatch,
    cast::AsArray as _,
    types::{Int32Type, Int64Type, TimestampMicrosecondType},
};
use arrow_buffer::{BooleanBuffer, NullBuffer, ScalarBuffer};
use arrow_schema::{DataType, TimeUnit};
use columns::{ColumnReader, data_type};
use proto::{
    key::EntityKey,
    types::{FeatureType, ScalarType},
};

#[derive(Clone, Copy)]
pub(crate) struct Table<'a>(pub &'a RecordBatch);

/// A column of integers or timestamps.
pub(crate) struct Numbers {
    values: ScalarBuffer<i64>,
    nulls: Option<NullBuffer>,
}

impl Numbers {
    #[inline]
    pub fn get(&self, row: usize) -> Option<i64> {
        self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then(|| self.values[row])
    }
}

impl<'a> Table<'a> {
    pub fn row_count(self) -> usize {
        self.0.num_rows()
    }

    pub fn has(self, name: &str) -> bool {
        self.0.column_by_name(name).is_some()
    }

    fn column(self, name: &str) -> Result<&'a ArrayRef> {
        let missing = || Error::Damaged(format!("the column {name} is missing"));
        self.0.column_by_name(name).ok_or_else(missing)
    }

    pub fn values(self, name: &str, ty: FeatureType) -> Result<ColumnReader> {
        let column = self.column(name)?;
        if !column.data_type().equals_datatype(&data_type(ty)) {
            return Err(wrong_type(name, column));
        }
        Ok(ColumnReader::new(column))
    }

    pub fn scalars(self, name: &str, ty: ScalarType) -> Result<ColumnReader> {
        self.values(name, FeatureType::Scalar(ty))
    }

    pub fn numbers(self, name: &str) -> Result<Numbers> {
        let column = self.column(name)?;
        let values = match column.data_type() {
            DataType::Int32 => column
                .as_primitive::<Int32Type>()
                .values()
                .iter()
                .map(|value| i64::from(*value))
                .collect(),
            DataType::Int64 => column.as_primitive::<Int64Type>().values().clone(),
            DataType::Timestamp(TimeUnit::Microsecond, _) => {
                column.as_primitive::<TimestampMicrosecondType>().values().clone()
            }
            _ => return Err(wrong_type(name, column)),
        };
        Ok(Numbers { values, nulls: column.nulls().cloned() })
    }

    /// Reads numbers that every row has.
    pub fn required(self, name: &str) -> Result<ScalarBuffer<i64>> {
        let Numbers { values, nulls } = self.numbers(name)?;
        if nulls.is_some_and(|nulls| nulls.null_count() > 0) {
            return Err(Error::Damaged(format!("the column {name} has nulls")));
        }
        Ok(values)
    }

    /// Reads the event times or the known times of a history.
    pub fn times(self, name: &str) -> Result<ScalarBuffer<i64>> {
        let times = self.required(name)?;
        if times.iter().fold(false, |is_wrong, time| is_wrong | !(0..NEVER / 2).contains(time)) {
            return Err(Error::Damaged(format!("the column {name} has impossible times")));
        }
        Ok(times)
    }

    /// Null counts as false.
    pub fn flags(self, name: &str) -> Result<BooleanBuffer> {
        let column = self.column(name)?;
        let flags = column.as_boolean_opt().ok_or_else(|| wrong_type(name, column))?.values();
        Ok(column.nulls().map_or_else(|| flags.clone(), |nulls| flags & nulls.inner()))
    }

    pub fn optional_flags(self, name: &str) -> Result<BooleanArray> {
        let column = self.column(name)?;
        column.as_boolean_opt().cloned().ok_or_else(|| wrong_type(name, column))
    }

    /// Reads the rows in which any of some features is unavailable.
    pub fn find_unavailable<'p>(
        self,
        places: impl IntoIterator<Item = &'p ReasonPlace>,
    ) -> Result<Vec<bool>> {
        let mut flags = vec![false; self.row_count()];
        for ReasonPlace(name, index) in places {
            let reasons = self.scalars(name, ScalarType::Bytes)?;
            for (row, flag) in flags.iter_mut().enumerate() {
                let reason = reasons.value(row).and_then(|reasons| reasons.get(*index));
                *flag |= reason == Some(&(Reason::Unavailable as u8));
            }
        }
        Ok(flags)
    }
}

fn wrong_type(name: &str, column: &dyn Array) -> Error {
    Error::Damaged(format!("the column {name} has the type {}", column.data_type()))
}

/// Replaces `key` with these values. Returns `false` if one of them is null, or if no key can be that long.
#[inline]
pub(crate) fn fill_key<'a>(
    key: &mut EntityKey,
    mut values: impl Iterator<Item = (ScalarType, Option<&'a [u8]>)>,
) -> bool {
    key.clear();
    values.all(|(ty, value)| value.is_some_and(|value| key.push_stored(ty, value).is_ok()))
}
