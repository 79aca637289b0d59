//! Notices when a topic of upserts replaces a row by one with an older event time, as Flink's Top-N does.
//!
//! Such a record is ambiguous. It may be a late event, which must lose, or the new content of the row,
//! which must win. It is written as a late event, and its dead letter tells the user to decide.
//!
//! The primary notices it for any key, but cannot tell a repeated record from a new one. So it checks
//! only the records that have arrived since the reader began, and this module checks the backlog too.

use crate::record::RecordRow;
use datapath::write::writer::older_upsert_error;
use parking_lot::Mutex;
use proto::{reason::RequestError, time::EventTime, version::ChangelogPosition};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// How many keys a view remembers, in 1.5 MiB. A Top-N reorders its rows all the time, so it is noticed
/// even if most of its keys are forgotten.
const REMEMBERED_KEYS: usize = 1 << 16;

#[derive(Debug, Clone, Copy, Default)]
struct LastRow {
    /// A hash of the key, the partition, and the features that the row has set.
    identity: u64,
    offset: u64,
    event_time: EventTime,
}

/// The last row of the keys that one view has read recently.
#[derive(Debug)]
pub struct UpsertOrder(Mutex<Vec<LastRow>>);

impl UpsertOrder {
    pub fn new() -> Self {
        Self(Mutex::new(vec![LastRow::default(); REMEMBERED_KEYS]))
    }

    /// Fails if the row would lose against the previous record of its key.
    pub fn check_row(
        &self,
        row: &RecordRow,
        position: ChangelogPosition,
    ) -> Result<(), RequestError> {
        let Some(event_time) = row.event_time else {
            return Ok(());
        };
        let key = row.key.as_bytes();
        let mut identity = xxh3_64_with_seed(key, position.changelog);
        for (feature, _) in row.cells.iter() {
            identity = xxh3_64_with_seed(&feature.0.to_le_bytes(), identity);
        }
        let last = &mut self.0.lock()[slot_of(key)];
        // A lower offset means that the partition is being read again.
        if last.identity == identity
            && last.offset < position.offset
            && last.event_time > event_time
        {
            return Err(older_upsert_error());
        }
        *last = LastRow { identity, offset: position.offset, event_time };
        Ok(())
    }

    /// The row that follows a deletion wins, whatever its event time is.
    pub fn record_deletion(&self, key: &[u8]) {
        self.0.lock()[slot_of(key)] = LastRow::default();
    }
}

fn slot_of(key: &[u8]) -> usize {
    xxh3_64(key) as usize % REMEMBERED_KEYS
}
