//! Tests the staleness and the stream states in the response, and when they are unknown.

use super::*;
use crate::admin::test_fixtures::region;
use datapath::lookup::replicas::replica_status::ReplicaStatus;
use gateway::cluster::lag_json;
use proto::{
    id::{ClusterId, Incarnation, Sequence},
    shard::{ShardHashAlgorithm, Sharding},
    token::StreamPosition,
};
use registry::{RegistryCommand, RegistryRequest, region as regions};
use replication::{
    MonotonicMicros, ReplicaRole,
    link::{BlockReason, LinkState},
};
use shards::{
    region_link::{StreamProblem, stream_status::ShardStreamReports},
    shard::{LinkReport, OutboxReport},
};

const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const AP: RegionId = RegionId(3);
const EVERYWHERE: ResidencyId = ResidencyId(0);
const NOW: u64 = 60_000_000;

/// Three regions. The third one is lost.
fn registry() -> Registry {
    let region = |name: &str| regions::RegionConfig {
        name: name.parse().unwrap(),
        copies: 2,
        min_in_sync: 1,
        durability: regions::Durability::Fsync,
        kafka: None,
        objects: None,
    };
    let record = regions::ClusterSettings {
        id: ClusterId(1),
        name: "test".into(),
        sharding: Sharding { shards: 2, seed: 1, algorithm: ShardHashAlgorithm::Xxh3Multiply },
        transport: regions::LinkTransport::Direct,
        max_offset_millis: 500,
        max_future_millis: 300_000,
    };
    let mut registry = Registry::default();
    for request in [
        RegistryRequest::CreateCluster {
            settings: record,
            regions: ["eu", "us", "ap"].map(region).into(),
            security: None,
            format: Default::default(),
        },
        RegistryRequest::SetRegionState {
            region: AP,
            expected_state: regions::RegionState::Joining,
            new_state: regions::RegionState::Lost,
        },
    ] {
        registry.apply(RegistryCommand {
            idempotency_key: None,
            author: "test".into(),
            at_millis: 1,
            request,
        });
    }
    registry
}

fn stream_position(incarnation: u32, sequence: u64) -> StreamPosition {
    StreamPosition { incarnation: Incarnation(incarnation), sequence: Sequence(sequence) }
}

/// The status of a readable primary. Its staleness is `own` µs relative to its own region, and `us`
/// µs relative to region 2.
fn status(own: u64, us: Option<u64>) -> ReplicaStatus {
    ReplicaStatus {
        role: ReplicaRole::Primary,
        is_readable: true,
        complete_as_of: Some(MonotonicMicros(NOW - own)),
        origins: vec![(US, us.map(|staleness| MonotonicMicros(NOW - staleness)))],
    }
}

fn streams(shard: u16, state: LinkState, backlog: u64) -> ShardStreamReports {
    ShardStreamReports {
        shard: ShardId(shard),
        links: vec![LinkReport {
            origin: US,
            residency: EVERYWHERE,
            state,
            problem: None,
            complete_as_of: None,
            position: stream_position(1, 9),
        }],
        outboxes: vec![OutboxReport {
            residency: EVERYWHERE,
            end: stream_position(1, 20 + backlog),
            position: stream_position(1, 20),
            backlog_bytes: 10 * backlog as usize,
            problem: None,
        }],
    }
}

fn node_report(
    statuses: &[(u16, ReplicaStatus)],
    streams: Option<&[ShardStreamReports]>,
) -> NodeLagReport {
    let statuses = statuses.iter().cloned().map(|(shard, status)| (ShardId(shard), status));
    let other_regions = writing_regions(&registry(), EU).collect::<Vec<_>>();
    NodeLagReport::new(EU, other_regions.into_iter(), &statuses.collect(), streams, NOW)
}

/// The response for a region of two shards; the primary of the first is on node 1, that of the
/// second on node 2.
fn lag(reports: &[(u64, NodeLagReport)]) -> v1::LagResponse {
    lag_in(&region(2, &[&[1, 2], &[2, 1]]), reports)
}

fn lag_in(placement: &Placement, reports: &[(u64, NodeLagReport)]) -> v1::LagResponse {
    let reports = reports.iter().cloned().map(|(node, report)| (NodeId(node), report)).collect();
    let inputs = LagInputs {
        registry: &registry(),
        own_region_id: EU,
        placement,
        alive: &[NodeId(1), NodeId(2)].into(),
        reports: &reports,
        collection_time: Duration::from_micros(5),
    };
    inputs.response()
}

