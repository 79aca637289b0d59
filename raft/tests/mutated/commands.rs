//! Mutates stored commands of both groups. A mutated command either cannot be decoded, which stops
//! a node, or the state machine applies or refuses it. Nothing panics, and the resulting state can
//! be restored from its state entries.

use crate::mutations;
use crate::mutations::SeededRandom;
use proto::{
    id::{
        ClusterId, Epoch, Incarnation, NodeId, ProcessRunId, RegionId, ReplicaId, Revision,
        ShardId, StoreId, TokenId, ViewId,
    },
    name::Name,
    request::RequestId,
    shard::{ShardHashAlgorithm, Sharding},
    time::EventTime,
};
use raft::{
    placement::{
        Placement, PlacementCommand, ShardChange, ShardUpdate,
        state::{NodeAddresses, PlacementPolicy, RegisteredNode},
    },
    registry::{
        BreakingChanges, Registry, RegistryCommand, RegistryRequest,
        access::{
            AccessRole, AccessToken, ClusterSecurity, JoinedNode, RoleGrant, TokenHash,
            TokenPurpose,
        },
        parse_yaml,
        quota::Quota,
        region::{
            ClusterSettings, Durability, KafkaConfig, LinkTransport, RegionConfig, RegionState,
        },
        restore::RestoreSource,
    },
    state_machine::{IdempotencyKey, StateMachine, VersionedCommand},
};
use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
};

const RUNS: u64 = 4_000;
const SHOP: &str = include_str!("../../../examples/shop/customers.yaml");
/// Pieces that the mutations insert: JSON syntax and extreme values.
const PIECES: [&str; 22] = [
    "{",
    "}",
    "[",
    "]",
    ",",
    "\"",
    "null",
    "true",
    "0",
    "1",
    "-1",
    "255",
    "65535",
    "65536",
    "4294967295",
    "18446744073709551615",
    "1e999",
    "\"\"",
    "\"\\ud800\"",
    "\"event_time\"",
    "\"vector<int8, 0>\"",
    "\u{0}",
];

/// The stored form with indented JSON. The mutations find values by the space before them.
fn encode_indented(command: &impl VersionedCommand) -> String {
    let stored = command.encode();
    let mut remaining = stored.chars();
    let version = remaining.next().unwrap();
    let json: serde_json::Value = serde_json::from_str(remaining.as_str()).unwrap();
    format!("{version}{}", serde_json::to_string_pretty(&json).unwrap())
}

/// Applies the commands in order. Then mutates them, and applies each mutated command to the state
/// before the original command, or to a later one.
fn check<S: StateMachine + std::panic::RefUnwindSafe>(commands: &[S::Command]) {
    let mut states = vec![S::default()];
    for command in commands {
        let mut next = states.last().unwrap().clone();
        next.apply(S::Command::decode(&command.encode()).unwrap());
        states.push(next);
    }
    assert!(states.last().unwrap().revision() > Revision(1));
    let texts: Vec<String> = commands.iter().map(encode_indented).collect();
    let (mut undecodable, mut decoded_count) = (0, 0);
    for seed in 0..mutations::runs(RUNS) {
        let mut random = SeededRandom::of(seed);
        let index = random.below(texts.len());
        let text = mutations::text(&texts[index], &PIECES, &mut random);
        let decoded = catch_unwind(|| S::Command::decode(&text));
        let decoded = decoded.unwrap_or_else(|_| panic!("seed {seed} makes it panic: {text}"));
        let command = match decoded {
            Ok(command) => command,
            Err(error) => {
                assert!(error.to_string().contains("the node stops"), "{error}");
                undecodable += 1;
                continue;
            }
        };
        decoded_count += 1;
        let initial_state = &states[index + random.below(states.len() - index)];
        let applied = catch_unwind(AssertUnwindSafe(|| {
            let mut state = initial_state.clone();
            let outcome = state.apply(command);
            let message = serde_json::to_string(&outcome).unwrap();
            assert!(
                serde_json::from_str::<S::Outcome>(&message).is_ok(),
                "{message}"
            );
            let restored = S::from_entries(&state.entries());
            assert_eq!(
                restored.as_ref(),
                Ok(&state),
                "the entries restore the state"
            );
        }));
        assert!(applied.is_ok(), "seed {seed} makes it panic: {text}");
    }
    assert!(
        undecodable > mutations::runs(RUNS) / 8 && decoded_count > mutations::runs(RUNS) / 50,
        "{undecodable} commands cannot be decoded and {decoded_count} can: the test needs more of both"
    );
}

