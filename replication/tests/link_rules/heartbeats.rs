//! Heartbeats and the clocks that they echo.

use super::harness::stream_position;
use proto::{
    hlc::Hlc,
    id::{ClusterId, NodeId, ProcessRunId, RegionId, ResidencyId, ShardId},
    link::Heartbeat,
};
use replication::{
    MonotonicMicros,
    link::{HeartbeatProtocol, OutgoingClosedTimestamp, combine_staleness},
};

fn node(region: u16, process_run: u64) -> HeartbeatProtocol {
    let node = NodeId(u64::from(region));
    HeartbeatProtocol::new(ClusterId(7), RegionId(region), node, ProcessRunId(process_run))
}

fn closed_timestamp(sent_at: Option<u64>) -> OutgoingClosedTimestamp {
    OutgoingClosedTimestamp {
        shard: ShardId(3),
        residency: ResidencyId(1),
        position: stream_position(1, 4),
        hlc: Hlc(9),
        sent_at: sent_at.map(MonotonicMicros),
    }
}

fn instants(protocol: &HeartbeatProtocol, heartbeat: &Heartbeat) -> Vec<Option<MonotonicMicros>> {
    let timestamps = protocol.closed_timestamps(heartbeat);
    timestamps.map(|(_, timestamp)| timestamp.instant).collect()
}

/// Node 1 sends a heartbeat at 1,000 s of its clock; node 2 receives it at 7 s of its own clock.
fn connected_nodes() -> (HeartbeatProtocol, HeartbeatProtocol) {
    let mut one = node(1, 5);
    let mut two = node(2, 6);
    let heartbeat = one.next_heartbeat(MonotonicMicros(1_000_000_000), [], []);
    two.receive_heartbeat(&heartbeat, MonotonicMicros(7_000_000));
    (one, two)
}

#[test]
fn instant_is_the_own_clock_when_the_round_was_sent_less_a_thousandth() {
    let (one, mut two) = connected_nodes();
    // One second passes until the echo, less a thousandth. The round was sent 100 ms before that,
    // plus a thousandth.
    let heartbeat =
        two.next_heartbeat(MonotonicMicros(8_000_000), [closed_timestamp(Some(7_900_000))], []);
    let expected = 1_000_000_000 + (1_000_000 - 1_001) - (100_000 + 101);
    assert_eq!(instants(&one, &heartbeat), [Some(MonotonicMicros(expected))]);
}

#[test]
fn round_from_before_the_first_heartbeat_counts() {
    let (one, mut two) = connected_nodes();
    let heartbeat =
        two.next_heartbeat(MonotonicMicros(7_100_000), [closed_timestamp(Some(6_000_000))], []);
    let expected = 1_000_000_000 + (100_000 - 101) - (1_100_000 + 1_101);
    assert_eq!(instants(&one, &heartbeat), [Some(MonotonicMicros(expected))]);
}

#[test]
fn echo_for_another_node_or_process_run_gives_no_instant() {
    let (_, mut two) = connected_nodes();
    let heartbeat =
        two.next_heartbeat(MonotonicMicros(8_000_000), [closed_timestamp(Some(7_900_000))], []);
    assert_eq!(instants(&node(1, 99), &heartbeat), [None]);
    assert_eq!(instants(&node(3, 5), &heartbeat), [None]);
}

#[test]
fn instant_before_this_process_run_is_none() {
    let mut one = node(1, 5);
    let mut two = node(2, 6);
    two.receive_heartbeat(
        &one.next_heartbeat(MonotonicMicros(500), [], []),
        MonotonicMicros(7_000_000),
    );
    let heartbeat =
        two.next_heartbeat(MonotonicMicros(7_000_001), [closed_timestamp(Some(1_000_000))], []);
    assert_eq!(instants(&one, &heartbeat), [None]);
}

#[test]
fn position_without_a_closed_timestamp_gives_no_instant() {
    let (one, mut two) = connected_nodes();
    let heartbeat = two.next_heartbeat(MonotonicMicros(8_000_000), [closed_timestamp(None)], []);
    assert_eq!(instants(&one, &heartbeat), [None]);
}

#[test]
fn delayed_heartbeat_does_not_move_the_echo_back() {
    let (mut one, mut two) = connected_nodes();
    let late = one.next_heartbeat(MonotonicMicros(999_000_000), [], []);
    two.receive_heartbeat(&late, MonotonicMicros(7_500_000));
    let heartbeat =
        two.next_heartbeat(MonotonicMicros(8_000_000), [closed_timestamp(Some(8_000_000))], []);
    assert_eq!(
        instants(&one, &heartbeat),
        [Some(MonotonicMicros(1_000_000_000 + 1_000_000 - 1_001 - 1))]
    );
}

#[test]
fn clock_of_a_silent_process_run_is_no_longer_echoed() {
    let (_, mut two) = connected_nodes();
    assert_eq!(two.next_heartbeat(MonotonicMicros(36_000_000), [], []).echoes.len(), 1);
    assert_eq!(two.next_heartbeat(MonotonicMicros(37_000_000), [], []).echoes.len(), 0);
}

#[test]
fn staleness_adds_up_from_replica_to_replica() {
    // A secondary was complete as of 9 s on its clock, when the primary's rows were 2 s stale.
    assert_eq!(
        combine_staleness(MonotonicMicros(9_000_000), MonotonicMicros(2_000_000)),
        Some(MonotonicMicros(7_000_000))
    );
    assert_eq!(
        combine_staleness(MonotonicMicros(1_000_000), MonotonicMicros(2_000_000)),
        None,
        "the instant lies before this process run"
    );
}
