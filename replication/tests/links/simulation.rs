//! The simulation of the regions: time, scheduled actions, and the rates of faults.

use super::{
    oracle::LinkOracle,
    primary::Primary,
    region::{LinkModelRegion, Watermarks},
    rows::{RESIDENCY, Rows},
};
use crate::rng::Rng;
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::{Incarnation, RegionId},
    injected_bug::InjectedBug,
    token::StreamPosition,
};
use replication::{
    MonotonicMicros,
    link::{AppliedWatermark, OutboxEvent},
};
use std::collections::BTreeMap;

/// The injected bug: a rule of the protocol or of its driver that is disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkSimulationBug {
    Nothing,
    Core(InjectedBug),
    ShippedBeforeCommit,
    SequenceReused,
    WatermarkLoggedSeparately,
    ReportedBeforeDurable,
    LostCellsNotReissued,
    MergedBeforeStartApplied,
    OwnCellsMergedWithoutReissue,
}

/// The kind of faults that a run concentrates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunFocus {
    AllFaults,
    /// Three regions that lose acknowledged entries and are often partitioned.
    DataLoss,
    /// The first of three regions loses entries that then exist only in the second one. The first
    /// region receives them again with a region copy for another stream, before it recovers them
    /// from the second region.
    LossBeforeRegionCopy,
}

/// A scheduled action.
#[derive(Clone)]
pub enum LinkSimulationAction {
    Write(usize),
    Commit {
        region: usize,
        epoch: u32,
        length: usize,
    },
    CompleteRound {
        region: usize,
        process_run: u64,
        epoch: u32,
        round: ModelCloseRound,
    },
    DeliverToTopic {
        region: usize,
        process_run: u64,
        session: u64,
        bytes: Bytes,
        stream_position: Option<StreamPosition>,
    },
    InjectFault,
    Promote(usize),
    /// An action of one process run of a primary. It is delayed while the process is paused, and
    /// dropped once it has stopped.
    RunPrimary(usize, u64, PrimaryAction),
}

/// An action of a primary.
#[derive(Clone)]
pub enum PrimaryAction {
    StartRound,
    SendHeartbeat,
    Tick,
    OpenSession,
    ReportCapacity,
    CloseTimestamp { round: ModelCloseRound },
    ReadTopic { origin: usize },
    ReceiveRecord { origin: usize, position: u64, bytes: Bytes },
    ConfirmDelivery { session: u64, through: StreamPosition },
    FailDelivery { session: u64 },
    ReadLog { after: StreamPosition },
    StartRegionCopy { origin: usize },
    MergeRegionCopy { rows: Rows, watermarks: Watermarks },
    ReissueFrom { source: usize },
}

#[derive(Clone, Copy)]
pub struct ModelCloseRound {
    pub position: StreamPosition,
    pub hlc: Hlc,
    pub sent_at: MonotonicMicros,
    pub length: usize,
}

/// Probabilities of faults in thousandths, and other random settings of a run.
pub struct LinkFaultRates {
    pub loss: u64,
    pub repeat: u64,
    pub delay: u64,
    pub damage: u64,
    pub failed: u64,
    pub full: u64,
    pub refused: u64,
    pub unknown: u64,
    pub slow_commit: u64,
    pub retained_entries: usize,
    pub write_interval: u64,
    pub fault_interval: u64,
    pub loses_log_entries: bool,
}

impl LinkFaultRates {
    fn random(rng: &mut Rng) -> Self {
        let choose = |rng: &mut Rng, values: &[u64]| *rng.pick(values).expect("there are values");
        Self {
            loss: choose(rng, &[0, 5, 50]),
            repeat: choose(rng, &[0, 20, 100]),
            delay: choose(rng, &[0, 0, 50]),
            damage: choose(rng, &[0, 0, 10]),
            failed: choose(rng, &[0, 5, 30]),
            full: choose(rng, &[0, 20]),
            refused: choose(rng, &[0, 50]),
            unknown: choose(rng, &[0, 30]),
            slow_commit: choose(rng, &[0, 100, 400]),
            retained_entries: choose(rng, &[12, 60, 10_000]) as usize,
            write_interval: choose(rng, &[30_000, 150_000, 600_000]),
            fault_interval: choose(rng, &[400_000, 1_500_000, 4_000_000]),
            loses_log_entries: rng.chance_per_mille(400),
        }
    }

