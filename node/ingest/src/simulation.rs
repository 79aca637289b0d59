//! Readers in a simulated region: nodes freeze and wake up, primaries change, messages and responses
//! are late or lost. Only the network, consensus and the logs of shards are simulated (`region`).

#![allow(
    clippy::disallowed_methods,
    reason = "its timers use the runtime's clock, which tests and the simulator control"
)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

pub mod region;
mod topic_changes;
mod truncations;

use super::{FactRecorder, IngestService, ReaderEnvironment, SourceConnector, SourceProgressTable};
use crate::topic::{MemoryTopics, SourceTopicError, TopicRecord};
use anyhow::bail;
use datapath::{
    admission::{AdmissionController, RejectionMetrics},
    error::ApiError,
    lookup::event_fields::{FieldFiller, UnfilledEvents},
    write::writer::RowChange,
};
use kafka::{BrokerConfig, settings::KafkaSettings};
use proto::{
    environment::{Clock, ClockReading},
    id::{FeatureId, NodeId, ProcessRunId, RegionId, RowSetId, SourceId, SourcePartition},
    key::EntityKey,
    row::CellValue,
};
use region::{InjectedError, NODES, SimulatedProposer, SimulatedRegion, SimulatedWriter};
use registry::{
    Catalog, RegistryCommand, RegistryRequest, region::KafkaConfig, source::positions::TopicFact,
    testing::catalog_with,
};
use replication::PrimaryId;
use runtime::{BlockingExecutor, workers::Workers};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};

const PARTITIONS: u32 = 2;
const KEYS: u64 = 4;
const RECORDS: u64 = 300;
/// Small batches, so that a reader may be replaced between two records of one key.
const BATCH_RECORDS: usize = 3;
/// How often the region changes.
const FAULTS: u32 = 15;
/// The time for which messages may still be under way after everything was written.
const LAST_MESSAGES: Duration = Duration::from_secs(20);

/// All records have the same event time. The first view is ordered by it, the second one by write time.
const DEFINITIONS: &str = "
project: shop
entities:
  - { name: customer, keys: [{ name: id, type: int64 }] }
sources:
  - { name: activity, topic: activity }
views:
  - name: facts
    entity: customer
    from: { source: activity, event_time: { field: at, unit: ms }, features: { last: n, total: n } }
    features: [{ name: last, type: int64 }, { name: total, type: int64, combine: sum }]
  - name: log
    entity: customer
    order_by: write_time
    from: { source: activity, features: { last: n } }
    features: [{ name: last, type: int64 }]
";

/// The topics are in memory, and need no brokers.
struct NoKafka;

impl KafkaSettings for NoKafka {
    fn read_credential_files(&self) -> Vec<Option<Vec<u8>>> {
        Vec::new()
    }

    fn region_brokers(&self, _: &str, _: &KafkaConfig) -> anyhow::Result<BrokerConfig> {
        bail!("no brokers")
    }

    fn source_brokers(
        &self,
        _: Option<&str>,
        _: Option<&KafkaConfig>,
    ) -> anyhow::Result<BrokerConfig> {
        bail!("no brokers")
    }

    fn schema_registry(&self, _: &str) -> anyhow::Result<(String, reqwest::Client)> {
        bail!("no schema registry")
    }
}

/// Follows the paused time of the runtime.
struct PausedClock(tokio::time::Instant);

impl Clock for PausedClock {
    fn now(&self) -> ClockReading {
        let elapsed = self.0.elapsed();
        ClockReading::new(
            Duration::from_secs(100) + elapsed,
            1_795_000_000_000_000 + elapsed.as_micros() as u64,
        )
    }
}

/// The registry, whose changes reach all nodes at once.
#[async_trait::async_trait]
impl FactRecorder for watch::Sender<Arc<Catalog>> {
    async fn record(
        &self,
        source: SourceId,
        topic_id: String,
        fact: TopicFact,
    ) -> Result<(), ApiError> {
        self.send_modify(|catalog| {
            let mut registry = catalog.registry().clone();
            let request = RegistryRequest::RecordTopicFact { source, topic_id, fact };
            let author = String::new();
            registry.apply(RegistryCommand {
                author,
                at_millis: 0,
                idempotency_key: None,
                request,
            });
            *catalog = Arc::new(Catalog::from_registry(&registry, catalog));
        });
        Ok(())
    }
}

