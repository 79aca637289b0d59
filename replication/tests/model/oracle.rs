//! Knows what is committed and acknowledged in the simulation, and checks what the replicas claim
//! against it.
//!
//! An entry is committed when a primary reports it. From then on it must not be lost, and its
//! position, content, sequence and request must never change.

use bytes::Bytes;
use proto::{
    entry::{EntryKind, EntryView},
    hlc::Hlc,
    id::{Incarnation, LogPosition, Position, ResidencyId, Sequence},
    request::{RequestId, RequestPartNumber},
};
use replication::{
    LogEntry,
    closed_timestamps::ClosedTimestamp,
    deduplication::WriteReceipt,
    streams::{DrainState, StreamHeadMap},
};
use std::collections::BTreeMap;

type StreamEntryId = (ResidencyId, Incarnation, Sequence);

#[derive(Default)]
pub struct Oracle {
    committed: BTreeMap<Position, (LogPosition, Bytes)>,
    /// The position and the first HLC timestamp of each committed entry of a stream.
    streams: BTreeMap<StreamEntryId, (Position, Hlc)>,
    requests: BTreeMap<(RequestId, RequestPartNumber), Position>,
    receipts: BTreeMap<(RequestId, RequestPartNumber), WriteReceipt>,
    closed_timestamps: Vec<ClosedTimestamp>,
    /// For each acknowledged write: the time, and the largest acknowledged position so far.
    acknowledged: Vec<(u64, Position)>,
    heads: StreamHeadMap,
}

/// The role of the replica that reports a commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CommitReporter {
    Primary,
    OtherReplica,
}

impl Oracle {
    pub fn end(&self) -> Position {
        self.committed.last_key_value().map_or(Position(0), |(position, _)| *position)
    }

    pub fn acknowledged(&self) -> usize {
        self.receipts.len()
    }

    /// Records that a replica applied an entry, so its lookups return it now.
    pub fn record_applied(
        &mut self,
        reporter: CommitReporter,
        entry: &LogEntry,
    ) -> Result<(), String> {
        let position = entry.header().position;
        if let Some((log_position, bytes)) = self.committed.get(&position) {
            return if *log_position == entry.log_position() && bytes == entry.bytes() {
                Ok(())
            } else {
                let new_position = entry.log_position();
                Err(format!(
                    "{log_position:?} was committed, and then {new_position:?} at the same position"
                ))
            };
        }
        let log_position = entry.log_position();
        if reporter == CommitReporter::OtherReplica {
            return Err(format!("lookups return {log_position:?}, which was never committed"));
        }
        if position != self.end().next() {
            return Err(format!("{log_position:?} is committed after a gap"));
        }
        self.committed.insert(position, (log_position, entry.bytes().clone()));
        self.check_sequence(entry)
    }

    /// Checks the committed position with which a replica opens.
    pub fn check_recovered(&self, recovered: LogPosition) -> Result<(), String> {
        let committed =
            self.committed.get(&recovered.position).map(|(known_position, _)| *known_position);
        if recovered.position == Position(0) || committed == Some(recovered) {
            Ok(())
        } else {
            Err(format!(
                "the replica recovered {recovered:?} as committed, but {committed:?} was committed there"
            ))
        }
    }

