//! Tests operations on the regions of a small cluster, with given reports of their shards.

use super::{
    NodeStreamReport, OperationProgress, RegionOperation, RegionStreamReport, ShardStreamReport,
    StreamReport, evaluate_progress,
};
use crate::{
    Registry, RegistryCommand, RegistryOutcome, RegistryRequest,
    region::{ClusterSettings, Durability, LinkTransport, RegionConfig, RegionState},
    state::ALL_REGIONS,
};
use proto::{
    format::ClusterFormat,
    id::{ClusterId, Epoch, Incarnation, NodeId, RegionId, Revision, Sequence, ShardId},
    reason::ErrorReason,
    shard::{ShardHashAlgorithm, Sharding},
    state_machine::VersionedCommand as _,
};
use std::collections::BTreeMap;

const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const AP: RegionId = RegionId(3);

fn settings(name: &str) -> RegionConfig {
    RegionConfig {
        name: name.parse().unwrap(),
        copies: 1,
        min_in_sync: 1,
        durability: Durability::Fsync,
        kafka: None,
        objects: None,
    }
}

fn apply(registry: &mut Registry, request: RegistryRequest) -> Result<(), ErrorReason> {
    let command =
        RegistryCommand { idempotency_key: None, author: "a person".into(), at_millis: 7, request };
    match registry.apply(command) {
        RegistryOutcome::Done { .. } => Ok(()),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].reason),
    }
}

/// Three active regions with one shard each, in addition to the reference shards.
fn cluster() -> Registry {
    let mut registry = Registry::default();
    let cluster = ClusterSettings {
        id: ClusterId(1),
        name: "lab".into(),
        sharding: Sharding { shards: 1, seed: 1, algorithm: ShardHashAlgorithm::Xxh3Multiply },
        transport: LinkTransport::Direct,
        max_offset_millis: 500,
        max_future_millis: 300_000,
    };
    let regions = ["eu", "us", "ap"].map(settings).to_vec();
    let create_cluster = RegistryRequest::CreateCluster {
        settings: cluster,
        regions,
        security: None,
        format: Default::default(),
    };
    apply(&mut registry, create_cluster).unwrap();
    for region in [EU, US, AP] {
        let activate = RegistryRequest::SetRegionState {
            region,
            expected_state: RegionState::Joining,
            new_state: RegionState::Active,
        };
        apply(&mut registry, activate).unwrap();
    }
    registry
}