/// Starts the readers of one node, and returns their progress.
fn start_node(
    region: &Arc<SimulatedRegion>,
    node: usize,
    catalogs: &watch::Sender<Arc<Catalog>>,
    topics: &MemoryTopics,
    workers: &Workers,
) -> SourceProgressTable {
    let clock: Arc<dyn Clock> = Arc::new(PausedClock(tokio::time::Instant::now()));
    let environment = ReaderEnvironment {
        injected_bug: Default::default(),
        traffic: Arc::default(),
        violations: Arc::default(),
        writer: Arc::new(SimulatedWriter { region: Arc::clone(region), node }),
        filler: Arc::new(WithoutLookups),
        admission: AdmissionController::new(Arc::clone(&clock), RejectionMetrics::default()),
        catalogs: catalogs.subscribe(),
        clock,
        entropy: Arc::clone(region) as _,
        executor: BlockingExecutor::Inline,
        in_flight_kib: Semaphore::new(1_000),
    };
    let service = IngestService {
        region: RegionId(1),
        own_id: PrimaryId { node: NodeId(node as u64), process_run: ProcessRunId(1) },
        placements: region.placements(node),
        proposer: Arc::new(SimulatedProposer { region: Arc::clone(region), node }),
        facts: Arc::new(catalogs.clone()),
        connector: SourceConnector {
            region: RegionId(1),
            settings: Arc::new(NoKafka),
            topics: Arc::new(topics.clone()),
            catalogs: catalogs.subscribe(),
            clock: Arc::clone(&environment.clock),
            dead_letter_retention: kafka::retention::TopicRetention::from_millis(0),
        },
        environment: Arc::new(environment),
        table: SourceProgressTable::default(),
    };
    let service = Arc::new(service);
    service.start(workers);
    service.table.clone()
}

fn new_record(key: u64, number: u64) -> TopicRecord {
    let value = format!("{{\"id\": {key}, \"at\": 1795000000000, \"n\": {number}}}");
    TopicRecord { value: Some(value.into()), ..TopicRecord::default() }
}

/// Publishes records, and returns the last one of each key.
async fn publish_records(region: &SimulatedRegion, topics: &MemoryTopics) -> BTreeMap<u64, u64> {
    let mut last_records = BTreeMap::new();
    for number in 1..=RECORDS {
        sleep(Duration::from_millis(region.random_below(200))).await;
        let key = region.random_below(KEYS);
        let record = new_record(key, number);
        let partition = SourcePartition(key as u32 % PARTITIONS);
        topics.publish("activity", partition, record).unwrap();
        last_records.insert(key, number);
    }
    last_records
}

/// Checks that the last row of each key in the log of its shard is that of the key's last record.
fn check_last_rows(
    region: &SimulatedRegion,
    catalog: &Catalog,
    last_records: &BTreeMap<u64, u64>,
) -> Result<(), String> {
    let value = |view: RowSetId, key: u64| {
        let mut entity_key = EntityKey::new();
        entity_key.push_number(key as i64).unwrap();
        match region.last_change(view, &entity_key)? {
            RowChange::Set(cells) => Some(cells),
            other => panic!("a record caused {other:?}"),
        }
    };
    for view in catalog.views().filter(|view| !view.is_erasure_list()) {
        for (key, number) in last_records {
            let cells = value(view.row_set, *key).ok_or("a key was not written")?;
            let cells: Vec<_> = cells.to_values().collect();
            let expected = CellValue::Value(number.to_le_bytes().to_vec().into());
            if cells.iter().any(|(_, cell)| *cell != expected) || cells[0].0 != FeatureId(0) {
                let label = view.definition.label();
                return Err(format!("{label}, key {key}: {cells:?} instead of {number}"));
            }
        }
    }
    Ok(())
}

/// Runs a region with random faults. Fails if an older record of a key has the last word.
fn simulate(seed: u64, error: Option<InjectedError>) -> Result<(), String> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let topics = MemoryTopics::with_batches_of(BATCH_RECORDS);
        topics.create("activity", PARTITIONS);
        let catalogs = watch::Sender::new(Arc::new(catalog_with(&["eu"], DEFINITIONS)));
        let catalog = Arc::clone(&catalogs.borrow());
        let source = *catalog.registry().sources.keys().next().unwrap();
        let region = SimulatedRegion::start(seed, error);
        let workers = Workers::default();
        for node in 0..NODES {
            start_node(&region, node, &catalogs, &topics, &workers);
        }
        let (last_records, ()) =
            tokio::join!(publish_records(&region, &topics), region.cause_faults(FAULTS));
        let all_written = async {
            while region.written_records(source) < RECORDS {
                sleep(Duration::from_secs(1)).await;
            }
        };
        timeout(Duration::from_secs(300), all_written)
            .await
            .map_err(|_| "not all records were written")?;
        sleep(LAST_MESSAGES).await;
        check_last_rows(&region, &catalog, &last_records)
    })
}

