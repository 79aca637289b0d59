//! Acknowledges a write to a stream only when all views have counted its events.
//!
//! The write's token and its `ack` then cover the views' totals, so they mean the same as for any
//! other write. If the wait fails, the outcome is unknown, and the caller may repeat the request.

use super::{StreamFollowers, superseded::IgnoredEvents};
use async_trait::async_trait;
use datapath::{
    deadline::Deadline,
    write::{
        primaries::{
            batch_outcome::{add_to_token, merge_responses},
            confirmations::entries_of,
        },
        writer::{AckLevel, ShardWriter, WriteBatch, WriteBatchOutcome, WritePart, WriteRow},
    },
};
use futures::future::join_all;
use metadata::region_directory::RegionDirectory;
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    event_stream::{StreamPartition, StreamRowKey},
    id::{ClusterId, Incarnation, NodeId, Position, RegionId, RowSetId, ShardId},
    injected_bug::InjectedBug,
    request::RowSummary,
    token::ConsistencyToken,
};
use registry::Catalog;
use replication::write::WriteOutcome;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How many nodes of another region are asked, one after the other.
const MAX_CONTACTS: usize = 3;

/// The last entry with which a part of a write has appended events to a partition.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Append {
    stream: RowSetId,
    partition: StreamPartition,
    shard: ShardId,
    incarnation: Incarnation,
    position: Position,
    /// How many events the part has appended, in this entry and in those just before it.
    event_count: u32,
}

/// What the followers say about the appends that they have counted.
#[derive(Default)]
struct Counted {
    /// Covers the totals of the views.
    token: ConsistencyToken,
    /// The other regions that are known to have all of that.
    confirmed_by: BTreeSet<RegionId>,
    ignored: IgnoredEvents,
}

/// Asks any node of the region that has accepted a write to wait until its events are counted.
#[derive(Serialize, Deserialize)]
pub struct AwaitCounted {
    appends: Vec<Append>,
    /// Covers the parts of the write that the region has accepted.
    token: Vec<u8>,
    ack: AckLevel,
    timeout: Duration,
    /// Set if the caller takes the callee for the primary, which must then not ask a third node.
    is_for_primary: bool,
}

/// The form in which a [`Counted`] travels between nodes.
#[derive(Serialize, Deserialize)]
pub struct CountReceipt {
    token: Vec<u8>,
    confirmed_by: BTreeSet<RegionId>,
    ignored: IgnoredEvents,
}

impl CountReceipt {
    fn encode(Counted { token, confirmed_by, ignored }: Counted, cluster: ClusterId) -> Self {
        Self { token: token.encode_for_node(cluster), confirmed_by, ignored }
    }

    fn decode(self, cluster: ClusterId) -> Option<Counted> {
        let token = ConsistencyToken::decode_from_node(&self.token, cluster).ok()?;
        Some(Counted { token, confirmed_by: self.confirmed_by, ignored: self.ignored })
    }
}

impl Call for AwaitCounted {
    const NUMBER: u8 = 71;
    const CLASS: TrafficClass = TrafficClass::Request;
    /// `None` if the events were not counted in time.
    type Response = Option<CountReceipt>;
    type Encoding = Postcard;
}

/// Waits for the followers of this node and of others.
#[derive(Clone)]
pub struct CountWaiter {
    pub followers: Arc<StreamFollowers>,
    pub mesh: Arc<Mesh>,
    pub regions: RegionDirectory,
}

#[async_trait]
impl Handler<AwaitCounted> for CountWaiter {
    async fn call(
        &self,
        _: NodeId,
        call: AwaitCounted,
    ) -> Result<Option<CountReceipt>, PeerHandlerError> {
        let cluster = self.followers.environment.cluster;
        let counted = self.wait_in_own_region(&call).await;
        Ok(counted.map(|counted| CountReceipt::encode(counted, cluster)))
    }
}

impl CountWaiter {
    fn time_until(&self, deadline: Deadline) -> Duration {
        let now = self.followers.environment.clock.now().monotonic_micros();
        Duration::from_micros(deadline.0.saturating_sub(now))
    }

    async fn wait_in_region(
        &self,
        region: RegionId,
        mut call: AwaitCounted,
        deadline: Deadline,
    ) -> Option<Counted> {
        if region == self.followers.environment.region.id() {
            return self.wait_in_own_region(&call).await;
        }
        for node in self.regions.members_of(region)?.members.keys().take(MAX_CONTACTS) {
            let remaining = self.time_until(deadline);
            // The response has to travel back before the deadline.
            call.timeout = remaining * 3 / 4;
            if let Ok(receipt) = self.mesh.call(*node, &call, remaining).await {
                return receipt?.decode(self.followers.environment.cluster);
            }
        }
        None
    }

