//! What the streams on this node are doing, for metrics and for the check of their `freshness`.

use super::{StreamFollowers, follower::Follower};
use crate::shard::{
    prepare::stream::{read_head, read_stream_row},
    write_preparer::DiskAccess,
};
use parking_lot::Mutex;
use proto::{
    codec::ByteReader,
    event_stream::{StreamEvent, StreamRowKey, StreamRowKind},
    id::RowSetId,
    time::EventTime,
};
use registry::Catalog;
use std::{collections::BTreeMap, sync::Arc};

/// One node's share of a stream. The sums count from the start of the process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamActivity {
    /// The live events that the views have counted.
    pub events: u64,
    /// The events that were dropped, among those that this node has sent.
    pub duplicates: u64,
    /// The events that were taken back, because the copy of another region has won.
    pub retractions: u64,
    /// The sum of the times by which `events` were accepted after their event times.
    pub lateness_micros: u64,
    /// For a stream with a `freshness`, this includes other regions and earlier processes.
    pub newest_event: Option<EventTime>,
    /// The events that are appended, but not counted yet.
    pub backlog_events: u64,
}

/// The live events of some chunks.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EventTally {
    count: u64,
    lateness_micros: u64,
    newest: Option<EventTime>,
}

impl EventTally {
    pub fn add(&mut self, events: &[StreamEvent], accepted_at: EventTime) {
        self.count += events.len() as u64;
        for event in events {
            let lateness = accepted_at.micros().saturating_sub(event.time.micros());
            self.lateness_micros = self.lateness_micros.wrapping_add(lateness);
            self.newest = self.newest.max(Some(event.time));
        }
    }
}

/// Outlives the followers, so that no counter falls when a shard moves.
#[derive(Debug, Default)]
pub(super) struct StreamCounters(Mutex<StreamActivity>);

impl StreamCounters {
    pub fn add_events(&self, tally: EventTally) {
        let mut activity = self.0.lock();
        activity.events += tally.count;
        activity.lateness_micros = activity.lateness_micros.wrapping_add(tally.lateness_micros);
        activity.newest_event = activity.newest_event.max(tally.newest);
    }

    pub fn add_duplicates(&self, count: u32) {
        self.0.lock().duplicates += u64::from(count);
    }

    pub fn add_retractions(&self, count: usize) {
        self.0.lock().retractions += count as u64;
    }

    /// Returns the newest time that is known now.
    fn observe_event(&self, time: Option<EventTime>) -> Option<EventTime> {
        let mut activity = self.0.lock();
        activity.newest_event = activity.newest_event.max(time);
        activity.newest_event
    }
}

impl StreamFollowers {
    /// Describes the streams whose partitions this node has led, or to which it has sent duplicates.
    pub fn activity(&self) -> BTreeMap<RowSetId, StreamActivity> {
        let catalog = self.environment.reader.catalog();
        let counters = self.counters.lock().clone();
        let describe = |(stream, counters): (RowSetId, Arc<StreamCounters>)| {
            let followers: Vec<_> = self.running.borrow().followers_of(stream).cloned().collect();
            let backlogs =
                followers.iter().filter_map(|follower| follower.measure_backlog(&catalog));
            let backlog_events = backlogs.sum();
            (stream, StreamActivity { backlog_events, ..*counters.0.lock() })
        };
        counters.into_iter().map(describe).collect()
    }

    pub(super) fn counters_of(&self, stream: RowSetId) -> Arc<StreamCounters> {
        Arc::clone(self.counters.lock().entry(stream).or_default())
    }
}

impl Follower {
    /// Returns `None` if the log cannot be read now. That reads one row, and only while the follower
    /// is behind its shard.
    fn measure_backlog(&self, catalog: &Catalog) -> Option<u64> {
        if !self.may_have_chunks() {
            return Some(0);
        }
        let stream = self.find_stream(catalog).ok()?;
        let (shard, partition) = (self.assignment.token.shard, self.assignment.partition);
        let reader = &self.environment.reader;
        let head = reader.with_rows(shard, DiskAccess::Allowed, |rows| {
            read_head(stream, partition, self.log, rows)
        });
        Some(head.ok()?.event_count.saturating_sub(self.progress.borrow().next_offset?))
    }

    /// Exchanges the time of the stream's newest event with the other regions and with later
    /// processes, through a row in the partition.
    pub async fn share_newest_event(
        self: &Arc<Self>,
        catalog: &Arc<Catalog>,
    ) -> anyhow::Result<()> {
        let stream = self.find_stream(catalog)?;
        if stream.definition.settings.freshness.span().is_none() {
            return Ok(());
        }
        let stored = self.read_rows(catalog, |follower, catalog, rows| {
            let stream = follower.find_stream(catalog)?;
            let mut newest = None;
            for region in &stream.regions {
                let kind = StreamRowKind::NewestEvent(*region);
                let key = StreamRowKey { partition: follower.assignment.partition, kind };
                if let Some(row) = read_stream_row(stream, &key, rows)? {
                    let micros = ByteReader::new(&row.cell, "newest event of a stream").u64()?;
                    newest = newest.max(Some(EventTime::saturating(micros)));
                }
            }
            Ok(newest)
        });
        let stored = stored.await?;
        if let Some(newest) = self.stream.counters.observe_event(stored)
            && Some(newest) > stored
            && self.accepts_writes(catalog)
        {
            let kind = StreamRowKind::NewestEvent(self.environment.region.id());
            self.set_row(catalog, kind, newest.micros().to_le_bytes().to_vec()).await?;
        }
        Ok(())
    }
}
