//! Feeds an aggregate view from a topic in each region and over the write API, while readers are replaced,
//! topics are replayed, requests are repeated and a key is deleted. Each lookup is compared with a plain count of the
//! events: it has none twice, all that its staleness claims, and none that was deleted. `chaos` runs the same clients
//! against real processes.

mod operations;

use super::changelog::request_replay;
use crate::{
    conflicts::{
        ConflictWorkload, PROJECT, REGIONS,
        calls::{
            RegionGateways, build_key_column, build_view_rows, decode_values, find_complete_times,
        },
    },
    random::Random,
    shared_history::wall_micros,
};
use anyhow::{Result, ensure};
use ingest::topic::{MemoryTopics, TopicRecord};
pub use operations::EventOperation;
pub(super) use operations::accept_loss;
use parking_lot::Mutex;
use proto::id::SourcePartition;
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use wire::v1;

/// Senders 0 to 2 are the sources of the regions, sender 3 is a client, and sender 4 the loads.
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
/// So many of the last sums are added by [`EventOperation::NewWindows`].
const ADDED_SUMS: usize = 2;
const LIST_LENGTH: usize = 4;
/// It loses no data. What it has once counted stays.
const SAFE_REGION: usize = 2;
/// Stands for the time at which an event was accepted, if only the last check needs it.
const AT_THE_END: u64 = u64::MAX - 1;
/// An event is up to one of these old, in seconds. Some leave the shortest window during a run.
pub(super) const MAX_AGES: [u64; 3] = [150, 5_000, 20 * 86_400];
pub(super) const SECOND: u64 = 1_000_000;
/// The number of partitions of each topic.
pub const PARTITIONS: u32 = 3;
const KEYS: u64 = 6;
const DELETED_KEY: i64 = 1;
/// So long after a deletion, every region knows it and counts new events.
const DELETION_DELAY: u64 = 60 * SECOND;
const ROUNDS_PER_DELETION: u64 = 15;
const PAUSE: Duration = Duration::from_millis(300);
const ROUNDS_PER_REPLAY: u64 = 25;
/// They end within the deduplication window.
const WRITE_ATTEMPTS: usize = 2;

/// The topics of the sources, simulated or in Kafka. That of a region has the name of its [`source`].
pub trait EventTopics: Send + Sync {
    /// Returns when the region's topic has the record.
    fn publish(
        &self,
        region: usize,
        partition: u32,
        value: String,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Asks the region to read its topic again. Returns whether it has accepted that.
    fn replay(
        &self,
        region: usize,
        from_micros: u64,
        random: &mut Random,
    ) -> impl Future<Output = Result<bool>> + Send;
}

pub(super) struct SimulatedTopics(MemoryTopics);

impl SimulatedTopics {
    pub(super) fn create(topics: &MemoryTopics) -> Self {
        (0..REGIONS.len()).for_each(|region| topics.create_with_id(&source(region), PARTITIONS, 1));
        Self(topics.clone())
    }

    /// Replaces a region's topic with an empty one that has another id.
    pub(super) fn recreate(&self, region: usize) {
        self.0.create_with_id(&source(region), PARTITIONS, 2);
    }
}

impl EventTopics for SimulatedTopics {
    async fn publish(&self, region: usize, partition: u32, value: String) -> Result<()> {
        let record = TopicRecord {
            timestamp_millis: Some((wall_micros() / 1_000).cast_signed()),
            value: Some(value.into()),
            ..TopicRecord::default()
        };
        self.0
            .publish(&source(region), SourcePartition(partition), record)
            .expect("the topic has this partition");
        Ok(())
    }

    async fn replay(&self, region: usize, from_micros: u64, random: &mut Random) -> Result<bool> {
        request_replay(&source(region), region, from_micros, random).await
    }
}

/// What the checks must know of a run.
#[derive(Debug, Clone, Copy)]
pub struct EventFeedConfig {
    pub seed: u64,
    pub operation: Option<EventOperation>,
    /// The setting of the cluster.
    pub max_future: Duration,
    /// How far the time that each region uses may be wrong.
    pub clock_errors: [Duration; REGIONS.len()],
    /// The clock of the nodes' machine, in microseconds since 1970. Unlike the time of the workload it can jump, and
    /// windows follow it.
    pub machine_clock: fn() -> u64,
}

/// The clients of the aggregate view, and all events that they have sent.
pub struct EventFeed {
    operation: Option<EventOperation>,
    /// It may lose a client's events, or forget its requests.
    unsafe_region: Option<usize>,
    max_future_micros: u64,
    clock_error_micros: [u64; REGIONS.len()],
    machine_clock: fn() -> u64,
    state: Mutex<FeedState>,
}

/// A lookup of all keys. Times are in microseconds since 1970.
struct EventLookup<'a> {
    region: usize,
    /// The counts of each key, and then its first sums.
    rows: &'a [Vec<Option<i64>>],
    /// The gateway's time was between these.
    time: Range<u64>,
    /// For each region, the time before which the rows must have its events.
    complete_until: [u64; REGIONS.len()],
}

