//! A region with three nodes and the logs of its shards.

use super::super::PlacementProposer;
use async_trait::async_trait;
use bytes::Bytes;
use datapath::write::writer::{RowChange, ShardWriter, WriteBatch, WriteBatchOutcome, WriteRow};
use parking_lot::Mutex;
use proto::{
    environment::Entropy,
    id::{
        NodeId, ProcessRunId, RegionId, ReplicaId, RowSetId, ShardId, SourceId, SourcePartition,
        StoreId,
    },
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    request::{RequestId, RequestPartNumber},
};
use raft::{
    group::ProposeError,
    placement::{
        Placement, PlacementCommand, RegisteredNode, ShardChange, ShardConfig,
        state::{NodeAddresses, PlacementPolicy},
    },
};
use replication::{
    FencingToken,
    write::{Copies, WriteOutcome},
};
use shards::shard::RegionFences;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub const NODES: usize = 3;
/// The number of shards that have rows.
const SHARDS: u16 = 4;
const PROCESS_RUN: ProcessRunId = ProcessRunId(1);
/// After this time, a writer no longer waits for a response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A rule that the region does not observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedError {
    /// Shards accept the rows of a reader that was replaced.
    UncheckedWrites,
    /// The region stores the checkpoints of a reader that was replaced.
    UncheckedCheckpoints,
    /// Shards write a repeated request again.
    RepeatedWrites,
}

impl InjectedError {
    pub const ALL: [Self; 3] =
        [Self::UncheckedWrites, Self::UncheckedCheckpoints, Self::RepeatedWrites];
}

pub struct SimulatedRegion {
    seed: u64,
    random_numbers: AtomicU64,
    error: Option<InjectedError>,
    state: Mutex<RegionState>,
    nodes: Vec<SimulatedNode>,
}

/// What the region has agreed on.
struct RegionState {
    placement: Placement,
    logs: BTreeMap<ShardId, Vec<LoggedPart>>,
}

struct LoggedPart {
    request: RequestId,
    number: RequestPartNumber,
    rows: Vec<WriteRow>,
}

struct SimulatedNode {
    /// The placement that the node has applied.
    placement: watch::Sender<Arc<Placement>>,
    frozen_until: Mutex<Instant>,
}

fn replica(node: usize) -> ReplicaId {
    ReplicaId { node: NodeId(node as u64), store: StoreId(node as u64), process_run: None }
}

/// A region in which node 0 is the primary of every shard.
pub fn new_placement() -> Placement {
    let mut placement = Placement::default();
    let policy = PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards: SHARDS,
        copies: NODES as u8,
        min_in_sync: 1,
        identified_by_process_run: false,
    };
    let register = |node| {
        PlacementCommand::Register(RegisteredNode {
            node: NodeId(node as u64),
            name: format!("n{node}"),
            process_run: PROCESS_RUN,
            store: Some(StoreId(node as u64)),
            zone: format!("z{node}"),
            reference_store: None,
            can_vote: true,
            is_gateway: true,
            addresses: NodeAddresses::default(),
            draining: false,
            fewer_copies: false,
        })
    };
    let create = |shard| PlacementCommand::Change {
        shard: ShardId(shard),
        expected: None,
        change: ShardChange::Create {
            primary: replica(0),
            process_run: PROCESS_RUN,
            members: (0..NODES).map(replica).collect(),
        },
    };
    placement.apply(PlacementCommand::SetPolicy(policy));
    for command in (0..NODES).map(register).chain((0..SHARDS).map(create)) {
        placement.apply(command);
    }
    placement
}

impl SimulatedRegion {
    /// Creates the region, whose nodes apply new placements from now on.
    pub fn start(seed: u64, error: Option<InjectedError>) -> Arc<Self> {
        let placement = new_placement();
        let new_node = |_| SimulatedNode {
            placement: watch::Sender::new(Arc::new(placement.clone())),
            frozen_until: Mutex::new(Instant::now()),
        };
        let region = Arc::new(Self {
            seed,
            random_numbers: AtomicU64::new(0),
            error,
            nodes: (0..NODES).map(new_node).collect(),
            state: Mutex::new(RegionState { placement, logs: BTreeMap::new() }),
        });
        for node in 0..NODES {
            tokio::spawn(Arc::clone(&region).apply_placements(node));
        }
        region
    }

    pub fn random_below(&self, limit: u64) -> u64 {
        self.id() % limit
    }

    pub fn placements(&self, node: usize) -> watch::Receiver<Arc<Placement>> {
        self.nodes[node].placement.subscribe()
    }

    /// The number of records before the checkpoints of a source.
    pub fn written_records(&self, source: SourceId) -> u64 {
        let state = self.state.lock();
        let source = state.placement.sources.get(&source);
        source.map_or(0, |source| {
            source.checkpoints.values().map(|checkpoint| checkpoint.next_offset).sum()
        })
    }

