//! One run: first a phase with faults, in which no claim may be wrong, then a phase without faults,
//! in which all replicas must recover.

use super::simulation::{ReplicaSimulation, ReplicaSimulationAction, ReplicaSimulationBug};
use replication::ReplicaProtocol;
use std::collections::BTreeMap;

pub struct Outcome {
    pub violation: Option<String>,
    pub states: BTreeMap<&'static str, u64>,
    pub trace: u64,
    pub acknowledged: usize,
}

pub fn run(seed: u64, bug: ReplicaSimulationBug) -> Outcome {
    let mut simulation = ReplicaSimulation::new(seed, bug);
    let violation = simulate(&mut simulation).err();
    Outcome {
        violation,
        acknowledged: simulation.oracle.acknowledged(),
        states: simulation.states,
        trace: simulation.trace,
    }
}

fn simulate(simulation: &mut ReplicaSimulation) -> Result<(), String> {
    let faults_until = simulation.rng.between(3_000_000, 12_000_000);
    simulation.run_until(faults_until)?;
    end_faults(simulation);
    let faults_ended_at = simulation.now;
    let before = simulation.oracle.acknowledged();
    while !is_fully_replicated(simulation) || simulation.oracle.acknowledged() == before {
        if simulation.now > faults_ended_at + 40_000_000 {
            return Err(format!(
                "no recovery: not fully replicated after 40 s: {}",
                describe(simulation)
            ));
        }
        simulation.run_until(simulation.now + 250_000)?;
    }
    simulation.fault_rates.write_interval = 0;
    simulation.run_until(simulation.now + 3_000_000)?;
    check_final_state(simulation)
}

fn end_faults(simulation: &mut ReplicaSimulation) {
    simulation.faults_ended = true;
    simulation.fault_rates.clear();
    simulation.end_drain();
    for node in &mut simulation.nodes {
        node.skew_clock(&mut simulation.rng);
    }
    for node in 0..3 {
        simulation.schedule(3_000, ReplicaSimulationAction::Heal(node, (node + 1) % 3));
        simulation.schedule(1_000, ReplicaSimulationAction::Resume(node));
        simulation.schedule(2_000, ReplicaSimulationAction::Restart(node));
    }
}

fn is_fully_replicated(simulation: &ReplicaSimulation) -> bool {
    let current = &simulation.placement_group.current;
    let is_current = |member| simulation.nodes.iter().any(|node| node.member() == member);
    current.in_sync.len() == 3 && current.in_sync.iter().all(|member| is_current(*member))
}

/// Without further writes all replicas must be equal, have everything that was acknowledged, and
/// know a small staleness.
fn check_final_state(simulation: &ReplicaSimulation) -> Result<(), String> {
    for node in &simulation.nodes {
        let replica = node.replica.as_ref().ok_or("a replica is not running")?;
        let committed = replica.committed();
        let end = replica.log_end();
        if committed.position != simulation.oracle.end() || end != committed {
            return Err(format!(
                "replicas differ without further writes: {}",
                describe(simulation)
            ));
        }
        let staleness = replica.staleness(node.monotonic(simulation.now));
        if staleness.is_none_or(|staleness| staleness.0 > 700_000) {
            return Err(format!(
                "no recovery: {} reports a staleness of {staleness:?} without further writes",
                node.id
            ));
        }
        if node.leaked_bytes() != 0 {
            return Err(format!(
                "{} counts {} bytes in flight without further writes",
                node.id,
                node.leaked_bytes()
            ));
        }
    }
    Ok(())
}

fn describe(simulation: &ReplicaSimulation) -> String {
    let descriptions = simulation.nodes.iter().map(|node| {
        let state = |replica: &ReplicaProtocol| {
            let fence = replica.fence();
            let end = replica.log_end();
            format!("{:?} {} {:?} {:?}", replica.role(), fence.epoch, replica.committed(), end)
        };
        let state = node.replica.as_ref().map_or_else(|| "down".to_owned(), state);
        format!("\n  node {}: {state}", node.id)
    });
    let current = &simulation.placement_group.current;
    format!("end {}, {current:?}{}", simulation.oracle.end(), descriptions.collect::<String>())
}
