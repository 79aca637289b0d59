//! One run: first a phase with faults, in which no claim may be wrong, then a phase without faults,
//! in which all regions must recover.

use super::simulation::{LinkSimulation, LinkSimulationAction, LinkSimulationBug, RunFocus};
use proto::id::RegionId;
use replication::link::{LinkState, RegionLink};
use std::collections::BTreeMap;

pub struct LinkRunOutcome {
    pub violation: Option<String>,
    pub states: BTreeMap<&'static str, u64>,
    pub trace: u64,
    pub acknowledged: u64,
    pub staleness_claims: u64,
}

pub fn run(seed: u64, bug: LinkSimulationBug, focus: RunFocus) -> LinkRunOutcome {
    let mut simulation = LinkSimulation::new(seed, bug, focus);
    let violation = simulate(&mut simulation).err();
    LinkRunOutcome {
        violation,
        acknowledged: simulation.oracle.acknowledged(),
        staleness_claims: simulation.oracle.claims,
        states: simulation.states,
        trace: simulation.trace,
    }
}

fn simulate(simulation: &mut LinkSimulation) -> Result<(), String> {
    let faults_until = simulation.rng.between(5_000_000, 30_000_000);
    let result = simulation.run_until(faults_until);
    result.map_err(|violation| format!("{violation}{}", describe(simulation)))?;
    end_faults(simulation);
    let faults_ended_at = simulation.now;
    // A gap waits 10 s, a region copy without a source 30 s, and clocks up to 20 s.
    while !has_recovered(simulation) {
        if simulation.now > faults_ended_at + 150_000_000 {
            return Err(format!("no recovery after 150 s: {}", describe(simulation)));
        }
        let next = simulation.run_until(simulation.now + 500_000);
        next.map_err(|violation| format!("{violation}{}", describe(simulation)))?;
    }
    simulation.run_until(simulation.now + 2_000_000)?;
    check_equal_rows(simulation)
}

fn end_faults(simulation: &mut LinkSimulation) {
    simulation.faults_ended = true;
    simulation.fault_rates.clear();
    simulation.partitioned_until.clear();
    simulation.schema_unknown_until.clear();
    for region in 0..simulation.regions.len() {
        let now = simulation.now;
        let own_region = &mut simulation.regions[region];
        own_region.topic_down_until = now;
        own_region.wall_offset_millis = 0;
        if let Some(primary) = own_region.primary.as_mut() {
            primary.paused_until = now;
        }
        simulation.schedule(1_000, LinkSimulationAction::Promote(region));
    }
}

/// Whether every link is live, up to date and has a small staleness, and every log is committed.
fn has_recovered(simulation: &LinkSimulation) -> bool {
    simulation.regions.iter().all(|region| {
        let Some(primary) = &region.primary else {
            return false;
        };
        let time = primary.step_time(simulation.now, region.wall_millis(simulation.now));
        let is_up_to_date = |(origin, link): (&RegionId, &RegionLink)| {
            link.state() == LinkState::Live
                && link.staleness(time).is_some_and(|staleness| staleness.0 < 1_500_000)
                && link.committed()
                    == simulation.regions[simulation.index_of(*origin)].visible.last_position()
        };
        region.committed == region.log.len() && primary.links.iter().all(is_up_to_date)
    })
}

/// Without further writes all regions must have the same rows.
fn check_equal_rows(simulation: &LinkSimulation) -> Result<(), String> {
    let first = &simulation.regions[0].visible.rows;
    let different = simulation.regions.iter().find(|region| region.visible.rows != *first);
    match different {
        None => Ok(()),
        Some(region) => Err(format!(
            "the regions differ without further writes: {first:?}\n{:?}{}",
            region.visible.rows,
            describe(simulation)
        )),
    }
}

fn describe(simulation: &LinkSimulation) -> String {
    let descriptions = simulation.regions.iter().map(|region| {
        let links = region.primary.iter().flat_map(|primary| {
            let time = primary.step_time(simulation.now, region.wall_millis(simulation.now));
            primary.links.iter().map(move |(origin, link)| {
                let state = link.state();
                let staleness = link.staleness(time);
                format!(
                    "\n    link from region {origin}: committed {:?}, {state:?}, staleness {staleness:?}",
                    link.committed()
                )
            })
        });
        let outbox_state = region.primary.as_ref().map(|primary| {
            (
                primary.outbox.delivered(),
                primary.outbox.newest_closed_timestamp(),
                primary.incarnation_recovery.can_close_timestamps(),
            )
        });
        format!(
            "\n  region {} has rows {:?}, stream position {:?}, committed {}/{}, sent {outbox_state:?}, topic {}..{}{}",
            region.id,
            region.visible.rows,
            region.visible.last_position(),
            region.committed,
            region.log.len(),
            region.topic.start,
            region.topic.end(),
            links.collect::<String>()
        )
    });
    descriptions.collect()
}
