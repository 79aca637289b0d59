//! Runs single lookups step by step, and checks the requests that follow from each response.

use super::*;

const MS: u64 = 1_000;
const DEADLINE: u64 = 1_000 * MS;
const GOOD: ResponseQuality = ResponseQuality::Good;

/// The nodes with this or a higher id belong to other regions.
const FIRST_REMOTE_NODE: u64 = 100;

/// The candidate nodes of each shard, and the remaining hedge budget. Only the node `primary` is a
/// primary.
struct TestReplicas {
    candidates: Vec<Vec<u64>>,
    primary: u64,
    hedges: u32,
}

impl RoutingContext for TestReplicas {
    fn candidates(&mut self, index: u16) -> Vec<ReplicaCandidate> {
        let candidate = |node: &u64| ReplicaCandidate {
            node: NodeId(*node),
            is_primary: *node == self.primary,
            hedge_after_micros: 10 * MS,
            is_other_region: *node >= FIRST_REMOTE_NODE,
        };
        let nodes = &self.candidates[usize::from(index)];
        nodes.iter().map(candidate).collect()
    }

    fn try_take_hedge(&mut self) -> bool {
        let has_budget = self.hedges > 0;
        self.hedges = self.hedges.saturating_sub(1);
        has_budget
    }
}

fn region(candidates: &[&[u64]]) -> TestReplicas {
    TestReplicas {
        candidates: candidates.iter().map(|nodes| nodes.to_vec()).collect(),
        primary: 9,
        hedges: 5,
    }
}

/// The commands as (attempt, node, shards).
fn summarize(commands: &[FetchCommand]) -> Vec<(usize, u64, Vec<u16>)> {
    let summary =
        |command: &FetchCommand| (command.attempt, command.node.0, command.shard_indexes.clone());
    commands.iter().map(summary).collect()
}

fn start_lookup(region: &mut TestReplicas) -> (ReplicaSelector, Vec<FetchCommand>) {
    let mut selector = ReplicaSelector::new(&vec![false; region.candidates.len()], DEADLINE);
    let first = selector.start(0, region);
    (selector, first)
}

#[test]
fn each_node_gets_one_request_for_all_its_shards() {
    let mut region = region(&[&[1, 2], &[2, 3], &[1, 3]]);
    let (mut selector, first) = start_lookup(&mut region);
    assert_eq!(summarize(&first), [(0, 1, vec![0, 2]), (1, 2, vec![1])]);
    assert_eq!(selector.handle_response(0, &[GOOD, GOOD], MS), []);
    assert!(!selector.is_settled());
    assert_eq!(selector.handle_response(1, &[GOOD], MS), []);
    assert!(selector.is_settled());
    assert_eq!(selector.best_attempts(), [Some(0), Some(1), Some(0)]);
}

#[test]
fn refused_or_failed_shard_goes_to_the_next_candidate() {
    let mut region = region(&[&[1, 2], &[1, 3]]);
    let (mut selector, _) = start_lookup(&mut region);
    let next = selector.handle_response(0, &[ResponseQuality::Refused, GOOD], MS);
    assert_eq!(summarize(&next), [(1, 2, vec![0])]);
    assert_eq!(selector.handle_failure(1, 2 * MS), [], "no candidate is left");
    assert!(!selector.is_settled(), "the shard is retried once");
    assert_eq!(selector.next_timeout(), 27 * MS);
    let retries = selector.handle_timeout(27 * MS, &mut region);
    assert_eq!(summarize(&retries), [(2, 1, vec![0])]);
    let next = selector.handle_failure(2, 28 * MS);
    assert_eq!(summarize(&next), [(3, 2, vec![0])]);
    selector.handle_failure(3, 29 * MS);
    assert!(selector.is_settled(), "a shard is given up after two refused rounds");
    assert_eq!(selector.best_attempts(), [None, Some(0)]);
}