#[derive(Default)]
struct FeedState {
    events: Vec<SentEvent>,
    first_deletion_sent_at: Option<u64>,
    /// The region that has the deletion, and since when.
    deleted: Option<(usize, u64)>,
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
    pub events: usize,
    pub replays: usize,
    /// Counts that had to include some event.
    pub claimed_counts: usize,
    /// Counts that had to leave out deleted events.
    pub deleted_counts: usize,
    pub backfills: usize,
}

impl EventFeed {
    pub fn new(config: EventFeedConfig) -> Arc<Self> {
        Arc::new(Self {
            operation: config.operation,
            unsafe_region: Self::find_unsafe_region(config.operation, config.seed),
            max_future_micros: config.max_future.as_micros() as u64,
            clock_error_micros: config.clock_errors.map(|error| error.as_micros() as u64),
            machine_clock: config.machine_clock,
            state: Mutex::default(),
        })
    }

    pub fn coverage(&self) -> EventCoverage {
        let state = self.state.lock();
        EventCoverage { events: state.events.len(), ..state.coverage }
    }

    /// Publishes events, and sometimes requests a replay, until the load ends.
    pub async fn run_producer(
        self: Arc<Self>,
        workload: Arc<ConflictWorkload>,
        topics: impl EventTopics,
    ) -> Result<()> {
        let mut random = workload.random_for("event producer");
        let start_micros = workload.wall_micros();
        while !workload.is_load_over() {
            for region in (0..REGIONS.len()).cycle().take(2 * REGIONS.len()) {
                let amount = random.next_in(1..1_000_000).cast_signed();
                let event = SentEvent { amount, ..self.new_event(region, &workload, &mut random) };
                let value = format!(
                    r#"{{"id": {}, "at": {}, "sender": {region}, "amount": {amount}}}"#,
                    event.key, event.time
                );
                // The events of a key are in all partitions.
                let partition = random.next_below(PARTITIONS.into()) as u32;
                let index = self.record(event);
                topics.publish(region, partition, value).await?;
                self.state.lock().events[index].accepted = Some((region, workload.wall_micros()));
            }
            if random.next_below(ROUNDS_PER_REPLAY) == 0 {
                let region = random.next_below(REGIONS.len() as u64) as usize;
                let from_micros = random.next_in(start_micros..workload.wall_micros() + 1);
                let is_accepted = topics.replay(region, from_micros, &mut random).await?;
                self.state.lock().coverage.replays += usize::from(is_accepted);
            }
            workload.pause(PAUSE).await;
        }
        Ok(())
    }

    fn new_event(
        &self,
        sender: usize,
        workload: &ConflictWorkload,
        random: &mut Random,
    ) -> SentEvent {
        let max_age = *random.pick(&MAX_AGES) * SECOND;
        // A region whose clock is behind would reject a newer event.
        let min_age = self.max_clock_error().saturating_sub(self.max_future_micros);
        let key = random.next_skewed(KEYS).cast_signed();
        let time = workload.wall_micros() - min_age - random.next_below(max_age);
        SentEvent { key, sender, time, amount: 0, accepted: None, max_count: 1 }
    }

    fn max_clock_error(&self) -> u64 {
        self.clock_error_micros.into_iter().fold(0, u64::max)
    }

    /// Returns the index of the event.
    fn record(&self, event: SentEvent) -> usize {
        let events = &mut self.state.lock().events;
        events.push(event);
        events.len() - 1
    }