    pub fn clear(&mut self) {
        self.loss = 0;
        self.repeat = 0;
        self.delay = 0;
        self.damage = 0;
        self.failed = 0;
        self.full = 0;
        self.refused = 0;
        self.unknown = 0;
        self.slow_commit = 0;
        self.retained_entries = 10_000;
    }
}

pub struct LinkSimulation {
    pub now: u64,
    pub rng: Rng,
    pub fault_rates: LinkFaultRates,
    pub faults_ended: bool,
    pub focus: RunFocus,
    pub regions: Vec<LinkModelRegion>,
    pub oracle: LinkOracle,
    pub bug: LinkSimulationBug,
    pub states: BTreeMap<&'static str, u64>,
    pub trace: u64,
    /// For each (origin, position): the time until which other regions do not know the schema of
    /// the entry.
    pub schema_unknown_until: BTreeMap<(RegionId, StreamPosition), u64>,
    pub partitioned_until: BTreeMap<(usize, usize), u64>,
    queue: BTreeMap<(u64, u64), LinkSimulationAction>,
    scheduled: u64,
}

impl LinkSimulation {
    pub fn new(seed: u64, bug: LinkSimulationBug, focus: RunFocus) -> Self {
        let mut rng = Rng::new(seed);
        let mut fault_rates = LinkFaultRates::random(&mut rng);
        let mut count = rng.between(2, 3) as u16;
        if focus != RunFocus::AllFaults {
            count = 3;
            fault_rates.loses_log_entries = true;
            fault_rates.retained_entries = 10_000;
            fault_rates.fault_interval = 1_500_000;
        }
        let regions = (1..=count).map(|id| {
            let offset = rng.between(0, 400) as i64 - 200;
            LinkModelRegion::new(RegionId(id), offset)
        });
        let regions: Vec<_> = regions.collect();
        let mut simulation = Self {
            now: 1_000,
            rng,
            fault_rates,
            faults_ended: false,
            focus,
            regions,
            oracle: LinkOracle::default(),
            bug,
            states: BTreeMap::new(),
            trace: 0,
            schema_unknown_until: BTreeMap::new(),
            partitioned_until: BTreeMap::new(),
            queue: BTreeMap::new(),
            scheduled: 0,
        };
        for region in 0..simulation.regions.len() {
            let id = simulation.regions[region].id;
            simulation.oracle.record_incarnation(id, Incarnation(1), StreamPosition::default());
            simulation.schedule(1, LinkSimulationAction::Promote(region));
            simulation.schedule(5_000, LinkSimulationAction::Write(region));
        }
        simulation.schedule(100_000, LinkSimulationAction::InjectFault);
        simulation
    }

    pub fn record_state(&mut self, name: &'static str) {
        *self.states.entry(name).or_default() += 1;
    }

    pub fn schedule(&mut self, delay: u64, action: LinkSimulationAction) {
        self.scheduled += 1;
        self.queue.insert((self.now + delay, self.scheduled), action);
    }

    pub fn index_of(&self, id: RegionId) -> usize {
        usize::from(id.0) - 1
    }

    pub fn core_bug(&self) -> Option<InjectedBug> {
        match self.bug {
            LinkSimulationBug::Core(bug) => Some(bug),
            _ => None,
        }
    }

    pub fn run_until(&mut self, end: u64) -> Result<(), String> {
        while let Some(((at, _), _)) = self.queue.first_key_value()
            && *at <= end
        {
            let ((at, _), action) = self.queue.pop_first().expect("the queue is not empty");
            self.now = at;
            if let Some(paused_until) = self.paused_until(&action) {
                self.schedule(paused_until - self.now + 1, action);
                continue;
            }
            self.trace = (self.trace ^ at).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
            self.execute(action)?;
        }
        self.now = end;
        Ok(())
    }

