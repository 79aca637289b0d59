//! Decides whether the join key of a deleted row can be believed, if it is not in the Kafka key.
//!
//! By default PostgreSQL logs only the primary key of a deleted row, and Debezium fills each other column
//! with its default. Such an event looks like the deletion of the row that has this default as its join key.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

/// How many written rows a view can recognize. That takes 512 KiB.
const RECENT_ROWS: usize = 1 << 16;

/// What the change events of a table have shown about its deleted rows.
#[derive(Debug, Default)]
pub struct DeletedKeys {
    /// Whether the table logs all columns.
    has_whole_rows: AtomicBool,
    /// The hash of the first deleted join key that nothing confirmed, which may be the default; or 0.
    suspect: AtomicU64,
    /// The [`pair`]s of a Kafka key and a join key. The Kafka key chooses the slot.
    recent_rows: OnceLock<Box<[AtomicU64]>>,
}

impl DeletedKeys {
    pub fn has_whole_rows(&self) -> bool {
        self.has_whole_rows.load(Relaxed)
    }

    /// Records that an update had the previous row.
    pub fn record_whole_row(&self) {
        self.has_whole_rows.store(true, Relaxed);
    }

    /// Records that an update lacked the previous row.
    pub fn record_missing_row(&self) {
        if self.has_whole_rows.swap(false, Relaxed) {
            // It may be a real key from before the table was changed.
            self.suspect.store(0, Relaxed);
        }
    }

    pub fn record_write(&self, kafka_key: &[u8], join_key: &[u8]) {
        let rows =
            self.recent_rows.get_or_init(|| (0..RECENT_ROWS).map(|_| AtomicU64::new(0)).collect());
        rows[slot(kafka_key)].store(pair(kafka_key, join_key), Relaxed);
    }

    /// Whether the last write of this Kafka key had this join key. `None` if that write is not known.
    pub fn was_written(&self, kafka_key: &[u8], join_key: &[u8]) -> Option<bool> {
        let written = self.recent_rows.get()?[slot(kafka_key)].load(Relaxed);
        let deleted = pair(kafka_key, join_key);
        (written >> 32 == deleted >> 32).then_some(written == deleted)
    }

    /// Records that a deleted row had this join key instead of its own, so the table logs no whole rows.
    pub fn record_default(&self, join_key: &[u8]) {
        self.has_whole_rows.store(false, Relaxed);
        self.suspect.store(hash(join_key), Relaxed);
    }

    /// Whether a deleted join key of one column cannot be the column's default. A column has one default, so
    /// two different keys show that the table logs whole rows.
    pub fn differs_from_default(&self, join_key: &[u8]) -> bool {
        let key = hash(join_key);
        match self.suspect.load(Relaxed) {
            0 if self.has_whole_rows() => true,
            0 => {
                self.suspect.store(key, Relaxed);
                false
            }
            suspect if suspect == key => false,
            _ => {
                self.record_whole_row();
                true
            }
        }
    }
}

fn slot(kafka_key: &[u8]) -> usize {
    hash(kafka_key) as usize % RECENT_ROWS
}

/// Half of the hash of each key.
fn pair(kafka_key: &[u8], join_key: &[u8]) -> u64 {
    (hash(kafka_key) >> 32 << 32) | (hash(join_key) >> 32)
}

/// Never 0.
fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish().max(1)
}