    async fn wait_in_own_region(&self, call: &AwaitCounted) -> Option<Counted> {
        let environment = &self.followers.environment;
        let deadline =
            Deadline(environment.clock.now().monotonic_micros() + call.timeout.as_micros() as u64);
        let mut token =
            ConsistencyToken::decode_from_node(&call.token, environment.cluster).ok()?;
        let waits = call.appends.iter().map(|append| async move {
            if call.is_for_primary {
                self.wait_for_own_follower(*append).await
            } else {
                Some(self.wait_for_primary(*append, deadline).await)
            }
        });
        let mut ignored = IgnoredEvents::default();
        for counted in timeout(call.timeout, join_all(waits)).await.ok()? {
            let mut counted = counted?;
            // The follower's token is the longer one.
            counted.token.merge(&token);
            token = counted.token;
            ignored += counted.ignored;
        }
        let mut confirmed_by = BTreeSet::new();
        if call.ack != AckLevel::Region {
            let entries = entries_of(&token);
            confirmed_by = environment.confirmations.wait(&entries, call.ack, deadline).await;
        }
        Some(Counted { token, confirmed_by, ignored })
    }

    /// Asks the partition's primary, through failovers, until the future is dropped.
    async fn wait_for_primary(&self, append: Append, deadline: Deadline) -> Counted {
        let region = &self.followers.environment.region;
        loop {
            if let Some(target) = region.write_target(append.shard) {
                let counted = tokio::select! {
                    biased;
                    counted = self.ask_node(target.primary.node, append, deadline) => counted,
                    () = region.wait_for_other_primary(append.shard, target.primary) => None,
                };
                if let Some(counted) = counted {
                    return counted;
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn ask_node(&self, node: NodeId, append: Append, deadline: Deadline) -> Option<Counted> {
        let environment = &self.followers.environment;
        if node == environment.region.node_id() {
            return self.wait_for_own_follower(append).await;
        }
        let call = AwaitCounted {
            appends: vec![append],
            token: ConsistencyToken::default().encode_for_node(environment.cluster),
            ack: AckLevel::Region,
            timeout: self.time_until(deadline),
            is_for_primary: true,
        };
        self.mesh.call(node, &call, call.timeout).await.ok()??.decode(environment.cluster)
    }

    /// Returns `None` if this node does not follow the partition now.
    async fn wait_for_own_follower(&self, append: Append) -> Option<Counted> {
        loop {
            let follower =
                self.followers.running.borrow().find(append.stream, append.partition).cloned()?;
            match follower.assignment.token.incarnation.cmp(&append.incarnation) {
                Ordering::Less => return None,
                // The shard has lost data since. The build that follows counts what is left of the old log.
                Ordering::Greater => return Some(Counted::default()),
                Ordering::Equal => {}
            }
            let mut progress = follower.progress.subscribe();
            follower.stream.wake_up(append.partition);
            let counted = progress.wait_for(|progress| progress.counted_through >= append.position);
            // The follower may be replaced meanwhile, or may have looked before the entry was applied.
            if let Ok(Ok(progress)) = timeout(RETRY_PAUSE, counted).await {
                let checkpoint = progress.checkpoint.as_ref()?;
                return Some(Counted {
                    token: checkpoint.token.clone(),
                    confirmed_by: BTreeSet::new(),
                    ignored: checkpoint.superseded.count(append.position, append.event_count),
                });
            }
        }
    }
}

/// Writes through another writer, and then waits for the views of the streams in the batch.
pub struct StreamWriter {
    pub inner: Arc<dyn ShardWriter>,
    pub waiter: CountWaiter,
}

#[async_trait]
impl ShardWriter for StreamWriter {
    async fn write(&self, batch: Arc<WriteBatch>) -> WriteBatchOutcome {
        let environment = &self.waiter.followers.environment;
        let catalog = environment.reader.catalog();
        if batch.parts.iter().all(|part| find_partitions(part, &catalog).next().is_none())
            || environment.injected_bug.has(InjectedBug::AcknowledgedBeforeCounted)
        {
            return self.inner.write(batch).await;
        }
        // The wait for other regions comes last, when it can include the totals.
        let mut regional_batch = Arc::clone(&batch);
        if batch.ack != AckLevel::Region {
            Arc::make_mut(&mut regional_batch).ack = AckLevel::Region;
        }
        let mut outcome = self.inner.write(regional_batch).await;

        let own_region = environment.region.id();
        let origins: BTreeSet<_> =
            outcome.parts.iter().filter_map(|part| origin_of(part, own_region)).collect();
        // Without written parts there is no token, and the marker of an oversized one must stay as it is.
        let mut token = ConsistencyToken::decode(&outcome.token, environment.cluster).ok();
        for origin in origins {
            let counted = self.wait_for_parts(origin, &batch, &mut outcome.parts, &catalog).await;
            if let Some((token, mut counted)) = token.as_mut().zip(counted) {
                counted.merge(token);
                *token = counted;
            }
        }
        let region_name = |id| Some(catalog.registry().regions.get(&id)?.settings.name.to_string());
        WriteBatchOutcome {
            token: token.map_or(outcome.token, |token| token.encode(environment.cluster).into()),
            slowest: outcome.slowest,
            ..merge_responses(own_region, outcome.parts, region_name)
        }
    }
}

impl StreamWriter {
    /// A receipt has one number for all its rows, so that goes to the part's first stream with ids.
    fn count_duplicates(&self, part: &WritePart, count: u32, catalog: &Catalog) {
        let has_ids = |(stream, _): &(RowSetId, _)| {
            catalog.view(*stream).is_some_and(|stream| stream.definition.event_ids().is_some())
        };
        if count > 0
            && let Some((stream, _)) = find_partitions(part, catalog).find(has_ids)
        {
            self.waiter.followers.counters_of(stream).add_duplicates(count);
        }
    }

    /// Waits for the parts that one region has accepted, and updates their outcomes.
    async fn wait_for_parts(
        &self,
        origin: RegionId,
        batch: &WriteBatch,
        outcomes: &mut [WriteOutcome],
        catalog: &Catalog,
    ) -> Option<ConsistencyToken> {
        let environment = &self.waiter.followers.environment;
        let own_region = environment.region.id();
        let mut parts: Vec<_> = batch.parts.iter().zip(outcomes).collect();
        parts.retain(|(_, outcome)| origin_of(outcome, own_region) == Some(origin));
        let mut token = ConsistencyToken::default();
        let mut appends = BTreeMap::new();
        for (part, outcome) in &parts {
            add_to_token(own_region, outcome, part.shard, &mut token);
            let WriteOutcome::Written { receipt, .. } = outcome else { continue };
            self.count_duplicates(part, receipt.outcome.duplicates, catalog);
            for (stream, partition) in find_partitions(part, catalog) {
                let append = Append {
                    stream,
                    partition,
                    shard: part.shard,
                    incarnation: receipt.incarnation,
                    position: receipt.position,
                    event_count: count_appended(part, stream, partition, &receipt.outcome),
                };
                appends.insert((stream, partition, receipt.position), append);
            }
        }
        let call = AwaitCounted {
            appends: appends.into_values().collect(),
            token: token.encode_for_node(environment.cluster),
            ack: batch.ack,
            timeout: self.waiter.time_until(batch.deadline),
            is_for_primary: false,
        };
        let receipt = self.waiter.wait_in_region(origin, call, batch.deadline).await;
        // The response has only the sum of all parts, so the first part gets the whole count.
        let mut ignored = receipt.as_ref().map_or_default(|receipt| receipt.ignored);
        for (_, outcome) in parts {
            if let Some(receipt) = &receipt
                && let WriteOutcome::Written { receipt: written, copies } = outcome
            {
                let IgnoredEvents { superseded, erased } = std::mem::take(&mut ignored);
                written.outcome.superseded += superseded;
                written.outcome.erased += erased;
                copies.confirmed_by.clone_from(&receipt.confirmed_by);
            } else {
                *outcome = WriteOutcome::Unknown;
            }
        }
        Some(receipt?.token)
    }
}

/// The number of a part's events that a partition has appended. It can be too small if the part has
/// duplicates for another partition, which needs a cluster with fewer shards than partitions, or a
/// request for several streams.
fn count_appended(
    part: &WritePart,
    stream: RowSetId,
    partition: StreamPartition,
    outcome: &RowSummary,
) -> u32 {
    let rejected: BTreeSet<_> = outcome.rejected.iter().map(|row| (row.write, row.row)).collect();
    let runs = part.rows.chunk_by(WriteRow::is_event_of_same_key).filter(|rows| {
        rows[0].row_set == stream
            && StreamRowKey::decode(rows[0].key.as_bytes())
                .is_ok_and(|key| key.partition == partition)
    });
    let accepted = runs.flatten().filter(|row| !rejected.contains(&(row.write, row.row)));
    (accepted.count() as u32).saturating_sub(outcome.duplicates)
}

/// The region that has accepted a part.
fn origin_of(outcome: &WriteOutcome, own_region: RegionId) -> Option<RegionId> {
    match outcome {
        WriteOutcome::Written { copies, .. } => Some(copies.origin(own_region)),
        WriteOutcome::Refused { .. } | WriteOutcome::Unknown => None,
    }
}

/// The partitions to which a part appends live events.
fn find_partitions<'a>(
    part: &'a WritePart,
    catalog: &'a Catalog,
) -> impl Iterator<Item = (RowSetId, StreamPartition)> + 'a {
    part.rows.chunk_by(WriteRow::is_event_of_same_key).filter_map(|rows| {
        let row = &rows[0];
        catalog.view(row.row_set).filter(|view| view.is_stream())?;
        let key = StreamRowKey::decode(row.key.as_bytes()).ok()?;
        if key.kind.is_live_event() { Some((row.row_set, key.partition)) } else { None }
    })
}
