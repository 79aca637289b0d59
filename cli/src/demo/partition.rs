//! Simulates network partitions between regions: members use these components instead of this
//! machine's network.
//!
//! No traffic reaches or leaves an isolated region. Bytes on open connections wait, as they do when
//! packets are lost, until the region is reconnected or the connection times out. New connections
//! fail. The side that opened a connection delays the bytes of both directions.

mod components;
mod connection;

use super::members::DemoRegion;
use futures::future::BoxFuture;
use node::components::Components;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// An open connection fails after waiting this long, which is the idle timeout of the QUIC links.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// The regions that are isolated. Clones share their state.
#[derive(Clone)]
pub struct NetworkPartitions {
    isolated: Arc<watch::Sender<BTreeSet<DemoRegion>>>,
    /// The region of each port on which a member listens.
    ports: Arc<BTreeMap<u16, DemoRegion>>,
}

impl NetworkPartitions {
    /// Starts with all regions connected.
    pub fn new(ports: BTreeMap<u16, DemoRegion>) -> Self {
        Self { isolated: Arc::new(watch::Sender::new(BTreeSet::new())), ports: Arc::new(ports) }
    }

    /// Blocks all traffic between a region and the others.
    pub fn isolate(&self, region: DemoRegion) {
        self.isolated.send_modify(|isolated| {
            isolated.insert(region);
        });
    }

    /// Reconnects an isolated region.
    pub fn heal(&self, region: DemoRegion) {
        self.isolated.send_modify(|isolated| {
            isolated.remove(&region);
        });
    }

    /// The components for members of this region, on which its partitions take effect.
    pub fn components(&self, region: DemoRegion) -> Components {
        let machine = Components::for_this_machine();
        let partitions = RegionPartitions { region, partitions: self.clone() };
        Components {
            network: Arc::new(components::PartitionableNetwork(
                partitions.clone(),
                machine.network,
            )),
            links: Arc::new(components::PartitionableLinkNetwork(
                partitions.clone(),
                machine.links,
            )),
            datagrams: Arc::new(components::PartitionableDatagrams(partitions, machine.datagrams)),
            ..machine
        }
    }
}

/// The partitions as they affect the members of one region.
#[derive(Clone)]
struct RegionPartitions {
    region: DemoRegion,
    partitions: NetworkPartitions,
}

impl RegionPartitions {
    /// The path to the region that listens on this port. `None` within a region and for other
    /// ports, which are never blocked.
    fn path_to(&self, port: u16) -> Option<RegionPath> {
        let peer_region = self.partitions.ports.get(&port).copied()?;
        (peer_region != self.region).then(|| RegionPath {
            ends: [self.region, peer_region],
            isolated: self.partitions.isolated.subscribe(),
        })
    }
}

/// The network path between two regions.
#[derive(Clone)]
struct RegionPath {
    ends: [DemoRegion; 2],
    isolated: watch::Receiver<BTreeSet<DemoRegion>>,
}

impl RegionPath {
    fn is_open(&self) -> bool {
        is_open(&self.isolated.borrow(), self.ends)
    }

    /// Resolves when the path is open, or with an error after the idle timeout.
    fn wait_until_open(&self) -> BoxFuture<'static, io::Result<()>> {
        let mut isolated = self.isolated.clone();
        let ends = self.ends;
        Box::pin(async move {
            match timeout(IDLE_TIMEOUT, isolated.wait_for(|regions| is_open(regions, ends))).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) | Err(_) => Err(io::ErrorKind::TimedOut.into()),
            }
        })
    }
}

fn is_open(isolated: &BTreeSet<DemoRegion>, ends: [DemoRegion; 2]) -> bool {
    !ends.iter().any(|end| isolated.contains(end))
}
