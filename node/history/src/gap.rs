//! The rows of the table of gaps, and the changes that a baseline takes the place of.

use crate::{
    archiver::baseline::{DATA_LOSS, LOST_REGION, REMOVED_REGION},
    data_file::times,
    table::{BACKFILL, BASELINE_TIME, DELETED, ERASED, ORIGIN, SHARD, WRITE_TIME},
};
use arrow_array::{
    Array as _, RecordBatch,
    cast::AsArray as _,
    types::{Int32Type, Int64Type, TimestampMicrosecondType},
};
use proto::{
    id::{RegionId, RowSetId, ShardId, ViewId},
    name::KNOWN_TIME,
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{borrow::Cow, collections::BTreeMap};

/// The reason for the gap between the end of an old cluster's history and the restore.
pub(crate) const RESTORE: &str = "the cluster was restored from a backup";
/// The reason for the gap that resuming a source records.
pub const SOURCE_LOSS: &str = "Kafka lost records before a source had read them";

/// Takes the place of the view in a gap of the logged lookups of all services. No view has this id,
/// so training sets ignore such a gap.
pub(crate) const LOGGED_LOOKUPS: ViewId = ViewId(0);

/// A period in which a table lacks changes of one region. Training sets refuse examples in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    pub view: ViewId,
    pub origin: RegionId,
    /// `None`: all shards.
    pub shard: Option<ShardId>,
    /// `None`: the time through which the origin has said that its tables are complete.
    pub start_millis: Option<u64>,
    pub end_millis: u64,
    pub reason: Cow<'static, str>,
    pub baseline: Option<Baseline>,
}

/// Says that the table has exactly what was stored at the end of a gap. For the examples after the gap, the earlier
/// changes of its origin and shard no longer count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Baseline {
    pub generation: RowSetId,
    /// The changes that were archived before the baseline have an earlier known time than this. All others have this
    /// time or a later one, as their known time or in `_baseline_time`.
    #[serde(rename = "baseline_time")]
    pub micros: i64,
    /// The deletions up to this `_write_time` still count, because the shard may have dropped their tombstones.
    pub tombstone_watermark: i64,
}

impl Baseline {
    pub const KEEPS_NO_DELETIONS: i64 = 0;
    pub const KEEPS_ALL_DELETIONS: i64 = i64::MAX;
}

impl Gap {
    /// A gap of all shards, from the beginning of the history.
    pub const fn until(
        view: ViewId,
        origin: RegionId,
        end_millis: u64,
        reason: &'static str,
    ) -> Self {
        let reason = Cow::Borrowed(reason);
        Self {
            view,
            origin,
            shard: None,
            start_millis: Some(0),
            end_millis,
            reason,
            baseline: None,
        }
    }

    /// Whether the events that a stream lacks here are lost for good, so that a build must do without
    /// them. After any other gap, the served totals still contain them, and a build would lose them.
    pub fn is_accepted_loss(&self) -> bool {
        // If the gap reaches back to the beginning, the whole table of that region is missing.
        let is_tail = self.start_millis > Some(0);
        [DATA_LOSS, LOST_REGION, SOURCE_LOSS].contains(&&*self.reason)
            || is_tail && [RESTORE, REMOVED_REGION].contains(&&*self.reason)
    }

    pub fn contains(&self, micros: u64) -> bool {
        (self.start_millis.unwrap_or(0) * 1_000..=self.end_millis * 1_000).contains(&micros)
    }

    pub const fn end_micros(&self) -> i64 {
        self.end_millis.cast_signed() * 1_000
    }

    pub fn to_row(&self) -> Value {
        json!({
            "view_id": self.view,
            "origin": self.origin,
            "shard": self.shard,
            "start_time": self.start_millis.map(|millis| millis * 1_000),
            "end_time": self.end_micros(),
            "reason": self.reason,
            "generation": self.baseline.map(|baseline| baseline.generation),
            "baseline_time": self.baseline.map(|baseline| baseline.micros),
            "tombstone_watermark": self.baseline.map(|baseline| baseline.tombstone_watermark),
        })
    }

    pub fn from_row(row: &Value) -> serde_json::Result<Self> {
        Ok(Self {
            view: Deserialize::deserialize(&row["view_id"])?,
            origin: Deserialize::deserialize(&row["origin"])?,
            shard: Deserialize::deserialize(&row["shard"])?,
            start_millis: row["start_time"].as_u64().map(|micros| micros / 1_000),
            end_millis: u64::deserialize(&row["end_time"])? / 1_000,
            reason: String::deserialize(&row["reason"])?.into(),
            baseline: row["baseline_time"]
                .is_number()
                .then(|| Baseline::deserialize(row))
                .transpose()?,
        })
    }
}

/// The baselines of one generation by origin and shard, each with the end of its gap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Baselines(BTreeMap<(i32, i32), Vec<(Baseline, i64)>>);

impl Baselines {
    pub fn new(gaps: &[Gap], generation: Option<RowSetId>) -> Self {
        let mut baselines = Self::default();
        for gap in gaps {
            if let Some((baseline, shard)) = gap.baseline.zip(gap.shard)
                && baseline.generation == generation.unwrap_or(gap.view.first_generation())
            {
                let place = (gap.origin.0.into(), shard.0.into());
                baselines.0.entry(place).or_default().push((baseline, gap.end_micros()));
            }
        }
        baselines
    }

    /// Returns the last time at which a change counts, if a baseline has taken its place.
    pub fn find_end(&self, batch: &RecordBatch, row: usize) -> Option<i64> {
        let is = |flag: &str| batch[flag].as_boolean().value(row);
        if self.0.is_empty() || is(BACKFILL) || is(ERASED) {
            return None;
        }
        let number = |column: &str| batch[column].as_primitive::<Int32Type>().value(row);
        let own_baseline = batch[BASELINE_TIME].as_primitive::<TimestampMicrosecondType>();
        let micros = if own_baseline.is_valid(row) {
            own_baseline.value(row)
        } else {
            times(batch, KNOWN_TIME)?[row]
        };
        let write_time = batch[WRITE_TIME].as_primitive::<Int64Type>().value(row);
        let baselines = self.0.get(&(number(ORIGIN), number(SHARD)))?.iter();
        baselines
            .filter(|(baseline, _)| {
                let may_be_collected = is(DELETED) && write_time <= baseline.tombstone_watermark;
                micros < baseline.micros && !may_be_collected
            })
            .map(|(_, end_micros)| *end_micros)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_tail_is_accepted_but_a_missing_table_is_not() {
        let is_accepted = |start_millis, reason| {
            let gap = Gap::until(ViewId(1), RegionId(1), 9, reason);
            Gap { start_millis: Some(start_millis), ..gap }.is_accepted_loss()
        };
        assert!(is_accepted(5, DATA_LOSS) && is_accepted(5, RESTORE));
        assert!(is_accepted(5, REMOVED_REGION) && !is_accepted(0, REMOVED_REGION));
        assert!(!is_accepted(5, "the log was deleted"));
    }
}
