//! Runs scripted fault scenarios: it reads what nodes log about their shards and injects faults
//! immediately.
//!
//! A random scenario is generated before the run, so it reaches a critical moment only by chance. A
//! scripted scenario runs together with the region: it waits for certain log lines before it takes
//! the next step. The seed determines both.

use super::{
    closed_timestamp_log::CLOSED_TIMESTAMP_MESSAGE,
    coverage::{self, CONFIGURED_MESSAGE, RareStateCounts},
    faults::NODES,
    status,
};
use crate::{
    faults::{Host, HostFault},
    random::Random,
    simulation::{DiskLossKind, NodeLog, NodeLogLine, SimulatedMachine, node},
};
use std::{
    cell::RefCell, collections::BTreeMap, error::Error, future::Future, ops::Range, pin::Pin,
    rc::Rc, time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How often new log lines are read: once per tick of the simulation.
const LOG_READ_INTERVAL: Duration = Duration::from_millis(1);
/// How often the replication status and the pauses of clients are checked.
const STATUS_INTERVAL: Duration = Duration::from_millis(20);

/// The steps of a scripted scenario. When it starts, the region is fully replicated. When it ends,
/// the driver reverts all faults that are still active.
pub type ScenarioScript = fn(ScenarioDriver, Random) -> Pin<Box<dyn Future<Output = ()>>>;

/// The configuration of a shard, as a node logged it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KnownConfiguration {
    pub epoch: u64,
    pub primary: Option<Host>,
    pub in_sync_replicas: u64,
}

/// The configurations and closed timestamps that the nodes have logged for all shards.
#[derive(Debug, Default)]
pub struct ObservedShards {
    newest_configurations: BTreeMap<u64, KnownConfiguration>,
    configurations_by_host: BTreeMap<(usize, u64), KnownConfiguration>,
    /// The number of closed timestamps that each host logged for each shard.
    closed_timestamps: BTreeMap<(usize, u64), usize>,
}

impl ObservedShards {
    /// The newest configuration of a shard that any node knows.
    pub fn newest_configuration(&self, shard: u64) -> KnownConfiguration {
        self.newest_configurations.get(&shard).copied().unwrap_or_default()
    }

    /// The newest configuration of a shard that `host` knows.
    pub fn configuration_known_to(&self, host: Host, shard: u64) -> KnownConfiguration {
        let configuration = self.configurations_by_host.get(&(host.0, shard));
        configuration.copied().unwrap_or_default()
    }

    /// The shards of the workload whose primary is on `host`.
    pub fn shards_led_by(&self, host: Host) -> impl Iterator<Item = u64> + '_ {
        let is_led = move |configuration: &KnownConfiguration| configuration.primary == Some(host);
        let configurations = self.newest_configurations.range(..u64::from(node::SHARDS));
        configurations
            .filter(move |(_, configuration)| is_led(configuration))
            .map(|(shard, _)| *shard)
    }

    /// The number of closed timestamps that `host` logged for a shard.
    pub fn closed_timestamp_count(&self, host: Host, shard: u64) -> usize {
        self.closed_timestamps.get(&(host.0, shard)).copied().unwrap_or_default()
    }

    fn record_line(&mut self, line: &NodeLogLine, machines: &[SimulatedMachine]) {
        let number = |name| line.number_field(name).unwrap_or_default();
        let is_primary = |machine: &SimulatedMachine| {
            machine.node_id().map(|node| node.0) == line.id_field("primary")
        };
        let configuration = KnownConfiguration {
            epoch: number("epoch"),
            primary: machines.iter().position(is_primary).map(Host),
            in_sync_replicas: number("in_sync"),
        };
        let Some(host) = (0..NODES).find(|index| node::node_name(*index) == line.host) else {
            return;
        };
        let shard = number("shard");
        if line.message == CLOSED_TIMESTAMP_MESSAGE {
            *self.closed_timestamps.entry((host, shard)).or_default() += 1;
            return;
        }
        self.configurations_by_host.insert((host, shard), configuration);
        let newest = self.newest_configurations.entry(shard).or_default();
        if configuration.epoch > newest.epoch {
            *newest = configuration;
        }
    }
}

