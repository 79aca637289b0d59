//! Scripted fault scenarios. Each one leads straight to a sequence of events in which replication
//! loses data or becomes inconsistent if one of its rules is missing.

use super::{
    LogRetentionMode,
    faults::{NODES, random_duration, shuffle_hosts},
    scenario_driver::{ObservedShards, ScenarioDriver, ScenarioScript, others},
    status,
};
use crate::{
    faults::{Host, HostFault},
    random::Random,
    simulation::node::SHARDS,
};
use std::time::Duration;
use tokio::time::sleep;

/// A scripted scenario and the region that it needs.
#[derive(Debug, Clone, Copy)]
pub struct ScriptedScenario {
    pub name: &'static str,
    /// The number of replicas of each shard.
    pub replicas_per_shard: u8,
    /// How long nodes retain their log.
    pub log_retention: LogRetentionMode,
    /// The steps of the scenario.
    pub script: ScenarioScript,
}

/// All scripted scenarios.
pub const SCRIPTED_SCENARIOS: [ScriptedScenario; 8] = [
    ScriptedScenario {
        name: "growth-unknown-to-primary",
        replicas_per_shard: 2,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(growth_unknown_to_primary(driver, random)),
    },
    ScriptedScenario {
        name: "disk-replaced-in-sync",
        replicas_per_shard: 2,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(disk_replaced_in_sync(driver, random)),
    },
    ScriptedScenario {
        name: "stale-tail-promoted",
        replicas_per_shard: 3,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(stale_tail_promoted(driver, random)),
    },
    ScriptedScenario {
        name: "promise-of-old-epoch",
        replicas_per_shard: 3,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(promise_of_old_epoch(driver, random)),
    },
    ScriptedScenario {
        name: "paused-during-close-round",
        replicas_per_shard: 3,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(paused_during_close_round(driver, random)),
    },
    ScriptedScenario {
        name: "disk-lost-with-trimmed-log",
        replicas_per_shard: 3,
        log_retention: LogRetentionMode::Short,
        script: |driver, random| Box::pin(disk_lost_with_trimmed_log(driver, random)),
    },
    ScriptedScenario {
        name: "voter-rolled-back",
        replicas_per_shard: 3,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(voter_rolled_back(driver, random)),
    },
    ScriptedScenario {
        name: "wrong-clocks",
        replicas_per_shard: 2,
        log_retention: LogRetentionMode::Production,
        script: |driver, random| Box::pin(wrong_clocks(driver, random)),
    },
];

async fn wait_random_millis(random: &mut Random, millis: std::ops::Range<u64>) {
    sleep(random_duration(random, millis.start * 1_000..millis.end * 1_000)).await;
}

/// A primary is the only in-sync replica of its shards. It is isolated at the moment when the
/// placement group adds a joining replica to the in-sync set. The set has grown, but the primary
/// does not know it, and its clients continue to write. These writes must wait for the new replica.
async fn growth_unknown_to_primary(driver: ScenarioDriver, mut random: Random) {
    let [joiner, ..] = shuffle_hosts(&mut random);
    driver.crash(joiner);
    let is_only_in_sync_replica = |shards: &ObservedShards, host: Host| {
        let mut led_shards = shards.shards_led_by(host);
        led_shards.any(|shard| shards.configuration_known_to(host, shard).in_sync_replicas == 1)
    };
    driver
        .wait_for(|shards| others(joiner).any(|host| is_only_in_sync_replica(shards, host)))
        .await;
    // The leader of the placement group is the first node that knows that a set has grown.
    let leader = status::wait_for_leader_among(others(joiner)).await;
    let Some(primary) = others(joiner).find(|host| *host != leader) else {
        return;
    };
    driver.wait_for(|shards| is_only_in_sync_replica(shards, primary)).await;
    driver.slow_down(primary, random.next_in(60..250).cast_signed());
    driver.restart(joiner);
    let find_grown_shard = |shards: &ObservedShards| {
        let mut led_shards = shards.shards_led_by(primary);
        led_shards.find(|shard| {
            let newest = shards.newest_configuration(*shard);
            let known = shards.configuration_known_to(primary, *shard);
            newest.epoch > known.epoch && newest.in_sync_replicas > known.in_sync_replicas
        })
    };
    let shard = driver.wait_for_some(find_grown_shard).await;
    driver.isolate(primary);
    driver.wait_for(|shards| shards.newest_configuration(shard).primary != Some(primary)).await;
    wait_random_millis(&mut random, 300..1_000).await;
}

