//! Readers in a simulated region: nodes freeze and wake up, primaries change, messages and responses
//! are late or lost. Only the network, consensus and the logs of shards are simulated (`region`).

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod region;

use super::{IngestService, ReaderEnvironment, SourceConnector, SourceProgressTable};
use crate::{
    endpoints::gateway_runtime::NodeGatewayClock,
    shard::tests::{catalog_with, node::TestClock},
    start::running_node::BackgroundTasks,
};
use gateway::{
    admission::{AdmissionController, RejectionMetrics},
    write::writer::RowChange,
};
use proto::{
    id::{FeatureId, NodeId, ProcessRunId, RegionId, SourcePartition, ViewId},
    key::EntityKey,
    row::CellValue,
};
use raft::{group::BlockingExecutor, registry::Catalog};
use region::{InjectedError, NODES, SimulatedProposer, SimulatedRegion, SimulatedWriter};
use replication::PrimaryId;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, watch},
    time::{sleep, timeout},
};
use transport::components::Clock;
use transport::source_topic::{MemoryTopics, TopicRecord};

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

const NODE_SETTINGS: &str = "[node]\nname = \"n\"\nregion = \"eu\"\ndata_dir = \"unused\"";

/// Starts the readers of one node.
fn start_node(
    region: &Arc<SimulatedRegion>,
    node: usize,
    catalogs: &watch::Receiver<Arc<Catalog>>,
    topics: &MemoryTopics,
    background: &mut BackgroundTasks,
) {
    let clock: Arc<dyn Clock> = Arc::new(TestClock::new());
    let gateway_clock = Arc::new(NodeGatewayClock(Arc::clone(&clock)));
    let environment = ReaderEnvironment {
        writer: Arc::new(SimulatedWriter {
            region: Arc::clone(region),
            node,
        }),
        admission: AdmissionController::new(gateway_clock, RejectionMetrics::default()),
        catalogs: catalogs.clone(),
        clock,
        entropy: Arc::clone(region) as _,
        executor: BlockingExecutor::Inline,
        in_flight_kib: Semaphore::new(1_000),
    };
    let service = IngestService {
        region: RegionId(1),
        own_id: PrimaryId {
            node: NodeId(node as u64),
            process_run: ProcessRunId(1),
        },
        placements: region.placements(node),
        proposer: Arc::new(SimulatedProposer {
            region: Arc::clone(region),
            node,
        }),
        connector: SourceConnector {
            region: RegionId(1),
            settings: Arc::new(toml::from_str(NODE_SETTINGS).unwrap()),
            topics: Arc::new(topics.clone()),
            catalogs: catalogs.clone(),
            clock: Arc::clone(&environment.clock),
        },
        environment: Arc::new(environment),
        table: SourceProgressTable::default(),
    };
    Arc::new(service).start(background);
}

/// Publishes records, and returns the last one of each key.
async fn publish_records(region: &SimulatedRegion, topics: &MemoryTopics) -> BTreeMap<u64, u64> {
    let mut last_records = BTreeMap::new();
    for number in 1..=RECORDS {
        sleep(Duration::from_millis(region.random_below(200))).await;
        let key = region.random_below(KEYS);
        let value = format!("{{\"id\": {key}, \"at\": 1795000000000, \"n\": {number}}}");
        let record = TopicRecord {
            value: Some(value.into()),
            ..TopicRecord::default()
        };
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
    let value = |view: ViewId, key: u64| {
        let mut entity_key = EntityKey::new();
        entity_key.push_number(key as i64).unwrap();
        match region.last_change(view, &entity_key)? {
            RowChange::Set(cells) => Some(cells),
            other => panic!("a record caused {other:?}"),
        }
    };
    for view in catalog.views() {
        for (key, number) in last_records {
            let cells = value(view.view.id, *key).ok_or("a key was not written")?;
            let cells: Vec<_> = cells.to_values().collect();
            let expected = CellValue::Value(number.to_le_bytes().to_vec().into());
            if cells.iter().any(|(_, cell)| *cell != expected) || cells[0].0 != FeatureId(0) {
                let label = view.view.label();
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
        let (_sender, catalogs) = watch::channel(Arc::new(catalog_with(&["eu"], DEFINITIONS)));
        let catalog = Arc::clone(&catalogs.borrow());
        let source = *catalog.registry().sources.keys().next().unwrap();
        let region = SimulatedRegion::start(seed, error);
        let mut background = BackgroundTasks::default();
        for node in 0..NODES {
            start_node(&region, node, &catalogs, &topics, &mut background);
        }
        let (last_records, ()) = tokio::join!(
            publish_records(&region, &topics),
            region.cause_faults(FAULTS)
        );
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