/// Runs the steps of a scripted scenario. Clones share the state.
#[derive(Clone)]
pub struct ScenarioDriver {
    machines: Vec<SimulatedMachine>,
    node_log: NodeLog,
    disk_loss_kind: DiskLossKind,
    rare_states: Rc<RefCell<RareStateCounts>>,
    state: Rc<RefCell<ScenarioDriverState>>,
}

#[derive(Default)]
struct ScenarioDriverState {
    /// The number of log lines read so far.
    read_line_count: usize,
    shards: ObservedShards,
    /// Faults to inject in the next tick.
    pending_faults: Vec<HostFault>,
    /// The recoveries of all active faults, the newest last.
    recoveries: Vec<HostFault>,
    paused_clients: [bool; NODES],
}

impl ScenarioDriver {
    /// Creates the driver of a run. `disk_loss_kind` tells which data a machine loses when the disk
    /// of its store is replaced. `rare_states` receives the counts of lost disks.
    pub fn new(
        machines: Vec<SimulatedMachine>,
        node_log: NodeLog,
        disk_loss_kind: DiskLossKind,
        rare_states: Rc<RefCell<RareStateCounts>>,
    ) -> Self {
        Self { machines, node_log, disk_loss_kind, rare_states, state: Rc::default() }
    }

    /// Returns the faults that were injected since the last call.
    pub fn take_faults(&self) -> Vec<HostFault> {
        std::mem::take(&mut self.state.borrow_mut().pending_faults)
    }

    /// Waits until `find` returns a value, and returns it.
    pub async fn wait_for_some<T>(&self, find: impl Fn(&ObservedShards) -> Option<T>) -> T {
        loop {
            self.read_new_lines();
            if let Some(found) = find(&self.state.borrow().shards) {
                return found;
            }
            sleep(LOG_READ_INTERVAL).await;
        }
    }

    /// Waits until the condition is true.
    pub async fn wait_for(&self, condition: impl Fn(&ObservedShards) -> bool) {
        self.wait_for_some(|shards| condition(shards).then_some(())).await;
    }

    fn read_new_lines(&self) {
        let mut state = self.state.borrow_mut();
        let lines = self.node_log.lines_from(state.read_line_count);
        state.read_line_count += lines.len();
        let is_observed = |line: &&NodeLogLine| {
            [CONFIGURED_MESSAGE, CLOSED_TIMESTAMP_MESSAGE].contains(&&line.message[..])
        };
        for line in lines.iter().filter(is_observed) {
            state.shards.record_line(line, &self.machines);
        }
    }

    /// Injects a fault. `recovery` is the fault that ends it.
    pub fn inject(&self, fault: HostFault, recovery: HostFault) {
        let mut state = self.state.borrow_mut();
        state.pending_faults.push(fault);
        state.recoveries.push(recovery);
    }

    /// Injects `recovery` if the fault that it ends is active.
    pub fn revert(&self, recovery: HostFault) {
        let mut state = self.state.borrow_mut();
        if let Some(index) = state.recoveries.iter().position(|active| *active == recovery) {
            state.recoveries.remove(index);
            state.pending_faults.push(recovery);
        }
    }