/// The disk of a store is replaced so quickly that its host is still in the in-sync sets. The other
/// replica of its shards fails before the new disk has its data. The host must not be promoted with
/// its empty disk.
async fn disk_replaced_in_sync(driver: ScenarioDriver, mut random: Random) {
    let [host, other, _] = shuffle_hosts(&mut random);
    driver.replace_disk(host).await;
    wait_random_millis(&mut random, 200..600).await;
    driver.restart(host);
    wait_random_millis(&mut random, 1..100).await;
    driver.crash(other);
    wait_random_millis(&mut random, 2_500..4_000).await;
}

/// Messages between a primary and the other nodes are slow, and the primary is paused while their
/// promises to write above a closed timestamp are on the way to it. They then promote another
/// replica. When the primary resumes, it receives the promises before it learns of the new
/// configuration, unless the connections ended meanwhile. It logs the timestamp as closed although
/// it is no longer the primary. This is correct, because the successor keeps the promises.
async fn paused_during_close_round(driver: ScenarioDriver, mut random: Random) {
    let leader = status::wait_for_leader_among((0..NODES).map(Host)).await;
    let primary = others(leader).nth(random.next_below(2) as usize);
    let primary = primary.expect("each host has two others");
    let shard = driver.wait_for_some(|shards| shards.shards_led_by(primary).next()).await;
    driver.slow_down(primary, random.next_in(38..46).cast_signed());
    driver.pause_all_clients();
    wait_random_millis(&mut random, 500..800).await;
    // A round starts every 250 ms and ends after one round trip.
    let closed_before =
        driver.wait_for_some(|shards| Some(shards.closed_timestamp_count(primary, shard))).await;
    driver.wait_for(|shards| shards.closed_timestamp_count(primary, shard) > closed_before).await;
    // The promises of the next round are on their way during its last 38 ms or more.
    wait_random_millis(&mut random, 230..248).await;
    driver.pause(primary);
    driver.wait_for(|shards| shards.newest_configuration(shard).primary != Some(primary)).await;
    driver.revert(HostFault::Resume(primary));
    wait_random_millis(&mut random, 100..200).await;
    driver.resume_clients_except(leader);
    wait_random_millis(&mut random, 500..1_500).await;
}

/// A disk is lost when the logs of the other nodes no longer contain the oldest data, so the new
/// disk is filled by snapshots.
async fn disk_lost_with_trimmed_log(driver: ScenarioDriver, mut random: Random) {
    let [host, ..] = shuffle_hosts(&mut random);
    // After this time the log has no entries any more that are older than the deduplication window.
    wait_random_millis(&mut random, 12_000..13_000).await;
    driver.replace_disk(host).await;
    wait_random_millis(&mut random, 1_500..3_000).await;
    driver.restart(host);
    driver.wait_until_fully_replicated().await;
}

/// Two voters commit smaller in-sync sets while the third one is down, and one of them then gets an
/// older volume. It restarts together with the third one. They are a majority that knows neither those
/// sets nor the writes since, so they must wait for the voter that does.
async fn voter_rolled_back(driver: ScenarioDriver, mut random: Random) {
    let [host, intact, behind] = shuffle_hosts(&mut random);
    let snapshot = driver.snapshot_volume(host);
    driver.crash(behind);
    driver
        .wait_for(|shards| {
            let known = |shard| shards.configuration_known_to(intact, u64::from(shard));
            (0..SHARDS).all(|shard| known(shard).in_sync_replicas == 2)
        })
        .await;
    wait_random_millis(&mut random, 500..1_000).await;
    driver.crash(intact);
    driver.roll_back_volume(host, &snapshot).await;
    driver.restart(host);
    driver.restart(behind);
    // The wait for a silent voter ends after 10 s.
    wait_random_millis(&mut random, 4_000..7_000).await;
}

