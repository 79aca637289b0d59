//! Sends further copies of events to a stream with an `event_id`: in writes, topics and loads.

use super::{
    CLIENT_PAUSE, STREAM, StreamClients,
    ledger::{EventNumber, Likeness, Outcome, Sender, SentEvent},
};
use crate::{
    faults::Host,
    regions::{events::PARTITIONS, region_of_host},
};
use anyhow::Result;
use std::ops::Range;
use tokio::time::sleep;

/// Copies repeat one of so many recent events, which other regions may not know yet.
const RECENT_EVENTS: usize = 8;
const RANDOM_LIKENESSES: [Likeness; 5] =
    [Likeness::Equal, Likeness::Equal, Likeness::Equal, Likeness::Earlier, Likeness::Later];
/// How many copies of each kind a load contains.
const COPIES_PER_LOAD: usize = 4;

impl StreamClients {
    pub(super) async fn run_duplicator(&self, region: usize) {
        while self.has_ids && self.violation().is_none() && !self.is_destroyed(region) {
            self.send_random_copies(self.pick_host(region)).await;
            sleep(CLIENT_PAUSE).await;
        }
    }

    /// Repeats one recent event through a gateway, and another one through its region's topic.
    pub(super) async fn send_random_copies(&self, host: Host) {
        let region = region_of_host(host);
        if let Some(copy) = self.add_random_copy(Sender::Topic, region) {
            self.publish(copy, self.draw(0..PARTITIONS.into()) as u32).await;
        }
        if let Some(copy) = self.add_random_copy(Sender::Client, region)
            && let Ok(response) = self.write(host, self.build_write(STREAM, &[copy]), &[copy]).await
        {
            self.check_lookup(region, &response.token, &[copy]).await;
        }
    }

    /// Returns `None` while no event has an id.
    fn add_random_copy(&self, sender: Sender, region: usize) -> Option<EventNumber> {
        let mut ledger = self.ledger.lock();
        let recent: Vec<_> =
            ledger.list_originals().take(RECENT_EVENTS).map(|event| event.id).collect();
        if recent.is_empty() {
            return None;
        }
        let mut random = self.random.lock();
        let original = *random.pick(&recent);
        Some(ledger.add_copy(original, *random.pick(&RANDOM_LIKENESSES), sender, region))
    }

    /// Returns copies of a load's own events, of live events that it replaces, and of later ones.
    pub(super) fn add_copies_to_load(
        &self,
        events: &[EventNumber],
        period: &Range<u64>,
    ) -> Vec<EventNumber> {
        let mut ledger = self.ledger.lock();
        let SentEvent { sender, region, .. } = ledger.events[events[0].0];
        let list_live = |times: Range<u64>| -> Vec<_> {
            // The shards do not know the ids of a load, so they must have these from a write.
            let is_kept = |event: &&SentEvent| {
                event.outcome == Some(Outcome::Stored)
                    && event.open_attempts == 0
                    && self.loss.is_none_or(|loss| loss.region != event.region)
            };
            let live = ledger.list_originals().filter(|event| times.contains(&event.time));
            live.filter(is_kept).take(COPIES_PER_LOAD).map(|event| event.id).collect()
        };
        let replaced = list_live(period.clone());
        let later = list_live(period.end..u64::MAX);
        let mut copies = Vec::new();
        for original in events[..COPIES_PER_LOAD].iter().chain(&replaced) {
            copies.push(ledger.add_copy(*original, Likeness::Equal, sender, region));
        }
        for original in later {
            let copy = ledger.add_copy(original, Likeness::Earlier, sender, region);
            ledger.events[copy.0].time = self.draw(period.clone());
            copies.push(copy);
        }
        copies
    }

    pub(super) fn add_events(
        &self,
        count: usize,
        sender: Sender,
        region: usize,
    ) -> Vec<EventNumber> {
        let add_event = |_| self.ledger.lock().add_event(sender, region, self.draw_event_time());
        (0..count).map(add_event).collect()
    }

    pub(super) fn add_copies(
        &self,
        originals: &[EventNumber],
        likeness: Likeness,
        sender: Sender,
        region: usize,
    ) -> Vec<EventNumber> {
        let mut ledger = self.ledger.lock();
        originals
            .iter()
            .map(|original| ledger.add_copy(*original, likeness, sender, region))
            .collect()
    }

    pub(super) async fn write_new_events(
        &self,
        host: Host,
        count: usize,
    ) -> Result<Vec<EventNumber>> {
        let events = self.add_events(count, Sender::Client, region_of_host(host));
        self.write_expecting(host, &events, Outcome::Stored).await?;
        Ok(events)
    }

    pub(super) async fn write_copies(
        &self,
        host: Host,
        originals: &[EventNumber],
        likeness: Likeness,
        expected: Outcome,
    ) -> Result<()> {
        let copies = self.add_copies(originals, likeness, Sender::Client, region_of_host(host));
        self.write_expecting(host, &copies, expected).await
    }

    /// Reports a violation unless the response has this outcome for all events.
    async fn write_expecting(
        &self,
        host: Host,
        events: &[EventNumber],
        expected: Outcome,
    ) -> Result<()> {
        let request = self.build_write(STREAM, events);
        let write = async || self.write(host, request.clone(), events).await;
        let response = self.retry("a write", write).await?;
        let duplicates = response.duplicates;
        let stored = response.accepted - duplicates;
        match expected {
            Outcome::Stored if duplicates > 0 => self.report_violation(format!(
                "host {host} has reported {duplicates} of {events:?} as duplicates of unknown ids"
            )),
            Outcome::Duplicate if stored > 0 => self.report_violation(format!(
                "host {host}: {stored} of {events:?} were stored instead of being reported as duplicates"
            )),
            Outcome::Stored | Outcome::Duplicate => {}
        }
        self.check_lookup(region_of_host(host), &response.token, events).await;
        Ok(())
    }

    /// Spreads events over the partitions of their region's topic.
    pub(super) async fn publish_all(&self, events: &[EventNumber]) {
        for (number, partition) in events.iter().zip((0..PARTITIONS).cycle()) {
            self.publish(*number, partition).await;
        }
    }

    /// Publishes copies whose ids the region knows. They would win if the region stored them.
    pub(super) async fn publish_duplicates(&self, region: usize, originals: &[EventNumber]) {
        let copies = self.add_copies(originals, Likeness::Earlier, Sender::Topic, region);
        for copy in &copies {
            self.ledger.lock().events[copy.0].outcome = Some(Outcome::Duplicate);
        }
        self.publish_all(&copies).await;
        self.publish_markers(region).await;
    }

    /// Adds a new event to each partition, so that the totals show when the earlier records are read.
    pub(super) async fn publish_markers(&self, region: usize) {
        self.publish_all(&self.add_events(PARTITIONS as usize, Sender::Topic, region)).await;
    }
}