    /// Waits until every gateway reports that every shard is fully replicated.
    pub async fn wait_until_fully_replicated(&self) {
        while !status::is_fully_replicated().await {
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Reverts all faults and resumes all clients.
    pub fn revert_all(&self) {
        let mut state = self.state.borrow_mut();
        let ScenarioDriverState { pending_faults: ordered, recoveries: undoing, .. } = &mut *state;
        ordered.append(undoing);
        state.paused_clients = [false; NODES];
    }

    pub fn crash(&self, host: Host) {
        self.inject(HostFault::Crash(host), HostFault::Restart(host));
    }

    pub fn restart(&self, host: Host) {
        self.revert(HostFault::Restart(host));
    }

    /// Crashes a host and replaces the disk of its store with an empty one.
    pub async fn replace_disk(&self, host: Host) {
        self.inject(HostFault::LoseStore(host), HostFault::Restart(host));
        // After this time the host is down.
        sleep(LOG_READ_INTERVAL * 2).await;
        self.machines[host.0].lose_disk(self.disk_loss_kind);
        self.rare_states.borrow_mut().add(coverage::DISK_LOST, 1);
    }

    /// Copies the volume of a running host.
    pub fn snapshot_volume(&self, host: Host) -> SimulatedMachine {
        self.machines[host.0].snapshot_volume()
    }

    /// Crashes a host and puts a snapshot of its volume back.
    pub async fn roll_back_volume(&self, host: Host, snapshot: &SimulatedMachine) {
        self.crash(host);
        // After this time the host is down.
        sleep(LOG_READ_INTERVAL * 2).await;
        self.machines[host.0].restore_volume(snapshot);
        let mut rare_states = self.rare_states.borrow_mut();
        rare_states.add(coverage::VOLUME_ROLLED_BACK, 1);
    }

    pub fn pause(&self, host: Host) {
        self.inject(HostFault::Pause(host), HostFault::Resume(host));
    }

    /// Partitions a host from all other nodes.
    pub fn isolate(&self, host: Host) {
        for other in others(host) {
            self.inject(HostFault::Partition(host, other), HostFault::Repair(host, other));
        }
    }

    /// Ends [`Self::isolate`].
    pub fn reconnect(&self, host: Host) {
        for other in others(host) {
            self.revert(HostFault::Repair(host, other));
        }
    }

    /// Slows down the messages between a host and the other nodes.
    pub fn slow_down(&self, host: Host, millis: i64) {
        for other in others(host) {
            self.inject(
                HostFault::SlowNetwork(host, other, millis),
                HostFault::EndSlowNetwork(host, other),
            );
        }
    }

    /// Pauses all clients. Calls without a response stay open in the history.
    pub fn pause_all_clients(&self) {
        self.state.borrow_mut().paused_clients = [true; NODES];
    }

    /// Resumes all clients except the one that prefers the gateway of `host`.
    pub fn resume_clients_except(&self, host: Host) {
        let paused_clients = &mut self.state.borrow_mut().paused_clients;
        (0..NODES).for_each(|client| paused_clients[client] &= client == host.0);
    }

    /// Waits until a client must pause.
    pub async fn wait_for_pause(&self, client: usize) {
        while !self.state.borrow().paused_clients[client] {
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Waits until a client may continue.
    pub async fn wait_for_resume(&self, client: usize) {
        while self.state.borrow().paused_clients[client] {
            sleep(STATUS_INTERVAL).await;
        }
    }
}

/// All nodes except one.
pub fn others(host: Host) -> impl Iterator<Item = Host> + Clone {
    (0..NODES).map(Host).filter(move |other| *other != host)
}

/// Repeats a scripted scenario until the end of `period`. Each repetition starts with a fully
/// replicated region.
pub async fn run_scenario(
    driver: ScenarioDriver,
    script: ScenarioScript,
    seed: u64,
    period: Range<Duration>,
) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    sleep_until(start + period.start).await;
    let repetitions = async {
        for number in 0..=u64::MAX {
            driver.wait_until_fully_replicated().await;
            let random = Random::for_purpose(seed, &format!("play {number}"));
            script(driver.clone(), random).await;
            driver.revert_all();
        }
    };
    // The timeout may stop a scenario between two steps.
    let _ = timeout_at(start + period.end, repetitions).await;
    driver.revert_all();
    Ok(())
}
