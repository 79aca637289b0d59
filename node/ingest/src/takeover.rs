//! Protects the offsets that a reader's predecessor may have written after its last checkpoint. Pure.
//!
//! If Kafka has truncated those records, the checkpoint does not show it, and the records that reuse
//! their offsets would be skipped as repeats. Only a new leader truncates, and the saved
//! [`WriteBound`] proves that nobody has written that leader's records. They can therefore get new
//! positions whether or not there was a truncation (`docs/internals/streams.md`).

use crate::topic::TopicRecord;
use raft::placement::source::WriteBound;
use registry::source::positions::count_truncations;

/// Positions must fit a signed 64-bit number. This leaves half of them to accepted truncations.
const MAX_ASSUMED_TRUNCATIONS: u64 = 4_500;

/// What a node knows of a partition's earlier readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Takeover {
    /// The position at which the partition ended when this node began to read it.
    pub end: u64,
    /// Whether this node has read further than any earlier reader, so that its mark shows every
    /// truncation of written records.
    pub is_complete: bool,
}

impl Takeover {
    /// Checks the next records, and fails with the first one that needs a new position.
    pub fn check<'r>(
        &mut self,
        records: &'r [TopicRecord],
        bound: WriteBound,
    ) -> Result<(), &'r TopicRecord> {
        if self.is_complete {
            return Ok(());
        }
        for record in records {
            let is_of_new_leader = record.leader_epoch > bound.leader_epoch;
            // Without an epoch in the bound, the brokers may only have begun to report epochs.
            if is_of_new_leader
                && bound.leader_epoch.is_some()
                && count_truncations(record.offset) <= bound.truncations
                && bound.truncations < MAX_ASSUMED_TRUNCATIONS
            {
                return Err(record);
            }
            // A leader that has written after the takeover still had all records of earlier readers.
            if is_of_new_leader || record.offset >= self.end {
                self.is_complete = true;
                break;
            }
        }
        Ok(())
    }
}
