//! What a store can tell about erasures: whether a shard has any, and whether erased bytes are still in its
//! files.

use crate::{
    Store, hint::HintRow, read::records::RecordAddress, segment_table::TrackedSegment,
    stored_form::unpack_record,
};
use proto::{
    hlc::Hlc,
    id::{Position, RowSetId, ShardId},
    key::KeyHash,
    record::RecordView,
    time::EventTime,
};
use std::{collections::BTreeMap, io};

impl Store {
    /// Whether an erasure list may have committed entries in this shard. That is so if the shard cannot be read.
    pub fn may_have_erasures(&self, shard: ShardId) -> bool {
        self.shard(shard).is_some_and(|shard| {
            let rows = shard.rows.read();
            !rows.is_usable() || rows.has_erasure_list()
        })
    }

    /// The position of the last change of an erasure list that was committed since the shard was loaded.
    pub fn last_committed_erasure(&self, shard: ShardId) -> Position {
        self.shard(shard).map_or(Position(0), |shard| shard.rows.read().last_erasure)
    }

    /// For each of these keys that has a record in any file, live or not: the event time of its oldest one.
    /// It reads all hints of the shard.
    pub fn find_oldest_records(
        &self,
        shard: ShardId,
        row_sets: &[RowSetId],
        keys: &[KeyHash],
    ) -> io::Result<BTreeMap<KeyHash, EventTime>> {
        let keys_by_hash: BTreeMap<u64, KeyHash> = keys
            .iter()
            .flat_map(|key| row_sets.iter().map(|row_set| (key.with_row_set(*row_set), *key)))
            .collect();
        let mut oldest = BTreeMap::new();
        for tracked in self.segments.all() {
            for row in self.segment_rows(&tracked, shard)?.iter().filter(|row| !row.is_removal()) {
                if let Some(key) = keys_by_hash.get(&row.hash) {
                    let time = oldest.entry(*key).or_insert(row.event_time);
                    *time = row.event_time.min(*time);
                }
            }
        }
        Ok(oldest)
    }

    /// The event time of the oldest wanted record of a row set in any file, live or not. A record
    /// that cannot be read counts as wanted.
    pub fn find_oldest_record(
        &self,
        shard: ShardId,
        row_set: RowSetId,
        is_wanted: &dyn Fn(&RecordView<'_>) -> bool,
    ) -> io::Result<Option<EventTime>> {
        let mut oldest: Option<EventTime> = None;
        let mut buffer = Vec::new();
        for tracked in self.segments.all() {
            let mut rows = self.segment_rows(&tracked, shard)?;
            rows.retain(|row| {
                row.row_set == row_set
                    && !row.location.is_tombstone()
                    && oldest.is_none_or(|oldest| row.event_time < oldest)
            });
            rows.sort_by_key(|row| row.event_time);
            let first = rows.iter().find(|row| {
                read_record(&tracked, row, &mut buffer).ok().is_none_or(|record| is_wanted(&record))
            });
            oldest = first.map(|row| row.event_time).or(oldest);
        }
        Ok(oldest)
    }

    /// Visits the records of these row sets that were removed, but are still in a file.
    /// Compaction keeps a removal for as long as it hides such a record.
    pub fn visit_removed_records(
        &self,
        shard: ShardId,
        row_sets: &[RowSetId],
        visit: &mut dyn FnMut(&RecordView<'_>),
    ) -> io::Result<()> {
        let segments = self.segments.all();
        let mut removals = BTreeMap::new();
        for tracked in &segments {
            for row in self.segment_rows(tracked, shard)? {
                if row.is_removal() && row_sets.contains(&row.row_set) {
                    let latest = removals.entry(row.hash).or_insert(row.position);
                    *latest = row.position.max(*latest);
                }
            }
        }
        if removals.is_empty() {
            return Ok(());
        }
        let mut buffer = Vec::new();
        for tracked in &segments {
            for row in self.segment_rows(tracked, shard)? {
                if !row.is_removal() && removals.get(&row.hash) > Some(&row.position) {
                    visit(&read_record(tracked, &row, &mut buffer)?);
                }
            }
        }
        Ok(())
    }

    /// The position of the oldest committed entry of a shard that is still in a file of the log.
    pub fn find_oldest_logged_position(&self, shard: ShardId) -> Option<Position> {
        // A segment that is being deleted has left the table, but its file still exists.
        let _maintenance = self.maintenance.lock();
        let first_position = |tracked: &TrackedSegment| {
            let lifecycle = tracked.lifecycle.lock();
            match &lifecycle.hint {
                Some(hint) => hint
                    .section(shard)
                    .filter(|section| section.entry_count > 0)
                    .map(|section| section.smallest_position),
                None => Some(
                    lifecycle.unwritten_hint.shards.get(&shard)?.entries.first()?.header.position,
                ),
            }
        };
        self.segments.all().iter().filter_map(|tracked| first_position(tracked)).min()
    }

    /// Rows that were replaced or removed before this time are in no segment any more. The time is in
    /// milliseconds since 1970, and normally less than `erase_within` ago. For the log it is an estimate, because a segment does not
    /// record when it began.
    pub fn dead_rows_erased_through(&self) -> u64 {
        let now = self.wall_millis();
        let longest_append = (self.settings.erase_within / 4).as_millis() as u64;
        let began_at = |tracked: &TrackedSegment| {
            let lifecycle = tracked.lifecycle.lock();
            match &lifecycle.hint {
                Some(hint) if tracked.is_base => (hint.row_count() > tracked.live_rows())
                    .then(|| hint.summary.largest_hlc.millis()),
                // Entries without a timestamp, such as the positions of region links, have no rows.
                Some(hint) if hint.sections.is_empty() || hint.summary.largest_hlc == Hlc::ZERO => {
                    None
                }
                Some(hint) => {
                    Some(hint.summary.largest_hlc.millis().saturating_sub(longest_append))
                }
                None => Some(now.saturating_sub(longest_append)),
            }
        };
        self.segments.all().iter().filter_map(|tracked| began_at(tracked)).min().unwrap_or(now)
    }
}

/// Reads a record that may be dead, so that corrupt bytes are nothing to repair.
fn read_record<'a>(
    tracked: &TrackedSegment,
    row: &HintRow,
    buffer: &'a mut Vec<u8>,
) -> io::Result<RecordView<'a>> {
    let stored = RecordAddress { tracked, location: row.location }.read()?;
    buffer.clear();
    let (record, _) = unpack_record(&stored, buffer).map_err(io::Error::other)?;
    Ok(record)
}
