//! Random fault scenarios. Each one leads to a situation in which replication loses data or becomes
//! inconsistent if one of its rules is missing. A scenario does not know which node is primary of a
//! shard, but every node is primary of some shards.

use super::{
    random_faults,
    scenario::{OutageKind, RandomScenario},
};
use crate::{
    faults::{Host, HostFault, VolumeFaultKind},
    random::Random,
    region::{
        faults::{DiskLoss, FaultTrigger, NODES, VolumeFault, random_duration, shuffle_hosts},
        volume_faults::COPY_LIFETIME,
    },
};
use std::{ops::Range, time::Duration};

/// How long a host whose disk is lost stays down. In this time the other nodes replace it where
/// they can.
const DOWN_WITHOUT_DISK: Duration = Duration::from_millis(3_500);
/// The duration of outages that are so short that no node declares the host dead, in microseconds.
const UNNOTICED_OUTAGE: Range<u64> = 780_000..950_000;
/// The duration of outages after which the other nodes continue without the host, in microseconds.
const NOTICED_OUTAGE: Range<u64> = 1_300_000..3_000_000;
/// The duration of pauses after which the host may have been declared dead, while its connections
/// are still open, in microseconds.
const PAUSE_WITH_OPEN_CONNECTIONS: Range<u64> = 1_000_000..1_700_000;
/// The duration of outages that are longer than an election, in case the host is also the Raft
/// leader, in microseconds.
const OUTAGE_WITH_ELECTION: Range<u64> = 4_500_000..6_000_000;
/// The time without faults in which all shards get in sync again, in microseconds.
const RECOVERY_TIME: Range<u64> = 6_000_000..8_000_000;

/// A random scenario with its name.
pub type NamedScenario = (&'static str, fn(&mut Random, &mut RandomScenario));

/// The scenarios that may start at any time. Those that reach their situation only sometimes are
/// listed twice.
pub const RANDOM_SCENARIOS: [NamedScenario; 14] = [
    ("short-power-losses", short_power_losses),
    ("short-power-losses", short_power_losses),
    ("primary-isolated-during-growth", primary_isolated_during_growth),
    ("primary-isolated-during-join", primary_isolated_during_join),
    ("primary-isolated-after-shrink", primary_isolated_after_shrink),
    ("primary-isolated-after-shrink", primary_isolated_after_shrink),
    ("late-promise", late_promise),
    ("uncommitted-tail", uncommitted_tail),
    ("uncommitted-tail", uncommitted_tail),
    ("partition-then-crash", partition_then_crash),
    ("paused-while-replaced", paused_while_replaced),
    ("successive-outages", successive_outages),
    ("all-crash", all_crash),
    ("short-random-faults", short_random_faults),
];

/// The scenarios with a fault of a volume. Only the first such fault of a run takes place.
pub const VOLUME_SCENARIOS: [NamedScenario; 3] = [
    ("volume-rolled-back", volume_rolled_back),
    ("newest-segments-deleted", newest_segments_deleted),
    ("second-process-from-a-copy", second_process_from_a_copy),
];

/// Hosts lose power and restart before another replica is promoted. A restarted primary may lack
/// entries that it has already sent, so it must get a new epoch before it writes again.
fn short_power_losses(random: &mut Random, scenario: &mut RandomScenario) {
    for _ in 0..6 {
        scenario.add_quiet_period(random, 400_000..1_500_000);
        let [host, ..] = shuffle_hosts(random);
        let span = scenario.now..scenario.now + random_duration(random, 30_000..500_000);
        scenario.crash_host(host, span.clone());
        scenario.now = span.end;
    }
}

/// A host crashes. After it restarts, the first primary that adds it to an in-sync set is isolated
/// at that moment: the set has grown, but the primary does not know it. No write is lost only if
/// the primary already waits for a replica when it proposes to add it.
fn primary_isolated_during_growth(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 1_500_000..3_000_000);
    let [joiner, ..] = shuffle_hosts(random);
    let outage = scenario.now..scenario.now + random_duration(random, 1_300_000..2_500_000);
    scenario.disable_host(OutageKind::Crash, joiner, &outage);
    let armed = outage.end..outage.end + Duration::from_secs(3);
    let duration = random_duration(random, OUTAGE_WITH_ELECTION);
    scenario.now = armed.end + duration;
    scenario.triggers.push(FaultTrigger { active_during: armed, duration });
}