fn member(node: u64) -> RegisteredNode {
    RegisteredNode {
        node: NodeId(node),
        name: format!("n{node}"),
        process_run: ProcessRunId(200 + node),
        store: Some(StoreId(100 + node)),
        zone: format!("z{node}"),
        can_vote: true,
        is_gateway: true,
        addresses: NodeAddresses::default(),
        draining: false,
        fewer_copies: false,
    }
}

fn replica(node: u64) -> ReplicaId {
    ReplicaId {
        node: NodeId(node),
        store: StoreId(100 + node),
        process_run: None,
    }
}

fn change_shard(epoch: Option<u32>, change: ShardChange) -> PlacementCommand {
    PlacementCommand::Change {
        shard: ShardId(3),
        expected: epoch.map(|epoch| (Incarnation(1), Epoch(epoch))),
        change,
    }
}

#[test]
fn mutated_placement_commands_never_panic() {
    let process_run = |node: u64| ProcessRunId(200 + node);
    let policy = PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards: 8,
        copies: 2,
        min_in_sync: 1,
        identified_by_process_run: false,
    };
    let joiner = replica(3);
    let shard_change = ShardChange::Create {
        primary: replica(1),
        process_run: process_run(1),
        members: BTreeSet::from([replica(1), replica(2)]),
    };
    let promote = ShardChange::Promote {
        new_primary: replica(2),
        process_run: process_run(2),
        removed: BTreeSet::from([replica(1)]),
    };
    let shrink = ShardChange::Shrink { leaver: joiner };
    let drain = PlacementCommand::Drain {
        node: NodeId(1),
        draining: true,
        fewer_copies: true,
    };
    check::<Placement>(&[
        PlacementCommand::SetPolicy(policy),
        PlacementCommand::Register(member(1)),
        PlacementCommand::Register(member(2)),
        PlacementCommand::Register(member(3)),
        change_shard(None, shard_change),
        change_shard(Some(1), ShardChange::AddJoiner { joiner }),
        change_shard(Some(1), ShardChange::Grow { joiner }),
        change_shard(Some(2), promote),
        change_shard(
            Some(3),
            ShardChange::Renew {
                process_run: process_run(2),
            },
        ),
        change_shard(Some(4), shrink),
        change_shard(Some(5), ShardChange::AddJoiner { joiner }),
        change_shard(Some(5), ShardChange::RemoveJoiner { joiner }),
        PlacementCommand::ChangeMany {
            changes: vec![ShardUpdate {
                committed: proto::id::Position(0),
                shard: ShardId(4),
                expected: Some((Incarnation(1), Epoch(1))),
                change: ShardChange::AddJoiner { joiner },
            }],
        },
        drain.with_key(Some(IdempotencyKey {
            request_id: RequestId::from_parts(1_700_000_000_000, 1),
            digest: 7,
        })),
        PlacementCommand::Remove { node: NodeId(1) },
    ]);
}

fn settings(name: &str) -> RegionConfig {
    RegionConfig {
        name: Name::new(name).unwrap(),
        copies: 2,
        min_in_sync: 1,
        durability: Durability::Fsync,
        kafka: None,
        objects: None,
    }
}

fn token(id: u64, purpose: TokenPurpose) -> AccessToken {
    AccessToken {
        id: TokenId(id),
        hash: TokenHash([7; 32]),
        name: "a job".into(),
        purpose,
        expires_at_millis: Some(1_800_000_000_000),
        created_at_millis: 1_700_000_000_000,
        created_by: "a person".into(),
    }
}

