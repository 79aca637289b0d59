//! Knows all committed and acknowledged writes of the simulation, and checks what the regions claim
//! against them.

use super::rows::{Rows, WrittenRow, contains};
use bytes::Bytes;
use proto::{
    id::{Incarnation, RegionId, Sequence},
    token::StreamPosition,
    version::CellVersion,
};
use replication::streams::EndedIncarnation;
use std::collections::{BTreeMap, BTreeSet};

type EntryId = (RegionId, StreamPosition);

#[derive(Clone, Copy)]
struct AcknowledgedEntry {
    acknowledged_at: u64,
    key: u8,
    version: CellVersion,
}

#[derive(Default)]
pub struct LinkOracle {
    /// The row of each committed entry.
    entries: BTreeMap<EntryId, WrittenRow>,
    /// The position at which each incarnation continues the previous one.
    parents: BTreeMap<(RegionId, Incarnation), StreamPosition>,
    acknowledged: BTreeMap<RegionId, Vec<AcknowledgedEntry>>,
    /// The content of each entry that was ever in a topic.
    shipped: BTreeMap<EntryId, Bytes>,
    /// For each (reader, origin): the position up to which the reader's rows were checked.
    verified: BTreeMap<(RegionId, RegionId), StreamPosition>,
    checked_acknowledgements: BTreeMap<(RegionId, RegionId), usize>,
    /// The remote entries in each region's log.
    logged: BTreeSet<(RegionId, EntryId)>,
    pub claims: u64,
}

impl LinkOracle {
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.values().map(|all| all.len() as u64).sum()
    }

    pub fn record_incarnation(
        &mut self,
        origin: RegionId,
        incarnation: Incarnation,
        parent: StreamPosition,
    ) {
        self.parents.insert((origin, incarnation), parent);
    }

    /// The ended incarnations that the *start* entry of an incarnation lists.
    pub fn ended_before(
        &self,
        origin: RegionId,
        mut incarnation: Incarnation,
    ) -> Vec<EndedIncarnation> {
        let mut ended = Vec::new();
        while let Some(parent) = self.parents.get(&(origin, incarnation))
            && parent.incarnation > Incarnation(0)
        {
            incarnation = parent.incarnation;
            ended.insert(0, EndedIncarnation { incarnation, last_sequence: parent.sequence });
        }
        ended
    }

    pub fn record_commit(
        &mut self,
        acknowledged_at: u64,
        origin: RegionId,
        position: StreamPosition,
        row: WrittenRow,
        is_write: bool,
    ) {
        self.entries.insert((origin, position), row);
        if let Some((key, version)) = row.filter(|_| is_write) {
            let acknowledged = AcknowledgedEntry { acknowledged_at, key, version };
            self.acknowledged.entry(origin).or_default().push(acknowledged);
        }
    }

    /// Records that an entry enters a topic. Each sequence must always have the same content.
    pub fn record_shipped(
        &mut self,
        origin: RegionId,
        position: StreamPosition,
        bytes: &Bytes,
    ) -> Result<(), String> {
        let shipped = self.shipped.entry((origin, position)).or_insert_with(|| bytes.clone());
        if shipped == bytes {
            return Ok(());
        }
        Err(format!("region {origin} ships {position:?} with two contents"))
    }

    /// Checks that all entries through `position` are in the topic when a primary reports that they
    /// were delivered.
    pub fn check_delivered(
        &self,
        origin: RegionId,
        position: StreamPosition,
    ) -> Result<(), String> {
        let first = StreamPosition { incarnation: position.incarnation, sequence: Sequence(1) };
        let required = self.entries.range((origin, first)..=(origin, position));
        for (entry_id, _) in required {
            if !self.shipped.contains_key(entry_id) && !self.is_skipped(*entry_id, position) {
                return Err(format!(
                    "region {origin} counts {position:?} as shipped without {entry_id:?}"
                ));
            }
        }
        Ok(())
    }

    /// Whether a later *skip* entry, which has no row, declares that this entry will not be
    /// shipped.
    fn is_skipped(&self, entry_id: EntryId, position: StreamPosition) -> bool {
        let later = self.entries.range(entry_id..=(entry_id.0, position));
        later.skip(1).any(|(_, row)| row.is_none())
    }

    /// Records that a region appends an entry of another region. It must do so only once.
    pub fn record_append(
        &mut self,
        reader: RegionId,
        origin: RegionId,
        position: StreamPosition,
    ) -> Result<(), String> {
        if self.logged.insert((reader, (origin, position))) {
            return Ok(());
        }
        Err(format!("region {reader} appends {position:?} of {origin} twice"))
    }

    /// Forgets the state of a region whose log was truncated. `is_retained` says which remote entries the
    /// log still contains.
    pub fn record_truncation(
        &mut self,
        reader: RegionId,
        is_retained: impl Fn(RegionId, StreamPosition) -> bool,
    ) {
        self.logged.retain(|(region, (origin, position))| {
            *region != reader || is_retained(*origin, *position)
        });
        self.verified.retain(|(region, _), _| *region != reader);
        self.checked_acknowledgements.retain(|(region, _), _| *region != reader);
    }

    /// Checks that a region's rows contain all entries up to its applied watermark.
    pub fn check_watermark(
        &mut self,
        reader: RegionId,
        origin: RegionId,
        applied: StreamPosition,
        rows: &Rows,
    ) -> Result<(), String> {
        let known_position = self.verified.get(&(reader, origin)).copied().unwrap_or_default();
        let mut end = applied;
        while end.incarnation > Incarnation(0) {
            let is_known = known_position.incarnation == end.incarnation;
            let first = StreamPosition {
                incarnation: end.incarnation,
                sequence: if is_known { known_position.sequence } else { Sequence(1) },
            };
            if first <= end {
                for ((_, position), row) in self.entries.range((origin, first)..=(origin, end)) {
                    if let Some((key, version)) = row
                        && !contains(rows, *key, *version)
                    {
                        return Err(format!(
                            "region {reader} applied {applied:?} of {origin} without {position:?}"
                        ));
                    }
                }
            }
            if is_known {
                break;
            }
            let parent = self.parents.get(&(origin, end.incarnation));
            end = parent.copied().unwrap_or_default();
        }
        self.verified.insert((reader, origin), applied);
        Ok(())
    }

    /// Checks a region's claim that its rows contain everything acknowledged at the origin before
    /// `instant`. Writes that no region has any more do not count, because an operator accepted
    /// their loss.
    pub fn check_complete(
        &mut self,
        reader: RegionId,
        origin: RegionId,
        instant: u64,
        rows: &Rows,
        rows_of_all_regions: &[&Rows],
    ) -> Result<(), String> {
        self.claims += 1;
        let acknowledged_entries = self.acknowledged.entry(origin).or_default();
        let checked = self.checked_acknowledgements.entry((reader, origin)).or_default();
        while let Some(next) =
            acknowledged_entries.get(*checked).filter(|next| next.acknowledged_at < instant)
        {
            let is_applied = contains(rows, next.key, next.version);
            // If a newer cell of a third region has replaced it everywhere, it cannot be reissued.
            // The newer cell arrives from that region.
            let has_version = |other: &&Rows| other.get(&next.key) == Some(&next.version);
            if !is_applied && rows_of_all_regions.iter().any(has_version) {
                return Err(format!(
                    "region {reader} claims all of {origin} before {instant} µs without {:?} of {} µs",
                    next.version, next.acknowledged_at
                ));
            }
            *checked += 1;
        }
        Ok(())
    }
}