#[test]
fn shard_named_by_a_token_is_retried_until_the_deadline() {
    let mut region = region(&[&[1], &[1]]);
    let mut selector = ReplicaSelector::new(&[true, false], DEADLINE);
    selector.start(0, &mut region);
    selector.handle_response(0, &[ResponseQuality::Refused; 2], MS);
    let retries = selector.handle_timeout(selector.next_timeout(), &mut region);
    assert_eq!(summarize(&retries), [(1, 1, vec![0, 1])]);
    selector.handle_response(1, &[ResponseQuality::Refused; 2], 30 * MS);
    let mut rounds = 0;
    while !selector.is_settled() {
        let now = selector.next_timeout();
        assert!(now < DEADLINE);
        let retries = selector.handle_timeout(now, &mut region);
        assert_eq!(summarize(&retries), [(rounds + 2, 1, vec![0])]);
        selector.handle_response(rounds + 2, &[ResponseQuality::Refused], now);
        rounds += 1;
    }
    assert!((4..20).contains(&rounds), "{rounds}");
}

#[test]
fn lookup_that_needs_all_rows_retries_until_a_good_response_or_the_deadline() {
    let old_replacement = ResponseQuality::BeforeReplacement { is_recent: false };
    for bad in [ResponseQuality::Refused, ResponseQuality::Damaged, old_replacement] {
        for good_from in [500 * MS, DEADLINE] {
            let mut region = region(&[&[1]]);
            let mut selector = ReplicaSelector::new(&[false], DEADLINE);
            selector.require_all_rows();
            let mut attempt = selector.start(0, &mut region)[0].attempt;
            let mut now = 0;
            loop {
                selector.handle_response(attempt, &[if now < good_from { bad } else { GOOD }], now);
                if selector.is_settled() {
                    break;
                }
                now = selector.next_timeout();
                attempt = selector.handle_timeout(now, &mut region)[0].attempt;
            }
            assert_eq!(now, if good_from < DEADLINE { 575 * MS } else { 975 * MS }, "{bad:?}");
        }
    }
}

#[test]
fn lookup_waits_for_a_recent_replacement_and_then_takes_the_other_views() {
    let too_early = ResponseQuality::BeforeReplacement { is_recent: true };
    let mut region = region(&[&[1], &[1]]);
    let (mut selector, _) = start_lookup(&mut region);
    let mut now = MS;
    for attempt in 0..4 {
        selector.handle_response(attempt, &[too_early; 2], now);
        now = selector.next_timeout();
        let retries = selector.handle_timeout(now, &mut region);
        assert_eq!(summarize(&retries), [(attempt + 1, 1, vec![0, 1])]);
    }

    // Only the first shard catches up.
    selector.handle_response(4, &[GOOD, too_early], now);
    let mut last_attempt = 4;
    while !selector.is_settled() {
        now = selector.next_timeout();
        assert!(now < DEADLINE);
        let retries = selector.handle_timeout(now, &mut region);
        last_attempt = retries[0].attempt;
        selector.handle_response(last_attempt, &[too_early], now);
    }
    assert_eq!(selector.best_attempts(), [Some(4), Some(last_attempt)]);
}

#[test]
fn retry_uses_the_current_shard_map() {
    let mut region = region(&[&[1]]);
    let (mut selector, _) = start_lookup(&mut region);
    selector.handle_response(0, &[ResponseQuality::Refused], MS);
    region.candidates = vec![vec![4]];
    let retries = selector.handle_timeout(selector.next_timeout(), &mut region);
    assert_eq!(summarize(&retries), [(1, 4, vec![0])]);
}

#[test]
fn slow_node_is_hedged_for_unanswered_shards_and_the_first_response_is_used() {
    let mut region = region(&[&[1, 2], &[1, 3], &[4]]);
    let (mut selector, first) = start_lookup(&mut region);
    assert_eq!(first.len(), 2);
    selector.handle_response(1, &[GOOD], MS);
    assert_eq!(selector.next_timeout(), 10 * MS);
    let hedges = selector.handle_timeout(10 * MS, &mut region);
    assert_eq!(summarize(&hedges), [(2, 2, vec![0]), (3, 3, vec![1])]);
    assert!(hedges.iter().all(|command| command.is_hedge));
    assert_eq!(selector.handle_response(2, &[GOOD], 12 * MS), []);
    // The slow node answers: too late for the first shard, in time for the second.
    assert_eq!(selector.handle_response(0, &[GOOD, GOOD], 13 * MS), []);
    assert!(selector.is_settled());
    assert_eq!(selector.best_attempts(), [Some(2), Some(0), Some(1)]);
    assert_eq!(selector.overdue_attempts().collect::<Vec<_>>(), []);
    assert_eq!(region.hedges, 4, "hedging one attempt takes one hedge, even if it asks two nodes");
}

