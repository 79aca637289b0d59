//! Simulates a large cluster of three regions, and measures what grows with its size: the traffic of
//! idle nodes, and how long it takes to fail over, to restore all copies and to fill a new node.
//!
//! The nodes hold few rows, and computing takes no simulated time. So the times are those of the
//! protocols alone.

use crate::{
    conflicts::{REGIONS, calls},
    faults::{FaultSchedule, Host, HostFault},
    run, shared_history,
    simulation::{
        HostClock, RunTrace, SimulatedMachine, Simulation, SimulationConfig, Traffic, TrafficKind,
        TrafficMeter, build_components,
        node::{self, multi_region_cluster_config, multi_region_node_config, run_in_region},
    },
};
use anyhow::{Context, Result, anyhow};
use peer::links::PlainLinkNetwork;
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::transport::Channel;
use wire::v1::{
    LagRequest, NodeStatus, StatusRequest, StatusResponse, WriteRequest,
    admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
};

const DEFINITIONS: &str = "
project: scale
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";
const ZONES: usize = 3;
/// Replicas of each shard in each region.
const COPIES: u8 = 2;
/// How long the traffic of the idle cluster is counted. All periodic calls happen in this time.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// How long a new cluster needs to end the sessions in which it searched the leaders of other regions.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long each step may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// How often a region is asked for its status. It is the precision of the measured times.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// The size of a simulated cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScaleScenario {
    /// Decides every random event.
    pub seed: u64,
    /// The nodes of all regions; at least 10, so that the first region has a node that does not vote.
    pub nodes: usize,
    pub shards: u16,
}

/// What a run measured. Times are simulated.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ScaleOutcome {
    /// The traffic of all nodes together in one idle second.
    pub idle: BTreeMap<TrafficKind, Traffic>,
    /// From the crash of a node until a write to all nodes succeeds.
    pub failover: Duration,
    /// From the crash until all shards have all their copies again.
    pub repair: Duration,
    /// From the start of a new node until it has its share, and no replica moves any more.
    pub rebalance: Duration,
    /// The traffic of all nodes from the crash until `repair`, including that of an idle cluster.
    pub repair_traffic: BTreeMap<TrafficKind, Traffic>,
}

/// Runs a scenario. Fails if a node stops itself, or if a step takes more than ten simulated minutes.
pub fn run(scenario: ScaleScenario) -> Result<ScaleOutcome> {
    anyhow::ensure!(scenario.nodes >= 10, "simulate at least 10 nodes");
    run::run_seeded(scenario.seed, || simulate(scenario))
}

fn simulate(scenario: ScaleScenario) -> Result<ScaleOutcome> {
    let config = SimulationConfig {
        // Each tick visits every pair of hosts.
        tick: Duration::from_millis(4),
        ..SimulationConfig::from_seed(scenario.seed, 5 * STEP_TIMEOUT)
    };
    let mut simulation = Simulation::new(&config, RunTrace::default());
    let meter = TrafficMeter::default();
    let (start_new_node, may_start) = watch::channel(false);
    for index in 0..=scenario.nodes {
        add_node(&mut simulation, scenario, index, &meter, &may_start);
    }
    let faults = Rc::default();
    let outcome = Rc::new(RefCell::new(ScaleOutcome::default()));
    let operator = Operator { scenario, meter, faults: Rc::clone(&faults), start_new_node };
    let measured = Rc::clone(&outcome);
    simulation.add_client("operator", async move {
        measured.replace(operator.run().await.map_err(|error| format!("{error:#}"))?);
        Ok(())
    });
    simulation
        .run_with_filter(&FaultSchedule::default(), |_, _| faults.take(), drop)
        .map_err(|error| anyhow!("{error}"))?;
    Ok(outcome.take())
}

