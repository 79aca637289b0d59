//! Replays the part of the log that has no hint files. It determines which entries of each shard
//! are valid, up to which position they are committed, and what is missing.

use super::{
    LoadQueue,
    files::{BaseSegmentScan, CorruptionLoss},
};
use crate::{
    group_prefix::LogGroupPrefix,
    segment::{CorruptRange, SegmentId, WriteGroup},
    segment_table::TrackedSegment,
    shard::{IndexState, ShardRows},
    state::{ShardHealth, ShardState, StateRecord, decode_truncate},
    store::Store,
    stored_form::StoredEntry,
    uncommitted::UncommittedEntry,
    writer::ShardWriteState,
};
use proto::{
    entry::{EntryHeader, EntryKind},
    id::{LogPosition, Position, ShardId},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The result of replaying the log.
#[derive(Default)]
pub(super) struct ReplayedStoreLog {
    pub(super) shards: BTreeMap<ShardId, ReplayedShard>,
    /// Data that corruption destroyed.
    losses: Vec<CorruptionLoss>,
}

/// The result of replaying the log for one shard.
#[derive(Default)]
pub(super) struct ReplayedShard {
    pub(super) state: ShardState,
    pub(super) commit: Position,
    /// The valid entries by position, as far as they were replayed.
    pub(super) entries: VecDeque<UncommittedEntry>,
    has_loss: bool,
    suspicion: LossSuspicion,
}

/// Whether a corrupt part of the log may have contained entries of a shard.
///
/// Later records of the shard can prove that it did not:
/// - An entry contains the epoch and the position of its predecessor, and this pair always
///   identifies the same content.
/// - A state record of the shard proves it if it names the same end of the log, and the same reset
///   group, as were known before the corrupt part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum LossSuspicion {
    #[default]
    None,
    /// No record of the shard was read after the corrupt part.
    Unchecked,
    /// An entry that continues the shard's log was read after the corrupt part, but no shard state.
    Continued,
}

/// A write group that was read from the log.
pub(super) struct LogGroup {
    pub(super) segment: SegmentId,
    pub(super) group: WriteGroup,
    /// Whether the payload matches its checksum. The header always does.
    pub(super) is_valid: bool,
}

/// A part of a log segment.
enum LogFragment<'a> {
    Group(&'a WriteGroup),
    /// A group with a valid header and an invalid payload.
    Corrupt(&'a WriteGroup),
    /// Bytes whose content is unknown.
    Lost,
}

/// Replays the groups that were read, together with the truncations from the hint files of the
/// other segments.
pub(super) fn replay(
    store: &Store,
    segments: &[Arc<TrackedSegment>],
    groups: &[LogGroup],
    corrupt_ranges: &[CorruptRange],
) -> ReplayedStoreLog {
    let mut replayed_log = ReplayedStoreLog::default();
    let mut fragments = group_by_segment(groups, corrupt_ranges);
    for tracked in segments {
        if let Some(hint) = tracked.lifecycle.lock().hint.clone() {
            for section in &hint.sections {
                replayed_log.shards.entry(section.shard).or_default();
            }
            for truncation in &hint.truncations {
                replayed_log.shards.entry(truncation.shard).or_default().truncate(truncation.after);
            }
            continue;
        }
        for fragment in fragments.remove(&tracked.segment.id).unwrap_or_default().values() {
            match fragment {
                LogFragment::Group(group) | LogFragment::Corrupt(group) => {
                    replayed_log.replay_group(store, tracked, group);
                }
                LogFragment::Lost => replayed_log.on_unknown_fragment(),
            }
        }
    }
    replayed_log
}

/// The fragments of each segment, by their offset.
fn group_by_segment<'a>(
    groups: &'a [LogGroup],
    corrupt_ranges: &[CorruptRange],
) -> BTreeMap<SegmentId, BTreeMap<u64, LogFragment<'a>>> {
    let mut fragments = BTreeMap::<SegmentId, BTreeMap<u64, LogFragment<'a>>>::new();
    for range in corrupt_ranges {
        let segment_fragments = fragments.entry(range.segment).or_default();
        segment_fragments.insert(range.from, LogFragment::Lost);
    }
    for LogGroup { segment, group, is_valid } in groups {
        let fragment =
            if *is_valid { LogFragment::Group(group) } else { LogFragment::Corrupt(group) };
        // The range of a corrupt group is listed as lost too. The group replaces it, because its
        // valid entries can be replayed.
        let segment_fragments = fragments.entry(*segment).or_default();
        segment_fragments.insert(group.offset, fragment);
    }
    fragments
}