    /// All rows that were written to a view, in the order of each shard's log.
    pub fn rows_of(&self, view: RowSetId) -> Vec<WriteRow> {
        let state = self.state.lock();
        let rows = state.logs.values().flatten().flat_map(|part| &part.rows);
        rows.filter(|row| row.row_set == view).cloned().collect()
    }

    /// The positions of the rows that the primaries were asked to check as new upserts.
    pub fn new_upserts(&self) -> Vec<u64> {
        let state = self.state.lock();
        let rows = state.logs.values().flatten().flat_map(|part| &part.rows);
        let writes = rows.filter_map(|row| row.content.as_row());
        writes
            .filter(|write| write.is_new_upsert)
            .map(|write| write.position.unwrap().offset)
            .collect()
    }

    /// The last change of a row in the log of its shard.
    pub fn last_change(&self, view: RowSetId, key: &EntityKey) -> Option<RowChange> {
        let state = self.state.lock();
        state
            .logs
            .values()
            .flatten()
            .flat_map(|part| &part.rows)
            .filter(|row| row.row_set == view && row.key == *key)
            .last()
            .and_then(|row| row.content.change().cloned())
    }

    /// Freezes nodes, and makes others the primaries of their shards.
    pub async fn cause_faults(&self, count: u32) {
        for _ in 0..count {
            self.pause(3_000).await;
            let node = self.random_below(NODES as u64) as usize;
            if self.random_below(2) == 0 {
                let span = Duration::from_millis(self.random_below(8_000));
                *self.nodes[node].frozen_until.lock() = Instant::now() + span;
                self.pause(1_000).await;
            }
            self.replace_primary(node);
        }
    }

    /// Makes other nodes the primaries of a node's shards.
    fn replace_primary(&self, node: usize) {
        let mut state = self.state.lock();
        for shard in (0..SHARDS).map(ShardId) {
            let config = Arc::clone(&state.placement.shards[&shard]);
            let successor = (node + 1 + self.random_below(NODES as u64 - 1) as usize) % NODES;
            if config.primary == replica(node) {
                state.placement.apply(PlacementCommand::Change {
                    shard,
                    expected: Some((config.incarnation, config.epoch)),
                    change: ShardChange::Promote {
                        new_primary: replica(successor),
                        process_run: PROCESS_RUN,
                        removed: BTreeSet::new(),
                    },
                });
            }
        }
    }

    /// Gives the first partition of a source another reader.
    pub fn replace_reader(&self, source: SourceId) {
        let state = self.state.lock();
        let (_, config) = state.placement.reader_of_source(source, SourcePartition(0)).unwrap();
        let node = config.primary.node.0 as usize;
        drop(state);
        self.replace_primary(node);
    }

    async fn apply_placements(self: Arc<Self>, node: usize) {
        loop {
            self.pause(300).await;
            self.wait_until_awake(node).await;
            let newest = self.state.lock().placement.clone();
            self.nodes[node].placement.send_if_modified(|present| {
                let is_newer = newest.revision > present.revision;
                *present = Arc::new(newest);
                is_newer
            });
        }
    }

    /// Waits for a random time below `max_millis`.
    async fn pause(&self, max_millis: u64) {
        sleep(Duration::from_millis(self.random_below(max_millis))).await;
    }

