//! Determines the status, event time and value of a cell in an exceptional row. Regional values are
//! combined to one: their sum, minimum or maximum.

use super::{EventTimeLimits, ValueStatus};
use crate::lookup::staging::{StagedCell, StagedColumn, StagedRegionalValue};
use proto::{combine::combine, time::EventTime};

/// The result for one cell.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CellResult {
    pub status: ValueStatus,
    /// The event time; zero if there is no data.
    pub time: EventTime,
    /// The combined regional values, in the low bytes.
    pub combined: Option<[u8; 8]>,
}

impl CellResult {
    /// Creates a result that only has a status.
    pub fn without_value(status: ValueStatus) -> Self {
        Self { status, time: EventTime::default(), combined: None }
    }

    /// Creates the result for data with this event time. If the data has not expired, its status is
    /// `status_if_served`.
    pub fn with_age_check(
        limits: EventTimeLimits,
        time: EventTime,
        status_if_served: ValueStatus,
    ) -> Self {
        match limits.status_at(time, status_if_served) {
            ValueStatus::NotFound => Self::without_value(ValueStatus::NotFound),
            status => Self { status, time, combined: None },
        }
    }

    /// Determines the result for a staged cell.
    pub fn from_cell(cell: &StagedCell, column: &StagedColumn, limits: EventTimeLimits) -> Self {
        match cell {
            StagedCell::NotSet => Self::without_value(ValueStatus::NotFound),
            StagedCell::Null(time) => Self::with_age_check(limits, *time, ValueStatus::NullValue),
            StagedCell::Value(time) => Self::with_age_check(limits, *time, ValueStatus::Present),
            StagedCell::Regional(regional_values) => {
                Self::from_regional_values(regional_values, column, limits)
            }
        }
    }

    /// Combines regional values. Each of them expires separately, like a cell.
    fn from_regional_values(
        regional_values: &[StagedRegionalValue],
        column: &StagedColumn,
        limits: EventTimeLimits,
    ) -> Self {
        let with_status = |status: ValueStatus, with_value: bool| {
            regional_values.iter().filter(move |regional| {
                limits.status_at(regional.time, ValueStatus::Present) == status
                    && (regional.value.is_some() || !with_value)
            })
        };
        let newest = |status, with_value| {
            with_status(status, with_value).map(|regional| regional.time).max()
        };
        let values = with_status(ValueStatus::Present, true).filter_map(|regional| regional.value);
        if let Some(time) = newest(ValueStatus::Present, true) {
            return Self {
                status: ValueStatus::Present,
                time,
                combined: combine(column.ty, column.combine, values),
            };
        }
        if let Some(time) = newest(ValueStatus::Present, false) {
            return Self { status: ValueStatus::NullValue, time, combined: None };
        }
        match newest(ValueStatus::OutsideMaxAge, false) {
            Some(time) => Self { status: ValueStatus::OutsideMaxAge, time, combined: None },
            None => Self::without_value(ValueStatus::NotFound),
        }
    }
}