#[test]
fn hedged_node_is_reported_as_overdue() {
    let mut region = region(&[&[1, 2]]);
    let (mut selector, _) = start_lookup(&mut region);
    selector.handle_timeout(10 * MS, &mut region);
    selector.handle_response(1, &[GOOD], 11 * MS);
    assert_eq!(selector.overdue_attempts().collect::<Vec<_>>(), [(NodeId(1), 0)]);
}

#[test]
fn without_hedge_budget_a_frozen_node_is_given_up_at_half_the_deadline() {
    let mut region = region(&[&[1, 2]]);
    region.hedges = 0;
    let (mut selector, _) = start_lookup(&mut region);
    assert_eq!(selector.handle_timeout(10 * MS, &mut region), []);
    assert_eq!(selector.next_timeout(), DEADLINE / 2);
    let next = selector.handle_timeout(DEADLINE / 2, &mut region);
    assert_eq!(summarize(&next), [(1, 2, vec![0])]);
    assert!(!next[0].is_hedge);
    // The frozen node wakes up and is the first to answer.
    assert_eq!(selector.handle_response(0, &[GOOD], 501 * MS), []);
    assert_eq!(selector.best_attempts(), [Some(0)]);
}

#[test]
fn failure_with_a_pending_hedge_sends_no_request() {
    let mut region = region(&[&[1, 2, 3]]);
    let (mut selector, _) = start_lookup(&mut region);
    assert_eq!(selector.handle_timeout(10 * MS, &mut region).len(), 1);
    assert_eq!(selector.handle_failure(0, 11 * MS), []);
    let next = selector.handle_failure(1, 12 * MS);
    assert_eq!(summarize(&next), [(2, 3, vec![0])]);
}

#[test]
fn replica_that_is_behind_is_followed_by_the_primary_which_may_wait() {
    let mut region = region(&[&[1, 2, 9]]);
    let mut selector = ReplicaSelector::new(&[true], DEADLINE);
    let first = selector.start(0, &mut region);
    assert_eq!(first[0].wait_micros, 0, "another replica may be further ahead");
    let next = selector.handle_response(0, &[ResponseQuality::Behind], MS);
    assert_eq!(summarize(&next), [(1, 9, vec![0])]);
    assert_eq!(next[0].wait_micros, TOKEN_WAIT_MICROS);
    let next = selector.handle_response(1, &[ResponseQuality::Behind], 60 * MS);
    assert_eq!(summarize(&next), [(2, 2, vec![0])]);
    assert_eq!(selector.handle_response(2, &[ResponseQuality::Behind], 120 * MS), []);
    assert_eq!(selector.best_attempts(), [Some(2)], "the latest of the responses that are behind");
    for round in 0..3 {
        let now = selector.next_timeout();
        assert!(!selector.is_settled() && now < DEADLINE, "round {round}");
        let retries = selector.handle_timeout(now, &mut region);
        assert_eq!(summarize(&retries)[0].1, 1, "a shard that is behind is retried");
        let attempt = retries[0].attempt;
        assert_eq!(
            selector.handle_response(attempt, &[ResponseQuality::Behind], now)[0].node,
            NodeId(9)
        );
        let next = selector.handle_failure(attempt + 1, now);
        selector.handle_response(next[0].attempt, &[ResponseQuality::Behind], now);
    }
    let retries = selector.handle_timeout(selector.next_timeout(), &mut region);
    selector.handle_response(retries[0].attempt, &[GOOD], 300 * MS);
    assert!(selector.is_settled());
}

