//! Tests a gateway in region eu and a node in region us, over loopback. The tests answer instead of
//! the shards.

use super::*;
use crate::{
    routing::{other_regions::OtherRegions, region_view::RegionView},
    write::{
        primaries::{
            confirmations::{ConfirmationWaiter, Confirmations},
            router::CrossRegionWrites,
            rpc::{
                WriteClient, WriteForwarder,
                tests::{
                    CLUSTER, DEFINITIONS, FakeNode, LONG, PartWriteRequest, RuntimeClock, SHORT,
                    batch_with, catalog_with_regions, describe_outcomes, local_node, placement,
                    shard_writer, use_simulated_time, written,
                },
            },
        },
        writer::{ShardWriter as _, WriteBatch, WriteBatchOutcome},
    },
};
use net::network::{Network, TcpNetwork};
use peer::{Dispatcher, Mesh, serve};
use proto::{
    id::{RegionId, ShardId},
    token::ConsistencyToken,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::sync::mpsc;

const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const MAX_OFFSET: Duration = Duration::from_millis(500);

/// A node of a region: its write router, and the events that reach its shards. The node `primary`
/// has the primaries of all shards.
struct ForwardingTestRegion {
    write_router: WriteRouter,
    shards: mpsc::Receiver<PartWriteRequest>,
    mesh: Arc<Mesh>,
    peers: Arc<Dispatcher>,
    view: RegionView,
}

impl ForwardingTestRegion {
    fn new(id: RegionId, name: &str, node: u64, primary: u64) -> Self {
        let (inputs, shards) = mpsc::channel(16);
        let peers = Arc::new(Dispatcher::default());
        let network = Arc::new(TcpNetwork);
        let mesh = Arc::new(Mesh::new(local_node(node), network, Arc::clone(&peers) as Arc<_>));
        let placement_receiver = watch::channel(placement(primary, 5)).1;
        let view = RegionView::new(NodeId(node), id, name.into(), placement_receiver);
        let write_router = WriteRouter::new(
            CLUSTER,
            view.clone(),
            shard_writer(inputs),
            WriteClient(Arc::clone(&mesh)),
            Arc::new(RuntimeClock),
            MAX_OFFSET,
        );
        Self { write_router, shards, mesh, peers, view }
    }
}

/// Two regions with the same definitions.
struct ForwardingTest {
    catalog: Arc<Catalog>,
    eu: Arc<WriteRouter>,
    shards_of_eu: mpsc::Receiver<PartWriteRequest>,
    shards_of_us: mpsc::Receiver<PartWriteRequest>,
}

impl ForwardingTest {
    /// Starts the gateway of region eu on node 1, and node 9 of region us. Node 2 has the primaries
    /// of eu's shards, and can be reached only if its address `primary` is given.
    async fn start(definitions: &str, primary: Option<&str>) -> Self {
        let catalog = catalog_with_regions(&["eu", "us"], definitions);
        let catalogs = watch::channel(Arc::clone(&catalog)).1;
        let us = ForwardingTestRegion::new(US, "us", 9, 9);
        let handler = ForwardedWriteHandler::new(
            Arc::new(us.write_router),
            catalogs.clone(),
            Arc::new(RuntimeClock),
        );
        us.peers.register(handler);
        let listener = TcpNetwork.listen("127.0.0.1:0".parse().unwrap()).await;
        let listener = listener.unwrap();
        let address = listener.address().unwrap().to_string();
        tokio::spawn(serve(listener, local_node(9), us.peers, 16));

        let eu = ForwardingTestRegion::new(EU, "eu", 1, 2);
        let known_addresses = primary.map(|address| (NodeId(2), address.to_owned()));
        eu.mesh.set_addresses(known_addresses.into_iter().collect());
        let other_regions = OtherRegions::new(Arc::clone(&eu.mesh), Arc::new(RuntimeClock));
        other_regions.set_nodes(US, &BTreeMap::from([(NodeId(9), address)]));
        let cross_region = CrossRegionWrites {
            catalogs: catalogs.clone(),
            forwarder: WriteForwarder { mesh: Arc::clone(&eu.mesh), other_regions },
            confirmation_waiter: ConfirmationWaiter {
                region: eu.view,
                confirmations: Confirmations::default(),
                mesh: eu.mesh,
                catalogs,
                clock: Arc::new(RuntimeClock),
            },
        };
        Self {
            catalog,
            eu: Arc::new(eu.write_router.with_other_regions(cross_region)),
            shards_of_eu: eu.shards,
            shards_of_us: us.shards,
        }
    }

    /// Starts a write through eu's gateway. The task returns the outcome.
    fn write(&self, timeout: Duration) -> (ShardId, tokio::task::JoinHandle<WriteBatchOutcome>) {
        let batch: WriteBatch = batch_with(&self.catalog, 1, timeout);
        let shard = batch.parts[0].shard;
        let write_router = Arc::clone(&self.eu);
        let outcome = tokio::spawn(async move { write_router.write(Arc::new(batch)).await });
        (shard, outcome)
    }

    async fn next_part_in_us(&mut self) -> PartWriteRequest {
        self.shards_of_us.recv().await.expect("a part arrives")
    }
}

/// Checks that region us accepts the write, and that the response says so.
async fn check_written_in_us(mut test: ForwardingTest, timeout: Duration) {
    let (shard, write) = test.write(timeout);
    let part = test.next_part_in_us().await;
    // The regional value belongs to the region whose gateway received the write.
    assert_eq!((part.part().shard, part.batch.value_region), (shard, EU));
    part.reply.send(written(4)).unwrap();
    let outcome = write.await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["1 on 2"]);
    assert_eq!(
        (&*outcome.regions, &*outcome.confirmed),
        (&["us".to_owned()][..], &["us".to_owned()][..])
    );
    let token = ConsistencyToken::decode(&outcome.token, CLUSTER).unwrap();
    let origins = token.streams().map(|(stream, position)| (stream.origin, position.sequence.0));
    assert_eq!(origins.collect::<Vec<_>>(), [(US, 4)]);
    assert!(test.shards_of_eu.try_recv().is_err(), "eu's shards must not receive the write");
}

