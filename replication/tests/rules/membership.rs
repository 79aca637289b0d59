//! How the in-sync set grows and shrinks.

use super::harness::{
    ReplicaHarness, append_requests, appended_headers, configuration, entries, member,
    message_bodies, proposed_in_sync_sets, request_id,
};
use proto::id::{NodeId, Revision, StoreId};
use replication::{ReplicaEffect, ReplicaEvent, ReplicaSetConfig, message::ReplicaMessageBody};

/// The primary of epoch 2, whose first entry is durable here at position 1.
fn primary(configuration: ReplicaSetConfig) -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(Vec::new());
    harness.configure(configuration);
    harness.complete_syncs();
    harness
}

/// A primary without other members, which has proposed joining replica 2.
fn with_proposed_joiner() -> ReplicaHarness {
    let mut harness = primary(configuration(2, 1, &[1]));
    harness.ack(member(2), 2, 1, 0);
    harness.advance_time(300);
    let effects = harness.ack(member(2), 2, 1, 5);
    assert_eq!(proposed_in_sync_sets(&effects), [[1, 2]]);
    harness
}

#[test]
fn joining_replica_is_proposed_once_it_has_the_log_and_promised_a_later_round() {
    let mut harness = primary(configuration(2, 1, &[1]));
    let no_proposals: [Vec<u64>; 0] = [];
    assert_eq!(proposed_in_sync_sets(&harness.ack(member(2), 2, 0, 0)), no_proposals);
    harness.advance_time(300);
    assert_eq!(
        proposed_in_sync_sets(&harness.ack(member(2), 2, 1, 1)),
        no_proposals,
        "the round was sent before commits required the replica"
    );
    harness.advance_time(300);
    let effects = harness.ack(member(2), 2, 1, 5);
    assert_eq!(proposed_in_sync_sets(&effects), [[1, 2]]);
}

#[test]
fn commits_require_a_joining_replica_before_it_is_proposed() {
    let mut harness = primary(configuration(2, 1, &[1]));
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 3, "the primary is the only member");
    harness.ack(member(2), 2, 3, 0);
    harness.write(2, request_id(2), 1, 2);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 3, "commits now require the joining replica");
    harness.ack(member(2), 2, 4, 0);
    assert_eq!(harness.committed(), 4);
}

/// Commits a write every 100 ms for six seconds. Joining replica 2 acknowledges each one `lag`
/// writes later. Returns whether it was proposed.
fn is_proposed_under_continuous_writes(lag: usize) -> bool {
    let mut harness = primary(configuration(2, 1, &[1]));
    let mut log_ends = Vec::new();
    let mut write = |harness: &mut ReplicaHarness| {
        let number = log_ends.len() as u64 + 1;
        let effects = harness.write(2, request_id(number.into()), 1, number);
        log_ends.push(appended_headers(&effects)[0].position.0);
        harness.complete_syncs();
        log_ends[..log_ends.len().saturating_sub(lag)].last().copied()
    };
    (0..60).any(|_| {
        let durable = write(&mut harness).unwrap_or(0);
        let mut effects = harness.advance_time(100);
        effects.extend(harness.ack(member(2), 2, durable, u64::MAX));
        proposed_in_sync_sets(&effects).contains(&vec![1, 2])
    })
}

#[test]
fn replica_joins_although_writes_are_committed_faster_than_it_acknowledges() {
    assert!(is_proposed_under_continuous_writes(3));
}

#[test]
fn replica_that_stays_seconds_behind_does_not_join() {
    assert!(!is_proposed_under_continuous_writes(20));
}

#[test]
fn commits_wait_only_a_second_for_a_joining_replica_that_is_far_behind() {
    let mut harness = primary(configuration(2, 1, &[1]));
    for number in 1..=50 {
        harness.write(2, request_id(number.into()), 1, number);
    }
    harness.complete_syncs();
    assert_eq!(harness.committed(), 52);
    // It has what was committed a moment ago, and then gets two entries every 100 ms.
    harness.ack(member(2), 2, 1, 0);
    harness.write(2, request_id(51), 1, 51);
    harness.complete_syncs();
    let mut committed = Vec::new();
    for step in 1..=12 {
        harness.advance_time(100);
        harness.ack(member(2), 2, 1 + 2 * step, 0);
        committed.push(harness.committed());
    }
    assert_eq!((committed[8], committed[11]), (52, 53));
}