/// A host crashes. While it restarts and rejoins its shards, another host that is primary of some
/// of them is isolated. The change of the in-sync set that this primary proposed may be committed
/// without its knowledge. The primary continues to close timestamps with promises that the other
/// hosts gave in an earlier epoch. These promises must not count.
fn primary_isolated_during_join(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 1_000_000..3_000_000);
    let [joiner, leader, _] = shuffle_hosts(random);
    let outage = scenario.now..scenario.now + random_duration(random, NOTICED_OUTAGE);
    scenario.disable_host(OutageKind::Crash, joiner, &outage);
    let partition_start = outage.end + random_duration(random, 250_000..1_800_000);
    let partition =
        partition_start..partition_start + random_duration(random, 2_500_000..5_000_000);
    let partition_kind =
        if random.next_chance(70) { OutageKind::Isolation } else { OutageKind::OutboundPartition };
    scenario.disable_host(partition_kind, leader, &partition);
    let client_pause_start = partition.start.saturating_sub(random_duration(random, 0..400_000));
    if random.next_chance(50) {
        scenario.pause_client(leader.0, client_pause_start..partition.end);
    }
    scenario.now = partition.end;
}

/// A host crashes and the primaries of its shards continue without it in a new epoch. Then one of
/// these primaries is isolated too. When the first host has restarted, another replica is promoted,
/// while the isolated primary still tries to close timestamps although no client writes there. It
/// must not succeed, because only promises of the current epoch count.
fn primary_isolated_after_shrink(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 2_500_000..4_000_000);
    let [first, leader, _] = shuffle_hosts(random);
    let outage = scenario.now..scenario.now + random_duration(random, 1_800_000..3_000_000);
    scenario.disable_host(OutageKind::Crash, first, &outage);
    let partition_start = outage.start + random_duration(random, 1_150_000..1_750_000);
    let partition = partition_start..outage.end + random_duration(random, OUTAGE_WITH_ELECTION);
    scenario.disable_host(OutageKind::Isolation, leader, &partition);
    scenario.pause_client(leader.0, partition.start..partition.end);
    scenario.now = partition.end;
}

/// The in-sync set grows while a third host is briefly paused, so its promise of the previous epoch
/// arrives in the new epoch. Then this host is partitioned from the primary, is promoted with a
/// clock that is behind, and writes with earlier HLC timestamps. If the late promise counted, these
/// would be below a closed timestamp.
fn late_promise(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 2_000_000..4_000_000);
    let [joiner, late, leader] = shuffle_hosts(random);
    let outage = scenario.now..scenario.now + random_duration(random, 2_000_000..4_000_000);
    scenario.disable_host(OutageKind::Crash, joiner, &outage);
    let pause = outage.end + random_duration(random, 50_000..500_000);
    let pause = pause..pause + random_duration(random, 400_000..900_000);
    scenario.disable_host(OutageKind::Pause, late, &pause);
    let partition_start = pause.end + random_duration(random, 20_000..400_000);
    let partition =
        partition_start..partition_start + random_duration(random, 2_500_000..4_500_000);
    scenario.add_temporary_fault(&partition, HostFault::Partition(late, leader));
    scenario.add_fault(outage.start, HostFault::SetClock(late, -2_400));
    scenario.add_fault(partition.end, HostFault::SetClock(late, 0));
    for client in 0..NODES {
        scenario.pause_client(client, pause.start..partition.start + Duration::from_millis(1_300));
    }
    scenario.now = partition.end;
}

/// A host is isolated with entries that no other replica has. The clients of these entries give up,
/// and no client writes until the host has rejoined and may become primary again. The old entries
/// must not be committed then.
fn uncommitted_tail(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 1_500_000..3_000_000);
    let [first, second, _] = shuffle_hosts(random);
    let partition = scenario.now..scenario.now + random_duration(random, OUTAGE_WITH_ELECTION);
    let partition_kind =
        if random.next_chance(70) { OutageKind::Isolation } else { OutageKind::OutboundPartition };
    scenario.disable_host(partition_kind, first, &partition);
    let outage_start = partition.end + random_duration(random, 1_200_000..3_500_000);
    let outage = outage_start..outage_start + random_duration(random, OUTAGE_WITH_ELECTION);
    scenario.disable_host(OutageKind::random(random), second, &outage);
    let client_pause = partition.start + random_duration(random, 100_000..900_000)..outage.end;
    for client in 0..NODES {
        scenario.pause_client(client, client_pause.clone());
    }
    scenario.now = outage.end;
}