impl ReplayedStoreLog {
    /// Replays a group. If its payload is corrupt, the entries are replayed up to the first one
    /// with an invalid header. Everything after that is lost.
    fn replay_group(&mut self, store: &Store, tracked: &Arc<TrackedSegment>, group: &WriteGroup) {
        let prefix =
            LogGroupPrefix::decode(group.prefix()).expect("the group's checksum was verified");
        for (shard, position) in prefix.commits {
            let replayed = self.shards.entry(shard).or_default();
            replayed.commit = replayed.commit.max(position);
        }
        let mut start = 0;
        while start < group.payload().len() {
            let Ok(stored) = StoredEntry::parse(&group.payload()[start..]) else {
                self.on_unknown_fragment();
                return;
            };
            let header = stored.head.header();
            let extras = stored.head.extras();
            let offset = group.payload_offset() + start as u64;
            let number = group.header.number;
            start += stored.len();
            match header.kind {
                EntryKind::Truncate => self.replay_truncation(header, extras, tracked, offset),
                EntryKind::State => self.replay_state(store, header, extras, number),
                _ => match UncommittedEntry::unpack(&stored, tracked, offset, number) {
                    Some(entry) => self.replay_entry(entry),
                    // The entry's position in the log is known, but its content is not.
                    None => self.shards.entry(header.shard).or_default().has_loss = true,
                },
            }
        }
    }

    /// Handles a part of the log whose content is unknown: every shard may have lost entries.
    fn on_unknown_fragment(&mut self) {
        for replayed in self.shards.values_mut() {
            replayed.suspicion = LossSuspicion::Unchecked;
        }
    }

    fn replay_truncation(
        &mut self,
        header: &EntryHeader,
        extras: &[u8],
        tracked: &Arc<TrackedSegment>,
        offset: u64,
    ) {
        let Ok(after) = decode_truncate(extras) else {
            return;
        };
        self.shards.entry(header.shard).or_default().truncate(after);
        let mut lifecycle = tracked.lifecycle.lock();
        lifecycle.has_truncations = true;
        lifecycle.unwritten_hint.truncations.push(crate::hint::HintTruncation {
            shard: header.shard,
            after,
            offset,
        });
    }

    fn replay_state(&mut self, store: &Store, header: &EntryHeader, extras: &[u8], group: u64) {
        match StateRecord::decode(header.shard, extras, group) {
            Ok(StateRecord::Shard(shard, state)) => {
                self.shards.entry(shard).or_default().apply_state(state);
            }
            Ok(StateRecord::ExpiryWatermarks(watermarks)) => {
                let mut row_sets = store.row_sets.write();
                for (row_set, watermark) in watermarks {
                    row_sets.raise_expiry_watermark(row_set, watermark);
                }
            }
            Err(_) => {
                self.losses
                    .push(CorruptionLoss { shard: Some(header.shard), through_group: group });
            }
        }
    }

    fn replay_entry(&mut self, entry: UncommittedEntry) {
        let header = entry.header;
        let replayed = self.shards.entry(header.shard).or_default();
        // Positions are consecutive: a gap means that entries were lost.
        let follows = header.position == replayed.state.last.position.next();
        let matches = replayed.suspicion != LossSuspicion::Unchecked
            || header.previous_epoch == replayed.state.last.epoch;
        replayed.has_loss |= !follows || !matches;
        if replayed.suspicion == LossSuspicion::Unchecked {
            replayed.suspicion = LossSuspicion::Continued;
        }
        replayed.state.last = LogPosition { epoch: header.epoch, position: header.position };
        replayed.entries.push_back(entry);
    }

