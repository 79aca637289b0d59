//! A replica whose volume is an older copy never wins against one that has the committed entries.

use super::harness::*;
use proto::id::{NodeId, Position};
use replication::{ReplicaEffect, ReplicaEvent, ReplicaSetConfig, message::ReplicaMessageBody};

/// A primary with three entries that has restarted, and has asked nodes 2 and 3 for their logs.
fn restarted_primary() -> ReplicaHarness {
    let mut harness = ReplicaHarness::with_tail(entries(3));
    let effects = harness.step(ReplicaEvent::Configuration(configuration(2, 1, &[1, 2, 3])));
    assert_eq!(log_end_requests(&effects), [member(2), member(3)]);
    assert_eq!(appended_headers(&effects), []);
    harness
}

#[test]
fn restarted_primary_waits_for_every_member_and_removes_none() {
    let mut harness = restarted_primary();
    harness.report_log_end(member(2), fence(2), Some(log_position(1, 3)));
    let effects = harness.advance_time(9_000);
    assert_eq!(appended_headers(&effects), []);
    assert!(proposed_in_sync_sets(&effects).is_empty());
    assert!(append_requests(&effects, 2).is_empty());
    assert!(!harness.is_readable());
    let effects = harness.report_log_end(member(3), fence(2), None);
    assert_eq!(appended_headers(&effects).len(), 1, "node 3 has lost its disk");
}

#[test]
fn restarted_primary_gives_way_to_a_longer_log() {
    let mut harness = restarted_primary();
    let effects = harness.report_log_end(member(3), fence(2), Some(log_position(1, 4)));
    let [ReplicaEffect::Propose(proposal)] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((proposal.primary.node, proposal.in_sync.len()), (NodeId(3), 3));
}

#[test]
fn only_member_does_not_lead_without_what_was_committed_when_the_others_left() {
    let leads = |committed| {
        let mut harness = ReplicaHarness::with_tail(entries(3));
        let effects = harness.configure(ReplicaSetConfig {
            committed: Position(committed),
            ..configuration(2, 1, &[1])
        });
        (appended_headers(&effects).len(), harness.replica.is_outdated())
    };
    assert_eq!(leads(3), (1, false));
    assert_eq!(leads(4), (0, true));
}

#[test]
fn secondary_does_not_acknowledge_a_primary_that_lacks_its_committed_entries() {
    let mut secondary = ReplicaHarness::with_tail(entries(5));
    secondary.configure(configuration(1, 2, &[1, 2]));
    secondary.append(1, log_position(1, 5), Vec::new(), 5);
    assert_eq!(secondary.committed(), 5);
    secondary.configure(configuration(2, 2, &[1, 2]));
    let effects = secondary.append(2, log_position(1, 3), vec![entry(4, 2, 1)], 3);
    let conflict = ReplicaMessageBody::Conflict { member: member(1) };
    assert_eq!(message_bodies(&effects, 2), [&conflict]);

    let mut primary = ReplicaHarness::with_tail(entries(3));
    primary.configure(configuration(2, 1, &[1]));
    primary.complete_syncs();
    assert!(primary.is_readable());
    primary.receive(2, 2, ReplicaMessageBody::Conflict { member: member(2) });
    assert!(primary.replica.is_outdated() && !primary.is_readable());
}
