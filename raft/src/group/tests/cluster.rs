//! Tests with several members of a group. Time is simulated, so no test really waits.

use super::cluster_harness::{
    RaftTestCluster, TIMEOUT, command, wait_for_leader, wait_until_equal,
};
use crate::{
    group::{
        ProposeError, RaftGroup, RaftGroupClient, RaftGroupConfig, RaftGroupId, RaftGroupStorage,
        RaftRequest, RaftResponse, applied::SledState, network::LeaderRequestError,
        types::EncodedCommand,
    },
    placement::Placement,
};
use proto::id::{NodeId, Revision};
use runtime::BlockingExecutor;
use std::{sync::Arc, time::Duration};
use store::disk::RealDisk;
use tempfile::TempDir;

#[tokio::test(start_paused = true)]
async fn any_member_accepts_commands_and_all_members_apply_them() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    wait_for_leader(&groups).await;
    for number in 1..=30 {
        let group = &groups[usize::try_from(number % 3).unwrap()];
        group.propose(&command(number), TIMEOUT).await.unwrap();
    }
    wait_until_equal(&groups).await;
    assert_eq!(groups[0].committed_state().state.policy.unwrap().copies, 31);
    assert_eq!(groups[0].committed_state().state.revision, Revision(30));
    let read = groups[2].read_linearizable(TIMEOUT).await.unwrap();
    assert_eq!(read.state.revision, Revision(30));
    assert!(
        groups[1].initialize(cluster.peers(&[2])).await.is_err(),
        "a second initialization is refused"
    );
}

