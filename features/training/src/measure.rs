//! Measures the values of a training set as the server measures what it serves, for the summary in a manifest.

use crate::{
    error::{Error, Result},
    table::Table,
};
use arrow_array::{ArrayRef, Float32Array, RecordBatch};
use proto::types::FeatureType;
use statistics::{Measure, Observation};
use std::sync::Arc;

/// Takes a batch with `values` and `_time`. Returns the name of the measure, and one number for each value, which is
/// NaN if the value is not finite.
pub fn measure(
    batch: &RecordBatch,
    ty: &str,
    categories: &[String],
) -> Result<(&'static str, ArrayRef)> {
    let ty: FeatureType = ty.parse().map_err(Error::plan)?;
    let values = Table(batch).values("values", ty)?;
    let times = Table(batch).required("_time")?;
    let numbers = times.iter().enumerate().map(|(row, time)| {
        match Observation::new(ty, categories, values.value(row), (*time).max(0).cast_unsigned()) {
            Observation::Null => None,
            Observation::NonFinite => Some(f32::NAN),
            Observation::Number(number) => Some(number),
        }
    });
    Ok((Measure::for_column(ty, categories).as_str(), Arc::new(numbers.collect::<Float32Array>())))
}
