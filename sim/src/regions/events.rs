//! Feeds an aggregate view from a topic in each region and over the write API, while readers are replaced,
//! topics are replayed, requests are repeated and a key is deleted. Each lookup is compared with a plain count of the
//! events: it has none twice, all that its staleness claims, and none of a deleted key.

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
use std::{sync::Arc, time::Duration};
use wire::v1;

/// Senders 0 to 2 are the sources of the regions, and sender 3 is a client.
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
      fields: [{ name: sender, type: int64 }, { name: amount, type: int64 }]
    features:
      - { name: of_a, aggregate: count, window: 30d, where: { sender: 0 } }
      - { name: of_b, aggregate: count, window: 30d, where: { sender: 1 } }
      - { name: of_c, aggregate: count, window: 30d, where: { sender: 2 } }
      - { name: of_client, aggregate: count, window: 30d, where: { sender: 3 } }
      - { name: sum_2m, aggregate: sum, of: amount, window: 2m }
      - { name: sum_1h, aggregate: sum, of: amount, window: 1h }
      - { name: sum_7d, aggregate: sum, of: amount, window: 7d }
";
const CLIENT: usize = REGIONS.len();
/// The length and the hop of each sum's window, in seconds.
const SUM_WINDOWS: [(u64, u64); 3] = [(120, 10), (3_600, 300), (7 * 86_400, 21_600)];
/// An event is up to one of these old, in seconds. Some leave the shortest window during a run.
const MAX_AGES: [u64; 3] = [150, 5_000, 20 * 86_400];
const SECOND: u64 = 1_000_000;
const PARTITIONS: u32 = 2;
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
    state: Mutex<FeedState>,
}

#[derive(Default)]
struct FeedState {
    events: Vec<SentEvent>,
    is_deletion_sent: bool,
    /// The region that has the deletion, and since when.
    deleted: Option<(usize, u64)>,
    coverage: EventCoverage,
}

/// Times are in microseconds since 1970.
struct SentEvent {
    key: i64,
    sender: usize,
    time: u64,
    /// 0 for the client's events, whose outcome can be unknown.
    amount: i64,
    /// The region that has the event, and since when. `None` while that is not known.
    accepted: Option<(usize, u64)>,
}

/// How often the checks applied.
#[derive(Debug, Clone, Copy, Default)]
pub struct EventCoverage {
    pub replays: usize,
    /// Counts that had to include some event.
    pub claimed_counts: usize,
    /// Counts that had to be 0 after a deletion.
    pub deleted_counts: usize,
}

impl EventFeed {
    pub fn new(topics: &MemoryTopics) -> Arc<Self> {
        (0..REGIONS.len()).for_each(|region| topics.create_with_id(&source(region), PARTITIONS, 1));
        Arc::new(Self { topics: topics.clone(), state: Mutex::default() })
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
            let event = SentEvent::random(CLIENT, &mut random);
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
                    && let Some(origin) =
                        find_region(&response.region).filter(|_| response.accepted == 1)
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
                self.state.lock().deleted =
                    response.and_then(|it| Some((find_region(&it.region)?, wall_micros())));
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
            if let Ok(response) = gateways.look_up(region, &features(), &keys(), &[]).await
                && let Some(rows) = decode_values(&response)
            {
                let complete_until = REGIONS.map(|name| {
                    let claim = response.staleness.iter().find(|claim| claim.origin == name);
                    claim.and_then(|claim| sent_at.checked_sub(claim.micros?)).unwrap_or(0)
                });
                if let Err(error) = self.check_counts(&rows, complete_until) {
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
        rows: &[Vec<Option<i64>>],
        complete_until: [u64; REGIONS.len()],
    ) -> Result<()> {
        let FeedState { events, is_deletion_sent, deleted, coverage } = &mut *self.state.lock();
        let is_due = |accepted: Option<(usize, u64)>| {
            accepted.is_some_and(|(region, at)| at < complete_until[region])
        };
        for (key, values) in keys().into_iter().zip(rows) {
            for (sender, count) in values[..=CLIENT].iter().enumerate() {
                let sent = events.iter().filter(|it| (it.key, it.sender) == (key, sender));
                let (due, all) = (
                    sent.clone().filter(|it| is_due(it.accepted)).count() as i64,
                    sent.count() as i64,
                );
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

    /// Reads all keys in all regions. Fails with the first one that lacks an event, or has a wrong sum.
    pub async fn verify(&self, workload: &ConflictWorkload) -> Result<()> {
        let mut gateways = RegionGateways::connect(workload)?;
        for (region, name) in REGIONS.iter().enumerate() {
            let before = wall_micros();
            let rows = gateways.read_with_retries(region, &features(), &keys()).await?;
            self.check_counts(&rows, [u64::MAX; REGIONS.len()])
                .map_err(|error| error.context(format!("region {name}")))?;
            for (key, values) in keys().into_iter().zip(&rows) {
                // A window may move during the lookup.
                let (found, expected) = (
                    &values[CLIENT + 1..],
                    [before, wall_micros()].map(|now| self.sum_up(key, now)),
                );
                let is_deleted = key == DELETED_KEY && values.iter().all(|it| *it == Some(0));
                ensure!(
                    is_deleted && self.state.lock().is_deletion_sent
                        || expected.iter().any(|sums| sums == found),
                    "region {name} has the sums {found:?} of key {key} instead of {:?}",
                    expected[0]
                );
            }
        }
        Ok(())
    }

    fn sum_up(&self, key: i64, now: u64) -> [Option<i64>; SUM_WINDOWS.len()] {
        let events = &self.state.lock().events;
        SUM_WINDOWS.map(|(length, hop)| {
            let start = (now / SECOND - length) / hop * hop * SECOND;
            Some(
                events
                    .iter()
                    .filter(|it| it.key == key && it.time >= start)
                    .map(|it| it.amount)
                    .sum(),
            )
        })
    }
}

impl SentEvent {
    fn random(sender: usize, random: &mut Random) -> Self {
        let max_age = *random.pick(&MAX_AGES) * SECOND;
        let (key, time) =
            (random.next_skewed(KEYS).cast_signed(), wall_micros() - random.next_below(max_age));
        Self { key, sender, time, amount: 0, accepted: None }
    }
}

/// The name of a region's source, and of its topic.
fn source(region: usize) -> String {
    format!("events_{}", REGIONS[region])
}

fn find_region(name: &str) -> Option<usize> {
    REGIONS.iter().position(|it| *it == name)
}

fn features() -> [String; 1] {
    ["events:*".to_owned()]
}

fn keys() -> Vec<i64> {
    (0..KEYS as i64).collect()
}