fn create_cluster() -> RegistryRequest {
    let admin = RoleGrant {
        role: AccessRole::Admin,
        project: None,
    };
    RegistryRequest::CreateCluster {
        settings: ClusterSettings {
            id: ClusterId(1),
            name: "shop-prod".into(),
            sharding: Sharding {
                shards: 64,
                seed: 7,
                algorithm: ShardHashAlgorithm::Xxh3Multiply,
            },
            transport: LinkTransport::Direct,
            max_offset_millis: 500,
            max_future_millis: 300_000,
        },
        regions: vec![settings("eu")],
        security: Some(ClusterSecurity {
            authority: "PEM".into(),
            administrator: token(1, TokenPurpose::Access(vec![admin])),
        }),
    }
}

fn apply(text: &str, prune: bool) -> RegistryRequest {
    RegistryRequest::Apply {
        definitions: parse_yaml("customers.yaml", text).unwrap(),
        prune,
        expect_revision: None,
        breaking_changes: BreakingChanges::Allowed,
    }
}

fn kafka() -> KafkaConfig {
    KafkaConfig {
        brokers: vec!["127.0.0.1:9092".into()],
        partitions: 64,
        replication: 1,
        retention_millis: 604_800_000,
        security: "plaintext".into(),
        mechanism: None,
        credentials: None,
    }
}

#[test]
fn mutated_registry_commands_never_panic() {
    let join_token = token(2, TokenPurpose::Join { used_by: None });
    let joined_node = JoinedNode {
        node: NodeId(4),
        public_key: "00ff".into(),
    };
    let with_kafka = RegionConfig {
        kafka: Some(kafka()),
        ..settings("us")
    };
    let quota = Quota {
        stored_bytes: Some(1 << 30),
        stored_rows: Some(1_000),
        lookups: Some(100),
        rows: None,
        bytes: Some(1 << 20),
    };
    let requests = [
        create_cluster(),
        apply(SHOP, false),
        RegistryRequest::AddRegion {
            settings: settings("us"),
        },
        RegistryRequest::CreateRegionalGroup {
            region: RegionId(1),
            expected_number: None,
            created_by: NodeId(1),
        },
        RegistryRequest::SetRegionState {
            region: RegionId(1),
            expected_state: RegionState::Active,
            new_state: RegionState::Draining,
        },
        RegistryRequest::ChangeRegion {
            region: RegionId(2),
            settings: with_kafka,
        },
        RegistryRequest::CreateToken { token: join_token },
        RegistryRequest::UseJoinToken {
            id: TokenId(2),
            node: joined_node,
        },
        RegistryRequest::RevokeToken { id: TokenId(2) },
        RegistryRequest::SetQuota {
            project: Name::new("shop").unwrap(),
            quota,
        },
        RegistryRequest::RaiseExpiryWatermarks {
            watermarks: vec![(ViewId(1), EventTime::saturating(1_700_000_000_000_000))],
        },
        apply(
            &SHOP.replace("growth@shop.example", "sales@shop.example"),
            false,
        ),
        RegistryRequest::Rollback {
            target_revision: Revision(2),
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
        },
    ];
    let command = |request| RegistryCommand {
        idempotency_key: None,
        author: "a person".into(),
        at_millis: 1_700_000_000_000,
        request,
    };
    check::<Registry>(&requests.map(command));
}

#[test]
fn mutated_restore_commands_never_panic() {
    let command = |request| RegistryCommand {
        idempotency_key: None,
        author: "a person".into(),
        at_millis: 1_700_000_000_000,
        request,
    };
    let mut source = Registry::default();
    source.apply(command(create_cluster()));
    source.apply(command(apply(SHOP, false)));
    let restore_source = RestoreSource {
        id: "a1b2".into(),
        part_count: 2,
    };
    let announcement = RegistryRequest::AnnounceRestore {
        source: restore_source.clone(),
    };
    let restore = RegistryRequest::Restore {
        source: restore_source,
        registry: Box::new(Registry::from_backup(&source.to_backup()).unwrap()),
    };
    let record_progress = |loaded_parts| RegistryRequest::RecordRestoreProgress {
        backup_id: "a1b2".into(),
        loaded_parts,
    };
    let requests = [
        create_cluster(),
        announcement,
        restore,
        record_progress(1),
        record_progress(2),
    ];
    check::<Registry>(&requests.map(command));
}
