//! Delays the response to a write with `ack: one_other | all` until other regions hold the write.
//! At the deadline the response names the regions that are known to hold it.
//!
//! Other regions report how far they have stored the replication streams of this region, as soon as
//! that changes. The shards' primaries receive the reports. Gateways ask the primaries, which hold
//! the question until they have news. The write itself is not affected: it is durable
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
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

/// The entries whose confirmations are requested.
type ConfirmationRequest = Vec<(OwnStreamKey, StreamPosition)>;

/// How long a primary waits for news before it answers, and how often it is asked without any.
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
pub struct Confirmations {
    positions: Arc<RwLock<BTreeMap<OwnStreamKey, BTreeMap<RegionId, StreamPosition>>>>,
    has_risen: Arc<Notify>,
}

impl Confirmations {
    /// Records that another region has stored an own stream up to `stored_through`.
    pub fn record(&self, stream: OwnStreamKey, region: RegionId, stored_through: StreamPosition) {
        let mut known_positions = self.positions.write();
        let known_position = known_positions.entry(stream).or_default().entry(region).or_default();
        if stored_through > *known_position {
            *known_position = stored_through;
            self.has_risen.notify_waiters();
        }
    }

    /// The regions that hold each entry. Unless all have answered, this first waits a moment for a
    /// further region that holds all entries.
    async fn wait_for_news(&self, entries: &ConfirmationRequest) -> Vec<BTreeSet<RegionId>> {
        let list_holders = || -> Vec<_> {
            entries.iter().map(|(stream, entry)| self.regions_holding(*stream, *entry)).collect()
        };
        let count_fewest = |holders: &[BTreeSet<RegionId>]| holders.iter().map(BTreeSet::len).min();
        let holders = list_holders();
        let is_complete = entries.iter().zip(&holders).all(|((stream, _), holders)| {
            self.positions.read().get(stream).is_some_and(|known| known.len() == holders.len())
        });
        if is_complete {
            return holders;
        }
        let news = async {
            loop {
                let has_risen = self.has_risen.notified();
                if count_fewest(&list_holders()) > count_fewest(&holders) {
                    return;
                }
                has_risen.await;
            }
        };
        // The caller asks again if there is no news.
        let _ = timeout(POLL_INTERVAL, news).await;
        list_holders()
    }

    /// The regions that hold an entry and all entries before it.
    pub fn regions_holding(
        &self,
        stream: OwnStreamKey,
        entry: StreamPosition,
    ) -> BTreeSet<RegionId> {
        let known_positions = self.positions.read();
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
        Ok(self.0.wait_for_news(&entries).await)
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
        if expected.is_empty() {
            return confirmed;
        }
        loop {
            let pause = sleep(POLL_INTERVAL);
            let known_count = confirmed.intersection(&expected).count();
            if let Some(regions) = self.confirmed_regions(entries).await {
                confirmed = regions;
            }
            let is_enough = match ack {
                AckLevel::Region => true,
                AckLevel::OneOther => !confirmed.is_disjoint(&expected),
                AckLevel::All => expected.is_subset(&confirmed),
            };
            let now_micros = self.clock.now().monotonic_micros();
            let remaining = Duration::from_micros(deadline.0.saturating_sub(now_micros));
            // The response has to be on its way before the deadline.
            if is_enough || remaining <= 2 * POLL_INTERVAL {
                return confirmed.intersection(&expected).copied().collect();
            }
            if confirmed.intersection(&expected).count() <= known_count {
                pause.await;
            }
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
            return Some(self.confirmations.wait_for_news(&request).await);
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
    use futures::FutureExt as _;
    use proto::id::{Incarnation, Sequence};

    const STREAM: OwnStreamKey = (ShardId(3), ResidencyId(0));

    fn position(incarnation: u32, sequence: u64) -> StreamPosition {
        StreamPosition { incarnation: Incarnation(incarnation), sequence: Sequence(sequence) }
    }

    #[tokio::test(start_paused = true)]
    async fn primary_answers_as_soon_as_a_further_region_holds_the_entries() {
        let confirmations = Confirmations::default();
        let (us, ap) = (RegionId(2), RegionId(3));
        confirmations.record(STREAM, ap, position(1, 3));
        let request = vec![(STREAM, position(1, 9))];
        let mut answer = std::pin::pin!(confirmations.wait_for_news(&request));
        for (sequence, expected) in [(8, None), (9, Some(vec![BTreeSet::from([us])]))] {
            assert_eq!(answer.as_mut().now_or_never(), None);
            confirmations.record(STREAM, us, position(1, sequence));
            assert_eq!(answer.as_mut().now_or_never(), expected);
        }
        confirmations.record(STREAM, ap, position(1, 9));
        let complete = confirmations.wait_for_news(&request).now_or_never();
        assert_eq!(complete, Some(vec![BTreeSet::from([us, ap])]));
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