/// Nodes go to the regions in turn. The node after the last one starts later, in the first region.
fn add_node(
    simulation: &mut Simulation,
    scenario: ScaleScenario,
    index: usize,
    meter: &TrafficMeter,
    may_start: &watch::Receiver<bool>,
) {
    let is_new = index == scenario.nodes;
    let region = if is_new { 0 } else { index % REGIONS.len() };
    let host = node::node_name(index);
    let machine = SimulatedMachine::new(scenario.seed.wrapping_add(index as u64));
    let mut components =
        build_components(scenario.seed, &host, &HostClock::default(), Arc::new(machine.clone()));
    components.network = Arc::new(meter.clone());
    components.links = Arc::new(PlainLinkNetwork(Arc::new(meter.clone())));
    components.datagrams = Arc::new(meter.clone());

    // As in a real cluster, the seeds are a few nodes of each region.
    let seeds = ZONES * REGIONS.len();
    let mut settings =
        multi_region_node_config(index, seeds, REGIONS[region], Duration::from_secs(600));
    // A write group with an entry of each shard has to fit.
    settings.store.segment_bytes.0 = 4 << 20;
    settings.node.zone = format!("zone-{}", index / REGIONS.len() % ZONES + 1);
    let mut cluster = multi_region_cluster_config(&REGIONS.map(|name| (name, COPIES)));
    cluster.cluster.shards = scenario.shards;

    let may_start = may_start.clone();
    simulation.add_host(&host, move || {
        let cluster = (index == 0).then(|| cluster.clone());
        let running = run_in_region(machine.clone(), settings.clone(), cluster, components.clone());
        let mut may_start = may_start.clone();
        async move {
            may_start.wait_for(|may_start| *may_start || !is_new).await?;
            running.await
        }
    });
}

struct Operator {
    scenario: ScaleScenario,
    meter: TrafficMeter,
    /// The faults to inject after this tick.
    faults: Rc<RefCell<Vec<HostFault>>>,
    start_new_node: watch::Sender<bool>,
}

impl Operator {
    async fn run(self) -> Result<ScaleOutcome> {
        for region in 0..REGIONS.len() {
            let nodes = (region..self.scenario.nodes).step_by(REGIONS.len()).count();
            let is_formed = |status: &StatusResponse| {
                status.nodes.len() == nodes && status.nodes.iter().all(|node| node.primaries > 0)
            };
            wait_until_settled(region, "the region is formed", is_formed).await?;
            wait_until_linked(region).await?;
        }
        sleep(SETTLE_TIME).await;
        self.meter.take();
        sleep(IDLE_TIME).await;
        let mut idle = self.meter.take();
        for traffic in idle.values_mut() {
            traffic.packets /= IDLE_TIME.as_secs();
            traffic.bytes /= IDLE_TIME.as_secs();
        }

        shared_history::apply_definitions(&gateway_address(0), DEFINITIONS.into()).await?;
        self.write_to_all_shards().await?;
        let status = wait_for(0, "the region answers", |_| true).await?;
        let victim =
            status.nodes.iter().find(|node| !node.is_voter && node.name != node::node_name(0));
        let victim = victim.or(status.nodes.iter().find(|node| node.name != node::node_name(0)));
        let victim = &victim.context("the region has only one node")?.name;
        let host = (0..self.scenario.nodes).find(|index| node::node_name(*index) == *victim);
        self.faults.borrow_mut().push(HostFault::Crash(Host(host.context("an unknown node")?)));
        self.meter.take();
        let crashed_at = Instant::now();
        self.write_to_all_shards().await?;
        let failover = crashed_at.elapsed();
        let is_restored = |status: &StatusResponse| {
            let replicas = find_node(status, victim).map(|node| node.primaries + node.secondaries);
            is_complete(status) && replicas == Some(0)
        };
        wait_for(0, "the copies are restored", is_restored).await?;
        let repair = crashed_at.elapsed();
        let repair_traffic = self.meter.take();
        wait_until_settled(0, "the region is balanced again", |_| true).await?;

        self.start_new_node.send_replace(true);
        let started_at = Instant::now();
        let name = node::node_name(self.scenario.nodes);
        let has_shards = |status: &StatusResponse| {
            find_node(status, &name).is_some_and(|node| node.primaries > 0)
        };
        let rebalance =
            wait_until_settled(0, "the new node is filled", has_shards).await? - started_at;
        Ok(ScaleOutcome { idle, failover, repair, rebalance, repair_traffic })
    }

