//! Tests of voters that restart with an older volume, or without the segments of their log.

use super::cluster_harness::{
    RaftTestCluster, TIMEOUT, command, wait_for_leader, wait_until_equal,
};
use crate::{
    group::{RaftGroup, RaftRequest, RaftResponse, types::Vote, validation::SILENT_VOTER_TIMEOUT},
    placement::Placement,
};
use openraft::raft::VoteRequest;
use proto::id::{NodeId, Revision};
use store::disk::{Disk as _, FaultDisk};

/// Three voters that have applied one command. Returns the leader first.
async fn start_three(cluster: &RaftTestCluster) -> [RaftGroup<Placement>; 3] {
    let mut groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    leader.propose(&command(1), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    groups.sort_by_key(|group| !group.status().is_leader);
    groups.try_into().ok().expect("three members were started")
}

fn delete_log_segments(disk: &FaultDisk) {
    for (path, _) in disk.files() {
        if path.starts_with("raft/log/") && !path.contains("manifest") {
            disk.delete(&path).unwrap();
        }
    }
}

/// Two voters commit a second command, and one of them loses it. That one and the third voter
/// restart first, and are a majority without the command.
async fn check_command_survives(
    does_leader_lose_it: bool,
    damage: impl Fn(&FaultDisk, &FaultDisk),
) {
    let cluster = RaftTestCluster::new(3);
    let [leader, follower, behind] = start_three(&cluster).await;
    let [mut damaged, mut intact, behind] =
        [&follower, &leader, &behind].map(|group| group.status().node);
    if does_leader_lose_it {
        (damaged, intact) = (intact, damaged);
    }
    let snapshot = cluster.disk(damaged).snapshot();
    cluster.crash(behind).await;
    leader.propose(&command(2), TIMEOUT).await.unwrap();
    cluster.crash(damaged).await;
    cluster.crash(intact).await;
    damage(cluster.disk(damaged), &snapshot);

    let mut groups = vec![cluster.start(damaged.0).await, cluster.start(behind.0).await];
    let early = groups[1].read_linearizable(SILENT_VOTER_TIMEOUT / 2).await;
    assert!(early.is_err(), "a leader was elected without the command");
    groups.push(cluster.start(intact.0).await);
    groups[1].propose(&command(3), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    assert_eq!(groups[0].committed_state().state.revision, Revision(3));
}

#[tokio::test(start_paused = true)]
async fn committed_command_survives_an_older_volume() {
    for does_leader_lose_it in [false, true] {
        check_command_survives(does_leader_lose_it, FaultDisk::restore).await;
    }
}

#[tokio::test(start_paused = true)]
async fn committed_command_survives_deleted_segments() {
    for does_leader_lose_it in [false, true] {
        check_command_survives(does_leader_lose_it, |disk, _| delete_log_segments(disk)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn voter_with_an_older_volume_does_not_vote_below_a_forgotten_vote() {
    let cluster = RaftTestCluster::new(3);
    let [leader, one, other] = start_three(&cluster).await;
    let [old_leader, damaged] = [&leader, &one].map(|group| group.status().node);
    let snapshot = cluster.disk(damaged).snapshot();
    cluster.crash(old_leader).await;
    other.propose(&command(2), TIMEOUT).await.unwrap();
    let term = other.status().term;
    cluster.crash(damaged).await;
    cluster.disk(damaged).restore(&snapshot);
    // The restarted voter can ask the others, but no leader reaches it.
    cluster.drop_entries_for(damaged);
    cluster.start(old_leader.0).await;
    let restarted = cluster.start(damaged.0).await;
    let RaftResponse::Describe(newest) = other.handle_request(RaftRequest::Describe).await else {
        panic!("a member describes itself");
    };
    // Time is simulated. The attempts last until after the validation.
    for _ in 0..100 {
        tokio::time::sleep(SILENT_VOTER_TIMEOUT / 50).await;
        let request = VoteRequest::new(Vote::new(term - 1, u64::MAX), newest.last_log);
        let response = restarted.handle_request(RaftRequest::Vote(request)).await;
        assert!(!matches!(response, RaftResponse::Vote(Ok(vote)) if vote.vote_granted));
    }
}

#[tokio::test(start_paused = true)]
async fn majority_goes_on_without_a_silent_voter_which_stops_if_it_had_committed_more() {
    let cluster = RaftTestCluster::new(3);
    let [leader, follower, behind] = start_three(&cluster).await;
    let [intact, damaged, behind] = [&leader, &follower, &behind].map(|group| group.status().node);
    let snapshot = cluster.disk(damaged).snapshot();
    cluster.crash(behind).await;
    leader.propose(&command(2), TIMEOUT).await.unwrap();
    cluster.crash(damaged).await;
    cluster.crash(intact).await;
    cluster.disk(damaged).restore(&snapshot);
    cluster.start(damaged.0).await;
    let behind = cluster.start(behind.0).await;
    behind.propose(&command(3), TIMEOUT).await.unwrap();

    let returned = cluster.start(intact.0).await;
    let failure = tokio::time::timeout(TIMEOUT, returned.wait_for_failure()).await;
    let failure = failure.expect("its state has a command that the group has lost");
    assert!(failure.contains("older volume"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn only_voter_does_not_found_a_new_group_after_its_log_was_deleted() {
    let cluster = RaftTestCluster::new(1);
    let groups = cluster.start_initialized(&[1]).await;
    groups[0].propose(&command(1), TIMEOUT).await.unwrap();
    cluster.crash(NodeId(1)).await;
    delete_log_segments(cluster.disk(NodeId(1)));
    let restarted = cluster.start(1).await;
    let error = restarted.initialize(cluster.peers(&[1])).await.unwrap_err();
    assert!(error.to_string().contains("missing"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn voter_with_a_volume_from_before_it_joined_elects_no_shorter_log() {
    let cluster = RaftTestCluster::new(3);
    let empty = cluster.disk(NodeId(1)).snapshot();
    let [leader, follower, behind] = start_three(&cluster).await;
    let [intact, damaged] = [&leader, &follower].map(|group| group.status().node);
    cluster.drop_entries_for(behind.status().node);
    leader.propose(&command(2), TIMEOUT).await.unwrap();
    cluster.crash(damaged).await;
    cluster.crash(intact).await;
    cluster.disk(damaged).restore(&empty);
    cluster.deliver_entries_to(behind.status().node);

    let damaged = cluster.start(damaged.0).await;
    let early = behind.wait_for_status(SILENT_VOTER_TIMEOUT / 2, |status| status.is_leader);
    assert!(early.await.is_none(), "it was elected without the command");
    cluster.start(intact.0).await;
    let committed = damaged.read_linearizable(TIMEOUT).await.unwrap();
    assert_eq!(committed.state.revision, Revision(2));
}

#[tokio::test(start_paused = true)]
async fn voter_without_a_log_supports_no_shorter_log_while_a_longer_one_asks() {
    let cluster = RaftTestCluster::new(4);
    let [leader, ..] = start_three(&cluster).await;
    let last_log = async || match leader.handle_request(RaftRequest::Describe).await {
        RaftResponse::Describe(description) => description.last_log,
        _ => panic!("a member describes itself"),
    };
    let shorter = last_log().await;
    leader.propose(&command(2), TIMEOUT).await.unwrap();
    let longer = last_log().await;

    let empty = cluster.start(4).await;
    let supports = async |last_log| {
        let response = empty.handle_request(RaftRequest::PreVote { last_log });
        matches!(response.await, RaftResponse::PreVote(true))
    };
    // Time is simulated.
    for _ in 0..30 {
        tokio::time::sleep(SILENT_VOTER_TIMEOUT / 10).await;
        supports(longer).await;
        assert!(!supports(shorter).await);
    }
    assert!(supports(longer).await);
    tokio::time::sleep(SILENT_VOTER_TIMEOUT).await;
    assert!(supports(shorter).await, "the better candidate has stopped");
}