#[test]
fn commits_stop_requiring_a_silent_joining_replica_that_was_not_proposed() {
    let mut harness = primary(configuration(2, 1, &[1]));
    harness.ack(member(2), 2, 1, 0);
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 1);
    harness.advance_time(2_000);
    assert_eq!(harness.committed(), 3);
}

#[test]
fn commits_require_a_proposed_joining_replica_until_another_epoch() {
    let mut harness = with_proposed_joiner();
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    let effects = harness.advance_time(3_000);
    assert_eq!(harness.committed(), 1, "the proposal may have been committed");
    assert_eq!(proposed_in_sync_sets(&effects).last(), Some(&vec![1]), "an epoch without it");
    harness.configure(configuration(3, 1, &[1]));
    harness.complete_syncs();
    assert_eq!(harness.committed(), 4, "the new epoch settles the proposal");
}

#[test]
fn removed_joining_replica_still_blocks_commits_if_it_was_proposed() {
    let mut harness = with_proposed_joiner();
    let mut changed = configuration(2, 1, &[1]);
    changed.revision = Revision(9);
    // Its disk was wiped, so another member joins instead.
    changed.joining[0].store = StoreId(21);
    harness.configure(changed);
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    let effects = harness.advance_time(1_500);
    assert_eq!(harness.committed(), 1);
    assert_only_proposed(&effects, &[1]);
}

/// Checks that only this in-sync set was proposed, once or repeatedly.
fn assert_only_proposed(effects: &[ReplicaEffect], in_sync: &[u64]) {
    let proposed = proposed_in_sync_sets(effects);
    assert!(!proposed.is_empty());
    assert!(proposed.iter().all(|set| set == in_sync), "{proposed:?}");
}

#[test]
fn silent_secondary_is_required_until_the_configuration_without_it_is_committed() {
    let mut harness = primary(configuration(2, 1, &[1, 2, 3]));
    harness.ack(member(2), 2, 1, 0);
    harness.advance_time(500);
    harness.ack(member(2), 2, 1, 0);
    let effects = harness.advance_time(1_000);
    assert_eq!(proposed_in_sync_sets(&effects), [[1, 2]]);
    assert_eq!(harness.committed(), 0);
    harness.configure(configuration(3, 1, &[1, 2]));
    harness.complete_syncs();
    harness.ack(member(2), 3, 2, 0);
    assert_eq!(harness.committed(), 2);
}

#[test]
fn secondary_is_removed_sooner_if_its_connection_broke() {
    let mut harness = primary(configuration(2, 1, &[1, 2, 3]));
    let effects = harness.advance_time(1_200);
    assert!(proposed_in_sync_sets(&effects).is_empty(), "it may be busy");
    for peer in [2, 3] {
        harness.ack(member(peer), 2, 1, 0);
    }
    harness.step(ReplicaEvent::PeerDown(NodeId(3)));
    let effects = harness.advance_time(600);
    assert_only_proposed(&effects, &[1, 2]);
}

#[test]
fn in_sync_set_at_its_least_size_refuses_writes_instead_of_shrinking() {
    let mut config = configuration(2, 1, &[1, 2]);
    config.min_in_sync = 2;
    let mut harness = primary(config);
    let effects = harness.advance_time(1_500);
    assert!(proposed_in_sync_sets(&effects).is_empty());
    let effects = harness.write(2, request_id(1), 1, 1);
    assert!(matches!(effects[..], [ReplicaEffect::Reply { .. }]), "{effects:?}");
}

#[test]
fn lost_member_of_a_minimal_set_is_replaced_by_a_joining_replica_with_the_log() {
    let mut config = configuration(2, 1, &[1, 2]);
    config.min_in_sync = 2;
    let mut harness = primary(config);
    harness.advance_time(1_500);
    // This set can never commit the epoch entry, and the joining replica has it.
    let effects = harness.ack(member(3), 2, 1, 0);
    assert_eq!(proposed_in_sync_sets(&effects), [[1, 2, 3]]);
}