    async fn wait_until_awake(&self, node: usize) {
        loop {
            let until = *self.nodes[node].frozen_until.lock();
            if until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
    }

    /// Waits until a message has reached a node. Some take long.
    async fn deliver(&self, node: usize) {
        let is_slow = self.random_below(20) == 0;
        self.pause(if is_slow { 3_000 } else { 20 }).await;
        self.wait_until_awake(node).await;
    }

    /// Handles a part of a write at the node that the sender takes for the shard's primary.
    fn write(&self, sent_to: &ShardConfig, batch: &WriteBatch, part: usize) -> WriteOutcome {
        let part = &batch.parts[part];
        let mut state = self.state.lock();
        let node = sent_to.primary.node.0 as usize;
        let placement = Arc::clone(&self.nodes[node].placement.borrow());
        if placement.shards[&part.shard].epoch != sent_to.epoch {
            let error = RequestError::new(ErrorReason::NotReady, "the epoch has changed");
            return refused(error, Some(Duration::from_millis(50)));
        }
        let log = state.logs.entry(part.shard).or_default();
        let is_repeat =
            log.iter().any(|logged| (logged.request, logged.number) == (batch.id, part.number));
        if is_repeat && self.error != Some(InjectedError::RepeatedWrites) {
            return written();
        }
        let fence = |config: &ShardConfig| FencingToken {
            incarnation: config.incarnation,
            epoch: config.epoch,
        };
        let mut fences = RegionFences::default();
        fences.update(placement.shards.iter().map(|(shard, config)| (*shard, fence(config))));
        if self.error != Some(InjectedError::UncheckedWrites)
            && let Err(refusal) = fences.check_reader(batch.kind.reader().unwrap())
        {
            return refused(refusal.error, refusal.retry_after);
        }
        // Replicas that know a newer epoch acknowledge nothing of this one.
        let epoch = |node: &SimulatedNode| node.placement.borrow().shards[&part.shard].epoch;
        if self.nodes.iter().any(|node| epoch(node) > sent_to.epoch) {
            return WriteOutcome::Unknown;
        }
        log.push(LoggedPart { request: batch.id, number: part.number, rows: part.rows.clone() });
        written()
    }

    pub fn apply(&self, mut command: PlacementCommand) {
        let mut state = self.state.lock();
        if self.error == Some(InjectedError::UncheckedCheckpoints)
            && let PlacementCommand::SaveCheckpoints { checkpoints } = &mut command
        {
            for update in checkpoints {
                let reader = state.placement.reader_of_source(update.source, update.partition);
                let (_, config) = reader.unwrap();
                update.fence = (config.incarnation, config.epoch);
            }
        }
        state.placement.apply(command);
    }
}

impl Entropy for SimulatedRegion {
    fn bits(&self) -> u128 {
        let next = || {
            let number = self.random_numbers.fetch_add(1, Ordering::Relaxed);
            u128::from(xxh3_64_with_seed(&number.to_le_bytes(), self.seed))
        };
        next() << 64 | next()
    }
}

const fn refused(error: RequestError, retry_after: Option<Duration>) -> WriteOutcome {
    WriteOutcome::Refused { error, retry_after }
}

fn written() -> WriteOutcome {
    WriteOutcome::Written { receipt: Default::default(), copies: Copies::in_own_region(1) }
}

/// Sends the writes of one node.
pub struct SimulatedWriter {
    pub region: Arc<SimulatedRegion>,
    pub node: usize,
}

impl SimulatedWriter {
    /// Sends a part. It may arrive after the writer has given up.
    async fn write_part(&self, batch: &Arc<WriteBatch>, part: usize) -> WriteOutcome {
        let region = Arc::clone(&self.region);
        let node = self.node;
        let batch = Arc::clone(batch);
        let call = tokio::spawn(async move {
            region.wait_until_awake(node).await;
            let placement = Arc::clone(&region.nodes[node].placement.borrow());
            let target = &placement.shards[&batch.parts[part].shard];
            region.deliver(target.primary.node.0 as usize).await;
            let outcome = region.write(target, &batch, part);
            region.deliver(node).await;
            outcome
        });
        match timeout(WRITE_TIMEOUT, call).await {
            Ok(outcome) => outcome.unwrap(),
            Err(_) => WriteOutcome::Unknown,
        }
    }
}

#[async_trait]
impl ShardWriter for SimulatedWriter {
    async fn write(&self, batch: Arc<WriteBatch>) -> WriteBatchOutcome {
        let mut parts: Vec<WriteOutcome> = Vec::new();
        // The parts of a shard after one that was not written are not sent, as by the real router.
        let mut failures: BTreeMap<ShardId, WriteOutcome> = BTreeMap::new();
        for (index, part) in batch.parts.iter().enumerate() {
            let outcome = match failures.get(&part.shard) {
                Some(failure) => failure.clone(),
                None => self.write_part(&batch, index).await,
            };
            if !matches!(outcome, WriteOutcome::Written { .. }) {
                failures.insert(part.shard, outcome.clone());
            }
            parts.push(outcome);
        }
        WriteBatchOutcome {
            parts,
            regions: Vec::new(),
            confirmed: Vec::new(),
            token: Bytes::new(),
            slowest: None,
        }
    }
}

/// Proposes changes of the placement for one node.
pub struct SimulatedProposer {
    pub region: Arc<SimulatedRegion>,
    pub node: usize,
}

#[async_trait]
impl PlacementProposer for SimulatedProposer {
    async fn propose(&self, command: &PlacementCommand) -> Result<(), ProposeError> {
        let region = Arc::clone(&self.region);
        let node = self.node;
        let command = command.clone();
        let call = tokio::spawn(async move {
            region.deliver(node).await;
            region.apply(command);
            region.deliver(node).await;
        });
        match timeout(WRITE_TIMEOUT, call).await {
            Ok(outcome) => outcome.map_err(|error| ProposeError::Stopped(error.to_string())),
            Err(_) => Err(ProposeError::OutcomeUnknown),
        }
    }
}
