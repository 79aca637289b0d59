//! Feeds an aggregate view from a topic in each region and over the write API, while readers are replaced,
//! topics are replayed, requests are repeated and a key is deleted. Each lookup is compared with a plain count of the
//! events: it has none twice, all that its staleness claims, and none of a deleted key.

mod operations;

pub use operations::EventOperation;

use super::changelog::request_replay;
use crate::{
    conflicts::{
        ConflictWorkload, PROJECT, REGIONS,
        calls::{RegionGateways, build_key_column, build_view_rows, decode_values},
    },
    random::Random,
    shared_history::wall_micros,
};
use anyhow::{Result, ensure};
use ingest::topic::{MemoryTopics, TopicRecord};
use parking_lot::Mutex;
use proto::id::SourcePartition;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wire::v1;

/// Senders 0 to 2 are the sources of the regions, sender 3 is a client, and sender 4 the backfill.
pub const DEFINITIONS: &str = "
project: regions
sources:
  - { name: events_a, topic: events_a, region: a }
  - { name: events_b, topic: events_b, region: b }
  - { name: events_c, topic: events_c, region: c }
views:
  - name: events
    entity: item
    events:
      sources: [events_a, events_b, events_c]
      event_time: { field: at, unit: us }
      since: 2026-08-28T00:00:00Z
      fields: [{ name: sender, type: int64 }, { name: amount, type: int64 }]
    features:
      - { name: of_a, aggregate: count, window: 30d, where: { sender: 0 } }
      - { name: of_b, aggregate: count, window: 30d, where: { sender: 1 } }
      - { name: of_c, aggregate: count, window: 30d, where: { sender: 2 } }
      - { name: of_client, aggregate: count, window: 30d, where: { sender: 3 } }
      - { name: of_backfill, aggregate: count, window: 30d, where: { sender: 4 } }
      - { name: recent, aggregate: last_n, of: amount, n: 4, window: 30d }
      - { name: sum_2m, aggregate: sum, of: amount, window: 2m }
      - { name: sum_1h, aggregate: sum, of: amount, window: 1h }
      - { name: sum_7d, aggregate: sum, of: amount, window: 7d }
";
const CLIENT: usize = REGIONS.len();
const BACKFILL: usize = CLIENT + 1;
const COUNTS: [&str; BACKFILL + 1] = ["of_a", "of_b", "of_c", "of_client", "of_backfill"];
/// Each sum with the length and the hop of its window, in seconds.
const SUMS: [(&str, u64, u64); 5] = [
    ("sum_2m", 120, 10),
    ("sum_1h", 3_600, 300),
    ("sum_7d", 7 * 86_400, 21_600),
    ("sum_6h", 6 * 3_600, 900),
    ("sum_90d", 90 * 86_400, 86_400),
];
/// So many of the last sums are added by [`EventOperation::Fill`].
const FILLED_SUMS: usize = 2;
const LIST_LENGTH: usize = 4;
/// It loses no data. What it has once counted stays.
const SAFE_REGION: usize = 2;
/// Stands for the time at which an event was accepted, if only the last check needs it.
const AT_THE_END: u64 = u64::MAX - 1;
/// An event is up to one of these old, in seconds. Some leave the shortest window during a run.
const MAX_AGES: [u64; 3] = [150, 5_000, 20 * 86_400];
const SECOND: u64 = 1_000_000;
const PARTITIONS: u32 = 3;
const KEYS: u64 = 6;
/// A deletion also covers the events of the next five minutes, and so all of a run.
const DELETED_KEY: i64 = 1;
const ROUNDS_PER_DELETION: u64 = 15;
const PAUSE: Duration = Duration::from_millis(300);
const ROUNDS_PER_REPLAY: u64 = 25;
/// They end within the deduplication window.
const WRITE_ATTEMPTS: usize = 2;

/// The topics, and all events that were sent.
pub struct EventFeed {
    topics: MemoryTopics,
    operation: Option<EventOperation>,
    /// It may lose a client's events, or forget its requests.
    unsafe_region: Option<usize>,
    state: Mutex<FeedState>,
}

