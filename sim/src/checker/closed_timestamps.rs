//! Checks that no write time is at or below a closed timestamp: after a timestamp is closed, every
//! later sequence of the stream has a later write time, whichever node is primary then.
//!
//! The input comes from the logs of primaries and from disks. It has one write time for each entry,
//! that of the last row. So if only earlier rows of an entry violate the rule, the checker does not
//! detect it.

use super::report::{CheckerReport, Invariant};
use crate::history::{ClosedTimestampEvent, History, HistoryEvent};
use proto::{
    hlc::Hlc,
    id::{Incarnation, Sequence, StreamId},
};
use std::collections::BTreeMap;

/// The write times of a stream's entries in the order of their sequences.
type WriteTimes = BTreeMap<(StreamId, Incarnation), BTreeMap<Sequence, Hlc>>;

pub fn check(history: &History, report: &mut CheckerReport) {
    let mut write_times = WriteTimes::new();
    for entry in history.entries() {
        if let HistoryEvent::Shipped(event) = &entry.event
            && let Some(hlc) = event.hlc
        {
            let stream = write_times.entry((event.stream, event.incarnation)).or_default();
            stream.insert(event.sequence, hlc);
        }
    }
    for entry in history.entries() {
        let HistoryEvent::Closed(closed_timestamp) = &entry.event else {
            continue;
        };
        report.counts.node_records += 1;
        if let Some(message) = find_violation(&write_times, closed_timestamp) {
            report.add(&[Invariant::NoWriteBelowClosedTimestamp], entry.at.0, None, message);
        }
    }
}

fn find_violation(
    write_times: &WriteTimes,
    closed_timestamp: &ClosedTimestampEvent,
) -> Option<String> {
    let stream = write_times.get(&(closed_timestamp.stream, closed_timestamp.incarnation))?;
    let mut later_entries = stream.range(closed_timestamp.sequence.next()..);
    let (sequence, hlc) = later_entries.find(|(_, hlc)| **hlc <= closed_timestamp.hlc)?;
    let StreamId { origin, shard, .. } = closed_timestamp.stream;
    Some(format!(
        "{} closed origin {origin} shard {shard} at sequence {} and HLC {}, and sequence {sequence} has \
         write time {hlc}",
        closed_timestamp.by, closed_timestamp.sequence, closed_timestamp.hlc
    ))
}