/// A link is partitioned, mostly one way, and then one of its hosts crashes.
fn partition_then_crash(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 500_000..2_500_000);
    let [one, other, _] = shuffle_hosts(random);
    let crash = scenario.now + random_duration(random, 20_000..1_500_000);
    let crash = crash..crash + random_duration(random, 30_000..3_000_000);
    let partition = scenario.now..crash.start + random_duration(random, 1_000..2_000_000);
    let is_one_way = random.next_chance(70);
    let fault = if is_one_way { HostFault::PartitionOneWay } else { HostFault::Partition };
    scenario.add_temporary_fault(&partition, fault(one, other));
    let host = if random.next_chance(50) { one } else { other };
    scenario.crash_host(host, crash.clone());
    scenario.now = crash.end.max(partition.end);
}

/// A host is paused while acknowledgements are on their way to it. The pause is long enough for a
/// promotion of another replica, and too short for the connections of the host to break. After it
/// the host still acts as primary, although it has a successor.
fn paused_while_replaced(random: &mut Random, scenario: &mut RandomScenario) {
    for host in shuffle_hosts(random) {
        scenario.add_quiet_period(random, 300_000..2_000_000);
        let span =
            scenario.now..scenario.now + random_duration(random, PAUSE_WITH_OPEN_CONNECTIONS);
        scenario.disable_host(OutageKind::Pause, host, &span);
        scenario.now = span.end;
    }
}

/// A host is unavailable long enough to lose its shards. Soon after it is available again, another
/// host fails, which may have taken over these shards.
fn successive_outages(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 500_000..2_500_000);
    let [one, other, _] = shuffle_hosts(random);
    let first = scenario.now..scenario.now + random_duration(random, NOTICED_OUTAGE);
    scenario.disable_host(OutageKind::random(random), one, &first);
    // A link can have only one partition at a time, so the two partitions must not overlap.
    let second = first.end + random_duration(random, 1_000..1_500_000);
    let second = second..second + random_duration(random, 50_000..3_000_000);
    let outage = OutageKind::random(random);
    scenario.disable_host(outage, other, &second);
    scenario.now = second.end;
}

/// All hosts crash at about the same time.
fn all_crash(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, 500_000..2_500_000);
    let start = scenario.now;
    for host in (0..NODES).map(Host) {
        let begin = start + random_duration(random, 0..300_000);
        let span = begin..begin + random_duration(random, 50_000..2_500_000);
        scenario.now = scenario.now.max(span.end);
        scenario.crash_host(host, span);
    }
}

/// Random faults for a short time.
fn short_random_faults(random: &mut Random, scenario: &mut RandomScenario) {
    let end = scenario.now + random_duration(random, 6_000_000..14_000_000);
    random_faults::generate(random, scenario, end);
}

/// Loses a disk after the other nodes had time to replicate its data.
pub fn add_random_disk_loss(random: &mut Random, scenario: &mut RandomScenario) {
    scenario.add_quiet_period(random, RECOVERY_TIME);
    if random.next_chance(60) {
        lose_disk(random, scenario);
    } else {
        replace_disk(random, scenario);
    }
}

/// Loses a disk. In half of the cases another host is paused soon after the host with the new disk
/// restarts.
fn lose_disk(random: &mut Random, scenario: &mut RandomScenario) {
    let [host, other, _] = shuffle_hosts(random);
    let down = scenario.now..scenario.now + DOWN_WITHOUT_DISK;
    let loss = DiskLoss {
        host,
        // At this time the other nodes have removed the host from the in-sync sets where they
        // could.
        checked_at: down.end.saturating_sub(Duration::from_millis(1_100)),
        restarts_at: down.end,
        is_store_only: random.next_chance(50),
        is_replaced_quickly: false,
    };
    scenario.add_disk_loss(loss, &down);
    scenario.now = down.end;
    let pause = down.end + random_duration(random, 0..1_500_000);
    let pause = pause..pause + random_duration(random, 1_000_000..4_000_000);
    if random.next_chance(50) {
        scenario.disable_host(OutageKind::Pause, other, &pause);
        scenario.now = pause.end;
    }
}