/// The clock of one node after the other jumps, returns, and then drifts away. Each node is a
/// gateway and a primary, and one of them leads both Raft groups. The others must take over its
/// shards, and no write may be lost or win over a newer one.
async fn wrong_clocks(driver: ScenarioDriver, mut random: Random) {
    const CLOCK_ERRORS_MILLIS: [i64; 5] = [7_200_000, -7_200_000, 240_000, 9 * 86_400_000, 900];
    let set_clock = |host, millis| {
        driver.inject(HostFault::SetClock(host, millis), HostFault::SetClock(host, 0));
    };
    let leader = status::wait_for_leader_among((0..NODES).map(Host)).await;
    for host in [leader].into_iter().chain(others(leader)) {
        let error = random.next_below(CLOCK_ERRORS_MILLIS.len() as u64) as usize;
        set_clock(host, CLOCK_ERRORS_MILLIS[error]);
        driver.wait_for(|shards| shards.shards_led_by(host).next().is_none()).await;
        wait_random_millis(&mut random, 100..3_000).await;
        driver.revert(HostFault::SetClock(host, 0));
        driver.wait_until_fully_replicated().await;
        for step in 1..=8 {
            set_clock(host, 150 * step);
            wait_random_millis(&mut random, 200..1_500).await;
        }
        driver.revert_all();
        driver.wait_until_fully_replicated().await;
    }
}

/// A primary is isolated with entries that no other replica has, and the clients of these entries
/// give up. Its successor closes timestamps above these entries, and the old primary rejoins. Now
/// it has the longest log, so it becomes primary when the successor fails. Its old entries must not
/// be committed then. The entry that each new primary appends for its epoch prevents this.
async fn stale_tail_promoted(driver: ScenarioDriver, mut random: Random) {
    let [old_primary, ..] = shuffle_hosts(&mut random);
    let led_shards: Vec<u64> = driver
        .wait_for_some(|shards| none_if_empty(shards.shards_led_by(old_primary).collect()))
        .await;
    driver.isolate(old_primary);
    wait_random_millis(&mut random, 300..700).await;
    driver.pause_all_clients();
    driver
        .wait_for(|shards| {
            led_shards
                .iter()
                .all(|shard| shards.newest_configuration(*shard).primary != Some(old_primary))
        })
        .await;
    wait_random_millis(&mut random, 400..1_000).await;
    driver.reconnect(old_primary);
    driver
        .wait_for(|shards| {
            led_shards.iter().all(|shard| shards.newest_configuration(*shard).in_sync_replicas == 3)
        })
        .await;
    wait_random_millis(&mut random, 400..1_000).await;
    let count_led_shards = |shards: &ObservedShards, host: Host| {
        led_shards
            .iter()
            .filter(|shard| shards.newest_configuration(**shard).primary == Some(host))
            .count()
    };
    let successor = driver
        .wait_for_some(|shards| {
            others(old_primary).max_by_key(|host| count_led_shards(shards, *host))
        })
        .await;
    driver.isolate(successor);
    driver.wait_for(|shards| count_led_shards(shards, successor) == 0).await;
    wait_random_millis(&mut random, 500..1_000).await;
    driver.resume_clients_except(successor);
    wait_random_millis(&mut random, 500..1_000).await;
}

/// The leader of the placement group is also a primary, and its messages to the other nodes are
/// slow. One of these nodes is isolated. While the in-sync set shrinks, the promise that the other
/// node gave in the previous epoch is still on its way. Then the primary is isolated instead. If it
/// counted this promise, it would continue to close timestamps while its successor writes.
///
/// The first node must not crash: as a restarted voter it would delay the failover by 10 s, and the
/// old promise covers only as many rounds as the old epoch had.
async fn promise_of_old_epoch(driver: ScenarioDriver, mut random: Random) {
    let primary = status::wait_for_leader_among((0..NODES).map(Host)).await;
    let host = others(primary).nth(random.next_below(2) as usize);
    let host = host.expect("each host has two others");
    let led_shards: Vec<u64> =
        driver.wait_for_some(|shards| none_if_empty(shards.shards_led_by(primary).collect())).await;
    // This is about the highest latency that the Raft group tolerates.
    driver.slow_down(primary, random.next_in(38..46).cast_signed());
    driver.isolate(host);
    wait_random_millis(&mut random, 700..900).await;
    driver.pause_all_clients();
    driver
        .wait_for(|shards| {
            led_shards
                .iter()
                .all(|shard| shards.configuration_known_to(primary, *shard).in_sync_replicas == 2)
        })
        .await;
    wait_random_millis(&mut random, 150..350).await;
    driver.reconnect(host);
    driver.isolate(primary);
    driver
        .wait_for(|shards| {
            led_shards
                .iter()
                .all(|shard| shards.newest_configuration(*shard).primary != Some(primary))
        })
        .await;
    driver.resume_clients_except(primary);
    sleep(Duration::from_secs(2)).await;
}

fn none_if_empty(shards: Vec<u64>) -> Option<Vec<u64>> {
    (!shards.is_empty()).then_some(shards)
}