#[test]
fn secondary_that_responds_without_progress_counts_as_silent() {
    let mut harness = primary(configuration(2, 1, &[1, 2]));
    let mut effects = Vec::new();
    for _ in 0..10 {
        harness.ack(member(2), 2, 0, 0);
        effects.extend(harness.advance_time(400));
    }
    assert_only_proposed(&effects, &[1]);
}

#[test]
fn peers_do_not_count_as_silent_after_a_pause_of_this_process() {
    let mut harness = primary(configuration(2, 1, &[1, 2]));
    harness.advance_time(200);
    harness.now.0 += 20_000_000;
    let effects = harness.advance_time(50);
    assert!(proposed_in_sync_sets(&effects).is_empty());
}

#[test]
fn joining_replicas_are_added_one_at_a_time() {
    let mut harness = with_proposed_joiner();
    harness.ack(member(3), 2, 1, 5);
    let effects = harness.advance_time(1_100);
    assert!(proposed_in_sync_sets(&effects).iter().all(|set| *set != [1, 3]), "{effects:?}");
}

#[test]
fn read_replica_receives_entries_and_is_never_required_or_proposed() {
    let mut with_read_replica = configuration(2, 1, &[1]);
    with_read_replica.read_replicas = std::mem::take(&mut with_read_replica.joining);
    let mut harness = primary(with_read_replica);
    harness.ack(member(2), 2, 1, 0);
    harness.advance_time(300);
    assert!(proposed_in_sync_sets(&harness.ack(member(2), 2, 1, 5)).is_empty());
    let effects = harness.write(2, request_id(1), 1, 1);
    assert!(!append_requests(&effects, 2).is_empty());
    harness.complete_syncs();
    assert_eq!(harness.committed(), 3);
}

#[test]
fn retired_replica_releases_its_share_of_the_limits() {
    let mut harness = primary(configuration(2, 1, &[1, 2]));
    harness.write(2, request_id(1), 1, 4);
    assert!(harness.budget.uncommitted_bytes() > 0);
    let effects = harness.retire();
    assert!(matches!(effects[..], [ReplicaEffect::Reply { .. }]));
}

#[test]
fn acknowledgements_from_before_a_snapshot_do_not_count() {
    let mut harness = primary(configuration(2, 1, &[1]));
    harness.ack(member(2), 2, 1, 0);
    harness.write(2, request_id(1), 1, 1);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 1, "commits require the joining replica");
    // It lost its log and requests a snapshot.
    let effects = harness.mismatch(2, 2, 0, 0);
    let starts_snapshot =
        |effect: &ReplicaEffect| matches!(effect, ReplicaEffect::StartSnapshot { session: 1, .. });
    assert!(effects.iter().any(starts_snapshot));
    harness.complete_syncs();
    harness.ack(member(2), 2, 3, 9);
    harness.advance_time(100);
    assert_eq!(harness.committed(), 3, "commits no longer require it");
    assert!(proposed_in_sync_sets(&harness.advance_time(500)).is_empty());
}

#[test]
fn only_as_many_silent_members_are_removed_as_the_set_can_do_without() {
    let mut config = configuration(2, 1, &[1, 2, 3]);
    config.min_in_sync = 2;
    let mut harness = primary(config);
    assert_eq!(proposed_in_sync_sets(&harness.advance_time(1_500)), [[1, 3]]);
}

#[test]
fn joining_replica_that_was_removed_and_rejoins_gets_a_new_session() {
    let mut harness = primary(configuration(2, 1, &[1]));
    harness.mismatch(2, 2, 0, 0);
    for (revision, is_joining) in [(8, false), (9, true)] {
        let mut changed = configuration(2, 1, &[1]);
        changed.revision = Revision(revision);
        changed.joining.retain(|joiner| is_joining || *joiner != member(2));
        harness.configure(changed);
    }
    let effects = harness.write(2, request_id(1), 1, 1);
    let session = append_requests(&effects, 2)[0].session;
    assert!(session > 1, "session 1 belonged to the snapshot");
}

