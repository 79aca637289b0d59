//! When a node trusts its wall clock.

use replication::{
    MonotonicMicros,
    clock_monitor::{
        ClockMonitor, ClockState, PeerClock, UNCONFIRMED_START_TIMEOUT, UNCONFIRMED_STEP_TIMEOUT,
        WallClockBase,
    },
};
use std::time::Duration;

const SECOND: i64 = 1_000_000;
/// The right time.
const RIGHT: i64 = 1_795_000_000 * SECOND;
const START: MonotonicMicros = MonotonicMicros(5_000_000);

const fn ahead(seconds: i64) -> WallClockBase {
    WallClockBase(RIGHT + seconds * SECOND)
}

const fn peer(seconds_ahead: i64) -> PeerClock {
    PeerClock { base: ahead(seconds_ahead), error_micros: 1_000, is_trusted: true }
}

const fn starting_peer(seconds_ahead: i64) -> PeerClock {
    PeerClock { is_trusted: false, ..peer(seconds_ahead) }
}

const fn wrong(seconds: i64) -> ClockState {
    ClockState::Wrong { ahead_micros: seconds * SECOND }
}

fn new_monitor() -> ClockMonitor {
    ClockMonitor::new(Duration::from_millis(500))
}

/// The monitor of a node that has served beside two others.
fn serving_monitor() -> ClockMonitor {
    let mut monitor = new_monitor();
    let peers = [peer(0), peer(0)];
    assert_eq!(monitor.compare(START, ahead(0), &peers, 2), ClockState::Trusted);
    monitor
}

#[test]
fn clock_that_jumps_is_wrong_with_the_next_reading_and_right_when_it_returns() {
    for step in [7_200, -7_200, 4 * 60, 1] {
        let mut monitor = serving_monitor();
        let state = monitor.check(ahead(step));
        assert_eq!(state, wrong(step));
        assert!(!monitor.may_assign_timestamps());
        assert_eq!(monitor.agreed(), Some(ahead(0)), "the time before the jump counts");
        let peers = [peer(0), peer(0)];
        assert!(matches!(monitor.compare(START, ahead(step), &peers, 2), ClockState::Wrong { .. }));
        assert_eq!(monitor.check(ahead(0)), ClockState::Trusted);
    }
}

#[test]
fn clock_that_drifts_away_from_the_majority_is_wrong() {
    let mut monitor = serving_monitor();
    let peers = [peer(0), peer(0)];
    for tenths in 1..=5 {
        let own = WallClockBase(RIGHT + tenths * SECOND / 10);
        assert_eq!(monitor.compare(START, own, &peers, 2), ClockState::Trusted);
    }
    let far = WallClockBase(RIGHT + 6 * SECOND / 10);
    assert!(matches!(monitor.compare(START, far, &peers, 2), ClockState::Wrong { .. }));
    let nearly_right = WallClockBase(RIGHT + 4 * SECOND / 10);
    assert!(
        matches!(monitor.compare(START, nearly_right, &peers, 2), ClockState::Wrong { .. }),
        "a clock at the limit does not change sides all the time"
    );
    assert_eq!(monitor.compare(START, ahead(0), &peers, 2), ClockState::Trusted);
}

#[test]
fn starting_node_serves_only_after_it_has_compared_its_clock() {
    let mut monitor = new_monitor();
    let state = monitor.check(ahead(3_600));
    assert_eq!(state, ClockState::Comparing);
    assert!(!monitor.may_assign_timestamps());
    let one_serving_node = [peer(0)];
    assert!(matches!(
        monitor.compare(START, ahead(3_600), &one_serving_node, 1),
        ClockState::Wrong { .. }
    ));
    assert_eq!(monitor.compare(START, ahead(0), &one_serving_node, 1), ClockState::Trusted);
}

#[test]
fn nodes_that_start_together_follow_the_majority() {
    let mut fast = new_monitor();
    let right_peers = [starting_peer(0), starting_peer(0)];
    assert!(matches!(fast.compare(START, ahead(60), &right_peers, 2), ClockState::Wrong { .. }));
    let mut right = new_monitor();
    let peers = [starting_peer(0), starting_peer(60)];
    assert_eq!(right.compare(START, ahead(0), &peers, 2), ClockState::Trusted);
}

#[test]
fn region_whose_clocks_all_differ_continues() {
    let peers = [starting_peer(60), starting_peer(120)];
    let mut starting = new_monitor();
    assert_eq!(starting.compare(START, ahead(0), &peers, 2), ClockState::Comparing);
    let later = START.plus(UNCONFIRMED_START_TIMEOUT);
    assert_eq!(starting.compare(later, ahead(0), &peers, 2), ClockState::Trusted);
    let mut serving = serving_monitor();
    assert_eq!(serving.compare(START, ahead(0), &[peer(60), peer(120)], 2), ClockState::Trusted);
}

#[test]
fn of_two_nodes_the_one_that_jumped_stops() {
    let mut monitor = new_monitor();
    monitor.compare(START, ahead(0), &[peer(0)], 1);
    assert_eq!(monitor.compare(START, ahead(0), &[starting_peer(900)], 1), ClockState::Trusted);
    let state = monitor.compare(START, ahead(900), &[peer(0)], 1);
    assert!(matches!(state, ClockState::Wrong { .. }) && !monitor.may_assign_timestamps());
}

#[test]
fn single_node_ignores_a_short_jump_and_then_believes_it() {
    let mut monitor = new_monitor();
    assert_eq!(monitor.compare(START, ahead(0), &[], 0), ClockState::Trusted);
    let state = monitor.compare(START, ahead(7_200), &[], 0);
    assert_eq!(state, wrong(7_200));
    assert!(monitor.may_assign_timestamps(), "no other node could");
    assert_eq!(monitor.agreed(), Some(ahead(0)));
    let later = START.plus(UNCONFIRMED_STEP_TIMEOUT);
    assert_eq!(monitor.compare(later, ahead(7_200), &[], 0), ClockState::Trusted);
}

#[test]
fn inaccurate_measurement_proves_nothing() {
    let mut monitor = serving_monitor();
    let slow = PeerClock { error_micros: 700_000, ..peer(1) };
    assert_eq!(monitor.compare(START, ahead(0), &[slow, slow], 2), ClockState::Trusted);
}