#[test]
fn last_record_of_a_key_wins_whatever_fails() {
    for seed in 0..60 {
        if let Err(violation) = simulate(seed, None) {
            panic!("seed {seed}: {violation}");
        }
    }
}

/// Each rule is necessary: without it, the simulation finds an older record that wins.
#[test]
fn simulation_finds_an_error_without_each_rule() {
    for error in InjectedError::ALL {
        let finds_error = |seed| simulate(seed, Some(error)).is_err();
        assert!((0..500).any(finds_error), "{error:?} was not found");
    }
}

/// A region without faults, in which the first node reads a topic of one partition.
struct QuietRegion {
    region: Arc<SimulatedRegion>,
    topics: MemoryTopics,
    catalogs: watch::Sender<Arc<Catalog>>,
    table: SourceProgressTable,
    _workers: Workers,
}

impl QuietRegion {
    fn start() -> Self {
        let topics = MemoryTopics::default();
        topics.create("activity", 1);
        Self::start_with(topics, catalog_with(&["eu"], DEFINITIONS))
    }

    fn start_with(topics: MemoryTopics, catalog: Catalog) -> Self {
        let catalogs = watch::Sender::new(Arc::new(catalog));
        let region = SimulatedRegion::start(0, None);
        let workers = Workers::default();
        Self {
            table: start_node(&region, 0, &catalogs, &topics, &workers),
            region,
            topics,
            catalogs,
            _workers: workers,
        }
    }

    /// Publishes a record, and gives the reader ample time.
    async fn publish(&self, record: TopicRecord) {
        let published = self.topics.publish("activity", SourcePartition(0), record);
        published.unwrap();
        sleep(LAST_MESSAGES).await;
    }

    /// Checks that the rows of key 1 are those of this record.
    #[track_caller]
    fn assert_last_record(&self, number: u64) {
        check_last_rows(&self.region, &self.catalogs.borrow(), &[(1, number)].into()).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn partition_waits_until_its_dead_letter_is_sent() {
    let quiet = QuietRegion::start();
    quiet.publish(new_record(1, 1)).await;
    let (source, progress) = quiet.table.sources().remove(0);
    let error = SourceTopicError("the topic is not writable".to_owned());
    quiet.topics.set_dead_letter_error("activity", Some(error));
    let names_a_schema =
        TopicRecord { value: Some(b"\0\0\0\0\x09\x02"[..].into()), ..TopicRecord::default() };
    quiet.publish(names_a_schema).await;
    quiet.publish(new_record(1, 2)).await;
    quiet.assert_last_record(1);
    assert_eq!(quiet.region.written_records(source), 1);
    let report = progress.report(0);
    let problem = &report.problems[0];
    assert_eq!((problem.offset, &*problem.message), (1, "the topic is not writable"));
    assert_eq!(report.refusals, []);

    quiet.topics.set_dead_letter_error("activity", None);
    sleep(LAST_MESSAGES).await;
    quiet.assert_last_record(2);
    assert_eq!(quiet.region.written_records(source), 3);
    let [letter] = quiet.topics.dead_letters("activity").try_into().unwrap();
    let message = "the record names a schema, and the source has no schema registry; add registry: NAME to the source";
    assert_eq!((letter.record.offset, &*letter.error.message), (1, message));
    let report = progress.report(0);
    assert_eq!(report.problems, []);
    let refused = &report.refusals.last().unwrap().record;
    assert_eq!((refused.offset, &*refused.message), (1, message));
}

#[tokio::test(start_paused = true)]
async fn removed_source_is_no_longer_read() {
    let quiet = QuietRegion::start();
    quiet.publish(new_record(1, 1)).await;
    quiet.assert_last_record(1);
    let is_kept = |line: &&str| !line.contains("source") && !line.contains("topic");
    let lines: Vec<&str> = DEFINITIONS.lines().filter(is_kept).collect();
    let catalog = catalog_with(&["eu"], &lines.join("\n"));
    quiet.catalogs.send_replace(Arc::new(catalog));
    sleep(Duration::from_secs(1)).await;
    quiet.publish(new_record(1, 2)).await;
    quiet.assert_last_record(1);
    assert!(quiet.table.sources().is_empty());
}

struct WithoutLookups;

#[async_trait::async_trait]
impl FieldFiller for WithoutLookups {
    async fn fill(&self, _: UnfilledEvents<'_>) -> Result<(), ApiError> {
        unreachable!("no simulated stream has a lookup field")
    }
}
