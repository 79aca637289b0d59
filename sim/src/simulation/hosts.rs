//! Runs hosts and clients tick by tick and injects the faults that are due after each tick.

use super::{
    links::{LinkChange, LinkPartition, LinkTable, SimulatedLink},
    machine::HostResult,
    node::NodeViolationError,
    trace::RunTrace,
};
use crate::{
    entropy,
    faults::{FaultSchedule, HostFault},
    run,
};
use std::{future::Future, ops::Range, time::Duration};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationConfig {
    /// Decides every random event.
    pub seed: u64,
    /// The simulated time that each host runs before the next host runs. It determines how finely
    /// the events of different hosts interleave.
    pub tick: Duration,
    pub latency: Range<Duration>,
    /// The maximum duration of the run. The run fails if clients are still running after it.
    pub max_duration: Duration,
}

impl SimulationConfig {
    /// The default configuration for a seed.
    pub const fn from_seed(seed: u64, max_duration: Duration) -> Self {
        let latency = Duration::from_micros(200)..Duration::from_millis(5);
        Self { seed, tick: Duration::from_millis(1), latency, max_duration }
    }
}

/// A run failed.
#[derive(Debug, thiserror::Error)]
pub enum SimulationError {
    /// A host or client returned an error or panicked, or clients were still running at the time
    /// limit.
    #[error("the simulation stopped at {at:?}: {source}")]
    Stopped {
        /// Simulated time since the start.
        at: Duration,
        source: Box<dyn std::error::Error>,
    },
}

impl SimulationError {
    /// Whether a node stopped itself although its machine was healthy, or ran on as a second process.
    pub fn is_violation(&self) -> bool {
        let Self::Stopped { source, .. } = self;
        source.is::<NodeViolationError>()
    }
}

/// A simulation that can run. It must be created on a thread of [`run::run_seeded`].
pub struct Simulation {
    sim: turmoil::Sim<'static>,
    trace: RunTrace,
    /// The names of the hosts, in the order of their numbers in a schedule, and then those of the
    /// clients.
    names: Vec<String>,
    host_count: usize,
    links: LinkTable,
    latency: Range<Duration>,
}

impl Simulation {
    /// Creates a simulation without hosts and clients.
    ///
    /// # Panics
    /// If the thread is not seeded, because the run could then not be reproduced.
    pub fn new(config: &SimulationConfig, trace: RunTrace) -> Self {
        assert!(entropy::is_thread_seeded(), "a simulation needs a thread of run::run_seeded");
        // openraft does not use the thread's randomness for election timeouts, so it is seeded
        // separately.
        raft::group::runtime::seed_thread(config.seed);
        let sim = turmoil::Builder::new()
            .rng_seed(config.seed)
            .epoch(std::time::UNIX_EPOCH + run::EPOCH)
            .tick_duration(config.tick)
            .simulation_duration(config.max_duration)
            .min_message_latency(config.latency.start)
            .max_message_latency(config.latency.end)
            // With the default capacity of 64 segments, turmoil breaks connections that would only
            // be slow in production.
            .tcp_capacity(4096)
            .enable_random_order()
            .build();
        Self {
            sim,
            trace,
            names: Vec::new(),
            host_count: 0,
            links: LinkTable::default(),
            latency: config.latency.clone(),
        }
    }

    /// Adds a host. `software` is called when the host starts and again after each crash. State
    /// that survives a crash must be created outside of `software`, which gets a clone.
    ///
    /// # Panics
    /// If a client was already added: schedules number the hosts from 0, and the numbers of clients
    /// follow.
    pub fn add_host<F>(&mut self, name: &str, software: impl Fn() -> F + 'static)
    where
        F: Future<Output = HostResult> + 'static,
    {
        assert_eq!(self.host_count, self.names.len(), "hosts are added before clients");
        self.names.push(name.to_owned());
        self.host_count += 1;
        self.sim.host(name, software);
    }

    /// Adds a client. The run ends when all clients have finished. Clients do not crash.
    pub fn add_client(&mut self, name: &str, software: impl Future<Output = HostResult> + 'static) {
        self.names.push(name.to_owned());
        self.sim.client(name, software);
    }

    /// The simulated time since the start.
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Runs until all clients have finished. `on_fault` is called after each fault was applied to
    /// the hosts. Callers use it to apply the fault to disks and clocks.
    pub fn run(
        &mut self,
        schedule: &FaultSchedule,
        on_fault: impl FnMut(HostFault),
    ) -> Result<(), SimulationError> {
        self.run_with_filter(schedule, |_, due| due, on_fault)
    }

    /// Like [`Self::run`], but `select_faults` receives the time and the faults that are due, and
    /// returns the faults to inject.
    pub fn run_with_filter(
        &mut self,
        schedule: &FaultSchedule,
        mut select_faults: impl FnMut(Duration, Vec<HostFault>) -> Vec<HostFault>,
        mut on_fault: impl FnMut(HostFault),
    ) -> Result<(), SimulationError> {
        loop {
            let tick_start = self.sim.elapsed();
            entropy::set_clocks(run::clocks_at(tick_start));
            match self.sim.step() {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(source) => {
                    return Err(SimulationError::Stopped { at: self.sim.elapsed(), source });
                }
            }
            let now = self.sim.elapsed();
            let due = schedule.between(tick_start, now).collect();
            for fault in select_faults(now, due) {
                self.trace.add_event_at(now, fault);
                self.apply_fault(fault);
                on_fault(fault);
            }
        }
    }

    fn apply_fault(&mut self, fault: HostFault) {
        match fault {
            HostFault::Crash(host) | HostFault::LoseDisk(host) | HostFault::LoseStore(host) => {
                self.sim.crash(&self.names[host.0][..]);
            }
            HostFault::Restart(host) => self.sim.bounce(&self.names[host.0][..]),
            // Pauses and partitions change the state of links below. The timers of a paused host
            // continue, so it may act on outdated state. Tests on real processes cover processes
            // that are completely frozen.
            HostFault::Pause(_)
            | HostFault::Resume(_)
            | HostFault::Partition(..)
            | HostFault::Repair(..)
            | HostFault::PartitionOneWay(..)
            | HostFault::RepairOneWay(..) => {}
            HostFault::SlowNetwork(one, other, millis) => {
                let one = &self.names[one.0][..];
                let other = &self.names[other.0][..];
                let latency = Duration::from_millis(millis.unsigned_abs());
                self.sim.set_link_latency(one, other, latency);
            }
            HostFault::EndSlowNetwork(one, other) => {
                let one = &self.names[one.0][..];
                let other = &self.names[other.0][..];
                self.sim.set_link_latency(one, other, self.latency.start);
                let max_latency = self.latency.end;
                self.sim.set_link_max_message_latency(one, other, max_latency);
            }
            // The caller of `run` sets the clocks of the hosts.
            HostFault::SetClock(..) => {}
        }
        for LinkChange { ends, before, after } in self.links.apply_fault(fault, self.names.len()) {
            let one = &self.names[ends.0][..];
            let other = &self.names[ends.1][..];
            if before != SimulatedLink::default() {
                // This restores both directions whatever the old state was, and delivers the
                // waiting messages.
                self.sim.release(one, other);
            }
            if after.is_paused {
                self.sim.hold(one, other);
            }
            match after.partition {
                LinkPartition::None => {}
                LinkPartition::OneWay(from, to) => {
                    let from = &self.names[from][..];
                    let to = &self.names[to][..];
                    self.sim.partition_oneway(from, to);
                }
                LinkPartition::Both => self.sim.partition(one, other),
            }
        }
    }
}
