//! The state of the modelled cluster, and the order in which a run takes its steps.

use crate::{
    events::{
        CopyId, Event, EventCopy, KEYS, Load, LogId, MAX_LATE, RegionId, Revision, Time, Totals,
    },
    ledger::{Ledger, Situation, Violation},
    rules::{Design, Rule},
    scenario::{Fault, History, Random, Scenario},
};
use std::collections::{BTreeMap, VecDeque};

/// The last region joins during some runs.
pub const REGIONS: usize = 4;
pub const JOINER: RegionId = REGIONS - 1;
pub const PARTITIONS: usize = 2;
pub const CUTOFF_STEP: Time = MAX_LATE / 16;
/// The joiner's clock is ahead, which stands for its promise to use only later timestamps.
const CLOCK_OFFSETS: [Time; REGIONS] = [3, 0, 6, 7];
const STEPS_UNTIL_DECOMMISSION: usize = 40;

#[derive(Clone, Copy)]
pub enum Message {
    /// A chunk with the row of its id.
    Chunk(EventCopy),
    /// An id that a recovery has taken from the table.
    Id(IdRow),
    DeleteChunk(CopyId),
    /// The sender has sent all that it wrote before this time.
    Heartbeat(Time),
}

#[derive(Clone, Copy)]
pub struct LogEntry {
    pub copy: EventCopy,
    pub revision: Revision,
    pub is_retraction: bool,
}

#[derive(Clone, Copy)]
pub struct IdRow {
    /// Of its key and value, the rules use only whether they equal those of another copy.
    pub copy: EventCopy,
    /// Without a place, only the event time is known, and the origin is the row's writer.
    pub has_place: bool,
}

#[derive(Clone, Copy)]
pub struct Retraction {
    pub loser: EventCopy,
    pub winner: EventCopy,
}

#[derive(Clone, Copy, Default)]
pub struct Cutoff {
    pub current: Time,
    pub previous: Time,
}

/// One region's replica of a partition of the stream.
#[derive(Clone, Default)]
pub struct Partition {
    pub log_id: LogId,
    /// What the follower reads.
    pub log: Vec<LogEntry>,
    pub followed: usize,
    pub chunks: BTreeMap<CopyId, EventCopy>,
    /// When the region found that all regions have one of its chunks.
    pub confirmed_at: BTreeMap<CopyId, Time>,
    pub ids: BTreeMap<usize, IdRow>,
    /// The retractions that the follower has not subtracted yet.
    pub retractions: VecDeque<Retraction>,
    /// The length of the log after each copy arrived. This stands for the positions of the links.
    pub received: BTreeMap<CopyId, usize>,
    pub outbox: Vec<Message>,
    /// How far the outbox of each region has been applied, and what its last heartbeat said.
    pub links: [Link; REGIONS],
}

#[derive(Clone, Copy, Default)]
pub struct Link {
    pub position: usize,
    pub closed: Time,
}

/// Rows of the stream's table, each with the revision under which this region stored it.
pub type Table = BTreeMap<CopyId, (EventCopy, Revision)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writer {
    BeforeUpgrade(RegionId),
    /// The followers of one region in design B.
    Region(RegionId),
    /// The followers in design A, whose totals stay in their region.
    Local,
}

#[derive(Clone, Default)]
pub struct PartialAggregate {
    pub totals: Totals,
    pub next_offsets: BTreeMap<LogId, usize>,
    pub last_kafka_offset: Option<usize>,
    /// The events that the totals include. Only the checks read them.
    pub events: Vec<Event>,
}

#[derive(Clone, Default)]
pub struct Region {
    pub revision: Revision,
    /// When the region learned of its revision.
    pub barrier: Time,
    /// When its build found that all regions have the events from before the barrier.
    pub past_confirmed_at: Option<Time>,
    pub cutoff: Cutoff,
    pub owes_recovery: bool,
    pub partitions: [Partition; PARTITIONS],
    pub keys: [BTreeMap<(Revision, Writer), PartialAggregate>; KEYS],
    pub unarchived: Table,
    pub table: Table,
}

#[derive(Default)]
pub struct Generation {
    pub load: Load,
    /// A removed region, and the region that builds its events in design B.
    pub heir: Option<(RegionId, RegionId)>,
    /// The past events that each region has added up.
    pub built: BTreeMap<RegionId, Vec<Event>>,
    pub is_finished: bool,
}

/// A region's Kafka source.
#[derive(Default)]
pub struct Source {
    /// The unread records, with the times at which they were produced.
    pub records: VecDeque<(Time, Event)>,
    /// When each earlier record was produced, and when it was read.
    pub read: Vec<(Time, Time)>,
}

impl Source {
    /// When the oldest record was produced that was still unread at a time.
    pub fn oldest_unread_at(&self, time: Time) -> Option<Time> {
        let read_later = self.read.iter().filter(|(_, read_at)| *read_at >= time);
        let unread = self.records.iter().map(|(produced_at, _)| *produced_at);
        read_later.map(|(produced_at, _)| *produced_at).chain(unread).next()
    }
}

pub struct Cluster {
    pub design: Design,
    omitted_rule: Option<Rule>,
    pub scenario: Scenario,
    pub random: Random,
    pub now: Time,
    pub regions: [Region; REGIONS],
    pub sources: [Source; REGIONS],
    pub members: Vec<RegionId>,
    /// The members, except for a lost region that is not decommissioned yet.
    pub running: Vec<RegionId>,
    pub evacuated: Option<RegionId>,
    /// By sender and receiver.
    pub is_cut: [[bool; REGIONS]; REGIONS],
    /// The registry's cutoff.
    pub cutoff: Cutoff,
    pub generations: Vec<Generation>,
    /// A marker asks for a build that replaces the generations before this one.
    pub first_unmarked: Revision,
    /// The generations before this one report an unknown staleness, because of a fault.
    pub first_undamaged: Revision,
    pub ledger: Ledger,
}

