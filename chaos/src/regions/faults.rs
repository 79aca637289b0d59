//! The faults of the `regions` and `soak` scenarios.

use super::cluster::{RegionCluster, small_disk_host};
use anyhow::{Context as _, Result};
use clap::{ValueEnum, builder::PossibleValue};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sim::{
    conflicts::REGIONS,
    faults::{
        Host,
        HostFault::{self, Crash, Pause, Restart, SetClock},
    },
    random::Random,
};
use std::{
    fmt, io,
    net::{SocketAddr, TcpStream},
    thread,
    time::Duration,
};
use test_harness::broker::TransportArgument;

/// How far the changed clocks of whole regions deviate from the machine's clock.
pub const REGION_CLOCK_OFFSET_MILLIS: i64 = 10_000;
/// How far the changed clock of a single node deviates.
const NODE_CLOCK_OFFSET_MILLIS: i64 = 2 * 3_600_000;
/// How long a region is down before the broker of its neighbour loses its data.
const DOWNTIME: Duration = Duration::from_secs(3);
/// How long a node may take to hand over its primaries and exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// More connections than a node can open.
const IDLE_CONNECTION_COUNT: usize = 1_100;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A fault in one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RegionFault {
    /// Kill the node that is the primary of the most shards, and start it again at the end
    CrashPrimary,
    /// Pause the node that is the primary of the most shards until it is replaced, and resume it
    /// with its pending requests
    PausePrimary,
    /// Kill all processes of the region, and start them again at the end
    PowerLoss,
    /// Isolate the region from the others, and kill its node with the most primaries meanwhile
    /// (needs root)
    IsolateRegion,
    /// Set the region's clocks 10 s ahead and another region's clocks 10 s back, and swap them
    /// halfway
    SetClocks,
    /// Kill the region's broker, and start it again immediately
    CrashBroker,
    /// Kill the region's broker, and start it again at the end
    StopBroker,
    /// Delete all data of the region's broker while another region is down
    DeleteTopics,
    /// Delete the records that another region could not read while it was down, as if their
    /// retention time had passed
    ExpireRecords,
    /// Kill the leader of the region's Raft group, and start it again at the end
    CrashRegionLeader,
    /// Kill the leader of the global Raft group, and start it again at the end
    CrashGlobalLeader,
    /// Stop the node that is the primary of the most shards with SIGTERM, and start it again
    RestartPrimary,
    /// Set the clock of the node that is the primary of the most shards two hours ahead
    PrimaryClockAhead,
    /// Set the clock of the node that is the primary of the most shards two hours back
    PrimaryClockBehind,
    /// Set the clock of the leader of the global Raft group two hours ahead
    LeaderClockAhead,
    /// Fill the disk of a node (needs root)
    FillDisk,
    /// Open 1,100 connections to a node and send nothing
    IdleConnections,
    /// Kill all processes of the region, and start them again at other addresses
    ChangeAddresses,
}

impl RegionFault {
    /// The faults that the `soak` scenario injects in random order.
    pub const SOAK: [Self; 12] = [
        Self::CrashPrimary,
        Self::CrashRegionLeader,
        Self::CrashGlobalLeader,
        Self::RestartPrimary,
        Self::PausePrimary,
        Self::PrimaryClockAhead,
        Self::PrimaryClockBehind,
        Self::LeaderClockAhead,
        Self::CrashBroker,
        Self::FillDisk,
        Self::IdleConnections,
        Self::ChangeAddresses,
    ];

    /// Returns the faults that the `regions` scenario injects with a transport.
    pub fn supported_by(transport: TransportArgument) -> Vec<Self> {
        let mut faults = vec![
            Self::CrashPrimary,
            Self::PausePrimary,
            Self::PowerLoss,
            Self::IsolateRegion,
            Self::SetClocks,
        ];
        if transport == TransportArgument::Kafka {
            faults.extend([
                Self::CrashBroker,
                Self::StopBroker,
                Self::DeleteTopics,
                Self::ExpireRecords,
            ]);
        }
        faults
    }