    /// The time until which the process of this action is paused. The action is delayed until then.
    fn paused_until(&mut self, action: &LinkSimulationAction) -> Option<u64> {
        let LinkSimulationAction::RunPrimary(region, process_run, _) = action else {
            return None;
        };
        let now = self.now;
        let primary = self.regions[*region].find_primary(*process_run)?;
        Some(primary.paused_until).filter(|until| *until > now)
    }

    fn execute(&mut self, action: LinkSimulationAction) -> Result<(), String> {
        match action {
            LinkSimulationAction::Write(region) => self.write(region),
            LinkSimulationAction::Commit { region, epoch, length } => {
                return self.commit(region, epoch, length);
            }
            LinkSimulationAction::CompleteRound { region, process_run, epoch, round } => {
                self.complete_round(region, process_run, epoch, round);
            }
            LinkSimulationAction::DeliverToTopic {
                region,
                process_run,
                session,
                bytes,
                stream_position,
            } => {
                return self.deliver_to_topic(region, process_run, session, bytes, stream_position);
            }
            LinkSimulationAction::InjectFault => self.inject_fault(),
            LinkSimulationAction::Promote(region) => return self.promote(region),
            LinkSimulationAction::RunPrimary(region, process_run, primary_action) => {
                return self.run_primary(region, process_run, primary_action);
            }
        }
        Ok(())
    }

    fn run_primary(
        &mut self,
        region: usize,
        process_run: u64,
        action: PrimaryAction,
    ) -> Result<(), String> {
        match action {
            PrimaryAction::StartRound => self.start_round(region, process_run),
            PrimaryAction::SendHeartbeat => return self.send_heartbeat(region, process_run),
            PrimaryAction::Tick => return self.tick(region, process_run),
            PrimaryAction::OpenSession => return self.open_session(region, process_run),
            PrimaryAction::ReportCapacity => {
                return self.step_outbox(region, process_run, OutboxEvent::CapacityAvailable);
            }
            PrimaryAction::CloseTimestamp { round } => {
                return self.close_timestamp(region, process_run, round);
            }
            PrimaryAction::ReadTopic { origin } => {
                return self.read_topic(region, process_run, origin);
            }
            PrimaryAction::ReceiveRecord { origin, position, bytes } => {
                return self.receive_record(region, process_run, origin, position, bytes);
            }
            PrimaryAction::ConfirmDelivery { session, through } => {
                return self.step_outbox(
                    region,
                    process_run,
                    OutboxEvent::Delivered { session, through },
                );
            }
            PrimaryAction::FailDelivery { session } => {
                return self.step_outbox(region, process_run, OutboxEvent::Failed { session });
            }
            PrimaryAction::ReadLog { after } => return self.read_log(region, process_run, after),
            PrimaryAction::StartRegionCopy { origin } => {
                self.start_region_copy(region, process_run, origin);
            }
            PrimaryAction::MergeRegionCopy { rows, watermarks } => {
                self.merge_region_copy(region, process_run, rows, watermarks);
            }
            PrimaryAction::ReissueFrom { source } => {
                return self.reissue_from(region, process_run, source);
            }
        }
        Ok(())
    }

    /// Schedules an action of one primary.
    pub fn schedule_primary(
        &mut self,
        delay: u64,
        region: usize,
        process_run: u64,
        action: PrimaryAction,
    ) {
        self.schedule(delay, LinkSimulationAction::RunPrimary(region, process_run, action));
    }

    /// Whether the region has a primary of the newest epoch that is not paused.
    pub fn has_active_primary(&self, region: usize) -> bool {
        let region = &self.regions[region];
        let is_active =
            |primary: &Primary| primary.epoch == region.epoch && primary.paused_until <= self.now;
        region.primary.as_ref().is_some_and(is_active)
    }

    pub fn current_process_run(&self, region: usize) -> Option<u64> {
        self.regions[region].primary.as_ref().map(|primary| primary.process_run.0)
    }

    pub fn watermark_of(&self, region: usize, origin: RegionId) -> AppliedWatermark {
        self.regions[region].appended.watermarks.get(&origin).copied().unwrap_or_default()
    }
}

const _: () = assert!(RESIDENCY.0 == 1, "the simulation has one stream per region");