#[test]
fn kafka_settings_that_release_0_3_0_cannot_read_need_the_new_format() {
    for (fields, format) in [
        (r#""replication": 1,"#, ClusterFormat::EVENT_STREAMS),
        ("", ClusterFormat::SAFE_DEFAULTS),
        (r#""replication": 1, "mechanism": "OAUTHBEARER","#, ClusterFormat::SAFE_DEFAULTS),
        (r#""replication": 1, "compression": "gzip","#, ClusterFormat::SAFE_DEFAULTS),
    ] {
        let kafka = format!(
            r#"{{{fields} "brokers": [], "partitions": 1, "retention_millis": 1, "security": "ssl"}}"#
        );
        let settings =
            RegionConfig { kafka: Some(serde_json::from_str(&kafka).unwrap()), ..settings("sa") };
        let request = RegistryRequest::AddRegion { settings };
        let command =
            RegistryCommand { idempotency_key: None, author: String::new(), at_millis: 7, request };
        assert_eq!(command.required_format(), format, "{fields}");
    }
}

fn start_operation(
    registry: &mut Registry,
    operation: RegionOperation,
    region: RegionId,
) -> Result<(), ErrorReason> {
    let known_region = registry.regions[&region].clone();
    let planned = operation.plan(registry, &known_region, "tests");
    let change = planned.map_err(|error| error.reason)?.change;
    apply(registry, RegistryRequest::StartRegionOperation { region, change })
}

fn complete_operation(
    registry: &mut Registry,
    region: RegionId,
    target_state: RegionState,
) -> Result<(), ErrorReason> {
    let state_revision = registry.regions[&region].state_revision;
    let completion =
        RegistryRequest::CompleteRegionOperation { region, state_revision, target_state };
    apply(registry, completion)
}

/// The reports of the regions. Each region has one shard, with a position in the streams of eu, us
/// and ap.
struct ReportedPositions {
    revision: u64,
    ended_streams: Vec<RegionId>,
    positions: BTreeMap<RegionId, [u64; 3]>,
    streams_behind: Vec<(RegionId, RegionId)>,
}

impl ReportedPositions {
    fn new(registry: &Registry, reached: [(RegionId, [u64; 3]); 3]) -> Self {
        Self {
            revision: registry.revision.0,
            ended_streams: Vec::new(),
            positions: reached.into(),
            streams_behind: Vec::new(),
        }
    }

    fn regions(&self) -> BTreeMap<RegionId, RegionStreamReport> {
        self.positions.keys().map(|region| (*region, self.region(*region))).collect()
    }

    fn region(&self, region: RegionId) -> RegionStreamReport {
        let stream = |(index, sequence): (usize, &u64)| {
            let origin = RegionId(index as u16 + 1);
            StreamReport {
                origin,
                residency: ALL_REGIONS,
                incarnation: Incarnation(1),
                sequence: Sequence(*sequence),
                is_up_to_date: !self.streams_behind.contains(&(region, origin)),
            }
        };
        let streams: Vec<_> = self.positions[&region].iter().enumerate().map(stream).collect();
        // The reference shards report the same.
        let shards = (0..1 + proto::limits::REFERENCE_SHARDS).map(|shard| ShardStreamReport {
            shard: ShardId(shard),
            epoch: Epoch(1),
            has_ended: self.ended_streams.contains(&region),
            streams: streams.clone(),
        });
        let mut region_stream_report = RegionStreamReport::default();
        let report =
            NodeStreamReport { revision: Revision(self.revision), shards: shards.collect() };
        region_stream_report.add(NodeId(region.0.into()), report);
        region_stream_report
    }

    fn evaluate(&self, registry: &Registry, region: RegionId) -> OperationProgress {
        evaluate_progress(registry, &registry.regions[&region], &self.regions())
    }

    #[track_caller]
    fn check_blockers(&self, registry: &Registry, region: RegionId, expected: &[&str]) {
        let progress = self.evaluate(registry, region);
        let output: Vec<String> = progress.blockers.iter().map(ToString::to_string).collect();
        assert_eq!(output.len(), expected.len(), "{output:?}");
        for expected in expected {
            assert!(
                output.iter().any(|output| output.contains(expected)),
                "{expected}: {output:?}"
            );
        }
    }
}

#[test]
fn region_is_evacuated_once_all_others_have_its_writes() {
    let mut registry = cluster();
    start_operation(&mut registry, RegionOperation::Drain, EU).unwrap();
    let state = |registry: &Registry| registry.regions[&EU].state;
    assert_eq!(state(&registry), RegionState::Draining);
    assert_eq!(
        complete_operation(&mut registry, EU, RegionState::Evacuated),
        Err(ErrorReason::RevisionChanged),
        "no evacuation was requested"
    );
    start_operation(&mut registry, RegionOperation::Evacuate, EU).unwrap();
    let mut positions =
        ReportedPositions::new(&registry, [(EU, [9, 5, 5]), (US, [9, 5, 5]), (AP, [8, 5, 5])]);
    positions.check_blockers(
        &registry,
        EU,
        &["eu still accepts writes, in 5 shards", "ap is missing writes from eu"],
    );
    positions.ended_streams.push(EU);
    positions.check_blockers(&registry, EU, &["region ap is missing writes"]);
    positions.positions.insert(AP, [9, 4, 5]);
    positions.check_blockers(&registry, EU, &[]);
    let mut without_us = positions.regions();
    without_us.remove(&US);
    let blockers = evaluate_progress(&registry, &registry.regions[&EU], &without_us).blockers;
    assert!(blockers.iter().any(|blocker| blocker.to_string() == "region us does not answer"));
    complete_operation(&mut registry, EU, RegionState::Evacuated).unwrap();
    assert_eq!(
        start_operation(&mut registry, RegionOperation::Drain, EU),
        Err(ErrorReason::IncompatibleChange)
    );
}

#[test]
fn one_region_must_accept_writes_and_outdated_operations_are_refused() {
    let mut registry = cluster();
    start_operation(&mut registry, RegionOperation::Drain, EU).unwrap();
    start_operation(&mut registry, RegionOperation::DeclareLost, US).unwrap();
    assert_eq!(
        start_operation(&mut registry, RegionOperation::Drain, AP),
        Err(ErrorReason::StillNeeded)
    );
    assert_eq!(
        start_operation(&mut registry, RegionOperation::DeclareLost, AP),
        Err(ErrorReason::StillNeeded)
    );
    let change =
        RegionOperation::Rejoin.plan(&registry, &registry.regions[&EU], "").unwrap().change;
    let request = RegistryRequest::StartRegionOperation { region: EU, change };
    apply(&mut registry, request.clone()).unwrap();
    assert_eq!(registry.regions[&EU].operation, None);
    assert_eq!(apply(&mut registry, request), Err(ErrorReason::RevisionChanged));
    assert_eq!(
        start_operation(&mut registry, RegionOperation::Remove, EU),
        Err(ErrorReason::IncompatibleChange)
    );
}

#[test]
fn region_is_fully_archived_until_it_accepts_writes_again() {
    let mut registry = cluster();
    let is_archived = |registry: &Registry| registry.regions[&EU].fully_archived_at.is_some();
    let record = |registry: &Registry| RegistryRequest::RecordFinalArchive {
        region: EU,
        state_revision: registry.regions[&EU].state_revision,
    };
    let while_active = record(&registry);
    assert_eq!(apply(&mut registry, while_active), Err(ErrorReason::RevisionChanged));

    start_operation(&mut registry, RegionOperation::Evacuate, EU).unwrap();
    let outdated = record(&registry);
    start_operation(&mut registry, RegionOperation::Rejoin, EU).unwrap();
    start_operation(&mut registry, RegionOperation::Evacuate, EU).unwrap();
    assert_eq!(apply(&mut registry, outdated), Err(ErrorReason::RevisionChanged));

    let current = record(&registry);
    apply(&mut registry, current).unwrap();
    complete_operation(&mut registry, EU, RegionState::Evacuated).unwrap();
    start_operation(&mut registry, RegionOperation::Rejoin, EU).unwrap();
    assert!(is_archived(&registry));
    complete_operation(&mut registry, EU, RegionState::Active).unwrap();
    assert!(!is_archived(&registry));
}

#[test]
fn completion_of_an_earlier_operation_is_refused() {
    let mut registry = cluster();
    start_operation(&mut registry, RegionOperation::Evacuate, EU).unwrap();
    let state_revision = registry.regions[&EU].state_revision;
    start_operation(&mut registry, RegionOperation::Rejoin, EU).unwrap();
    start_operation(&mut registry, RegionOperation::Evacuate, EU).unwrap();
    let outdated = RegistryRequest::CompleteRegionOperation {
        region: EU,
        state_revision,
        target_state: RegionState::Evacuated,
    };
    assert_eq!(apply(&mut registry, outdated), Err(ErrorReason::RevisionChanged));
}

#[test]
fn region_joins_once_it_follows_all_others_and_has_the_streams_of_lost_regions() {
    let mut registry = cluster();
    start_operation(&mut registry, RegionOperation::Evacuate, AP).unwrap();
    complete_operation(&mut registry, AP, RegionState::Evacuated).unwrap();
    start_operation(&mut registry, RegionOperation::DeclareLost, EU).unwrap();
    complete_operation(&mut registry, EU, RegionState::Removed).unwrap();
    start_operation(&mut registry, RegionOperation::Rejoin, AP).unwrap();
    assert_eq!(registry.regions[&AP].state, RegionState::Joining);
    let mut positions =
        ReportedPositions::new(&registry, [(EU, [99, 99, 99]), (US, [9, 5, 5]), (AP, [7, 4, 5])]);
    positions.streams_behind.push((AP, US));
    positions.check_blockers(
        &registry,
        AP,
        &["ap is missing writes from us", "ap is missing writes from eu"],
    );
    let copies = positions.evaluate(&registry, AP).copies;
    assert_eq!(copies.len(), 5, "one for each shard");
    let copy = copies.first().unwrap();
    assert_eq!((copy.origin, copy.source_region, copy.target_node), (EU, US, NodeId(3)));
    positions.streams_behind.clear();
    positions.positions.insert(AP, [9, 4, 5]);
    positions.check_blockers(&registry, AP, &[]);
    positions.revision -= 1;
    positions.check_blockers(&registry, AP, &["us has not applied the change"]);
    // The rejoining region may have entries that the lost region shipped only to it. The others
    // then need them.
    positions.revision += 1;
    positions.positions.insert(AP, [10, 4, 5]);
    positions.check_blockers(&registry, AP, &["us is missing writes from eu"]);
    assert_eq!(positions.evaluate(&registry, AP).copies.first().unwrap().source_region, AP);
}

#[test]
fn all_regions_receive_the_available_writes_of_a_lost_region() {
    let mut registry = cluster();
    start_operation(&mut registry, RegionOperation::DeclareLost, EU).unwrap();
    let mut positions =
        ReportedPositions::new(&registry, [(EU, [99, 0, 0]), (US, [7, 5, 5]), (AP, [9, 5, 5])]);
    positions.revision -= 1;
    positions.check_blockers(
        &registry,
        EU,
        &[
            "us has not applied the change",
            "ap has not applied the change",
            "us is missing writes from eu",
        ],
    );
    positions.revision += 1;
    let copies = positions.evaluate(&registry, EU).copies;
    let copy = copies.first().unwrap();
    assert_eq!((copy.source_region, copy.target_node), (AP, NodeId(2)));
    positions.positions.insert(US, [9, 5, 5]);
    positions.streams_behind.push((US, EU));
    positions.check_blockers(&registry, EU, &["us is missing writes"]);
    positions.streams_behind.clear();
    positions.check_blockers(&registry, EU, &[]);
    complete_operation(&mut registry, EU, RegionState::Removed).unwrap();
    assert_eq!(
        start_operation(&mut registry, RegionOperation::Rejoin, EU),
        Err(ErrorReason::IncompatibleChange)
    );
    // The response to the operator's command may have been lost, so the command is repeated.
    let before = registry.regions.clone();
    for operation in [RegionOperation::DeclareLost, RegionOperation::Remove] {
        start_operation(&mut registry, operation, EU).unwrap();
    }
    start_operation(&mut registry, RegionOperation::Rejoin, US).unwrap();
    assert_eq!(registry.regions, before);
}

#[test]
fn added_region_waits_for_all_others_before_it_becomes_active() {
    let mut registry = cluster();
    apply(&mut registry, RegistryRequest::AddRegion { settings: settings("sa") }).unwrap();
    let added = registry.regions[&RegionId(4)].clone();
    let blockers = evaluate_progress(&registry, &added, &BTreeMap::new()).blockers;
    assert_eq!(blockers.len(), 7, "{blockers:?}");
    assert_eq!(
        start_operation(&mut registry, RegionOperation::Drain, RegionId(4)),
        Err(ErrorReason::IncompatibleChange)
    );
    start_operation(&mut registry, RegionOperation::Remove, RegionId(4)).unwrap();
}

#[test]
fn plan_and_registry_both_refuse_to_stop_the_last_region_that_accepts_writes() {
    let mut registry = cluster();
    let plan = |registry: &Registry, operation: RegionOperation| {
        operation.plan(registry, &registry.regions[&AP], "")
    };
    let change = plan(&registry, RegionOperation::Drain).unwrap().change;
    for region in [EU, US] {
        start_operation(&mut registry, RegionOperation::Drain, region).unwrap();
    }
    for operation in
        [RegionOperation::Drain, RegionOperation::Evacuate, RegionOperation::DeclareLost]
    {
        assert_eq!(plan(&registry, operation).unwrap_err().reason, ErrorReason::StillNeeded);
    }
    let planned_earlier = RegistryRequest::StartRegionOperation { region: AP, change };
    assert_eq!(apply(&mut registry, planned_earlier), Err(ErrorReason::StillNeeded));
}
