//! The load of a run: several kinds of clients that record one history and one list of lookups.
//!
//! | client | task |
//! |---|---|
//! | `mixed` | partial updates, deletions and lookups, with and without tokens, through all gateways |
//! | `shard_writer` | writes one row of each shard again and again, to measure the write gap |
//! | `persistent_writer` | writes through one gateway and waits for it, even while it is frozen |
//! | [`bulk_rows`] | looks up rows that were loaded before, and compares them with the known values |

pub mod bulk_rows;
mod load_context;
mod mixed;
mod shard_writer;

pub use load_context::LoadContext;

use crate::{
    availability_checker::{LookupRecord, WriteGap, longest_gap},
    clients::LoadClients,
    clock::RunClock,
    cluster::Cluster,
};
use anyhow::{Context as _, Result, anyhow};
use parking_lot::Mutex;
use proto::{
    id::{ClusterId, EntityId, ViewId},
    time::EventTime,
};
use sim::{
    history::{
        FORMAT, History, HistoryEvent, HistoryHeader, HistoryLimits, HistoryTime, Recorder,
        RequestedCells,
    },
    workload::{WorkloadConfig, WorkloadGenerator, WorkloadOperation, WorkloadSchema},
};
use std::{future::Future, sync::Arc, time::Duration};

/// The schema of the workload. Its ids exist only in the history and are never compared with those
/// of the cluster.
const WORKLOAD_SCHEMA: WorkloadSchema = WorkloadSchema {
    entity: EntityId(1),
    state: ViewId(1),
    notes: ViewId(2),
    ttl: Duration::from_mins(1),
    notes_max_late: None,
};
/// The maximum deviation of the wall clock from the monotonic clock during a run, in microseconds.
const CLOCK_ERROR_MICROS: u64 = 100_000;
/// Timeout of a read at the end of the run.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of rows in one read at the end of the run.
const ROWS_PER_READ: usize = 1_000;

/// The number of clients of each kind, and their workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadConfig {
    /// Seed of all random choices of the clients.
    pub seed: u64,
    /// Number of mixed clients for each gateway.
    pub mixed_clients_per_gateway: u64,
    /// Number of persistent writers for each gateway.
    pub persistent_writers_per_gateway: u64,
    /// Number of entity keys that mixed clients and persistent writers share.
    pub key_count: u64,
    /// Maximum pause of a mixed client between two calls.
    pub max_pause: Duration,
    /// Number of rows that are loaded before the faults.
    pub bulk_row_count: u64,
    /// Number of clients for each gateway that look up these rows.
    pub bulk_readers_per_gateway: u64,
}

impl LoadConfig {
    fn workload_config(&self) -> WorkloadConfig {
        WorkloadConfig { key_count: self.key_count, ..WorkloadConfig::default() }
    }
}

/// The running clients and their records.
pub struct ClientLoad {
    clients: LoadClients,
    context: Arc<LoadContext>,
    /// For each shard, the key of the row that its writer writes.
    shard_rows: Vec<u64>,
}

impl ClientLoad {
    /// Defines the views, loads the bulk rows, and finds a row in each shard. Does not start any
    /// client.
    pub fn prepare(config: LoadConfig, cluster: &Cluster, clock: RunClock) -> Result<Self> {
        cluster[0]
            .apply_definitions(&WORKLOAD_SCHEMA.definition())
            .context("define the views of the load")?;
        bulk_rows::load(cluster, config.bulk_row_count).context("load rows")?;
        let state = cluster.fetch_state()?;
        let id = state.cluster_id.parse::<ClusterId>();
        let id = id.with_context(|| format!("{:?} is no cluster id", state.cluster_id))?;
        let clients = LoadClients::new()?;
        let addresses = cluster.iter().map(|node| node.grpc_address().to_string());
        let running = cluster.running_nodes();
        let shared = Arc::new(LoadContext {
            config,
            recorder: Recorder::new(
                build_header(config.seed, id, &clock),
                HistoryLimits::default(),
            ),
            clock,
            cluster: id,
            addresses: addresses.collect(),
            gateway_count: running.count(),
            stop: clients.stop_signal(),
            lookups: Mutex::default(),
            write_acks: Mutex::default(),
        });
        let shards = cluster.shape().shard_count;
        let row_search = shard_writer::find_rows(&shared, shards);
        let shard_rows = clients.block_on(row_search).context("find a row in each shard")?;
        Ok(Self { clients, context: shared, shard_rows })
    }

