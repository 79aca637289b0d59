//! Feeds a view from a topic in which deletions and rows are dated by different clocks, while readers are
//! replaced and the topic is replayed. Checks the rule of `docs/internals/streams.md`:
//! every region ends with the rows after the last deletion, and a deletion that its row follows at once is
//! never visible.

use super::{gateway_address, hosts_in_region};
use crate::{
    conflicts::{
        ConflictWorkload, REGIONS,
        calls::{RegionGateways, decode_values},
    },
    random::Random,
    shared_history,
};
use anyhow::Result;
use ingest::topic::{MemoryTopics, TopicRecord};
use parking_lot::Mutex;
use proto::id::SourcePartition;
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use wire::v1::{OperateSourceRequest, admin_service_client::AdminServiceClient};

/// The source and its view, in addition to the views of the workload.
pub const DEFINITIONS: &str = "
project: regions
sources:
  - { name: changes, topic: changes, region: a }
views:
  - name: changelog
    entity: item
    from: { source: changes, event_time: { field: at, unit: ms } }
    features: [{ name: number, type: int64 }]
";
const TOPIC: &str = "changes";
const PARTITIONS: u32 = 3;
const KEYS: usize = 12;
/// Each deletion of the first keys is followed by a row at once.
const LIVE_KEYS: usize = 6;
/// Small batches, so that a deletion and its row are often in different ones.
const BATCH_RECORDS: usize = 3;
const PAUSE: Duration = Duration::from_millis(200);
const CHANGES_PER_ROUND: usize = 3;
const ROUNDS_PER_REPLAY: u64 = 40;
const REPLAY_TIMEOUT: Duration = Duration::from_secs(2);

/// The topic, and what was published to it.
pub struct Changelog {
    pub topics: MemoryTopics,
    state: Mutex<ChangelogState>,
}

#[derive(Default)]
struct ChangelogState {
    row_count: i64,
    /// For each key, the event time and number of the newest row after its last deletion.
    expected: [Option<(u64, i64)>; KEYS],
    /// For each live key, the time in microseconds since 1970 at which a lookup had first returned it.
    first_seen: [Option<u64>; LIVE_KEYS],
    coverage: ChangelogCoverage,
}

/// How often the checks applied.
#[derive(Debug, Clone, Copy, Default)]
pub struct ChangelogCoverage {
    pub replays: usize,
    /// Reads of a live key that had to find it.
    pub live_reads: usize,
}

impl Changelog {
    pub fn new() -> Arc<Self> {
        let topics = MemoryTopics::with_batches_of(BATCH_RECORDS);
        topics.create_with_id(TOPIC, PARTITIONS, 1);
        Arc::new(Self { topics, state: Mutex::default() })
    }

    pub fn coverage(&self) -> ChangelogCoverage {
        self.state.lock().coverage
    }

    /// Publishes changes, and sometimes requests a replay, until the load ends.
    pub async fn run_producer(self: Arc<Self>, workload: Arc<ConflictWorkload>) -> Result<()> {
        let mut random = workload.random_for("changelog");
        let start_micros = shared_history::wall_micros();
        while !workload.is_load_over() {
            for _ in 0..CHANGES_PER_ROUND {
                self.publish_change(&mut random);
            }
            if random.next_below(ROUNDS_PER_REPLAY) == 0 {
                let from_micros = random.next_in(start_micros..shared_history::wall_micros() + 1);
                let is_accepted = request_replay(TOPIC, 0, from_micros, &mut random).await?;
                self.state.lock().coverage.replays += usize::from(is_accepted);
            }
            workload.pause(PAUSE).await;
        }
        Ok(())
    }

