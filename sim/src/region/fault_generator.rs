//! Generates the faults of a region. Most seeds get a sequence of random scenarios. Each scenario
//! leads to a situation in which a rule of replication matters. The other seeds get random faults
//! for the complete run. In all seeds, wall clocks are wrong and jump, and hosts crash after the
//! load, often because of a power loss during a write.
//!
//! This generator does not limit how many hosts are down,
//! because synced data survives any number of crashes. Only the loss of a disk is critical, so the
//! operator checks just before it whether other nodes have all data. All faults except the final
//! crashes end before the load does.

mod random_faults;
mod random_scenarios;
mod scenario;

use super::{
    faults::{FaultTimes, NODES, RegionFaults},
    scripted_scenarios::{SCRIPTED_SCENARIOS, ScriptedScenario},
};
use crate::{
    faults::{FaultSchedule, Host, HostFault, PowerLoss},
    random::Random,
};
use random_scenarios::{RANDOM_SCENARIOS, VOLUME_SCENARIOS};
use scenario::RandomScenario;
use std::{ops::Range, str::FromStr, time::Duration};

/// The name of a random or scripted fault scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScenarioName(&'static str);

/// No fault scenario has this name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no fault scenario {0:?}; choose one of {known}", known = format_scenario_names())]
pub struct UnknownScenarioError(String);

fn format_scenario_names() -> String {
    let mut names: Vec<&str> = scenario_names().collect();
    names.dedup();
    names.join(", ")
}

/// The names of all random and scripted scenarios.
fn scenario_names() -> impl Iterator<Item = &'static str> {
    let random = RANDOM_SCENARIOS.iter().chain(&VOLUME_SCENARIOS).map(|(name, _)| *name);
    let scripted = SCRIPTED_SCENARIOS.iter().map(|scenario| scenario.name);
    random.chain(scripted)
}

impl ScenarioName {
    /// Returns the scripted scenario with this name. Returns `None` if it is the name of a random
    /// scenario.
    pub fn find_scripted(self) -> Option<ScriptedScenario> {
        SCRIPTED_SCENARIOS.into_iter().find(|scenario| scenario.name == self.0)
    }
}

impl FromStr for ScenarioName {
    type Err = UnknownScenarioError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = scenario_names().find(|name| *name == text);
        found.map(Self).ok_or_else(|| UnknownScenarioError(text.to_owned()))
    }
}

/// The percentage of seeds that lose a disk. A disk loss needs time without faults before it, so it
/// is not part of the random choice of scenarios. The other seeds get a fault of a volume.
const DISK_LOSS_PERCENT: u64 = 50;
/// The percentage of seeds that get random faults for the complete run.
const RANDOM_FAULTS_PERCENT: u64 = 20;

/// Generates the faults of `seed`. With `scenario_name`, the random scenario of this name is repeated;
/// without it, all random scenarios are mixed. A scripted scenario injects its faults during the
/// run, so only the final crashes are generated for it.
pub fn generate(
    seed: u64,
    times: &FaultTimes,
    scenario_name: Option<ScenarioName>,
) -> RegionFaults {
    let mut random = Random::for_purpose(seed, "faults of a region");
    let mut faults = match scenario_name {
        None => mix_random_scenarios(&mut random, &times.fault_period),
        Some(name) if name.find_scripted().is_some() => {
            RandomScenario::new(times.fault_period.start)
        }
        Some(ScenarioName(name)) => repeat_random_scenario(&mut random, &times.fault_period, name),
    };
    add_final_crashes(&mut random, times, &mut faults);
    if scenario_name.and_then(ScenarioName::find_scripted).is_none() {
        add_clock_faults(&mut random, times, &mut faults);
    }
    let schedule = FaultSchedule::new(faults.events);
    let power_losses = PowerLoss::generate(&mut random, &schedule);
    RegionFaults {
        schedule,
        power_losses,
        lost_disk: faults.lost_disk,
        volume_fault: faults.volume_fault,
        client_pauses: faults.client_pauses,
        triggers: faults.triggers,
    }
}

/// Generates random scenarios, one after the other.
fn mix_random_scenarios(random: &mut Random, fault_period: &Range<Duration>) -> RandomScenario {
    let mut faults = RandomScenario::new(fault_period.start);
    if random.next_chance(RANDOM_FAULTS_PERCENT) {
        random_faults::generate(random, &mut faults, fault_period.end);
        return faults;
    }
    let has_disk_loss = random.next_chance(DISK_LOSS_PERCENT);
    let disk_loss_index = random.next_below(2);
    for number in 0.. {
        let mut scenario = RandomScenario::new(faults.now);
        if has_disk_loss && number == disk_loss_index {
            random_scenarios::add_random_disk_loss(random, &mut scenario);
        } else if number == disk_loss_index {
            let index = random.next_below(VOLUME_SCENARIOS.len() as u64) as usize;
            VOLUME_SCENARIOS[index].1(random, &mut scenario);
        } else {
            let index = random.next_below(RANDOM_SCENARIOS.len() as u64) as usize;
            RANDOM_SCENARIOS[index].1(random, &mut scenario);
        }
        if scenario.now > fault_period.end {
            return faults;
        }
        faults.append(scenario);
    }
    faults
}

/// Repeats one random scenario.
fn repeat_random_scenario(
    random: &mut Random,
    fault_period: &Range<Duration>,
    name: &str,
) -> RandomScenario {
    let mut faults = RandomScenario::new(fault_period.start);
    let named_scenario = RANDOM_SCENARIOS
        .iter()
        .chain(&VOLUME_SCENARIOS)
        .find(|(known_name, _)| *known_name == name);
    let (_, add_faults) = named_scenario.expect("the name is that of a random scenario");
    loop {
        let mut scenario = RandomScenario::new(faults.now);
        add_faults(random, &mut scenario);
        if scenario.now > fault_period.end {
            return faults;
        }
        faults.append(scenario);
    }
}