    /// Quarantines the shards that lost data to corruption: a row that is not found may have
    /// existed.
    pub(super) fn quarantine_damaged_shards(&mut self, base_scan: &BaseSegmentScan) {
        self.losses.extend(&base_scan.losses);
        for (id, replayed) in &mut self.shards {
            let affects = |loss: &CorruptionLoss| {
                loss.shard.is_none_or(|shard| shard == *id)
                    && loss.through_group >= replayed.state.reset_group
            };
            let is_suspect = replayed.suspicion != LossSuspicion::None;
            if replayed.has_loss || is_suspect || self.losses.iter().any(affects) {
                replayed.quarantine();
            }
        }
    }

    /// Adds the shards to the store with empty indexes, and their committed entries to the hints of their segments.
    pub(super) fn add_shards(&mut self, store: &Store) {
        let mut unloaded = VecDeque::new();
        for (id, replayed) in &mut self.shards {
            for entry in replayed.take_committed() {
                let hint = &mut entry.segment.lifecycle.lock().unwritten_hint;
                hint.add_entry(entry.to_hint_entry(), &entry.hint_rows().collect::<Vec<_>>());
            }
            let mut rows = ShardRows { state: replayed.state.clone(), ..ShardRows::default() };
            // The rows of an unfinished installation are void.
            if rows.state.health != ShardHealth::Installing {
                rows.index_state = IndexState::Unloaded;
                unloaded.push_back(*id);
            }
            store.advance_largest_hlc(rows.state.largest_hlc);
            *store.shard_or_new(*id).rows.write() = rows;
        }
        *store.load_queue.lock() = LoadQueue::new(unloaded);
    }

    /// Returns the recovered shards, with the entries after their commit points as uncommitted.
    pub(super) fn into_recovered(
        self,
        store: &Store,
    ) -> (BTreeMap<ShardId, ShardWriteState>, BTreeMap<ShardId, super::RecoveredShard>) {
        let mut write_states = BTreeMap::new();
        let mut shards = BTreeMap::<ShardId, super::RecoveredShard>::new();
        for (id, replayed) in self.shards {
            let recovered = shards.entry(id).or_default();
            let mut write_state =
                ShardWriteState { last: replayed.state.commit, ..ShardWriteState::default() };
            for entry in replayed.entries {
                entry.segment.lifecycle.lock().uncommitted_entries += 1;
                write_state.last =
                    LogPosition { epoch: entry.header.epoch, position: entry.header.position };
                store.tail.lock().push(id, entry.header.position, entry.bytes.clone());
                recovered.tail.push(entry.bytes.clone());
                write_state.uncommitted.push(entry);
            }
            recovered.state = ShardState { last: write_state.last, ..replayed.state };
            write_states.insert(id, write_state);
        }
        (write_states, shards)
    }
}

impl ReplayedShard {
    fn truncate(&mut self, after: Position) {
        while self.entries.back().is_some_and(|entry| entry.header.position > after) {
            self.entries.pop_back();
        }
        if self.state.last.position > after {
            // The last remaining entry may be in a segment with a hint file, whose entries are not
            // replayed. Its epoch then stays unknown here. It is not needed: later entries are
            // checked by position, and the end of the log is determined from the commit point and
            // the tail.
            self.state.last.position = after;
        }
    }

    fn apply_state(&mut self, state: ShardState) {
        let reset_group = state.reset_group;
        if reset_group > self.state.reset_group {
            self.commit = Position(0);
            self.has_loss = false;
        } else if self.suspicion != LossSuspicion::None {
            self.has_loss |= reset_group < self.state.reset_group || state.last != self.state.last;
        }
        self.suspicion = LossSuspicion::None;
        self.entries.retain(|entry| entry.group > reset_group);
        self.commit = self.commit.max(state.commit.position);
        self.state = state;
    }

    /// Removes and returns the entries up to the commit point.
    fn take_committed(&mut self) -> Vec<UncommittedEntry> {
        let mut committed = Vec::new();
        while self
            .entries
            .front()
            .is_some_and(|entry| entry.header.position <= self.state.commit.position)
        {
            committed.extend(self.entries.pop_front());
        }
        self.drop_entries_after_gap();
        committed
    }

    /// Keeps the entries after the commit point only up to the first gap.
    fn drop_entries_after_gap(&mut self) {
        let mut next = self.state.commit.position.next();
        let consecutive_count = self
            .entries
            .iter()
            .take_while(|entry| {
                let follows = entry.header.position == next;
                next = next.next();
                follows
            })
            .count();
        self.entries.truncate(consecutive_count);
    }
}
