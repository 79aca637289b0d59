//! The rules for deleted rows when a region copies the rows of another region.
//!
//! Each region collects old tombstones. A copy therefore lacks the collected tombstones of its
//! source, and the cells that they hid. Two errors must not happen:
//!
//! - A source that lags restores rows that are deleted here. Such a copy is refused.
//! - A receiver that lags, or is new, retains rows that are deleted at the source. Such a copy ends
//!   with a sweep: the receiver removes rows that the source lacks although it had received
//!   everything of their time.

use proto::{id::RegionId, tombstone::TombstoneWatermarks, version::CellVersion};
use std::collections::BTreeSet;

/// Why a copy is invalid. A later copy, or one of another region, can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCopyError {
    /// The copy could restore deleted rows.
    #[error(
        "the source region may lack deletions whose tombstones are already collected here; retry once it has caught up"
    )]
    SourceBehind,
    /// A row that the copy lacks may have been deleted, or may not have arrived at the source yet.
    #[error("the source region collected tombstones during the copy; start the copy again")]
    TombstonesCollected,
}

/// One of the log entries that complete a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompletionStep<Stream> {
    /// The stream continues from the position that it had at the source.
    Resume(Stream),
    /// The log gets the result of [`RegionCopy::finish`].
    AdoptWatermarks,
}

impl<Stream> CompletionStep<Stream> {
    /// Lists the steps in the order in which to log them. A failover may keep only the first few.
    ///
    /// The stream that needed the copy comes last, because the next primary repeats the copy only
    /// while that stream lacks entries. Otherwise, another stream could deliver an old write whose
    /// deletion the copy has skipped.
    pub fn list(streams: Vec<Stream>, is_requested: impl Fn(&Stream) -> bool) -> Vec<Self> {
        let (requested, others): (Vec<_>, Vec<_>) = streams.into_iter().partition(is_requested);
        let mut steps: Vec<_> = others.into_iter().map(Self::Resume).collect();
        steps.push(Self::AdoptWatermarks);
        steps.extend(requested.into_iter().map(Self::Resume));
        steps
    }
}

/// A copy of another region's rows. It lasts from before the first row is read until after the last
/// one.
#[derive(Debug, Clone)]
pub struct RegionCopy {
    local: TombstoneWatermarks,
    source: TombstoneWatermarks,
    origins: BTreeSet<RegionId>,
}

impl RegionCopy {
    /// Starts a copy with the tombstone watermarks that the logs of both regions contain before the
    /// first row is read. `origins` are the regions whose streams the source has.
    pub fn begin(
        local: TombstoneWatermarks,
        source: TombstoneWatermarks,
        origins: BTreeSet<RegionId>,
    ) -> Result<Self, InvalidCopyError> {
        // The source must have all deletions whose tombstones either region has collected. It may
        // lack some that it has collected itself, if it received a copy and has not caught up
        // since.
        if source.complete < source.collected.max(local.collected) {
            return Err(InvalidCopyError::SourceBehind);
        }
        Ok(Self { local, source, origins })
    }

    /// Whether the receiver must remove rows that the source lacks. Meanwhile it must not apply
    /// entries of other streams, which continue from their positions at the source.
    pub fn removes_missing_rows(&self) -> bool {
        self.local.complete < self.source.collected
    }

    /// Whether the source had received a cell of this version before its first row was read. If the
    /// source lacks the cell, it was deleted.
    pub fn covers(&self, version: &CellVersion) -> bool {
        version.write_time <= self.source.complete && self.origins.contains(&version.origin)
    }

    /// Completes the copy with the watermarks that the source's log contains after the last row.
    /// Returns the new watermarks of this region's log.
    pub fn finish(
        &self,
        source: TombstoneWatermarks,
    ) -> Result<TombstoneWatermarks, InvalidCopyError> {
        let is_unchanged = source.collected == self.source.collected;
        if !is_unchanged && self.local.complete < source.collected {
            return Err(InvalidCopyError::TombstonesCollected);
        }
        let collected = if self.removes_missing_rows() {
            self.local.collected.max(self.source.collected)
        } else {
            self.local.collected
        };
        Ok(TombstoneWatermarks { collected, ..self.local })
    }
}
