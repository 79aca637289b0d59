//! A region: the log of its shard, which outlives its primaries, and the state that the log
//! produces.

use super::{
    primary::Primary,
    rows::{Rows, WrittenRow, merge, stream_position},
    topic::Topic,
};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    id::{Incarnation, RegionId},
    token::StreamPosition,
};
use replication::{
    LogEntry,
    link::AppliedWatermark,
    streams::{StreamHead, StreamHeadMap},
};
use std::collections::BTreeMap;

pub type Watermarks = BTreeMap<RegionId, AppliedWatermark>;

#[derive(Clone)]
pub enum RegionLogEntry {
    Own { entry: LogEntry, row: WrittenRow },
    Remote { origin: RegionId, watermark: AppliedWatermark, row: WrittenRow },
    Merged { rows: Rows, watermarks: Watermarks },
    Position { origin: RegionId, position: u64 },
}

/// The state after applying a prefix of the log.
#[derive(Clone, Default)]
pub struct AppliedPrefix {
    pub rows: Rows,
    pub watermarks: Watermarks,
    pub heads: StreamHeadMap,
}

impl AppliedPrefix {
    pub fn apply(&mut self, region_log_entry: &RegionLogEntry) {
        match region_log_entry {
            RegionLogEntry::Own { entry, row } => {
                self.heads.advance(entry);
                if let Some((key, version)) = row {
                    merge(&mut self.rows, *key, *version);
                }
            }
            RegionLogEntry::Remote { origin, watermark, row } => {
                advance(&mut self.watermarks, *origin, *watermark);
                if let Some((key, version)) = row {
                    merge(&mut self.rows, *key, *version);
                }
            }
            RegionLogEntry::Merged { rows, watermarks } => {
                rows.iter().for_each(|(key, version)| merge(&mut self.rows, *key, *version));
                watermarks.iter().for_each(|(origin, watermark)| {
                    advance(&mut self.watermarks, *origin, *watermark);
                });
            }
            RegionLogEntry::Position { origin, position } => {
                self.watermarks.entry(*origin).or_default().transport_position = *position;
            }
        }
    }

    pub fn from_log(log: &[RegionLogEntry]) -> Self {
        let mut applied = Self::default();
        log.iter().for_each(|entry| applied.apply(entry));
        applied
    }

    /// The position of the last entry in the region's own stream.
    pub fn last_position(&self) -> StreamPosition {
        self.heads.get(super::rows::RESIDENCY).map_or_else(StreamPosition::default, |head| {
            StreamPosition { incarnation: head.incarnation, sequence: head.sequence }
        })
    }
}

fn advance(watermarks: &mut Watermarks, origin: RegionId, watermark: AppliedWatermark) {
    let current = watermarks.entry(origin).or_default();
    if watermark.stream_position > current.stream_position {
        let hlc = current.hlc.max(watermark.hlc);
        *current = AppliedWatermark { hlc, ..watermark };
    }
}

pub struct LinkModelRegion {
    pub id: RegionId,
    pub log: Vec<RegionLogEntry>,
    pub committed: usize,
    /// The state after the complete log.
    pub appended: AppliedPrefix,
    /// The state after the committed part, which lookups return.
    pub visible: AppliedPrefix,
    pub epoch: u32,
    pub incarnation: Incarnation,
    /// The new incarnation has not yet recovered the lost entries from all other regions.
    pub needs_recovery: bool,
    /// The last HLC timestamp of the region. Timestamps always increase here. The promises between
    /// replicas that ensure this are tested in `model.rs`.
    pub last_timestamp: Hlc,
    pub wall_offset_millis: i64,
    pub topic: Topic,
    pub topic_down_until: u64,
    pub shared_position: StreamPosition,
    pub primary: Option<Primary>,
    pub replaced: Option<Primary>,
    pub last_process_run: u64,
}

impl LinkModelRegion {
    pub fn new(id: RegionId, wall_offset_millis: i64) -> Self {
        Self {
            id,
            log: Vec::new(),
            committed: 0,
            appended: AppliedPrefix::default(),
            visible: AppliedPrefix::default(),
            epoch: 0,
            incarnation: Incarnation(1),
            needs_recovery: false,
            last_timestamp: Hlc::ZERO,
            wall_offset_millis,
            topic: Topic::default(),
            topic_down_until: 0,
            shared_position: StreamPosition::default(),
            primary: None,
            replaced: None,
            last_process_run: 0,
        }
    }

    pub fn wall_millis(&self, now: u64) -> u64 {
        let true_millis = (1_795_000_000_000 + now / 1_000) as i64;
        (true_millis + self.wall_offset_millis) as u64
    }

    pub fn next_timestamp(&mut self, now: u64) -> Hlc {
        let wall = Hlc::from_millis(self.wall_millis(now));
        self.last_timestamp = wall.max(Hlc(self.last_timestamp.0 + 1));
        self.last_timestamp
    }

    /// The current or the replaced primary with this process run.
    pub fn find_primary(&mut self, process_run: u64) -> Option<&mut Primary> {
        self.primary
            .iter_mut()
            .chain(self.replaced.iter_mut())
            .into_iter()
            .find(|primary| primary.process_run.0 == process_run)
    }

    pub fn push(&mut self, entry: RegionLogEntry) {
        self.appended.apply(&entry);
        self.log.push(entry);
    }

    /// Truncates the log to `length` entries.
    pub fn truncate(&mut self, length: usize) {
        self.log.truncate(length);
        self.appended = AppliedPrefix::from_log(&self.log);
        if self.committed > length {
            self.committed = length;
            self.visible = self.appended.clone();
        }
    }

    /// Own committed entries after `after`. `None` if the log, which retains only its last
    /// `retained` entries, lacks some.
    pub fn own_entries_after(
        &self,
        after: StreamPosition,
        retained: usize,
    ) -> Option<Vec<LogEntry>> {
        let first_retained = self.log.len().saturating_sub(retained);
        let mut entries = Vec::new();
        for (index, region_log_entry) in self.log[..self.committed].iter().enumerate() {
            if let RegionLogEntry::Own { entry, .. } = region_log_entry
                && stream_position(entry) > after
            {
                if index < first_retained {
                    return None;
                }
                entries.push(entry.clone());
            }
        }
        Some(entries)
    }

    pub fn ended_incarnations(&self) -> Vec<replication::streams::EndedIncarnation> {
        let head = self.appended.heads.get(super::rows::RESIDENCY);
        head.map_or_else(Vec::new, StreamHead::all_incarnations)
    }
}

/// Whether a client wrote the entry, and not the region itself.
pub fn is_write(entry: &LogEntry) -> bool {
    entry.header().kind == EntryKind::Rows
}