    /// Writes events to all regions until the load ends. It repeats requests, also those that succeeded.
    pub async fn run_client(self: Arc<Self>, workload: Arc<ConflictWorkload>) -> Result<()> {
        let mut random = workload.random_for("event client");
        let mut gateways = RegionGateways::connect(&workload)?;
        for region in (0..REGIONS.len()).cycle().take_while(|_| !workload.is_load_over()) {
            let is_safe = |region| self.unsafe_region != Some(region);
            let max_count = if is_safe(region) { 1 } else { WRITE_ATTEMPTS as i64 };
            let event = SentEvent { max_count, ..self.new_event(CLIENT, &workload, &mut random) };
            let row = (event.key, CLIENT as i64, event.time.cast_signed());
            let request = v1::WriteRequest {
                project: PROJECT.into(),
                request_id: workload.next_request_id(&mut random).into(),
                writes: vec![build_view_rows("events", &["sender"], &[row])],
                ..v1::WriteRequest::default()
            };
            let index = self.record(event);
            for _ in 0..WRITE_ATTEMPTS {
                if let Ok(response) = gateways.write(region, &request).await
                    && let Some(origin) = find_region(&response.region)
                        .filter(|origin| response.accepted == 1 && is_safe(*origin))
                {
                    self.state.lock().events[index]
                        .accepted
                        .get_or_insert((origin, workload.wall_micros()));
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
                self.state
                    .lock()
                    .first_deletion_sent_at
                    .get_or_insert_with(|| workload.wall_micros());
                let response = gateways
                    .delete(region, &request)
                    .await
                    .ok()
                    .filter(|response| response.accepted == 1);
                self.state.lock().deleted = response.and_then(|response| {
                    Some((
                        find_region(&response.region).filter(|origin| is_safe(*origin))?,
                        workload.wall_micros(),
                    ))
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
            let sent_at = workload.wall_micros();
            let earliest = self.gateway_time(region, sent_at).start;
            if let Ok(response) = gateways
                .look_up(region, &features(&SUMS[..SUMS.len() - ADDED_SUMS]), &keys(), &[])
                .await
                && let Some(rows) = decode_values(&response)
            {
                let complete_until = find_complete_times(&response, sent_at);
                let time = earliest..self.gateway_time(region, workload.wall_micros()).end;
                if let Err(error) =
                    self.check(&EventLookup { region, rows: &rows, time, complete_until })
                {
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

    /// The times that a gateway may use at the workload's `now`. It follows a jump of its clock once its peers confirm that.
    fn gateway_time(&self, region: usize, now: u64) -> Range<u64> {
        let of_machine = (self.machine_clock)();
        let error = self.clock_error_micros[region];
        now.min(of_machine) - error..now.max(of_machine) + error
    }

    /// Checks that each total has the events that it must have, and no more than it may have.
    fn check(&self, lookup: &EventLookup<'_>) -> Result<()> {
        let FeedState {
            events,
            first_deletion_sent_at,
            deleted,
            moving_source,
            seen_counts,
            coverage,
            ..
        } = &mut *self.state.lock();
        let is_due = |accepted: Option<(usize, u64)>| {
            accepted.is_some_and(|(region, at)| at < lookup.complete_until[region])
        };
        let is_last = is_due(Some((0, AT_THE_END)));
        // Other regions learn of a data loss only with their next poll.
        let is_loss_unknown = |sender| {
            self.operation == Some(EventOperation::DataLoss)
                && self.unsafe_region == Some(sender)
                && lookup.region != sender
        };
        let is_covered =
            |sender| is_last || *moving_source != Some(sender) && !is_loss_unknown(sender);
        for (key, values) in keys().into_iter().zip(lookup.rows) {
            let deletion_sent_at = first_deletion_sent_at.filter(|_| key == DELETED_KEY);
            let hidden_until = deletion_sent_at
                .filter(|_| is_due(*deleted))
                .map_or(0, |at| at - self.max_clock_error());
            let counted_from = deletion_sent_at
                .map_or(0, |_| deleted.map_or(u64::MAX, |(_, at)| at + DELETION_DELAY));
            let sent: Vec<_> = events.iter().filter(|event| event.key == key).collect();
            let allowed = sent.iter().filter(|event| event.time >= hidden_until);
            let required = sent.iter().filter(|event| {
                event.time >= counted_from && is_due(event.accepted) && is_covered(event.sender)
            });
            let (counts, sums) = values.split_at(COUNTS.len());
            for (sender, count) in counts.iter().enumerate() {
                let mut min =
                    required.clone().filter(|event| event.sender == sender).count() as i64;
                let max = allowed
                    .clone()
                    .filter(|event| event.sender == sender)
                    .map(|event| event.max_count)
                    .sum();
                let seen = seen_counts.entry((key, sender)).or_default();
                if is_last && deletion_sent_at.is_none() {
                    min = min.max(*seen);
                }
                if lookup.region == SAFE_REGION {
                    *seen = count.unwrap_or(0).max(*seen);
                }
                coverage.deleted_counts += usize::from(
                    sent.iter().any(|event| event.sender == sender && event.time < hidden_until),
                );
                coverage.claimed_counts += usize::from(min > 0);
                ensure!(
                    count.is_some_and(|count| (min..=max).contains(&count)),
                    "key {key} has {count:?} events of sender {sender} instead of {min}..={max}"
                );
            }
            for (sum, (name, length, hop)) in sums.iter().zip(SUMS) {
                let [earliest_start, latest_start] = [lookup.time.start, lookup.time.end]
                    .map(|now| (now / SECOND - length) / hop * hop * SECOND);
                let min: i64 = required
                    .clone()
                    .filter(|event| event.time >= latest_start)
                    .map(|event| event.amount)
                    .sum();
                let max = allowed
                    .clone()
                    .filter(|event| event.time >= earliest_start)
                    .map(|event| event.amount)
                    .sum();
                ensure!(
                    sum.is_some_and(|sum| (min..=max).contains(&sum)),
                    "key {key} has the {name} {sum:?} instead of {min}..={max}"
                );
            }
        }
        Ok(())
    }

    /// Reads all keys in all regions. Fails with the first one that lacks an event, or has a wrong sum or list.
    pub async fn verify(&self, workload: &ConflictWorkload) -> Result<()> {
        let mut gateways = RegionGateways::connect(workload)?;
        let has_added_sums = self.operation == Some(EventOperation::NewWindows);
        let sums = &SUMS[..SUMS.len() - if has_added_sums { 0 } else { ADDED_SUMS }];
        for (region, name) in REGIONS.iter().enumerate() {
            let before = (self.machine_clock)();
            let rows = gateways.read_with_retries(region, &features(sums), &keys()).await?;
            let time = before..(self.machine_clock)();
            let complete_until = [u64::MAX; REGIONS.len()];
            self.check(&EventLookup { region, rows: &rows, time, complete_until })
                .map_err(|error| error.context(format!("region {name}")))?;
            for key in keys().into_iter().filter(|key| *key != DELETED_KEY) {
                let response =
                    gateways.look_up(region, &["events:recent".into()], &[key], &[]).await?;
                let found = &response.columns[0].i64;
                let expected = self.list_newest(key);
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
        let mut listed: Vec<_> =
            events.iter().filter(|event| event.key == key && event.sender != CLIENT).collect();
        listed.sort_by_key(|event| (event.time, event.amount));
        listed.iter().rev().take(LIST_LENGTH).map(|event| event.amount).collect()
    }
}

/// [`DEFINITIONS`] for a cluster without topics.
pub fn definitions_without_sources() -> String {
    let is_of_source =
        |line: &str| ["sources:", "topic:", "event_time:"].iter().any(|key| line.contains(key));
    DEFINITIONS.split_inclusive('\n').filter(|line| !is_of_source(line)).collect()
}

/// The name of a region's source, and of its topic.
pub fn source(region: usize) -> String {
    format!("events_{}", REGIONS[region])
}

fn find_region(name: &str) -> Option<usize> {
    REGIONS.iter().position(|region| *region == name)
}

fn features(sums: &[(&str, u64, u64)]) -> Vec<String> {
    COUNTS
        .into_iter()
        .chain(sums.iter().map(|sum| sum.0))
        .map(|name| format!("events:{name}"))
        .collect()
}

fn keys() -> Vec<i64> {
    (0..KEYS as i64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two seconds before the shortest window moves.
    const NOW: u64 = 1_798_718_148 * SECOND;

    /// Checks a sum of that window, whose oldest hop has an event of 5.
    fn check_sum(sum: i64, machine_clock: fn() -> u64) -> Result<()> {
        let feed = EventFeed::new(EventFeedConfig {
            seed: 1,
            operation: None,
            max_future: Duration::ZERO,
            clock_errors: [Duration::from_millis(500); REGIONS.len()],
            machine_clock,
        });
        let time = NOW - 125 * SECOND;
        feed.record(SentEvent {
            key: 0,
            sender: 0,
            time,
            amount: 5,
            accepted: Some((0, time)),
            max_count: 1,
        });
        feed.check(&EventLookup {
            region: 0,
            rows: &[[1, 0, 0, 0, 0, sum].map(Some).into()],
            time: feed.gateway_time(0, NOW),
            complete_until: [NOW; REGIONS.len()],
        })
    }

    #[test]
    fn window_may_move_early_only_if_the_clock_of_the_machine_has_jumped() {
        assert!(check_sum(5, || NOW).is_ok());
        assert!(check_sum(0, || NOW).is_err());
        assert!(check_sum(0, || NOW + 2 * SECOND).is_ok());
        assert!(check_sum(10, || NOW + 2 * SECOND).is_err());
    }
}