    /// Publishes a row, a deletion, or both. Deletions have the time of the producer, and rows an older one.
    fn publish_change(&self, random: &mut Random) {
        let key = random.next_below(KEYS as u64) as usize;
        let now_millis = shared_history::wall_micros() / 1_000;
        let publish = |value: Option<String>| {
            let record = TopicRecord {
                timestamp_millis: Some(now_millis.cast_signed()),
                key: Some(format!(r#"{{"id": {key}}}"#).into()),
                value: value.map(Into::into),
                ..TopicRecord::default()
            };
            let published =
                self.topics.publish(TOPIC, SourcePartition(key as u32 % PARTITIONS), record);
            published.expect("the topic has this partition");
        };
        let mut state = self.state.lock();
        let deletion_count = random.next_below(3);
        for _ in 0..deletion_count {
            publish(None);
            state.expected[key] = None;
        }
        if deletion_count == 0 || key < LIVE_KEYS || random.next_below(2) == 0 {
            state.row_count += 1;
            let at = now_millis - random.next_below(20_000);
            let number = state.row_count;
            publish(Some(format!(r#"{{"id": {key}, "at": {at}, "number": {number}}}"#)));
            state.expected[key] = state.expected[key].max(Some((at, number)));
        }
    }

    /// Reads the live keys in all regions until the load ends. A key that one lookup has returned must be in
    /// each response that claims to include that moment.
    pub async fn run_reader(self: Arc<Self>, workload: Arc<ConflictWorkload>) -> Result<()> {
        let mut gateways = RegionGateways::connect(&workload)?;
        let keys: Vec<_> = (0..LIVE_KEYS as i64).collect();
        for region in (0..REGIONS.len()).cycle().take_while(|_| !workload.is_load_over()) {
            let sent_at = shared_history::wall_micros();
            if let Ok(response) = gateways.look_up(region, &[feature()], &keys, &[]).await {
                let claim = response.staleness.iter().find(|claim| claim.origin == REGIONS[0]);
                let complete_until = claim.and_then(|claim| sent_at.checked_sub(claim.micros?));
                let mut state = self.state.lock();
                for (key, values) in decode_values(&response).into_iter().flatten().enumerate() {
                    let must_exist =
                        state.first_seen[key].is_some_and(|at| Some(at) < complete_until);
                    state.coverage.live_reads += usize::from(must_exist);
                    if values[0].is_some() {
                        state.first_seen[key].get_or_insert_with(shared_history::wall_micros);
                    } else if must_exist {
                        workload.report_violation(format!(
                            "region {}: live key {key} of the changelog was not found at {sent_at}",
                            REGIONS[region]
                        ));
                    }
                }
            }
            workload.pause(PAUSE / 2).await;
        }
        Ok(())
    }

    /// Reads all keys in all regions. Fails with the first one that is not as the topic says.
    pub async fn verify(&self, workload: &ConflictWorkload) -> Result<()> {
        let mut gateways = RegionGateways::connect(workload)?;
        let expected = self.state.lock().expected.map(|row| row.map(|(_, number)| number));
        for (region, name) in REGIONS.iter().enumerate() {
            let rows = gateways
                .read_with_retries(region, &[feature()], &(0..KEYS as i64).collect::<Vec<_>>())
                .await?;
            let found: Vec<_> = rows.iter().map(|values| values[0]).collect();
            anyhow::ensure!(
                found == expected,
                "region {name} has the rows {found:?} of the changelog instead of {expected:?}"
            );
        }
        Ok(())
    }
}

fn feature() -> String {
    "changelog:number".to_owned()
}

/// Returns whether the region accepted the request. Faults may prevent that.
pub async fn request_replay(
    source: &str,
    region: usize,
    from_micros: u64,
    random: &mut Random,
) -> Result<bool> {
    let hosts: Vec<_> = hosts_in_region(region).collect();
    let host = hosts[random.next_below(hosts.len() as u64) as usize];
    let mut admin =
        AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(host))?);
    let request = OperateSourceRequest {
        source: source.to_owned(),
        operation: "replay".to_owned(),
        from_us: from_micros.cast_signed(),
        ..OperateSourceRequest::default()
    };
    Ok(matches!(timeout(REPLAY_TIMEOUT, admin.operate_source(request)).await, Ok(Ok(_))))
}