#[test]
fn joining_replica_is_not_proposed_while_it_lacks_entries() {
    let mut harness = primary(configuration(2, 1, &[1]));
    harness.write(2, request_id(1), 1, 1);
    // Commits require it from here on: it has all committed entries, and the log ends at 3.
    harness.ack(member(2), 2, 1, 0);
    harness.advance_time(300);
    assert!(proposed_in_sync_sets(&harness.ack(member(2), 2, 2, 5)).is_empty());
    assert_eq!(proposed_in_sync_sets(&harness.ack(member(2), 2, 3, 5)), [[1, 2]]);
}

#[test]
fn removed_replica_can_be_dropped_once_no_member_could_need_it() {
    let without_node_1 = |epoch, in_sync: &[u64]| {
        let mut configuration = configuration(epoch, 2, in_sync);
        configuration.joining.retain(|member| member.node.0 != 1);
        configuration
    };
    let mut harness = ReplicaHarness::with_tail(entries(2));
    harness.configure(configuration(2, 2, &[1, 2]));
    harness.advance_time(120_000);
    assert!(!harness.can_be_dropped(), "it is in sync");
    harness.configure(configuration(3, 2, &[2, 3]));
    harness.advance_time(120_000);
    assert!(!harness.can_be_dropped(), "it is joining");
    harness.configure(without_node_1(4, &[2]));
    harness.advance_time(120_000);
    assert!(!harness.can_be_dropped(), "node 3 is still joining");
    harness.configure(without_node_1(5, &[2, 3]));
    harness.advance_time(50);
    harness.advance_time(59_000);
    assert!(!harness.can_be_dropped(), "it may still rejoin");
    harness.advance_time(1_000);
    assert!(harness.can_be_dropped());
    harness.configure(configuration(6, 2, &[2, 3]));
    assert!(!harness.can_be_dropped(), "it is joining again");

    let mut alone = ReplicaHarness::with_tail(entries(2));
    let mut last = without_node_1(2, &[2]);
    last.joining.clear();
    alone.configure(last);
    alone.advance_time(50);
    alone.advance_time(120_000);
    assert!(!alone.can_be_dropped(), "there is only one other replica");
}

#[test]
fn removed_replica_can_be_dropped_even_if_the_set_has_its_least_size() {
    for others in [&[2][..], &[2, 3]] {
        let mut harness = ReplicaHarness::with_tail(entries(2));
        harness.configure(ReplicaSetConfig {
            min_in_sync: others.len(),
            replication_factor: others.len(),
            joining: Vec::new(),
            ..configuration(2, 2, others)
        });
        harness.advance_time(50);
        harness.advance_time(60_000);
        assert!(harness.can_be_dropped(), "all {} replicas are in sync", others.len());
    }
}

#[test]
fn primary_sends_the_configuration_to_a_new_joining_replica() {
    let mut harness =
        primary(ReplicaSetConfig { joining: Vec::new(), ..configuration(2, 1, &[1]) });
    let config = ReplicaSetConfig { revision: Revision(3), ..configuration(2, 1, &[1]) };
    let effects = harness.configure(config.clone());
    let body = ReplicaMessageBody::Configuration(config);
    assert!(message_bodies(&effects, 2).contains(&&body));
}

#[test]
fn commits_do_not_wait_for_a_read_replica() {
    let mut config = configuration(2, 1, &[1]);
    config.joining.clear();
    config.read_replicas = vec![member(2)];
    let mut harness = primary(config);
    harness.ack(member(2), 2, 1, 0);
    let effects = harness.write(2, request_id(1), 1, 1);
    assert!(!append_requests(&effects, 2).is_empty(), "{effects:?}");
    harness.complete_syncs();
    assert_eq!(harness.committed(), 3, "the primary is the only required member");
    harness.ack(member(2), 2, 3, 0);
    harness.advance_time(300);
    let no_proposals: [Vec<u64>; 0] = [];
    assert_eq!(proposed_in_sync_sets(&harness.ack(member(2), 2, 3, 5)), no_proposals);
    harness.advance_time(5_000);
    harness.write(2, request_id(2), 1, 2);
    harness.complete_syncs();
    assert_eq!(harness.committed(), 4, "its silence has no effect");
}