#[derive(Default)]
struct FeedState {
    events: Vec<SentEvent>,
    is_deletion_sent: bool,
    /// The region that has the deletion, and since when.
    deleted: Option<(usize, u64)>,
    is_operation_done: bool,
    moving_source: Option<usize>,
    /// The largest count of each key and sender in the [`SAFE_REGION`].
    seen_counts: BTreeMap<(i64, usize), i64>,
    coverage: EventCoverage,
}

/// Times are in microseconds since 1970.
#[derive(Clone, Copy)]
struct SentEvent {
    key: i64,
    sender: usize,
    time: u64,
    /// 0 for the client's events, whose outcome can be unknown.
    amount: i64,
    /// The region that has the event, and since when. `None` while that is not known.
    accepted: Option<(usize, u64)>,
    /// A repeated request counts again if its region has lost data, or has stopped accepting writes.
    max_count: i64,
}

/// How often the checks applied.
#[derive(Debug, Clone, Copy, Default)]
pub struct EventCoverage {
    pub replays: usize,
    /// Counts that had to include some event.
    pub claimed_counts: usize,
    /// Counts that had to be 0 after a deletion.
    pub deleted_counts: usize,
    pub backfills: usize,
}

impl EventFeed {
    pub fn new(topics: &MemoryTopics, operation: Option<EventOperation>, seed: u64) -> Arc<Self> {
        (0..REGIONS.len()).for_each(|region| topics.create_with_id(&source(region), PARTITIONS, 1));
        let unsafe_region = Self::find_unsafe_region(operation, seed);
        Arc::new(Self { topics: topics.clone(), operation, unsafe_region, state: Mutex::default() })
    }

    pub fn coverage(&self) -> EventCoverage {
        self.state.lock().coverage
    }

    /// Publishes events, and sometimes requests a replay, until the load ends.
    pub async fn run_producer(self: Arc<Self>, workload: Arc<ConflictWorkload>) -> Result<()> {
        let mut random = workload.random_for("event producer");
        let start_micros = wall_micros();
        while !workload.is_load_over() {
            (0..2 * REGIONS.len()).for_each(|turn| self.publish(turn % REGIONS.len(), &mut random));
            if random.next_below(ROUNDS_PER_REPLAY) == 0 {
                let region = random.next_below(REGIONS.len() as u64) as usize;
                let from_micros = random.next_in(start_micros..wall_micros() + 1);
                let is_accepted =
                    request_replay(&source(region), region, from_micros, &mut random).await?;
                self.state.lock().coverage.replays += usize::from(is_accepted);
            }
            workload.pause(PAUSE).await;
        }
        Ok(())
    }

    /// The events of a key are in all partitions.
    fn publish(&self, region: usize, random: &mut Random) {
        let (amount, accepted) =
            (random.next_in(1..1_000_000).cast_signed(), Some((region, wall_micros())));
        let event = SentEvent { amount, accepted, ..SentEvent::random(region, random) };
        let value = format!(
            r#"{{"id": {}, "at": {}, "sender": {region}, "amount": {amount}}}"#,
            event.key, event.time
        );
        let record = TopicRecord {
            timestamp_millis: Some((wall_micros() / 1_000).cast_signed()),
            value: Some(value.into()),
            ..TopicRecord::default()
        };
        let partition = SourcePartition(random.next_below(PARTITIONS.into()) as u32);
        self.topics
            .publish(&source(region), partition, record)
            .expect("the topic has this partition");
        self.state.lock().events.push(event);
    }