/// Replaces the disk of a store so quickly that its host is still in the in-sync sets. The other
/// replica of its shards fails before the new disk has its data. The host must not be promoted with
/// its empty disk.
fn replace_disk(random: &mut Random, scenario: &mut RandomScenario) {
    let [host, other, _] = shuffle_hosts(random);
    let down = scenario.now..scenario.now + random_duration(random, UNNOTICED_OUTAGE);
    let loss = DiskLoss {
        host,
        checked_at: down.start + Duration::from_millis(50),
        restarts_at: down.end,
        is_store_only: true,
        is_replaced_quickly: true,
    };
    scenario.add_disk_loss(loss, &down);
    let outage =
        down.end.saturating_sub(Duration::from_millis(150)) + random_duration(random, 0..250_000);
    let outage = outage..outage + random_duration(random, 2_000_000..4_000_000);
    scenario.disable_host(OutageKind::random(random), other, &outage);
    scenario.now = outage.end;
}

fn volume_rolled_back(random: &mut Random, scenario: &mut RandomScenario) {
    damage_volume(random, scenario, VolumeFaultKind::RolledBack);
}

fn newest_segments_deleted(random: &mut Random, scenario: &mut RandomScenario) {
    let folder = ["store/", "raft/", ""][random.next_below(3) as usize];
    let count = 1 + random.next_below(2) as usize;
    let kind = VolumeFaultKind::SegmentsDeleted { folder, count };
    damage_volume(random, scenario, kind);
}

/// A host restarts with a volume that lacks acknowledged writes, while it is still in the in-sync
/// sets. In half of the cases it also lacks Raft entries that only one other voter has. Mostly all
/// hosts restart, and that voter last.
fn damage_volume(random: &mut Random, scenario: &mut RandomScenario, kind: VolumeFaultKind) {
    let [host, intact, behind] = shuffle_hosts(random);
    let snapshot_at = scenario.now + random_duration(random, 0..3_000_000);
    scenario.add_quiet_period(random, RECOVERY_TIME);
    let behind_from = scenario.now;
    let is_behind = random.next_chance(50);
    let is_alone = !is_behind && random.next_chance(50);
    if is_behind {
        scenario.add_quiet_period(random, NOTICED_OUTAGE);
    }
    let crash = scenario.now;
    let at = crash + Duration::from_millis(20);
    let mut crash_until = |host, from, micros| {
        let restart = at + random_duration(random, micros);
        scenario.crash_host(host, from..restart);
        scenario.now = scenario.now.max(restart);
    };
    crash_until(host, crash, 10_000..900_000);
    if !is_alone {
        crash_until(behind, behind_from, 10_000..2_000_000);
        crash_until(intact, crash, 10_000..6_000_000);
    }
    // While the region forms, its groups have fewer voters and its shards other replicas.
    let snapshot_at = if random.next_chance(30) {
        random_duration(random, 100_000..2_500_000)
    } else {
        snapshot_at
    };
    scenario.volume_fault = Some(VolumeFault { host, kind, snapshot_at, at });
}

/// A second process starts from a snapshot of a running host. In half of the cases another host
/// restarts meanwhile, and may hear the second process first.
fn second_process_from_a_copy(random: &mut Random, scenario: &mut RandomScenario) {
    let [host, other, _] = shuffle_hosts(random);
    let snapshot_at = scenario.now + random_duration(random, 0..3_000_000);
    scenario.add_quiet_period(random, 3_000_000..5_000_000);
    let at = scenario.now;
    if random.next_chance(50) {
        let crash = at + random_duration(random, 0..2_000_000);
        let restart = crash + random_duration(random, 30_000..2_000_000);
        scenario.crash_host(other, crash..restart);
    }
    scenario.now = at + COPY_LIFETIME;
    scenario.volume_fault =
        Some(VolumeFault { host, kind: VolumeFaultKind::SecondProcess, snapshot_at, at });
}

impl RandomScenario {
    fn add_disk_loss(&mut self, loss: DiskLoss, down: &Range<Duration>) {
        let fault = if loss.is_store_only {
            HostFault::LoseStore(loss.host)
        } else {
            HostFault::LoseDisk(loss.host)
        };
        self.add_temporary_fault(down, fault);
        self.lost_disk = Some(loss);
    }
}