    fn check_sequence(&mut self, entry: &LogEntry) -> Result<(), String> {
        let header = entry.header();
        if header.sequence == Sequence(0) {
            return Ok(());
        }
        let entry_id = (header.residency, header.incarnation, header.sequence);
        let previous = Sequence(header.sequence.0 - 1);
        let is_dense = header.sequence == Sequence(1)
            || self.streams.contains_key(&(header.residency, header.incarnation, previous));
        let record_count = EntryView::parse(entry.bytes()).expect("an entry parses").record_count();
        let first_hlc = Hlc(header.hlc.0 + 1 - record_count.max(1) as u64);
        let is_duplicate = self.streams.insert(entry_id, (header.position, first_hlc)).is_some();
        if is_duplicate || !is_dense {
            return Err(format!("{entry_id:?} was assigned twice or after a gap"));
        }
        for closed_timestamp in &self.closed_timestamps {
            check_closed_timestamp(closed_timestamp, entry_id, first_hlc)?;
        }
        self.check_drain_state(entry)?;
        if header.kind == EntryKind::Rows {
            let key = (header.request, header.part);
            if let Some(other) = self.requests.insert(key, header.position) {
                let position = header.position;
                return Err(format!(
                    "a request was carried out at {other} and again at {position}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that no primary writes after the end of the streams, until a newer drain state
    /// resumes them.
    fn check_drain_state(&mut self, entry: &LogEntry) -> Result<(), String> {
        let before = self.heads.drain_state();
        self.heads.advance(entry);
        let header = entry.header();
        let after = self.heads.drain_state();
        if header.kind == EntryKind::Rows && before.is_ended {
            return Err(format!("{:?} is a write after the end", entry.log_position()));
        }
        let stream_state = self.heads.get(header.residency).map(|head| head.drain_state);
        let changes_drain_state = matches!(header.kind, EntryKind::End | EntryKind::Resume);
        if changes_drain_state && stream_state != Some(after) {
            let position = entry.log_position();
            return Err(format!(
                "{position:?} has the drain state {stream_state:?}, but {after:?} is newer"
            ));
        }
        Ok(())
    }

    /// The drain state according to the committed entries.
    pub fn drain_state(&self) -> DrainState {
        self.heads.drain_state()
    }

    /// Records that a write was acknowledged to its caller.
    pub fn record_acknowledgement(
        &mut self,
        now: u64,
        key: (RequestId, RequestPartNumber),
        receipt: &WriteReceipt,
    ) -> Result<(), String> {
        if let Some(first) = self.receipts.get(&key) {
            return if first == receipt {
                Ok(())
            } else {
                Err(format!("a repeated request received {receipt:?} after {first:?}"))
            };
        }
        if self.requests.get(&key) != Some(&receipt.position) {
            let position = receipt.position;
            return Err(format!("a write is acknowledged at {position} and not committed"));
        }
        self.receipts.insert(key, receipt.clone());
        let largest = self.acknowledged.last().map_or(Position(0), |(_, position)| *position);
        self.acknowledged.push((now, largest.max(receipt.position)));
        Ok(())
    }

    /// Records a closed timestamp that a primary completed or a replica relies on.
    pub fn record_closed_timestamp(&mut self, new: ClosedTimestamp) -> Result<(), String> {
        if self.closed_timestamps.contains(&new) {
            return Ok(());
        }
        let next_entry = (new.residency, new.incarnation, new.sequence.next());
        for (entry_id, (_, first_hlc)) in self.streams.range(next_entry..) {
            check_closed_timestamp(&new, *entry_id, *first_hlc)?;
        }
        self.closed_timestamps.push(new);
        Ok(())
    }

    /// Checks a replica's claim that it has everything acknowledged before `instant`.
    pub fn check_complete(&self, instant: u64, committed: Position) -> Result<(), String> {
        let before = self.acknowledged.partition_point(|(at, _)| *at < instant);
        let required = before.checked_sub(1).map_or(Position(0), |last| self.acknowledged[last].1);
        if required <= committed {
            return Ok(());
        }
        Err(format!(
            "a replica claims to be complete up to {instant} µs without {required}; it committed {committed}"
        ))
    }
}

fn check_closed_timestamp(
    closed_timestamp: &ClosedTimestamp,
    entry_id: StreamEntryId,
    first_hlc: Hlc,
) -> Result<(), String> {
    let (residency, incarnation, sequence) = entry_id;
    let is_after = residency == closed_timestamp.residency
        && incarnation == closed_timestamp.incarnation
        && sequence > closed_timestamp.sequence;
    if is_after && first_hlc <= closed_timestamp.hlc {
        return Err(format!(
            "{closed_timestamp:?} was closed, and then sequence {sequence} was written at {first_hlc}"
        ));
    }
    Ok(())
}