impl Cluster {
    pub fn from_seed(design: Design, omitted_rule: Option<Rule>, seed: u64) -> Self {
        let mut random = Random::new(seed);
        Self::new(design, omitted_rule, Scenario::new(&mut random), random)
    }

    pub fn new(
        design: Design,
        omitted_rule: Option<Rule>,
        scenario: Scenario,
        random: Random,
    ) -> Self {
        let mut cluster = Self {
            design,
            omitted_rule,
            scenario,
            random,
            now: 2 * MAX_LATE,
            regions: Default::default(),
            sources: Default::default(),
            members: (0..JOINER).collect(),
            running: (0..JOINER).collect(),
            evacuated: None,
            is_cut: Default::default(),
            cutoff: Cutoff::default(),
            generations: vec![Generation { is_finished: true, ..Generation::default() }],
            first_unmarked: 0,
            first_undamaged: 0,
            ledger: Ledger::default(),
        };
        for region in 0..JOINER {
            cluster.start_logs(region);
            if cluster.scenario.history == History::LacksOldTotals {
                cluster.add_old_totals(region);
            }
        }
        cluster
    }

    pub fn follows(&self, rule: Rule) -> bool {
        self.omitted_rule != Some(rule)
    }

    pub fn clock(&self, region: RegionId) -> Time {
        (self.now + CLOCK_OFFSETS[region]) * REGIONS as Time + region as Time
    }

    pub fn run(&mut self) -> Result<(), Violation> {
        let Scenario { fault, fault_step, join_step, .. } = self.scenario;
        for step in 0..Scenario::STEPS {
            self.now += 1;
            if join_step == Some(step) {
                self.join();
            }
            match fault {
                Some(Fault::LostRegion(lost)) if step == fault_step => {
                    self.running.retain(|region| *region != lost);
                }
                Some(Fault::LostRegion(lost)) if step == fault_step + STEPS_UNTIL_DECOMMISSION => {
                    self.decommission(lost);
                }
                Some(Fault::DataLoss(region)) if step == fault_step => self.lose_data(region),
                Some(Fault::Restore) if step == fault_step => self.restore(),
                Some(Fault::Evacuation(region)) if step == fault_step => self.evacuate(region),
                _ => self.take_random_step()?,
            }
        }
        self.come_to_rest();
        self.check_final_state()
    }

    fn take_random_step(&mut self) -> Result<(), Violation> {
        let region = self.random.pick(&self.running);
        let other = self.random.pick(&self.running);
        let partition = self.random.below(PARTITIONS);
        let key = self.random.below(KEYS);
        let is_connected = other != region && !self.is_cut[other][region];
        match self.random.below(100) {
            0..16 => self.produce(region),
            16..22 => return self.read_source(region),
            22..25 => self.replicate_over_intact_links(),
            25..44 if is_connected => self.replicate_some_messages(other, region, partition),
            44..52 if is_connected => self.replicate_totals(other, region, key),
            52..62 => self.follow(region, partition),
            62..64 => self.fail_over(region, partition),
            64..68 => self.subtract_losers(region, partition),
            68..70 => self.recover(region),
            70..76 => self.read_registry(region),
            76..81 => self.archive(region),
            81..86 => self.clean_up(region, partition),
            86..90 => self.build(region),
            90 => self.start_next_build(),
            91 => self.change_network(region, other),
            92 => return self.check_training_set(region),
            93.. => return self.check_token(region),
            _ => {}
        }
        Ok(())
    }

    fn change_network(&mut self, region: RegionId, other: RegionId) {
        self.is_cut = Default::default();
        match self.random.below(4) {
            0 => self.is_cut[region] = [true; REGIONS],
            1 => self.is_cut[region][other] = true,
            2 => {
                self.is_cut[region] = [true; REGIONS];
                self.is_cut.iter_mut().for_each(|receivers| receivers[region] = true);
            }
            _ => {}
        }
    }

    /// Heals the network, and lets every background task finish.
    pub fn come_to_rest(&mut self) {
        let members = self.members.clone();
        members.iter().for_each(|region| self.recover(*region));
        // The first round reveals the last conflicts and sends the winners' totals. The second one
        // acts on them.
        for _ in 0..2 {
            if self.generations.len() <= self.first_unmarked {
                self.start_build(self.newest_generation().load.clone());
            }
            members.iter().for_each(|region| self.read_registry(*region));
            // A build waits for two exchanges.
            for _ in 0..2 {
                self.now += 1;
                self.replicate_all_messages();
                members.iter().for_each(|region| self.build(*region));
            }
            for &region in &members {
                for partition in 0..PARTITIONS {
                    self.subtract_losers(region, partition);
                    self.follow(region, partition);
                }
            }
            self.replicate_all_totals();
            self.finish_build();
        }
    }

    /// Gives a region totals from before the upgrade, which so far only one other region has.
    fn add_old_totals(&mut self, origin: RegionId) {
        let event = Event { id: usize::MAX, key: origin % KEYS, time: 1, value: 500 };
        self.ledger.old_events.push(event);
        self.ledger.note(Situation::OldTotals);
        for region in [origin, (origin + 1) % JOINER] {
            let partials = &mut self.regions[region].keys[event.key];
            partials.entry((0, Writer::BeforeUpgrade(origin))).or_default().totals.add(event);
        }
    }
}