#[test]
fn shard_that_is_behind_is_retried_until_shortly_before_the_deadline() {
    let mut region = region(&[&[9]]);
    let mut selector = ReplicaSelector::new(&[true], DEADLINE);
    let mut commands = selector.start(0, &mut region);
    let mut now = 0;
    let mut rounds = 0;
    while !selector.is_settled() {
        now += commands[0].wait_micros + MS;
        rounds += 1;
        selector.handle_response(commands[0].attempt, &[ResponseQuality::Behind], now);
        now = selector.next_timeout();
        if !selector.is_settled() {
            commands = selector.handle_timeout(now, &mut region);
        }
    }
    assert!((10..40).contains(&rounds), "{rounds}");
    assert!(now > DEADLINE * 9 / 10);
}

#[test]
fn partly_unreadable_response_is_used_if_there_is_no_better_one() {
    let mut region = region(&[&[1, 2]]);
    let (mut selector, _) = start_lookup(&mut region);
    let next = selector.handle_response(0, &[ResponseQuality::Damaged], MS);
    assert_eq!(summarize(&next), [(1, 2, vec![0])]);
    selector.handle_response(1, &[ResponseQuality::Refused], 2 * MS);
    assert_eq!(selector.best_attempts(), [Some(0)]);
}

#[test]
fn shard_without_candidates_is_given_up_after_one_retry() {
    let mut region = region(&[&[], &[1]]);
    let (mut selector, first) = start_lookup(&mut region);
    assert_eq!(summarize(&first), [(0, 1, vec![1])]);
    selector.handle_response(0, &[GOOD], MS);
    assert!(!selector.is_settled());
    selector.handle_timeout(selector.next_timeout(), &mut region);
    assert!(selector.is_settled());
    assert_eq!(selector.best_attempts(), [None, Some(0)]);
}

#[test]
fn other_region_is_asked_only_after_this_region_failed() {
    let mut region = region(&[&[1, FIRST_REMOTE_NODE], &[2, FIRST_REMOTE_NODE]]);
    let (mut selector, _) = start_lookup(&mut region);
    // Both nodes are slow, but no other node of this region can be asked.
    assert_eq!(selector.handle_timeout(10 * MS, &mut region), []);
    assert_eq!(region.hedges, 5);
    selector.handle_response(0, &[GOOD], 20 * MS);
    let next = selector.handle_response(1, &[ResponseQuality::Behind], 21 * MS);
    assert_eq!(summarize(&next), [(2, FIRST_REMOTE_NODE, vec![1])]);
    selector.handle_response(2, &[GOOD], 90 * MS);
    assert_eq!(selector.best_attempts(), [Some(0), Some(2)]);
}

#[test]
fn unresponsive_region_is_given_up_at_half_the_deadline_and_not_hedged() {
    let mut region = region(&[&[FIRST_REMOTE_NODE, FIRST_REMOTE_NODE + 1, 1]]);
    let (mut selector, first) = start_lookup(&mut region);
    assert_eq!(summarize(&first), [(0, FIRST_REMOTE_NODE, vec![0])]);
    assert_eq!(selector.next_timeout(), DEADLINE / 2);
    let next = selector.handle_timeout(DEADLINE / 2, &mut region);
    assert_eq!(summarize(&next), [(1, FIRST_REMOTE_NODE + 1, vec![0])]);
    assert_eq!(region.hedges, 5);
}

#[test]
fn shard_of_a_token_is_retried_if_its_replica_is_first_behind_and_then_refuses() {
    let mut region = region(&[&[9]]);
    let mut selector = ReplicaSelector::new(&[true], DEADLINE);
    selector.start(0, &mut region);
    let mut now = 0;
    let qualities = [ResponseQuality::Behind, ResponseQuality::Refused, ResponseQuality::Refused];
    for (attempt, quality) in qualities.into_iter().enumerate() {
        selector.handle_response(attempt, &[quality], now);
        assert!(!selector.is_settled());
        now = selector.next_timeout();
        assert_eq!(selector.handle_timeout(now, &mut region).len(), 1);
    }
    selector.handle_response(3, &[GOOD], now);
    assert_eq!(selector.best_attempts(), [Some(3)]);
}