    /// Writes events to all regions until the load ends. It repeats requests, also those that succeeded.
    pub async fn run_client(self: Arc<Self>, workload: Arc<ConflictWorkload>) -> Result<()> {
        let mut random = workload.random_for("event client");
        let mut gateways = RegionGateways::connect(&workload)?;
        for region in (0..REGIONS.len()).cycle().take_while(|_| !workload.is_load_over()) {
            let is_safe = |region| self.unsafe_region != Some(region);
            let max_count = if is_safe(region) { 1 } else { WRITE_ATTEMPTS as i64 };
            let event = SentEvent { max_count, ..SentEvent::random(CLIENT, &mut random) };
            let row = (event.key, CLIENT as i64, event.time.cast_signed());
            let request = v1::WriteRequest {
                project: PROJECT.into(),
                request_id: workload.next_request_id(&mut random).into(),
                writes: vec![build_view_rows("events", &["sender"], &[row])],
                ..v1::WriteRequest::default()
            };
            let index = {
                let events = &mut self.state.lock().events;
                events.push(event);
                events.len() - 1
            };
            for _ in 0..WRITE_ATTEMPTS {
                if let Ok(response) = gateways.write(region, &request).await
                    && let Some(origin) = find_region(&response.region)
                        .filter(|it| response.accepted == 1 && is_safe(*it))
                {
                    self.state.lock().events[index].accepted.get_or_insert((origin, wall_micros()));
                }
            }
            if random.next_below(ROUNDS_PER_DELETION) == 0 && self.state.lock().deleted.is_none() {
                let request = v1::DeleteRequest {
                    project: PROJECT.into(),
                    what: Some(v1::delete_request::What::View("events".into())),
                    keys: vec![build_key_column(vec![DELETED_KEY])],
                    request_id: workload.next_request_id(&mut random).into(),
                    ..v1::DeleteRequest::default()
                };
                self.state.lock().is_deletion_sent = true;
                let response =
                    gateways.delete(region, &request).await.ok().filter(|it| it.accepted == 1);
                self.state.lock().deleted = response.and_then(|it| {
                    Some((find_region(&it.region).filter(|it| is_safe(*it))?, wall_micros()))
                });
            }
            workload.pause(PAUSE).await;
        }
        Ok(())
    }

    /// Reads all keys in all regions until the load ends.
    pub async fn run_reader(self: Arc<Self>, workload: Arc<ConflictWorkload>) -> Result<()> {
        let mut gateways = RegionGateways::connect(&workload)?;
        for region in (0..REGIONS.len()).cycle().take_while(|_| !workload.is_load_over()) {
            let sent_at = wall_micros();
            if let Ok(response) = gateways
                .look_up(region, &features(&SUMS[..SUMS.len() - FILLED_SUMS]), &keys(), &[])
                .await
                && let Some(rows) = decode_values(&response)
            {
                let complete_until = REGIONS.map(|name| {
                    let claim = response.staleness.iter().find(|claim| claim.origin == name);
                    claim.and_then(|claim| sent_at.checked_sub(claim.micros?)).unwrap_or(0)
                });
                if let Err(error) = self.check_counts(region, &rows, complete_until) {
                    workload.report_violation(format!(
                        "region {} at {sent_at}: {error}",
                        REGIONS[region]
                    ));
                    break;
                }
            }
            workload.pause(PAUSE / 2).await;
        }
        Ok(())
    }

    /// `complete_until` has, for each region, the time before which the rows must have its events.
    fn check_counts(
        &self,
        region: usize,
        rows: &[Vec<Option<i64>>],
        complete_until: [u64; REGIONS.len()],
    ) -> Result<()> {
        let FeedState {
            events,
            is_deletion_sent,
            deleted,
            moving_source,
            seen_counts,
            coverage,
            ..
        } = &mut *self.state.lock();
        let is_due = |accepted: Option<(usize, u64)>| {
            accepted.is_some_and(|(region, at)| at < complete_until[region])
        };
        // Other regions learn of a data loss only with their next poll.
        let is_loss_unknown = |sender| {
            self.operation == Some(EventOperation::DataLoss)
                && self.unsafe_region == Some(sender)
                && region != sender
        };
        for (key, values) in keys().into_iter().zip(rows) {
            for (sender, count) in values[..COUNTS.len()].iter().enumerate() {
                let sent = events.iter().filter(|it| (it.key, it.sender) == (key, sender));
                let mut due = sent.clone().filter(|it| is_due(it.accepted)).count() as i64;
                let all = sent.map(|it| it.max_count).sum();
                let seen = seen_counts.entry((key, sender)).or_default();
                if is_due(Some((0, AT_THE_END))) {
                    due = due.max(*seen);
                } else if *moving_source == Some(sender) || is_loss_unknown(sender) {
                    due = 0;
                }
                if region == SAFE_REGION {
                    *seen = count.unwrap_or(0).max(*seen);
                }
                let possible = match key {
                    DELETED_KEY if is_due(*deleted) => 0..=0,
                    DELETED_KEY if *is_deletion_sent => 0..=all,
                    _ => due..=all,
                };
                coverage.deleted_counts += usize::from(*possible.end() < all);
                coverage.claimed_counts += usize::from(*possible.start() > 0);
                ensure!(
                    count.is_some_and(|count| possible.contains(&count)),
                    "key {key} has {count:?} events of sender {sender} instead of {possible:?}"
                );
            }
        }
        Ok(())
    }

