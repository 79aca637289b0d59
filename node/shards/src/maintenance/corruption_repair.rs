//! Replaces corrupt rows with the copies of other replicas, row by row, so that the complete shard
//! need not be copied.
//!
//! Readers, writers, snapshots and compaction record the rows that they cannot read, and the
//! repairer works through that list. It requests each row by hash and log position, because a
//! record has the same bytes at the same position on all replicas of a region. The store compares
//! the received record with the row's hint, which was recorded when the row was written. A row that
//! no replica can provide stays on the list until the store
//! gives it up. Then the shard's replica copies the complete shard from another one.

mod handler;

pub use handler::RepairHandler;

use handler::RepairRequest;
use peer::Mesh;
use proto::{
    id::{NodeId, ShardId},
    limits::ROW_BYTES,
};
use runtime::{
    BlockingExecutor, wait_for_next_period,
    workers::{Workers, record_error},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};
use store::{CorruptRow, RepairCandidate, RepairError, Store};
use tokio::time::sleep;

/// How often the list is checked, and so how often rows are requested.
const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
/// How often a node without corrupt rows checks whether it has found some.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Rows per request. Together with [`REPAIR_INTERVAL`] this limits the load that repair puts on
/// other nodes.
const ROWS_PER_REQUEST: usize = 64;
/// How long another node may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a round that repaired nothing and whose remaining rows cannot be repaired now.
const PAUSE_WITHOUT_PROGRESS: Duration = Duration::from_secs(5);

/// Returns the other nodes in a shard's in-sync set, as far as this node knows.
pub type InSyncPeers = Arc<dyn Fn(ShardId) -> Vec<NodeId> + Send + Sync>;

/// Repairs the corrupt rows of a node's store.
#[derive(Clone)]
pub struct CorruptionRepairer {
    store: Arc<Store>,
    mesh: Arc<Mesh>,
    in_sync_peers: InSyncPeers,
    blocking: BlockingExecutor,
}

impl CorruptionRepairer {
    /// Repairs rows of `store` with copies from the in-sync peers.
    pub fn new(
        store: Arc<Store>,
        mesh: Arc<Mesh>,
        in_sync_peers: InSyncPeers,
        executor: BlockingExecutor,
    ) -> Self {
        Self { store, mesh, in_sync_peers, blocking: executor }
    }

    /// Runs the repairs until the node stops.
    pub fn start(self, workers: &Workers) {
        workers.spawn("corruption-repair", self, Self::run);
    }

    /// Repairs corrupt rows for as long as the node runs.
    pub async fn run(self) {
        loop {
            if !self.store.has_corrupt_rows() {
                wait_for_next_period(IDLE_CHECK_INTERVAL).await;
                continue;
            }
            match self.repair_some().await {
                Ok(true) => sleep(REPAIR_INTERVAL).await,
                Ok(false) => sleep(PAUSE_WITHOUT_PROGRESS).await,
                Err(error) => {
                    record_error(&error);
                    tracing::error!(%error, "repair of corrupt rows failed and will be retried");
                    sleep(PAUSE_WITHOUT_PROGRESS).await;
                }
            }
        }
    }

    /// Repairs some rows. Returns whether an immediate next round can make progress.
    async fn repair_some(&self) -> io::Result<bool> {
        let store = Arc::clone(&self.store);
        let candidates =
            self.blocking.run(move || store.repair_candidates(ROWS_PER_REQUEST)).await?;
        let mut by_shard: BTreeMap<ShardId, Vec<RepairCandidate>> = BTreeMap::new();
        for candidate in candidates {
            let shard = candidate.row.shard;
            by_shard.entry(shard).or_default().push(candidate);
        }
        let mut can_progress = false;
        for (shard, candidates) in by_shard {
            can_progress |= self.repair_shard(shard, candidates).await?
                || !self.store.unrepairable_shards().contains(&shard);
        }
        Ok(can_progress)
    }

    /// Requests the rows of a shard from one in-sync peer after the other, until all are repaired.
    /// Returns whether any row was repaired.
    async fn repair_shard(
        &self,
        shard: ShardId,
        mut candidates: Vec<RepairCandidate>,
    ) -> io::Result<bool> {
        let peers = (self.in_sync_peers)(shard);
        if peers.is_empty() {
            candidates.iter().for_each(|candidate| self.store.abandon_repair(candidate.row));
            return Ok(false);
        }
        let requested = candidates.len();
        for peer in peers {
            if candidates.is_empty() {
                break;
            }
            let copies = self.fetch_copies(peer, shard, &candidates).await;
            let is_corrupt = self.replace_rows(copies, peer).await?;
            candidates.retain(|candidate| is_corrupt.get(&candidate.row).copied().unwrap_or(true));
        }
        candidates.iter().for_each(|candidate| self.store.record_repair_failure(candidate.row));
        Ok(candidates.len() < requested)
    }

    /// Fetches the copies that one peer has of the rows.
    async fn fetch_copies(
        &self,
        peer: NodeId,
        shard: ShardId,
        candidates: &[RepairCandidate],
    ) -> Vec<(RepairCandidate, Vec<u8>)> {
        let request = RepairRequest {
            shard,
            rows: candidates
                .iter()
                .map(|candidate| (candidate.row.hash, candidate.position))
                .collect(),
        };
        let copies =
            self.mesh.call(peer, &request, REQUEST_TIMEOUT).await.unwrap_or_else(|error| {
                tracing::warn!(%shard, %peer, %error, "a node returned no copies of corrupt rows");
                Vec::new()
            });
        copies
            .into_iter()
            .filter(|(_, copy)| copy.len() <= ROW_BYTES)
            .filter_map(|(index, copy)| Some((*candidates.get(usize::from(index))?, copy)))
            .collect()
    }

    /// Replaces corrupt rows with their copies. Returns for each row whether it is still corrupt.
    async fn replace_rows(
        &self,
        copies: Vec<(RepairCandidate, Vec<u8>)>,
        from: NodeId,
    ) -> io::Result<BTreeMap<CorruptRow, bool>> {
        if copies.is_empty() {
            return Ok(BTreeMap::new());
        }
        let store = Arc::clone(&self.store);
        let write = move || {
            let results = store.repair_rows(&copies);
            results.map(|results| (copies, results))
        };
        let (copies, results) = self.blocking.run(write).await?;
        let mut is_corrupt = BTreeMap::new();
        let mut repaired_shards = BTreeSet::new();
        for ((candidate, _), result) in copies.iter().zip(results) {
            let is_still_corrupt = match result {
                Ok(()) => {
                    repaired_shards.insert(candidate.row.shard);
                    false
                }
                Err(RepairError::NotDamaged) => false,
                Err(error) => {
                    tracing::debug!(hash = candidate.row.hash, %error, "a copy does not match the corrupt row");
                    true
                }
            };
            // Two keys may share a hash and a position; one matching copy is enough.
            let is_row_corrupt = is_corrupt.entry(candidate.row).or_insert(is_still_corrupt);
            *is_row_corrupt &= is_still_corrupt;
        }
        for shard in repaired_shards {
            tracing::info!(%shard, %from, "corrupt rows were repaired with copies from another replica");
        }
        Ok(is_corrupt)
    }
}
