//! Decides which write supersedes another. It calls the merge rule with the write times that favour
//! the explanation of a read most.

use super::token::ObservedPositions;
use crate::history::CellBytes;
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId, RowSetId, SchemaVersion},
    merge::merge,
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    version::CellVersion,
};
use std::rc::Rc;

/// One write from the point of view of one cell.
#[derive(Debug)]
pub struct CellWrite {
    /// The event time, or 0 if the view is ordered by write time. The write with the larger value
    /// wins; the write time decides between equal ones.
    pub order_micros: u64,
    /// The earliest and the latest time from which the TTL may count. Event times and wall clock
    /// times count from the Unix epoch.
    pub ttl_start_range: (u64, u64),
    /// The earliest possible write time.
    pub issued_at_micros: u64,
    /// The latest possible write time.
    pub latest_write_micros: u64,
    /// When the write was acknowledged; `None` if it was not, or if its loss was accepted later.
    pub acknowledged_at_micros: Option<u64>,
    /// The token that its acknowledgement returned.
    pub token: Option<Rc<ObservedPositions>>,
    pub content: WrittenContent,
    /// The index of the write in `CallIndex::writes`.
    pub write_index: usize,
}

/// The state of the cell after a write.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum WrittenContent {
    Deleted,
    Null,
    Value(CellBytes),
}

/// The merge rule for one column, with a tolerance for wrong clocks.
#[derive(Debug)]
pub struct WriteOrderRule {
    schema: RowSchema,
    clock_tolerance_micros: u64,
}

impl WriteOrderRule {
    /// Creates the rule for cells of `column`. Write times follow real time with a tolerance of
    /// `clock_tolerance_micros` microseconds.
    pub fn for_column(column: Column, clock_tolerance_micros: u64) -> Self {
        Self {
            schema: RowSchema::new(RowSetId::NONE, SchemaVersion(1), vec![column]),
            clock_tolerance_micros,
        }
    }

    /// Whether a read can return `claimed` if its state also contains `contained`. The comparison
    /// uses the latest possible write time of `claimed` and the earliest possible one of
    /// `contained`; if these are equal, `contained` is the earlier write.
    pub fn can_show(&self, claimed: &CellWrite, contained: &CellWrite) -> bool {
        if claimed.write_index == contained.write_index {
            return true;
        }
        // This check alone decides for most writes of popular cells: no write time lets an older
        // event time win.
        if claimed.order_micros < contained.order_micros {
            return false;
        }
        let latest = claimed
            .latest_write_micros
            .saturating_add(self.clock_tolerance_micros)
            .min(u64::MAX >> 1);
        let claimed_version = version(claimed.order_micros, 2 * latest + 1);
        let contained_version =
            version(contained.order_micros, 2 * contained.issued_at_micros.min(u64::MAX >> 1));
        let merged = merge(
            build_row(&contained.content, contained_version),
            build_row(&claimed.content, claimed_version),
            &self.schema,
        );
        match claimed.content {
            WrittenContent::Deleted => {
                !merged.has_cells() && merged.deletion == Some(claimed_version)
            }
            WrittenContent::Null | WrittenContent::Value(_) => {
                merged.cell(FeatureId(0)).is_some_and(|cell| cell.version() == claimed_version)
            }
        }
    }
}

const fn version(event_micros: u64, write_time: u64) -> CellVersion {
    CellVersion {
        event_time: EventTime::saturating(event_micros),
        write_time: Hlc(write_time),
        origin: RegionId(0),
    }
}

fn build_row(content: &WrittenContent, version: CellVersion) -> Row {
    let cell_value = match content {
        WrittenContent::Deleted => return Row::deleted(version),
        WrittenContent::Null => CellValue::Null,
        WrittenContent::Value(value) => CellValue::Value(value.as_slice().to_vec().into()),
    };
    let mut row = Row::default();
    row.set(FeatureId(0), Cell::Latest { version, content: cell_value });
    row
}
