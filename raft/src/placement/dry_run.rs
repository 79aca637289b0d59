//! Predicts the effects of an operator's command. The controller runs on a copy of the placement
//! with a simulated clock, until it has nothing more to do.
//!
//! Joiners are in sync at once, and all living nodes stay healthy. A dry run therefore shows which
//! steps follow, but not how long they take or how faults would change them.

use super::{
    command::{PlacementCommand, PlacementError, PlacementOutcome, ShardChange},
    controller::{
        ControllerConfig, ControllerEffect, ControllerEvent, DiskSpace, Leadership, NodeHealth,
        NodeStatusReport, PlacementController, ReplicaLogEnd,
    },
    state::Placement,
};
use proto::id::{Epoch, NodeId, Position, ShardId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The interval between ticks of the controller.
const TICK_MILLIS: u64 = 200;
/// After so many ticks without an action, the controller has nothing more to do. This is longer
/// than all its delays.
const IDLE_TICKS: u64 = 60;
/// Enough ticks to move every shard of a large cluster several times.
const MAX_TICKS: u64 = 20_000;

/// One step that the controller would take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DryRunStep {
    /// A change of one shard.
    Shard(ShardId, ShardChange),
    /// The new voters of the Raft group.
    Voters(BTreeSet<NodeId>),
}

/// The effects of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DryRunReport {
    /// The steps in their order.
    pub steps: Vec<DryRunStep>,
    /// The placement after the steps.
    pub final_placement: Placement,
    /// The voters after the steps.
    pub voters: BTreeSet<NodeId>,
}

/// Simulates `command` on `placement`, with the present voters and living nodes.
pub fn dry_run(
    placement: &Placement,
    voters: &BTreeSet<NodeId>,
    alive: &BTreeSet<NodeId>,
    command: PlacementCommand,
) -> Result<DryRunReport, PlacementError> {
    let mut initial_placement = placement.clone();
    if let PlacementOutcome::Refused { refusal, .. } = initial_placement.apply(command) {
        return Err(refusal);
    }
    let settings = ControllerConfig {
        // Later balancing is not an effect of the command.
        balance_after_millis: u64::MAX,
        // No archiver takes part.
        archive_wait_millis: 0,
        ..ControllerConfig::default()
    };
    let mut simulation = DryRunController {
        controller: PlacementController::new(settings),
        alive,
        now_millis: 0,
        result: DryRunReport {
            steps: Vec::new(),
            final_placement: initial_placement,
            voters: voters.clone(),
        },
    };
    simulation.run();
    Ok(simulation.result)
}

struct DryRunController<'a> {
    controller: PlacementController,
    alive: &'a BTreeSet<NodeId>,
    now_millis: u64,
    result: DryRunReport,
}

impl DryRunController<'_> {
    fn run(&mut self) {
        self.step(ControllerEvent::LeadershipChanged(Leadership::Leader));
        self.step(ControllerEvent::Voters(self.result.voters.clone()));
        let mut ticks = 0;
        let mut idle = 0;
        while idle < IDLE_TICKS && ticks < MAX_TICKS {
            ticks += 1;
            idle = if self.tick() { 0 } else { idle + 1 };
        }
    }

    /// Returns whether the controller did anything.
    fn tick(&mut self) -> bool {
        self.now_millis += TICK_MILLIS;
        for report in self.reports() {
            self.step(ControllerEvent::Report(report));
        }
        self.step(ControllerEvent::Committed(Arc::new(self.result.final_placement.clone())));
        let effects = self.step(ControllerEvent::Tick);
        let mut is_busy = !effects.is_empty();
        for effect in effects {
            match effect {
                ControllerEffect::ChangeShard(update) => self.execute(update.into()),
                ControllerEffect::SetVoters(voters) => {
                    self.result.steps.push(DryRunStep::Voters(voters.clone()));
                    self.result.voters = voters.clone();
                    self.step(ControllerEvent::Voters(voters));
                }
            }
        }
        is_busy |= self.complete_joins();
        is_busy
    }

    fn step(&mut self, event: ControllerEvent) -> Vec<ControllerEffect> {
        let mut effects = Vec::new();
        self.controller.step(self.now_millis, event, &mut effects);
        effects
    }

    /// The reports of the living nodes. Each has the complete logs of the shards that it is a
    /// member of.
    fn reports(&self) -> Vec<NodeStatusReport> {
        let end = &self.result.final_placement;
        let living = end.nodes.values().filter(|member| self.alive.contains(&member.node));
        let report = |node: NodeId| {
            let has_shard = |config: &&Arc<_>| is_member(config, node);
            end.shards
                .iter()
                .filter(|(_, config)| has_shard(config))
                .map(|(shard, config)| {
                    let log = ReplicaLogEnd {
                        incarnation: config.incarnation,
                        epoch: Epoch(1),
                        position: Position(1),
                        validated_commit: Some(Position(1)),
                    };
                    (*shard, log)
                })
                .collect::<BTreeMap<ShardId, ReplicaLogEnd>>()
        };
        living
            .map(|member| NodeStatusReport {
                node: member.node,
                process_run: member.process_run,
                health: NodeHealth::Writable,
                logs: report(member.node),
                damaged: BTreeSet::new(),
                disk_space: DiskSpace::Enough,
                is_loading: false,
            })
            .collect()
    }

    fn execute(&mut self, command: PlacementCommand) {
        let PlacementCommand::Change { shard, change, .. } = command.clone() else {
            return;
        };
        if let PlacementOutcome::Done { .. } = self.result.final_placement.apply(command) {
            self.result.steps.push(DryRunStep::Shard(shard, change));
        }
        self.step(ControllerEvent::ProposalCompleted(shard));
    }

    /// Acts for the primaries of the shards: their joiners become members.
    fn complete_joins(&mut self) -> bool {
        let mut ready = Vec::new();
        for (shard, config) in &self.result.final_placement.shards {
            let mut living =
                config.joining.iter().filter(|joiner| self.alive.contains(&joiner.node));
            if let Some(joiner) = living.next() {
                let expected = Some((config.incarnation, config.epoch));
                ready.push((*shard, expected, *joiner));
            }
        }
        for (shard, expected, joiner) in &ready {
            let change = ShardChange::Grow { joiner: *joiner };
            self.execute(PlacementCommand::Change { shard: *shard, expected: *expected, change });
        }
        !ready.is_empty()
    }
}

fn is_member(config: &super::ShardConfig, node: NodeId) -> bool {
    config.in_sync.iter().any(|member| member.node == node)
}