/// Crashes either all hosts or one of them after the load.
fn add_final_crashes(random: &mut Random, times: &FaultTimes, faults: &mut RandomScenario) {
    let crashes_all = random.next_chance(50);
    let single_host = random.next_below(NODES as u64) as usize;
    for host in (0..NODES).filter(|host| crashes_all || *host == single_host) {
        faults.crash_host(Host(host), times.final_crashes_at..times.healed_at);
    }
}

/// Sets each clock off by less than the allowed error. Later the clocks jump, mostly within the
/// allowed error and sometimes beyond it. All clocks are correct again before the final crashes.
fn add_clock_faults(random: &mut Random, times: &FaultTimes, faults: &mut RandomScenario) {
    for host in (0..NODES).map(Host) {
        let mut now = Duration::from_millis(1);
        while now < times.fault_period.end {
            let tolerated_millis = random.next_in(0..480).cast_signed() - 240;
            let excessive_millis = random.next_in(0..6_000).cast_signed() - 3_000;
            let is_excessive = random.next_chance(20) && now > times.fault_period.start;
            let millis = if is_excessive { excessive_millis } else { tolerated_millis };
            faults.add_fault(now, HostFault::SetClock(host, millis));
            now += Duration::from_micros(random.next_in(4_000_000..20_000_000));
        }
        faults.add_fault(times.fault_period.end, HostFault::SetClock(host, 0));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::region::faults::ClientPause;
    use std::collections::{BTreeMap, BTreeSet};

    pub fn times() -> FaultTimes {
        let seconds = Duration::from_secs;
        FaultTimes {
            fault_period: seconds(8)..seconds(58),
            final_crashes_at: seconds(61),
            healed_at: seconds(62),
        }
    }

    /// Replays the faults. Checks that no fault begins while it is already active, and that no
    /// fault is active at the end.
    fn check_replay(region_faults: &RegionFaults) {
        let mut down = BTreeSet::new();
        let mut partitioned = BTreeSet::new();
        let mut clocks = BTreeMap::new();
        let one_way = |from: Host, to: Host| (from.0, to.0, true);
        for event in region_faults.schedule.events() {
            let changed = match event.fault {
                HostFault::Crash(host)
                | HostFault::Pause(host)
                | HostFault::LoseDisk(host)
                | HostFault::LoseStore(host) => down.insert(host),
                HostFault::Restart(host) | HostFault::Resume(host) => down.remove(&host),
                HostFault::Partition(one, other) => partitioned.insert((one.0, other.0, false)),
                HostFault::Repair(one, other) => partitioned.remove(&(one.0, other.0, false)),
                HostFault::PartitionOneWay(from, to) => partitioned.insert(one_way(from, to)),
                HostFault::RepairOneWay(from, to) => partitioned.remove(&one_way(from, to)),
                HostFault::SlowNetwork(..) | HostFault::EndSlowNetwork(..) => {
                    panic!("{event} is not part of any random scenario")
                }
                HostFault::SetClock(host, millis) => {
                    clocks.insert(host, millis);
                    true
                }
            };
            assert!(changed, "{event} changes nothing in\n{}", region_faults.schedule);
            assert!(event.at <= times().healed_at);
        }
        assert!(down.is_empty() && partitioned.is_empty(), "{}", region_faults.schedule);
        assert!(clocks.values().all(|millis| *millis == 0));
        for client in 0..NODES {
            let pauses = region_faults.client_pauses.iter().filter(|pause| pause.client == client);
            let mut earliest_start = times().fault_period.start;
            for ClientPause { span, .. } in pauses {
                assert!(span.start >= earliest_start && span.end > span.start, "{region_faults:?}");
                earliest_start = span.end;
            }
            assert!(earliest_start <= times().fault_period.end, "{region_faults:?}");
        }
    }

    #[test]
    fn schedules_end_healed_and_contain_every_kind_of_fault() {
        let mut kinds = BTreeMap::<String, usize>::new();
        for seed in 0..100 {
            let region_faults = generate(seed, &times(), None);
            check_replay(&region_faults);
            for event in region_faults.schedule.events() {
                let text = event.fault.to_string();
                let kind = text.split(' ').next().unwrap_or_default().to_owned();
                *kinds.entry(kind).or_default() += 1;
            }
        }
        for kind in [
            "crash",
            "pause",
            "partition",
            "partition-one-way",
            "lose-disk",
            "lose-store",
            "set-clock",
        ] {
            assert!(kinds.get(kind).is_some_and(|times| *times > 10), "{kinds:?}");
        }
    }

    #[test]
    fn each_random_scenario_can_be_repeated_and_ends_healed() {
        for (name, _) in RANDOM_SCENARIOS {
            let only = name.parse::<ScenarioName>().unwrap();
            assert!(only.find_scripted().is_none(), "{name} is a scripted scenario too");
            for seed in 0..20 {
                let region_faults = generate(seed, &times(), Some(only));
                check_replay(&region_faults);
                let faults = region_faults
                    .schedule
                    .events()
                    .iter()
                    .filter(|event| !matches!(event.fault, HostFault::SetClock(..)));
                assert!(faults.count() > 6, "{name}: {region_faults}");
            }
        }
        let error = "unknown-name".parse::<ScenarioName>().unwrap_err();
        assert!(error.to_string().contains("uncommitted-tail"), "{error}");
    }

    #[test]
    fn equal_seeds_generate_equal_schedules() {
        assert_eq!(generate(1, &times(), None), generate(1, &times(), None));
        assert_ne!(generate(1, &times(), None), generate(2, &times(), None));
    }
}