    /// Returns `count` of these faults in random order. Each one occurs once before any occurs again.
    pub fn random_sequence(faults: &[Self], count: usize, seed: u64) -> Vec<Self> {
        let mut random = Random::for_purpose(seed, "faults");
        let mut remaining = Vec::new();
        let next_fault = |_| {
            if remaining.is_empty() {
                remaining = faults.to_vec();
            }
            remaining.swap_remove(random.next_below(remaining.len() as u64) as usize)
        };
        (0..count).map(next_fault).collect()
    }

    /// Returns the region that cannot accept all writes during the fault, if there is one.
    pub const fn unavailable_region(self, region: usize) -> Option<usize> {
        match self {
            Self::PowerLoss => Some(region),
            Self::DeleteTopics | Self::ExpireRecords => Some(neighbour(region)),
            Self::CrashPrimary
            | Self::PausePrimary
            | Self::IsolateRegion
            | Self::SetClocks
            | Self::CrashBroker
            | Self::StopBroker
            | Self::CrashRegionLeader
            | Self::CrashGlobalLeader
            | Self::RestartPrimary
            | Self::PrimaryClockAhead
            | Self::PrimaryClockBehind
            | Self::LeaderClockAhead
            | Self::FillDisk
            | Self::ChangeAddresses
            | Self::IdleConnections => None,
        }
    }

    /// Injects the fault, waits for `duration`, and removes the fault. Returns a description of what
    /// it affected.
    pub fn inject_for(
        self,
        cluster: &mut RegionCluster,
        region: usize,
        duration: Duration,
    ) -> Result<String> {
        let other = neighbour(region);
        let node = self.find_node(cluster, region)?;
        let mut inject_temporarily = |fault: HostFault| {
            cluster.inject(fault)?;
            thread::sleep(duration);
            cluster.inject(fault.recovery())
        };
        match self {
            Self::CrashPrimary | Self::CrashRegionLeader | Self::CrashGlobalLeader => {
                inject_temporarily(Crash(node))?;
            }
            Self::PausePrimary => inject_temporarily(Pause(node))?,
            Self::PrimaryClockAhead | Self::LeaderClockAhead => {
                inject_temporarily(SetClock(node, NODE_CLOCK_OFFSET_MILLIS))?;
            }
            Self::PrimaryClockBehind => {
                inject_temporarily(SetClock(node, -NODE_CLOCK_OFFSET_MILLIS))?;
            }
            Self::RestartPrimary => {
                cluster.stop(node, STOP_TIMEOUT)?;
                cluster.inject(Restart(node))?;
            }
            Self::IdleConnections => {
                let connections = open_idle_connections(cluster[node.0].http_address())?;
                thread::sleep(duration);
                drop(connections);
            }
            Self::FillDisk => {
                let filler = cluster.fill_disk(region)?;
                thread::sleep(duration);
                filler.delete_file()?;
            }
            Self::PowerLoss => {
                cluster.inject_in_region(region, Crash)?;
                thread::sleep(duration);
                cluster.inject_in_region(region, Restart)?;
            }
            Self::ChangeAddresses => {
                cluster.inject_in_region(region, Crash)?;
                cluster.change_ports(region)?;
                cluster.inject_in_region(region, Restart)?;
            }
            Self::IsolateRegion => {
                cluster.isolate_region(region)?;
                thread::sleep(duration / 2);
                cluster.inject(Crash(node))?;
                thread::sleep(duration / 2);
                cluster.reconnect_regions()?;
                cluster.inject(Restart(node))?;
            }
            Self::SetClocks => {
                let ahead = REGION_CLOCK_OFFSET_MILLIS;
                for (offset, other_offset) in [(ahead, -ahead), (-ahead, ahead)] {
                    cluster.inject_in_region(region, |host| SetClock(host, offset))?;
                    cluster.inject_in_region(other, |host| SetClock(host, other_offset))?;
                    thread::sleep(duration / 2);
                }
                cluster.inject_in_region(region, |host| SetClock(host, 0))?;
                cluster.inject_in_region(other, |host| SetClock(host, 0))?;
            }
            Self::CrashBroker => {
                cluster.broker(region)?.kill()?;
                cluster.broker(region)?.restart()?;
            }
            Self::StopBroker => {
                cluster.broker(region)?.kill()?;
                thread::sleep(duration);
                cluster.broker(region)?.restart()?;
            }
            Self::DeleteTopics => {
                cluster.inject_in_region(other, Crash)?;
                thread::sleep(DOWNTIME);
                cluster.broker(region)?.restart_empty()?;
                cluster.inject_in_region(other, Restart)?;
            }
            Self::ExpireRecords => {
                cluster.inject_in_region(other, Crash)?;
                thread::sleep(duration);
                cluster.broker(region)?.delete_records()?;
                cluster.inject_in_region(other, Restart)?;
            }
        }
        Ok(cluster[node.0].name().to_owned())
    }