/// The statuses of both shards, with these stalenesses relative to their own region. The staleness
/// relative to region 2 is twice as large.
fn both_shards(first: u64, second: u64) -> [(u16, ReplicaStatus); 2] {
    [(0, status(first, Some(first * 2))), (1, status(second, Some(second * 2)))]
}

/// The staleness relative to regions 1 and 2.
fn staleness_micros(lag: &v1::LagResponse) -> [Option<u64>; 2] {
    assert_eq!(lag.origins[0].origin, "eu");
    assert_eq!(lag.origins[1].origin, "us");
    assert_eq!(lag.origins.len(), 2);
    [lag.origins[0].staleness_us, lag.origins[1].staleness_us]
}

#[test]
fn staleness_relative_to_an_origin_is_the_maximum_over_all_shards_and_nodes() {
    let response = lag(&[
        (1, node_report(&both_shards(10, 400), None)),
        (2, node_report(&both_shards(30, 20), None)),
    ]);
    // 1 µs is added for the drift of the clocks, and 5 µs for the time to collect the reports.
    assert_eq!(staleness_micros(&response), [Some(400 + 1 + 5), Some(800 + 1 + 5)]);
    assert_eq!(response.excluded_regions, ["ap"]);
    let node_stalenesses = |node: usize| {
        response.nodes[node]
            .staleness
            .iter()
            .map(|staleness| (staleness.origin.as_str(), staleness.staleness_us))
            .collect::<Vec<_>>()
    };
    assert_eq!(node_stalenesses(1), [("eu", Some(30 + 6)), ("us", Some(60 + 6))]);
}

#[test]
fn copy_on_a_gateway_is_listed_but_does_not_count_for_the_region() {
    let mut placement = region(2, &[&[1, 2], &[2, 1]]);
    let node = crate::admin::test_fixtures::member(3);
    let gateway = RegisteredNode { store: None, reference_store: node.store, ..node };
    placement.nodes.insert(NodeId(3), Arc::new(gateway));
    let fresh = node_report(&both_shards(10, 10), None);
    let stale = node_report(&[(0, status(900, None))], None);

    let response = lag_in(&placement, &[(1, fresh.clone()), (2, fresh), (3, stale)]);
    assert_eq!(staleness_micros(&response), [Some(10 + 6), Some(20 + 6)]);
    let readable: Vec<_> = response.nodes.iter().map(|node| node.readable_shards).collect();
    assert_eq!(readable, [Some(2), Some(2), Some(1)]);
    assert_eq!(response.nodes[2].staleness[0].staleness_us, Some(900 + 6));
}

#[test]
fn staleness_is_unknown_if_one_shard_or_node_does_not_know_it() {
    let report = node_report(&both_shards(1, 1), None);
    let with_second_node = |statuses: &[(u16, ReplicaStatus)]| {
        staleness_micros(&lag(&[(1, report.clone()), (2, node_report(statuses, None))]))
    };
    let one_unknown = [(0, status(1, None)), (1, status(1, Some(1)))];
    assert_eq!(with_second_node(&one_unknown), [Some(7), None]);
    let mut without_origin = status(1, None);
    without_origin.origins.clear();
    assert_eq!(with_second_node(&[(0, without_origin)]), [Some(7), None]);
    assert_eq!(staleness_micros(&lag(&[(1, report.clone())])), [None; 2], "node 2 does not answer");
    // No node can read the second shard.
    let first = node_report(&both_shards(1, 1)[..1], None);
    let both = lag(&[(1, first.clone()), (2, first)]);
    assert_eq!(staleness_micros(&both), [None; 2]);
    // An unreadable shard answers no lookup, so its staleness does not count.
    let mut unreadable = status(1, None);
    unreadable.is_readable = false;
    assert_eq!(with_second_node(&[(0, unreadable)]), [Some(7), Some(8)]);
}