    /// Writes through the first node, until the write succeeds. It has four rows for each shard, so
    /// each node is the primary of some.
    async fn write_to_all_shards(&self) -> Result<()> {
        let now = shared_history::wall_micros() as i64;
        let rows: Vec<_> =
            (0..4 * i64::from(self.scenario.shards)).map(|id| (id, 1, now)).collect();
        let writes = vec![calls::build_view_rows("state", &["a"], &rows)];
        let request = WriteRequest { project: "scale".into(), writes, ..WriteRequest::default() };
        let channel = shared_history::gateway_channel(&gateway_address(0))?;
        let mut gateway = FeatureServiceClient::new(channel);
        let writing = async {
            while !gateway
                .write(request.clone())
                .await
                .is_ok_and(|response| response.get_ref().accepted as usize == rows.len())
            {
                sleep(STATUS_INTERVAL).await;
            }
        };
        timeout(STEP_TIMEOUT, writing).await.context("waiting until a write succeeds")
    }
}

fn find_node<'a>(status: &'a StatusResponse, name: &str) -> Option<&'a NodeStatus> {
    status.nodes.iter().find(|node| node.name == name)
}

const fn is_complete(status: &StatusResponse) -> bool {
    status.shards > 0 && status.shards_without_primary + status.shards_under_replicated == 0
}

/// The first node of a region.
fn gateway_address(region: usize) -> String {
    format!("{}:{}", node::node_name(region), node::GRPC_PORT)
}

fn admin_client(region: usize) -> Result<AdminServiceClient<Channel>> {
    Ok(AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(region))?))
}

/// Asks a region for its status until `is_reached`.
async fn wait_for(
    region: usize,
    goal: &str,
    mut is_reached: impl FnMut(&StatusResponse) -> bool,
) -> Result<StatusResponse> {
    let mut admin = admin_client(region)?;
    let mut last = None;
    let waiting = async {
        loop {
            match admin.status(StatusRequest {}).await.map(tonic::Response::into_inner) {
                Ok(status) if is_reached(&status) => return status,
                other => last = Some(other),
            }
            sleep(STATUS_INTERVAL).await;
        }
    };
    let waited = timeout(STEP_TIMEOUT, waiting).await;
    waited.with_context(|| format!("waiting in {} until {goal}: {last:?}", REGIONS[region]))
}

/// Waits until `is_reached`, all shards are complete, and the placement has not changed for longer
/// than the controller waits before it balances. Returns when it changed last.
async fn wait_until_settled(
    region: usize,
    goal: &str,
    is_reached: impl Fn(&StatusResponse) -> bool,
) -> Result<Instant> {
    let mut revision = 0;
    let mut changed_at = Instant::now();
    wait_for(region, goal, |status| {
        if std::mem::replace(&mut revision, status.regional_revision) != revision {
            changed_at = Instant::now();
        }
        is_reached(status) && is_complete(status) && changed_at.elapsed() > IDLE_TIME
    })
    .await?;
    Ok(changed_at)
}

/// Waits until a region knows how far it is behind each other one, so all its streams are open.
async fn wait_until_linked(region: usize) -> Result<()> {
    let mut admin = admin_client(region)?;
    let waiting = async {
        while !admin.lag(LagRequest {}).await.is_ok_and(|lag| {
            let origins = &lag.get_ref().origins;
            origins.iter().filter(|origin| origin.staleness_us.is_some()).count() == REGIONS.len()
        }) {
            sleep(STATUS_INTERVAL).await;
        }
    };
    timeout(STEP_TIMEOUT, waiting).await.context("waiting until the regions are linked")
}