#[tokio::test(start_paused = true)]
async fn new_addresses_of_voters_reach_all_members() {
    let cluster = RaftTestCluster::new(4);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    // Node 4 is no voter, so it must not become a learner either.
    let mut peers = cluster.peers(&[2, 4]);
    for peer in peers.values_mut() {
        peer.address = "moved:1".into();
    }
    // The new leader first commits the membership that the group started with.
    leader.propose(&command(1), TIMEOUT).await.unwrap();
    leader.update_addresses(&peers).await.unwrap();
    leader.propose(&command(2), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    for group in &groups {
        let voters = group.voters();
        let addresses: Vec<&str> = voters.values().map(|peer| peer.address.as_str()).collect();
        assert_eq!(addresses, ["node-1:1", "moved:1", "node-3:1"]);
        assert!(group.status().learners.is_empty());
    }
    let index = leader.status().last_index;
    leader.update_addresses(&peers).await.unwrap();
    assert_eq!(leader.status().last_index, index, "nothing has changed");
}

#[tokio::test(start_paused = true)]
async fn restarted_leader_has_no_quorum_before_another_member_answers() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await.status().node;
    drop(groups);
    for node in 1..=3 {
        cluster.crash(NodeId(node)).await;
    }
    let restarted = cluster.start(leader.0).await;
    let status = restarted.status();
    assert!(!status.is_leader || !status.has_quorum, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn member_without_a_majority_names_no_leader_even_after_a_restart() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    leader.propose(&command(1), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    let follower = groups.iter().find(|group| !group.status().is_leader);
    let follower = follower.unwrap();
    let leader = leader.status().node;
    let node = follower.status().node;
    for other in (1..=3).map(NodeId).filter(|other| *other != node) {
        cluster.crash(other).await;
    }
    follower
        .wait_for_status(TIMEOUT, |status| status.leader.is_none() && !status.has_quorum)
        .await
        .expect("the member notices that its leader is silent");
    cluster.crash(node).await;
    let restarted = cluster.start(node.0).await;
    let status = restarted.status();
    assert!(status.leader.is_none() && !status.has_quorum, "{status:?}");
    cluster.start(leader.0).await;
    restarted
        .wait_for_status(TIMEOUT, |status| status.leader.is_some())
        .await
        .expect("two members have a majority");
}

#[tokio::test(start_paused = true)]
async fn node_without_a_vote_finds_the_leader_through_any_member() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    wait_for_leader(&groups).await;
    let client = RaftGroupClient::new(cluster.network(NodeId(4)), RaftGroupId::Global, 1 << 10);
    let members = cluster.peers(&[1, 2, 3]);
    for node in 1..=3 {
        let policy = command(node);
        let applied = client.propose::<Placement>(&members, Some(NodeId(node)), &policy, TIMEOUT);
        applied.await.unwrap();
    }
    (1..=3).for_each(|node| cluster.disconnect(NodeId(node)));
    let policy = command(4);
    let result = client.propose::<Placement>(&members, None, &policy, TIMEOUT).await;
    assert!(matches!(result, Err(ProposeError::NoLeader)), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn member_behind_the_purged_log_receives_a_snapshot() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    let lagging = groups.iter().find(|group| !group.status().is_leader).unwrap();
    cluster.disconnect(lagging.status().node);
    for number in 1..=200 {
        leader.propose(&command(number), TIMEOUT).await.unwrap();
    }
    let leader_status = leader
        .wait_for_status(TIMEOUT, |status| status.purged_index > 100)
        .await
        .expect("the log is purged");
    let lagging_status = lagging.status();
    assert!(
        lagging_status.last_index < leader_status.purged_index,
        "{lagging_status:?} {leader_status:?}"
    );
    cluster.reconnect_all();
    wait_until_equal(&groups).await;
    assert!(lagging.status().snapshot_index > 100, "{:?}", lagging.status());
    wait_for_leader(&groups).await.propose(&command(7), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
}

#[tokio::test(start_paused = true)]
async fn acknowledged_commands_survive_a_power_loss_of_all_members() {
    let cluster = RaftTestCluster::new(3);
    let mut groups = cluster.start_initialized(&[1, 2, 3]).await;
    let mut last = Revision(0);
    for round in 0..4 {
        wait_for_leader(&groups).await;
        for number in 0..40 {
            groups[0].propose(&command(round * 40 + number), TIMEOUT).await.unwrap();
        }
        last = groups[0].read_linearizable(TIMEOUT).await.unwrap().state.revision;
        for node in 1..=3 {
            cluster.crash(NodeId(node)).await;
        }
        groups.clear();
        let single_member = cluster.start(1).await;
        let metadata = single_member.committed_state();
        assert!(
            metadata.state.revision.0 + 2 >= last.0,
            "without a quorum, it serves the state that it knew to be committed: {metadata:?}"
        );
        groups.extend([single_member, cluster.start(2).await, cluster.start(3).await]);
        let read = groups[1].read_linearizable(TIMEOUT).await.unwrap();
        assert_eq!(read.state.revision, last);
        wait_until_equal(&groups).await;
    }
    assert_eq!(last, Revision(160));
}

#[tokio::test(start_paused = true)]
async fn disconnected_leader_is_replaced_and_acknowledges_nothing() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let old_leader = wait_for_leader(&groups).await;
    old_leader.propose(&command(1), TIMEOUT).await.unwrap();
    let old_node = old_leader.status().node;
    cluster.disconnect(old_node);
    let result = old_leader.propose(&command(2), Duration::from_secs(5)).await;
    assert!(
        matches!(result, Err(ProposeError::OutcomeUnknown | ProposeError::NoLeader)),
        "{result:?}"
    );
    assert!(
        old_leader.read_linearizable(Duration::from_secs(2)).await.is_err(),
        "it cannot know what the others committed"
    );

    let others: Vec<_> =
        groups.iter().filter(|group| group.status().node != old_node).cloned().collect();
    let new_status = others[0]
        .wait_for_status(TIMEOUT, |status| status.leader.is_some_and(|leader| leader != old_node))
        .await;
    assert!(new_status.is_some(), "{:?}", others[0].status());
    others[0].propose(&command(3), TIMEOUT).await.unwrap();
    assert_eq!(
        old_leader.committed_state().state.revision,
        Revision(1),
        "it still serves its last committed state"
    );
    cluster.reconnect_all();
    wait_until_equal(&groups).await;
    assert_eq!(
        old_leader.read_linearizable(TIMEOUT).await.unwrap().state.policy.unwrap().copies,
        4
    );
}

#[tokio::test(start_paused = true)]
async fn calls_to_a_frozen_leader_end_after_the_next_election() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let old_leader = wait_for_leader(&groups).await;
    old_leader.propose(&command(1), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    let frozen = old_leader.status().node;
    let follower = groups.iter().find(|group| group.status().node != frozen).unwrap();
    cluster.freeze(frozen);

    let long = 100 * TIMEOUT;
    let second = command(2);
    let calls =
        async { tokio::join!(follower.propose(&second, long), follower.read_linearizable(long)) };
    let (proposed, read) = tokio::time::timeout(TIMEOUT, calls).await.expect("the calls end");
    assert!(matches!(proposed, Err(ProposeError::OutcomeUnknown)), "{proposed:?}");
    assert_eq!(read.unwrap().state.revision, Revision(1));
}

#[tokio::test(start_paused = true)]
async fn silent_member_that_others_do_not_miss_starts_no_election() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    leader.propose(&command(1), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    let term = leader.status().term;
    let follower = groups.iter().find(|group| !group.status().is_leader).unwrap();
    // It misses the leader for far longer than the election timeout, but nobody supports it.
    cluster.disconnect(follower.status().node);
    for number in 2..=20 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        leader.propose(&command(number), TIMEOUT).await.unwrap();
    }
    cluster.reconnect_all();
    wait_until_equal(&groups).await;
    for group in &groups {
        assert_eq!(group.status().term, term, "{:?}", group.status());
    }
}

#[tokio::test(start_paused = true)]
async fn closed_connection_to_the_leader_shortens_the_time_without_one() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    leader.propose(&command(1), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    let old_node = leader.status().node;
    cluster.crash(old_node).await;
    let others: Vec<_> = groups.iter().filter(|group| group.status().node != old_node).collect();
    for group in &others {
        group.record_lost_connection(old_node);
    }
    // The clock is simulated. The timeout for a silent leader is 500 ms, the lease 200 ms.
    others[0]
        .wait_for_status(Duration::from_millis(400), |status| {
            status.leader.is_some_and(|leader| leader != old_node)
        })
        .await
        .expect("another member leads before the timeout for a silent leader");
}

#[tokio::test(start_paused = true)]
async fn leader_hands_over_its_leadership_without_a_pause() {
    let cluster = RaftTestCluster::new(3);
    let groups = cluster.start_initialized(&[1, 2, 3]).await;
    let leader = wait_for_leader(&groups).await;
    leader.propose(&command(1), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    let node = leader.status().node;
    let term = leader.status().term;
    assert!(!leader.transfer_leadership(|_| false).await, "no voter is eligible");
    assert!(leader.transfer_leadership(|_| true).await);
    let successor = wait_for_leader(&groups).await;
    assert_ne!(successor.status().node, node);
    assert_eq!(successor.status().term, term + 1, "one election was enough");
    successor.propose(&command(2), TIMEOUT).await.unwrap();
    assert!(!leader.transfer_leadership(|_| true).await, "it does not lead");
    wait_until_equal(&groups).await;
}

#[tokio::test(start_paused = true)]
async fn group_grows_to_three_voters_and_survives_the_loss_of_one() {
    let cluster = RaftTestCluster::new(3);
    let first = cluster.start_initialized(&[1]).await.remove(0);
    first.propose(&command(1), TIMEOUT).await.unwrap();
    let mut groups = vec![first, cluster.start(2).await, cluster.start(3).await];
    groups[0].change_voters(cluster.peers(&[1, 2, 3])).await.unwrap();
    wait_until_equal(&groups).await;
    assert_eq!(groups[2].status().voters.len(), 3);
    cluster.crash(NodeId(1)).await;
    groups.remove(0);
    let new_status = groups[0]
        .wait_for_status(TIMEOUT, |status| status.leader.is_some_and(|leader| leader != NodeId(1)))
        .await;
    assert!(new_status.is_some());
    groups[0].propose(&command(2), TIMEOUT).await.unwrap();
    wait_until_equal(&groups).await;
    let leader = wait_for_leader(&groups).await;
    leader.change_voters(cluster.peers(&[2, 3])).await.unwrap();
    assert_eq!(leader.status().voters, [NodeId(2), NodeId(3)].into());
}

#[tokio::test(start_paused = true)]
async fn group_survives_the_loss_of_its_first_voter_only_if_an_interrupted_change_is_completed() {
    for is_completed in [false, true] {
        let cluster = RaftTestCluster::new(3);
        let first = cluster.start_initialized(&[1]).await.remove(0);
        first.propose(&command(1), TIMEOUT).await.unwrap();
        let second = cluster.start(2).await;
        let _third = cluster.start(3).await;
        tokio::select! {
            biased;
            _ = first.wait_for_status(TIMEOUT, |status| status.voters.len() == 3) => {}
            _ = first.change_voters(cluster.peers(&[1, 2, 3])) => panic!("the change was not interrupted"),
        }
        first.propose(&command(2), TIMEOUT).await.unwrap();
        if is_completed {
            first.complete_voter_change().await.unwrap();
        }
        drop(first);
        cluster.crash(NodeId(1)).await;
        let has_new_leader = second.wait_for_status(TIMEOUT, |status| {
            status.leader.is_some_and(|leader| leader != NodeId(1))
        });
        assert_eq!(has_new_leader.await.is_some(), is_completed);
    }
}

#[tokio::test(start_paused = true)]
async fn unsupported_command_stops_the_member() {
    let cluster = RaftTestCluster::new(1);
    let group = cluster.start_initialized(&[1]).await.remove(0);
    group.propose(&command(1), TIMEOUT).await.unwrap();
    let newer = RaftRequest::Propose(EncodedCommand("\u{7}{}".into()));
    let response = group.handle_request(newer).await;
    assert!(
        matches!(response, RaftResponse::Propose(Err(LeaderRequestError::Stopped(_)))),
        "{response:?}"
    );
    let error = group.wait_for_failure().await;
    assert!(error.contains("version 7") && error.contains("the node stops"), "{error}");
    assert!(group.status().stop_reason.is_some());
    assert_eq!(group.committed_state().state.revision, Revision(1));
    assert!(matches!(group.propose(&command(2), TIMEOUT).await, Err(ProposeError::Stopped(_))));
}

#[tokio::test(start_paused = true)]
async fn too_large_command_is_refused_before_it_is_proposed() {
    let cluster = RaftTestCluster::new(1);
    let group = cluster.start_initialized(&[1]).await.remove(0);
    let too_large =
        crate::placement::PlacementCommand::Register(crate::placement::RegisteredNode {
            node: NodeId(1),
            name: "x".repeat(40 << 10),
            process_run: proto::id::ProcessRunId(1),
            store: None,
            zone: String::new(),
            reference_store: None,
            can_vote: true,
            is_gateway: false,
            addresses: Default::default(),
            draining: false,
            fewer_copies: false,
        });
    assert!(matches!(group.propose(&too_large, TIMEOUT).await, Err(ProposeError::TooLarge { .. })));
    group.propose(&command(1), TIMEOUT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn proposal_without_a_leader_reports_that_nothing_changed() {
    let cluster = RaftTestCluster::new(3);
    let group = cluster.start(1).await;
    assert!(!group.is_initialized().await.unwrap());
    let result = group.propose(&command(1), Duration::from_secs(3)).await;
    assert!(matches!(result, Err(ProposeError::NoLeader)), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_real_files_and_threads_resumes_where_it_stopped() {
    let directory = TempDir::new().unwrap();
    let start = || async {
        let storage = RaftGroupStorage {
            disk: Arc::new(RealDisk::open(directory.path()).unwrap()),
            directory: "raft/global".into(),
            applied: Box::new(SledState::new(directory.path().join("meta"))),
            blocking: BlockingExecutor::Threads,
        };
        let settings = RaftGroupConfig { segment_bytes: 1 << 20, ..RaftGroupConfig::default() };
        let network = RaftTestCluster::new(0).network(NodeId(1));
        RaftGroup::<Placement>::start(
            RaftGroupId::Global,
            NodeId(1),
            Placement::apply,
            storage,
            settings,
            network,
        )
        .await
        .unwrap()
    };
    let group = start().await;
    group.initialize(RaftTestCluster::new(0).peers(&[1])).await.unwrap();
    for number in 1..=20 {
        group.propose(&command(number), TIMEOUT).await.unwrap();
    }
    let before = group.committed_state();
    group.stop().await;
    drop(group);

    let group = start().await;
    let after = group.committed_state();
    assert_eq!((after.state.revision, &after.state), (before.state.revision, &before.state));
    group.propose(&command(21), TIMEOUT).await.unwrap();
    group.stop().await;
}