#[test]
fn links_are_counted_by_the_report_of_each_shards_primary() {
    let link_state = LinkState::Blocked(BlockReason::NewerRecord);
    let first = [streams(0, link_state, 3), streams(1, LinkState::Live, 900)];
    let second = [streams(1, LinkState::Replay, 4)];
    let response = lag(&[
        (1, node_report(&both_shards(1, 1), Some(&first))),
        (2, node_report(&both_shards(1, 1), Some(&second))),
    ]);
    let counts = |response: &v1::LagResponse| {
        response.origins[1]
            .links
            .iter()
            .map(|count| (count.state.clone(), count.shards))
            .collect::<Vec<_>>()
    };
    let named = |state: &str, shards| (state.to_owned(), shards);
    assert_eq!(counts(&response), [named("blocked", 1), named("replay", 1)]);
    assert!(response.origins[0].links.is_empty());
    assert_eq!(
        response.origins[1].blocked,
        [v1::BlockedLinks {
            reason: BlockReason::NewerRecord.to_string(),
            shards: 1,
            shard_ids: vec![0]
        }]
    );
    let one_report = lag(&[(1, node_report(&both_shards(1, 1), Some(&first)))]);
    assert_eq!(counts(&one_report), [named("blocked", 1), named("unknown", 1)]);
}

#[test]
fn reasons_why_streams_make_no_progress_are_counted_in_both_directions() {
    let mut blocked = [0, 1].map(|shard| streams(shard, LinkState::Live, 3));
    for shard in &mut blocked {
        shard.links[0].problem = Some(StreamProblem::Disconnected(Some("no route".into())));
        shard.outboxes[0].problem = Some(StreamProblem::LogUnavailable("no topic".into()));
    }
    let [first, second] = blocked.map(|shard| node_report(&both_shards(1, 1), Some(&[shard])));
    let response = lag(&[(1, first), (2, second)]);
    assert_eq!(response.origins[1].links[0].state, "disconnected");
    let lines = lag_json::describe_blocked_streams(&response);
    assert_eq!(
        lines,
        [
            "replication from us is blocked for 2 shards (0, 1): nothing arrives: no route",
            "replication to us, ap is blocked for 2 shards (0, 1): no topic",
        ]
    );
}

#[test]
fn outbox_backlog_is_known_only_if_every_primary_reports_it() {
    let shard_streams = |backlog: u64, shard| [streams(shard, LinkState::Live, backlog)];
    let response = lag(&[
        (1, node_report(&both_shards(1, 1), Some(&shard_streams(3, 0)))),
        (2, node_report(&both_shards(1, 1), Some(&shard_streams(4, 1)))),
    ]);
    let outbox = |entries, bytes| v1::OutboxLag {
        regions: vec!["eu".into(), "us".into(), "ap".into()],
        shards: 2,
        entries,
        bytes,
        blocked: Vec::new(),
    };
    assert_eq!(response.outboxes, [outbox(Some(7), Some(70))]);
    let mut new_incarnation = shard_streams(4, 1);
    new_incarnation[0].outboxes[0].end.incarnation = Incarnation(2);
    let response = lag(&[
        (1, node_report(&both_shards(1, 1), Some(&shard_streams(3, 0)))),
        (2, node_report(&both_shards(1, 1), Some(&new_incarnation))),
    ]);
    assert_eq!(response.outboxes, [outbox(None, Some(70))]);
    let one_report = lag(&[(1, node_report(&both_shards(1, 1), Some(&shard_streams(3, 0))))]);
    let one_shard = v1::OutboxLag { shards: 1, ..outbox(None, None) };
    assert_eq!(one_report.outboxes, [one_shard]);
    let without_streams = lag(&[
        (1, node_report(&both_shards(1, 1), Some(&shard_streams(3, 0)))),
        (2, node_report(&both_shards(1, 1), None)),
    ]);
    assert_eq!(without_streams.outboxes[0].entries, None);
}

#[test]
fn backlog_of_the_first_incarnation_counts_from_the_start() {
    let mut never_sent = streams(0, LinkState::Live, 2);
    never_sent.outboxes[0].position = StreamPosition::default();
    let report = node_report(&[], Some(&[never_sent]));
    let backlog = &report.outboxes[&(ShardId(0), EVERYWHERE)];
    assert_eq!(backlog.entries, Some(22));
}

#[test]
fn worst_link_state_of_all_residencies_is_reported() {
    let mut two_residencies = streams(0, LinkState::Gap, 1);
    let mut other = two_residencies.links[0].clone();
    other.residency = ResidencyId(4);
    other.state = LinkState::Live;
    two_residencies.links.push(other);
    let report = node_report(&[], Some(&[two_residencies]));
    assert_eq!(report.links[&(ShardId(0), US)], ReportedLinkState::Gap);
}