    /// Returns the node that the fault affects. For faults that affect a region or its broker, this is
    /// the node that is the primary of the most shards.
    fn find_node(self, cluster: &RegionCluster, region: usize) -> Result<Host> {
        match self {
            Self::CrashRegionLeader => {
                cluster.find_leader(region, &format!("region {}", REGIONS[region]))
            }
            Self::CrashGlobalLeader | Self::LeaderClockAhead => {
                cluster.find_leader(region, "global")
            }
            Self::FillDisk => Ok(small_disk_host(region)),
            Self::CrashPrimary
            | Self::PausePrimary
            | Self::RestartPrimary
            | Self::PrimaryClockAhead
            | Self::PrimaryClockBehind
            | Self::IdleConnections
            | Self::PowerLoss
            | Self::ChangeAddresses
            | Self::IsolateRegion
            | Self::SetClocks
            | Self::CrashBroker
            | Self::StopBroker
            | Self::DeleteTopics
            | Self::ExpireRecords => cluster.find_busiest_node(region),
        }
    }
}

/// Opens many connections to a node that send nothing.
fn open_idle_connections(address: SocketAddr) -> Result<Vec<TcpStream>> {
    let limit = getrlimit(Resource::Nofile);
    let highest = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, highest).context("raise the limit on open files")?;
    let mut connections = Vec::new();
    for _ in 0..IDLE_CONNECTION_COUNT {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(connection) => connections.push(connection),
            // The node has ended. That is reported after the fault.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => break,
            Err(error) => {
                return Err(error).with_context(|| {
                    format!("open connection {} to {address}", connections.len() + 1)
                });
            }
        }
    }
    Ok(connections)
}

const fn neighbour(region: usize) -> usize {
    (region + 1) % REGIONS.len()
}

impl fmt::Display for RegionFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.pad(value.as_ref().map_or("", PossibleValue::get_name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_faults_need_the_kafka_transport() {
        let direct = RegionFault::supported_by(TransportArgument::Direct);
        assert!(
            direct.contains(&RegionFault::SetClocks) && !direct.contains(&RegionFault::StopBroker)
        );
        let kafka = RegionFault::supported_by(TransportArgument::Kafka);
        assert!(kafka.contains(&RegionFault::StopBroker));
    }

    #[test]
    fn random_sequence_contains_every_fault_and_depends_on_the_seed() {
        let all = RegionFault::SOAK;
        let sequence = |seed| RegionFault::random_sequence(&all, 2 * all.len(), seed);
        for half in sequence(1).chunks(all.len()) {
            assert!(all.iter().all(|fault| half.contains(fault)), "{half:?}");
        }
        assert_eq!(sequence(1), sequence(1));
        assert_ne!(sequence(1), sequence(2));
    }
}
