//! Generates the sequence of rounds from a seed.

use crate::faults::FaultTarget::{self, Follower, Leader};
use sim::{
    faults::{Host, HostFault},
    random::Random,
};

#[derive(Debug, Clone, Copy)]
pub enum Round {
    /// A fault of the node that has this role when the round begins.
    OneNode(fn(Host) -> HostFault, FaultTarget),
    /// All nodes crash at the same time, and restart.
    PowerLoss,
}

/// Generates `count` crashes and pauses, one lost disk and one power loss, in random order.
pub fn generate_schedule(count: usize, seed: u64) -> Vec<Round> {
    let mut random = Random::for_purpose(seed, "rounds");
    let crashes_and_pauses = [
        Round::OneNode(HostFault::Crash, Leader),
        Round::OneNode(HostFault::Pause, Follower),
        Round::OneNode(HostFault::Pause, Leader),
        Round::OneNode(HostFault::Crash, Follower),
    ];
    let mut rounds: Vec<Round> = crashes_and_pauses.into_iter().cycle().take(count).collect();
    rounds.push(Round::OneNode(HostFault::LoseDisk, *random.pick(&[Leader, Follower])));
    rounds.push(Round::PowerLoss);
    for index in (1..rounds.len()).rev() {
        rounds.swap(index, random.next_below(index as u64 + 1) as usize);
    }
    rounds
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe_schedule(seed: u64) -> Vec<String> {
        let describe = |round| match round {
            Round::OneNode(fault, target) => format!("{} {target}", fault(Host(0))),
            Round::PowerLoss => "power loss".to_owned(),
        };
        generate_schedule(20, seed).into_iter().map(describe).collect()
    }

    #[test]
    fn twenty_rounds_contain_every_fault_and_target() {
        let rounds = describe_schedule(1);
        let count = |words: &str| rounds.iter().filter(|round| round.starts_with(words)).count();
        let repeated = ["crash 0 the", "crash 0 a", "pause 0 the", "pause 0 a"];
        assert_eq!(repeated.map(count), [5; 4]);
        assert_eq!(["lose-disk", "power loss", ""].map(count), [1, 1, 22]);
    }

    #[test]
    fn schedule_depends_only_on_the_seed() {
        assert_eq!(describe_schedule(1), describe_schedule(1));
        assert_ne!(describe_schedule(1), describe_schedule(2));
    }
}