#[tokio::test]
async fn write_to_view_of_another_region_is_forwarded() {
    let definitions = DEFINITIONS.replace("entity: customer,", "entity: customer, regions: [us],");
    let primary = FakeNode::start(2).await;
    check_written_in_us(ForwardingTest::start(&definitions, Some(&primary.address)).await, LONG)
        .await;
}

#[tokio::test]
async fn write_without_reachable_primary_is_forwarded() {
    let timeout = Duration::from_secs(4);
    check_written_in_us(ForwardingTest::start(DEFINITIONS, None).await, timeout).await;
}

#[tokio::test]
async fn write_that_a_primary_may_have_is_not_forwarded() {
    use_simulated_time();
    let mut primary = FakeNode::start(2).await;
    let mut test = ForwardingTest::start(DEFINITIONS, Some(&primary.address)).await;
    let (_, write) = test.write(SHORT);
    let request = primary.next_part().await;
    // The primary never answers, and no other node becomes primary.
    drop(request);
    assert_eq!(describe_outcomes(&write.await.unwrap()), ["unknown"]);
    assert!(test.shards_of_us.try_recv().is_err());
}

#[tokio::test]
async fn region_without_primary_refuses_forwarded_write_in_time() {
    use_simulated_time();
    let definitions = DEFINITIONS.replace("entity: customer,", "entity: customer, regions: [us],");
    let mut test = ForwardingTest::start(&definitions, None).await;
    let (_, write) = test.write(SHORT);
    let refuse_all = async {
        loop {
            let part = test.next_part_in_us().await;
            let error = proto::reason::RequestError::new(
                proto::reason::ErrorReason::NoPrimary,
                "refused by the test",
            );
            // The sender may have stopped waiting, which is no failure.
            let _ = part.reply.send(WriteOutcome::refused(error));
        }
    };
    let outcome = tokio::select! {
        outcome = write => outcome.unwrap(),
        () = refuse_all => unreachable!("the loop never ends"),
    };
    // Both reasons mean that nothing was written. The deadline may pass just before the next
    // attempt.
    let reasons = describe_outcomes(&outcome);
    assert!(["NO_PRIMARY", "DEADLINE"].contains(&&*reasons[0]), "{reasons:?}");
}
