//! Generates the faults of the single node: crashes, pauses, and partitions between the node and
//! single clients. About half of the crashes are power losses during a write. All faults except the
//! final crash end before the load ends.

use crate::{
    faults::{FaultSchedule, Host, HostFault, PowerLoss, ScheduledFault},
    random::Random,
};
use std::time::Duration;

/// The host number of the node. Clients have the numbers after it.
const NODE: Host = Host(0);
/// The time when the first fault may occur. Until then the node creates its cluster.
const FAULTS_START: Duration = Duration::from_secs(2);

/// The faults of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OneNodeFaults {
    /// The faults of hosts and links.
    pub schedule: FaultSchedule,
    /// The power losses, in chronological order.
    pub power_losses: Vec<PowerLoss>,
}

/// Generates the faults for a load that lasts `load_duration`. The final crash follows `final_crash_delay`
/// after the load.
pub fn generate(seed: u64, load_duration: Duration, final_crash_delay: Duration) -> OneNodeFaults {
    let mut random = Random::for_purpose(seed, "faults of one node");
    let mut events = generate_outages(&mut random, load_duration);
    events.extend(generate_partitions(&mut random, load_duration));
    let final_crash = load_duration + final_crash_delay;
    let outage = final_crash..final_crash + Duration::from_millis(200);
    events.extend(HostFault::Crash(NODE).during(&outage));
    let schedule = FaultSchedule::new(events);
    let power_losses = PowerLoss::generate(&mut random, &schedule);
    OneNodeFaults { schedule, power_losses }
}

fn random_duration(random: &mut Random, range: std::ops::Range<u64>) -> Duration {
    Duration::from_micros(random.next_in(range))
}

/// Generates crashes and pauses, one after the other.
fn generate_outages(random: &mut Random, load_duration: Duration) -> Vec<ScheduledFault> {
    let mut events = Vec::new();
    let mut now = FAULTS_START;
    loop {
        let begin = now + random_duration(random, 100_000..2_500_000);
        let end = begin + random_duration(random, 50_000..1_200_000);
        if end > load_duration {
            return events;
        }
        let fault = if random.next_chance(70) { HostFault::Crash } else { HostFault::Pause };
        events.extend(fault(NODE).during(&(begin..end)));
        now = end;
    }
}

/// Generates partitions between the node and one client after the other.
fn generate_partitions(random: &mut Random, load_duration: Duration) -> Vec<ScheduledFault> {
    let mut events = Vec::new();
    let mut now = FAULTS_START;
    loop {
        let begin = now + random_duration(random, 200_000..4_000_000);
        let end = begin + random_duration(random, 100_000..2_000_000);
        if end > load_duration {
            return events;
        }
        let client = Host(1 + random.next_below(super::CLIENTS) as usize);
        events.extend(HostFault::Partition(NODE, client).during(&(begin..end)));
        now = end;
    }
}
