//! Delays the response to a write with `ack: one_other | all` until other regions hold the write.
//! At the deadline the response names the regions that are known to hold it.
//!
//! The heartbeats of other regions report, four times a second, how far they have stored the
//! replication streams of this region. The shards' primaries receive them. Gateways poll the
//! primaries until enough regions have confirmed. The write itself is not affected: it is durable
//! in this region before the wait begins.

use crate::{deadline::Deadline, routing::region_view::RegionView, write::writer::AckLevel};
use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::RwLock;
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    environment::Clock,
    id::{NodeId, RegionId, ResidencyId, ShardId},
    token::{ConsistencyToken, StreamPosition},
};
use registry::Catalog;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

/// The entries whose confirmations are requested.
type ConfirmationRequest = Vec<(OwnStreamKey, StreamPosition)>;

/// How often primaries are polled. Heartbeats arrive every 250 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a primary may take to answer before it is polled again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A shard's replication stream for one residency.
pub type OwnStreamKey = (ShardId, ResidencyId);

/// The entries that a token names, if it covers only writes of this region.
pub fn entries_of(token: &ConsistencyToken) -> BTreeMap<OwnStreamKey, StreamPosition> {
    token.streams().map(|(stream, position)| ((stream.shard, stream.residency), position)).collect()
}

/// How far other regions have stored the streams of the shards whose primary is here. Clones share
/// it.
#[derive(Clone, Default)]
pub struct Confirmations(Arc<RwLock<BTreeMap<OwnStreamKey, BTreeMap<RegionId, StreamPosition>>>>);

impl Confirmations {
    /// Records that another region has stored an own stream up to `stored_through`.
    pub fn record(&self, stream: OwnStreamKey, region: RegionId, stored_through: StreamPosition) {
        let mut known_positions = self.0.write();
        let known_position = known_positions.entry(stream).or_default().entry(region).or_default();
        *known_position = (*known_position).max(stored_through);
    }

    /// The regions that hold an entry and all entries before it.
    pub fn regions_holding(
        &self,
        stream: OwnStreamKey,
        entry: StreamPosition,
    ) -> BTreeSet<RegionId> {
        let known_positions = self.0.read();
        let known = known_positions.get(&stream).into_iter().flatten();
        // For another incarnation it is unknown whether the entry still exists.
        let holds = |position: &StreamPosition| {
            position.incarnation == entry.incarnation && position.sequence >= entry.sequence
        };
        known.filter(|(_, position)| holds(position)).map(|(region, _)| *region).collect()
    }
}

/// Answers gateways on other nodes.
pub struct ConfirmationHandler(pub Confirmations);

/// Asks a primary which regions hold each of these entries.
#[derive(Serialize, Deserialize)]
pub struct ConfirmEntries(ConfirmationRequest);