    /// Reads all keys in all regions. Fails with the first one that lacks an event, or has a wrong sum or list.
    pub async fn verify(&self, workload: &ConflictWorkload) -> Result<()> {
        let mut gateways = RegionGateways::connect(workload)?;
        let is_filled = self.operation == Some(EventOperation::Fill);
        let sums = &SUMS[..SUMS.len() - if is_filled { 0 } else { FILLED_SUMS }];
        for (region, name) in REGIONS.iter().enumerate() {
            let before = wall_micros();
            let rows = gateways.read_with_retries(region, &features(sums), &keys()).await?;
            self.check_counts(region, &rows, [u64::MAX; REGIONS.len()])
                .map_err(|error| error.context(format!("region {name}")))?;
            for (key, values) in keys().into_iter().zip(&rows) {
                // A window may move during the lookup.
                let (found, expected) = (
                    &values[COUNTS.len()..],
                    [before, wall_micros()].map(|now| self.sum_up(key, sums, now)),
                );
                let is_deleted = key == DELETED_KEY && values.iter().all(|it| *it == Some(0));
                ensure!(
                    is_deleted && self.state.lock().is_deletion_sent
                        || expected.iter().any(|sums| sums == found),
                    "region {name} has the sums {found:?} of key {key} instead of {:?}",
                    expected[0]
                );
            }
            for key in keys().into_iter().filter(|key| *key != DELETED_KEY) {
                let response =
                    gateways.look_up(region, &["events:recent".into()], &[key], &[]).await?;
                let (found, expected) = (&response.columns[0].i64, self.list_newest(key));
                ensure!(
                    *found == expected,
                    "region {name} has the list {found:?} of key {key} instead of {expected:?}"
                );
            }
        }
        Ok(())
    }

    fn list_newest(&self, key: i64) -> Vec<i64> {
        let events = &self.state.lock().events;
        let mut listed =
            Vec::from_iter(events.iter().filter(|it| it.key == key && it.sender != CLIENT));
        listed.sort_by_key(|it| (it.time, it.amount));
        listed.iter().rev().take(LIST_LENGTH).map(|it| it.amount).collect()
    }

    fn sum_up(&self, key: i64, sums: &[(&str, u64, u64)], now: u64) -> Vec<Option<i64>> {
        let events = &self.state.lock().events;
        let sum = |(_, length, hop): &(&str, u64, u64)| {
            let start = (now / SECOND - length) / hop * hop * SECOND;
            Some(
                events
                    .iter()
                    .filter(|it| it.key == key && it.time >= start)
                    .map(|it| it.amount)
                    .sum(),
            )
        };
        sums.iter().map(sum).collect()
    }
}

impl SentEvent {
    fn random(sender: usize, random: &mut Random) -> Self {
        let max_age = *random.pick(&MAX_AGES) * SECOND;
        let (key, time) =
            (random.next_skewed(KEYS).cast_signed(), wall_micros() - random.next_below(max_age));
        Self { key, sender, time, amount: 0, accepted: None, max_count: 1 }
    }
}

/// The name of a region's source, and of its topic.
fn source(region: usize) -> String {
    format!("events_{}", REGIONS[region])
}

fn find_region(name: &str) -> Option<usize> {
    REGIONS.iter().position(|it| *it == name)
}

fn features(sums: &[(&str, u64, u64)]) -> Vec<String> {
    COUNTS
        .into_iter()
        .chain(sums.iter().map(|it| it.0))
        .map(|name| format!("events:{name}"))
        .collect()
}

fn keys() -> Vec<i64> {
    (0..KEYS as i64).collect()
}