    /// Starts all clients.
    pub fn start(&mut self) {
        let config = self.context.config;
        for gateway in 0..self.context.gateway_count() {
            for number in 0..config.mixed_clients_per_gateway {
                self.spawn(|shared| mixed::run(shared, gateway, number));
            }
            for number in 0..config.persistent_writers_per_gateway {
                self.spawn(|shared| write_persistently(shared, gateway, number));
            }
            for number in 0..config.bulk_readers_per_gateway {
                self.spawn(|shared| bulk_rows::run(shared, gateway, number));
            }
        }
        for (index, row) in self.shard_rows.clone().into_iter().enumerate() {
            self.spawn(|shared| shard_writer::run(shared, index, row));
        }
    }

    fn spawn<F: Future<Output = Result<()>> + Send + 'static>(
        &mut self,
        client: impl FnOnce(Arc<LoadContext>) -> F,
    ) {
        let client = client(Arc::clone(&self.context));
        self.clients.spawn(client);
    }

    /// Stops all clients after their current operation.
    pub fn stop(&mut self) -> Result<()> {
        self.clients.stop()
    }

    /// Reads every row that clients wrote through one gateway, and records the result for the
    /// checker.
    pub fn read_rows_back(&self, gateway: usize, replica: &str) -> Result<()> {
        let mut rows: Vec<RequestedCells> =
            WorkloadGenerator::all_rows(&WORKLOAD_SCHEMA, &self.context.config.workload_config());
        let shard_rows = self.shard_rows.iter();
        rows.extend(shard_rows.map(|row| WORKLOAD_SCHEMA.all_cells(shard_writer::VIEW, *row)));
        self.clients.block_on(async {
            let mut client = self.context.create_client(gateway, "the end")?;
            for chunk in rows.chunks(ROWS_PER_READ) {
                let read = client.read_final_state(chunk, replica, READ_TIMEOUT);
                read.await.map_err(|reason| anyhow!(reason))?;
            }
            Ok(())
        })
    }

    /// Reads every bulk row through one gateway, and returns the errors in them.
    pub fn check_bulk_rows(&self, gateway: usize) -> Result<Vec<String>> {
        self.clients.block_on(bulk_rows::check_all_rows(&self.context, gateway))
    }

    /// Adds a note for people to the history.
    pub fn add_note(&self, text: &str) -> Result<()> {
        let now = self.context.clock.now();
        let result = self.context.recorder.record_event(now, HistoryEvent::Note(text.to_owned()));
        Ok(result?)
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.context.recorder.snapshot()
    }

    /// All lookups so far.
    pub fn lookups(&self) -> Vec<LookupRecord> {
        self.context.lookups()
    }

    /// The latencies of the shard writers' writes that were acknowledged in this time range.
    pub fn write_latencies(&self, from: HistoryTime, to: HistoryTime) -> Vec<Duration> {
        self.context
            .write_acks()
            .into_iter()
            .filter(|ack| ack.acknowledged_at >= from && ack.acknowledged_at < to)
            .map(|ack| Duration::from_micros(ack.acknowledged_at.0.saturating_sub(ack.sent_at.0)))
            .collect()
    }

    /// The longest write gap of any shard that overlaps this time range.
    pub fn longest_gap(&self, from: HistoryTime, to: HistoryTime) -> WriteGap {
        longest_gap(&self.context.write_acks(), self.shard_rows.len(), from, to)
    }
}

fn build_header(seed: u64, cluster: ClusterId, clock: &RunClock) -> HistoryHeader {
    HistoryHeader {
        format: FORMAT,
        title: "a region of real processes".into(),
        seed,
        cluster,
        regions: 1,
        wall_at_start: clock.wall_at_start(),
        clock_error: CLOCK_ERROR_MICROS,
        views: WORKLOAD_SCHEMA.view_rules(),
    }
}

/// Longer than any node is frozen.
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(100);

/// Writes through one gateway until the load ends, and waits for it even while it is frozen. So a write
/// is already queued when a frozen primary resumes. The primary must not acknowledge this write if
/// another replica was promoted in the meantime.
async fn write_persistently(context: Arc<LoadContext>, gateway: usize, number: u64) -> Result<()> {
    let name = format!("patient {number}");
    let mut client = context.create_client(gateway, &name)?.with_call_timeout(CALL_TIMEOUT);
    let client_id =
        context.workload_client_number(gateway, context.config.mixed_clients_per_gateway + number);
    let workload_config = WorkloadConfig {
        write_percent: 100,
        max_rows_per_write: 1,
        ..context.config.workload_config()
    };
    let mut generator =
        WorkloadGenerator::new(WORKLOAD_SCHEMA, workload_config, context.config.seed, client_id);
    while !context.is_load_over() {
        let wall_micros = context.clock.wall_micros();
        if let WorkloadOperation::Write { request_id_seed: id, rows } =
            generator.next_operation(EventTime::saturating(wall_micros))
        {
            client.write(id, rows, wall_micros / 1_000).await?;
        }
        context.pause(PAUSE).await;
    }
    Ok(())
}