impl Call for ConfirmEntries {
    const NUMBER: u8 = 17;
    const CLASS: TrafficClass = TrafficClass::Request;
    type Response = Vec<BTreeSet<RegionId>>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ConfirmEntries> for ConfirmationHandler {
    async fn call(
        &self,
        _: NodeId,
        ConfirmEntries(entries): ConfirmEntries,
    ) -> Result<Vec<BTreeSet<RegionId>>, PeerHandlerError> {
        Ok(entries.iter().map(|(stream, entry)| self.0.regions_holding(*stream, *entry)).collect())
    }
}

/// Waits until other regions hold a write.
pub struct ConfirmationWaiter {
    /// Finds the primary of each shard.
    pub region: RegionView,
    /// The confirmations of the shards whose primary is this node.
    pub confirmations: Confirmations,
    /// The connections to the other nodes.
    pub mesh: Arc<Mesh>,
    /// The registry, which lists the regions of each residency.
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub clock: Arc<dyn Clock>,
}

impl ConfirmationWaiter {
    /// Waits until as many other regions as `ack` requires hold all entries, or until the deadline.
    /// Returns the regions that hold them.
    pub async fn wait(
        &self,
        entries: &BTreeMap<OwnStreamKey, StreamPosition>,
        ack: AckLevel,
        deadline: Deadline,
    ) -> BTreeSet<RegionId> {
        let expected = self.expected_regions(entries);
        let mut confirmed = BTreeSet::new();
        loop {
            if let Some(regions) = self.confirmed_regions(entries).await {
                confirmed = regions;
            }
            let is_enough = match ack {
                AckLevel::Region => true,
                AckLevel::OneOther => expected.is_empty() || !confirmed.is_disjoint(&expected),
                AckLevel::All => expected.is_subset(&confirmed),
            };
            let now_micros = self.clock.now().monotonic_micros();
            let remaining = Duration::from_micros(deadline.0.saturating_sub(now_micros));
            // The response has to be on its way before the deadline.
            if is_enough || remaining <= 2 * POLL_INTERVAL {
                return confirmed.intersection(&expected).copied().collect();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The other regions that receive at least one of these streams.
    pub fn expected_regions(
        &self,
        entries: &BTreeMap<OwnStreamKey, StreamPosition>,
    ) -> BTreeSet<RegionId> {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let registry = catalog.registry();
        let residencies: BTreeSet<ResidencyId> =
            entries.keys().map(|(_, residency)| *residency).collect();
        let regions =
            residencies.into_iter().flat_map(|residency| registry.residency_regions(residency));
        let is_expected = |id: &RegionId| {
            let region = registry.regions.get(id);
            *id != self.region.id()
                && region.is_some_and(|region| region.state.can_have_unreplicated_writes())
        };
        regions.filter(is_expected).collect()
    }

    /// The regions outside a residency. They receive none of its entries, so they count as
    /// confirmed.
    fn regions_outside(&self, residency: ResidencyId) -> BTreeSet<RegionId> {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let registry = catalog.registry();
        let regions = registry.residency_regions(residency);
        registry.regions.keys().copied().filter(|region| !regions.contains(region)).collect()
    }

    /// The regions that hold every entry that they are to receive; `None` if a primary did not
    /// answer.
    async fn confirmed_regions(
        &self,
        entries: &BTreeMap<OwnStreamKey, StreamPosition>,
    ) -> Option<BTreeSet<RegionId>> {
        let mut by_node: BTreeMap<NodeId, ConfirmationRequest> = BTreeMap::new();
        for (stream, position) in entries {
            let target = self.region.write_target(stream.0)?;
            by_node.entry(target.primary.node).or_default().push((*stream, *position));
        }
        let responses = by_node.into_iter().map(async |(node, request)| {
            let residencies: Vec<_> =
                request.iter().map(|((_, residency), _)| *residency).collect();
            let regions_by_entry = self.fetch_confirmations(node, request).await?;
            let with_regions_outside =
                |(mut regions, residency): (BTreeSet<RegionId>, ResidencyId)| {
                    regions.extend(self.regions_outside(residency));
                    regions
                };
            let regions_by_entry = regions_by_entry.into_iter().zip(residencies);
            Some(regions_by_entry.map(with_regions_outside).collect())
        });
        let regions_by_node: Option<Vec<Vec<BTreeSet<RegionId>>>> =
            join_all(responses).await.into_iter().collect();
        regions_by_node?
            .into_iter()
            .flatten()
            .reduce(|all, regions| all.intersection(&regions).copied().collect())
    }

    /// Fetches, for each entry of a request, the regions that hold it; `None` if the node does not
    /// answer.
    async fn fetch_confirmations(
        &self,
        node: NodeId,
        request: ConfirmationRequest,
    ) -> Option<Vec<BTreeSet<RegionId>>> {
        if node == self.region.node_id() {
            let regions_by_entry = request
                .iter()
                .map(|(stream, entry)| self.confirmations.regions_holding(*stream, *entry));
            return Some(regions_by_entry.collect());
        }
        let entry_count = request.len();
        let regions_by_entry =
            self.mesh.call(node, &ConfirmEntries(request), REQUEST_TIMEOUT).await.ok()?;
        (regions_by_entry.len() == entry_count).then_some(regions_by_entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{Incarnation, Sequence};

    const STREAM: OwnStreamKey = (ShardId(3), ResidencyId(0));

    fn position(incarnation: u32, sequence: u64) -> StreamPosition {
        StreamPosition { incarnation: Incarnation(incarnation), sequence: Sequence(sequence) }
    }

    #[test]
    fn region_holds_entries_up_to_its_reported_position_of_the_same_incarnation() {
        let confirmations = Confirmations::default();
        let us = RegionId(2);
        let ap = RegionId(3);
        confirmations.record(STREAM, us, position(1, 9));
        // A late report with a lower position changes nothing.
        confirmations.record(STREAM, us, position(1, 5));
        confirmations.record(STREAM, ap, position(2, 1));
        assert_eq!(confirmations.regions_holding(STREAM, position(1, 9)), BTreeSet::from([us]));
        assert_eq!(confirmations.regions_holding(STREAM, position(1, 10)), BTreeSet::new());
        assert_eq!(confirmations.regions_holding(STREAM, position(2, 1)), BTreeSet::from([ap]));
        let other = (ShardId(4), ResidencyId(0));
        assert_eq!(confirmations.regions_holding(other, position(1, 1)), BTreeSet::new());
    }
}
