//! Mutates the log records, snapshots and messages of a Raft group. Each is decoded or refused with
//! an error, and nothing panics.
//!
//! Checksums usually detect corrupt data before it is decoded. Here the mutated data has correct
//! checksums, so that the mutations reach the decoders.

use crate::mutations;
use crate::mutations::SeededRandom;
use openraft::{
    CommittedLeaderId, EntryPayload, Membership, StoredMembership, Vote,
    raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest},
};
use proto::id::{NodeId, ProcessRunId, RegionId, StoreId};
use raft::{
    group::{
        BlockingExecutor, PeerAddress, RaftGroupId, RaftRequest, RaftResponse,
        log::{DurableSnapshotIndex, LogRecord, LogState, RaftLog},
        network::LeaderRequestError,
        snapshot::{self, SnapshotFiles},
        types::{EncodedCommand, LogId, RaftEntry, SnapshotMeta},
    },
    placement::{
        Placement, PlacementCommand,
        state::{NodeAddresses, PlacementPolicy, RegisteredNode},
    },
    state_machine::{StateMachine as _, VersionedCommand as _},
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};
use store::{
    disk::{Disk, FaultDisk},
    segment::{SegmentLogConfig, SegmentLogWriter},
};

const RUNS: u64 = 4_000;
/// Pieces that the mutations insert: JSON syntax and extreme values.
const PIECES: [&str; 16] = [
    "{",
    "}",
    "[",
    "]",
    ",",
    "\"",
    "null",
    "0",
    "-1",
    "1.5",
    "18446744073709551615",
    "18446744073709551616",
    "\"\\ud800\"",
    "\"entry\"",
    "[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[",
    "\u{0}",
];

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

fn set_policy() -> PlacementCommand {
    PlacementCommand::SetPolicy(PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards: 8,
        copies: 2,
        min_in_sync: 1,
        identified_by_process_run: false,
    })
}

fn entry(term: u64, index: u64) -> RaftEntry {
    RaftEntry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(EncodedCommand(set_policy().encode())),
    }
}

fn peers() -> BTreeMap<u64, PeerAddress> {
    let peer = PeerAddress {
        address: "10.0.0.1:6572".into(),
        location: "a".into(),
    };
    BTreeMap::from([(1, peer.clone()), (2, peer)])
}

fn members() -> Membership<u64, PeerAddress> {
    Membership::new(vec![BTreeSet::from([1, 2])], peers())
}

/// The records of a log, with every kind of record.
fn records() -> Vec<LogRecord> {
    let mut first = entry(1, 1);
    first.payload = EntryPayload::Membership(members());
    let mut second = entry(1, 2);
    second.payload = EntryPayload::Blank;
    vec![
        LogRecord::Vote(Vote::new_committed(1, 1)),
        LogRecord::Entry(first),
        LogRecord::Entry(second),
        LogRecord::Entry(entry(1, 3)),
        LogRecord::Entry(entry(1, 4)),
        LogRecord::Committed(log_id(1, 2)),
        LogRecord::Truncate(4),
        LogRecord::Entry(entry(2, 4)),
        LogRecord::Purge(log_id(1, 2)),
        LogRecord::State(LogState {
            vote: Some(Vote::new(2, 2)),
            committed: Some(log_id(2, 3)),
            purged: Some(log_id(1, 3)),
        }),
        LogRecord::Entry(entry(2, 5)),
    ]
}

/// A record with indented JSON. The mutations find values by the space before them.
fn indent(bytes: &[u8]) -> String {
    let json: serde_json::Value = serde_json::from_slice(&bytes[1..]).unwrap();
    let json = serde_json::to_string_pretty(&json).unwrap();
    format!("{}{json}", char::from(bytes[0]))
}

/// Mutates either the text or its bytes.
fn mutate(text: &str, random: &mut SeededRandom) -> Vec<u8> {
    match random.below(4) {
        0 => mutations::bytes(text.as_bytes(), random),
        _ => mutations::text(text, &PIECES, random).into_bytes(),
    }
}

fn settings() -> SegmentLogConfig {
    SegmentLogConfig {
        segment_bytes: 32 << 10,
        spare_count: 0,
        payload_crc: true,
        ..SegmentLogConfig::new("log")
    }
}

/// Writes payloads to a log, each with a correct checksum.
fn write_log(payloads: &[Vec<u8>]) -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
    let opened =
        SegmentLogWriter::open(Arc::clone(&disk), settings(), &|_| true, &mut |_| {}).unwrap();
    let mut writer = opened.writer;
    for payload in payloads {
        writer.append(b"", &[payload], 1).unwrap();
    }
    writer.write_and_sync().unwrap();
    disk
}

fn open_log(disk: Arc<dyn Disk>) -> Result<(), String> {
    let durable_snapshot = DurableSnapshotIndex::default();
    let log = RaftLog::open(disk, settings(), durable_snapshot, BlockingExecutor::Inline);
    log.map(|_| ()).map_err(|error| error.to_string())
}

#[test]
fn log_with_a_mutated_record_is_replayed_or_refused() {
    let originals: Vec<Vec<u8>> = records().iter().map(LogRecord::encode).collect();
    assert_eq!(open_log(write_log(&originals)), Ok(()));
    let (mut replayed_count, mut refused) = (0, 0);
    for seed in 0..mutations::runs(RUNS) {
        let mut random = SeededRandom::of(seed);
        let mut payloads = originals.clone();
        let index = random.below(payloads.len());
        payloads[index] = mutate(&indent(&payloads[index]), &mut random);
        if payloads[index].is_empty() {
            // The writer never appends an empty record.
            continue;
        }
        let replayed = catch_unwind(AssertUnwindSafe(|| open_log(write_log(&payloads))));
        let text = || String::from_utf8_lossy(&payloads[index]);
        match replayed {
            Ok(Ok(())) => replayed_count += 1,
            Ok(Err(message)) => {
                assert!(
                    message.len() > 20,
                    "seed {seed}: {message:?} for {}",
                    text()
                );
                refused += 1;
            }
            Err(_) => panic!("seed {seed} makes it panic: record {index}, {}", text()),
        }
    }
    assert!(
        replayed_count > 0 && refused > mutations::runs(RUNS) / 4,
        "{replayed_count} logs were replayed and {refused} refused: the test needs more of both"
    );
}

#[test]
fn decoded_record_survives_a_round_trip() {
    let texts: Vec<String> = records()
        .iter()
        .map(|record| indent(&record.encode()))
        .collect();
    let mut decoded_count = 0;
    for seed in 0..mutations::runs(RUNS) {
        let mut random = SeededRandom::of(seed);
        let index = random.below(texts.len());
        let bytes = mutate(&texts[index], &mut random);
        if let Ok(record) = LogRecord::decode(&bytes) {
            let again = LogRecord::decode(&record.encode());
            assert_eq!(again.unwrap(), record, "seed {seed}");
            decoded_count += 1;
        }
    }
    assert!(decoded_count > 0, "some mutated records can be decoded");
}

fn region() -> Placement {
    let member = |node: u64| RegisteredNode {
        node: NodeId(node),
        name: format!("n{node}"),
        process_run: ProcessRunId(200 + node),
        store: Some(StoreId(100 + node)),
        zone: "a".into(),
        can_vote: true,
        is_gateway: false,
        addresses: NodeAddresses::default(),
        draining: false,
        fewer_copies: false,
    };
    let mut region = Placement::default();
    region.apply(set_policy());
    for node in [1, 2] {
        region.apply(PlacementCommand::Register(member(node)));
    }
    assert_eq!(region.nodes.len(), 2);
    region
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(log_id(2, 7)),
        last_membership: StoredMembership::new(Some(log_id(1, 1)), members()),
        snapshot_id: "2-7".into(),
    }
}

/// The bytes of a snapshot file.
fn snapshot_file(body: &[u8]) -> Vec<u8> {
    let disk = FaultDisk::new(1);
    let files =
        SnapshotFiles::open(Arc::new(disk.clone()), "s".into(), RaftGroupId::Global).unwrap();
    files.write(&meta(), body).unwrap();
    let (path, length) = disk.files().remove(0);
    let mut bytes = vec![0; usize::try_from(length).unwrap()];
    disk.open(&path).unwrap().read_at(0, &mut bytes).unwrap();
    bytes
}

/// Writes the correct checksum into a mutated snapshot, if it is long enough to have one.
fn correct_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    if bytes.len() > 14 {
        let checksum = crc32c::crc32c(&bytes[14..]).to_le_bytes();
        bytes[10..14].copy_from_slice(&checksum);
    }
    bytes
}

#[test]
fn mutated_snapshot_is_decoded_or_refused() {
    let body = snapshot::encode_state_entries(&region().entries());
    let original = snapshot_file(&body);
    let (header, decoded_body) = snapshot::decode(&original).unwrap();
    assert_eq!((header.meta, decoded_body), (meta(), &body[..]));
    mutations::check(RUNS * 4, &[&original], |mutated| {
        if mutated != original {
            assert!(snapshot::decode(mutated).is_err(), "its checksum differs");
        }
        let mutated = correct_checksum(mutated.to_vec());
        let Ok((_, body)) = snapshot::decode(&mutated) else {
            return;
        };
        let Ok(entries) = snapshot::decode_state_entries(body) else {
            return;
        };
        if let Ok(state) = Placement::from_entries(&entries) {
            assert_eq!(Placement::from_entries(&state.entries()), Ok(state));
        }
    });
}

#[test]
fn state_with_a_mutated_entry_is_loaded_or_refused_with_the_key() {
    let originals = region().entries();
    let keys: Vec<&String> = originals.keys().collect();
    let mut refused = 0;
    for seed in 0..mutations::runs(RUNS) {
        let mut random = SeededRandom::of(seed);
        let key = keys[random.below(keys.len())];
        let json: serde_json::Value = serde_json::from_slice(&originals[key]).unwrap();
        let value = mutate(&serde_json::to_string_pretty(&json).unwrap(), &mut random);
        let mut entries = originals.clone();
        if random.below(8) == 0 {
            let mutated_key = mutations::text(key, &["/", "x", "-1", "é"], &mut random);
            entries.insert(mutated_key, value);
        } else {
            entries.insert(key.clone(), value);
        }
        let loaded = catch_unwind(|| {
            let body = snapshot::encode_state_entries(&entries);
            assert_eq!(snapshot::decode_state_entries(&body), Ok(entries.clone()));
            Placement::from_entries(&entries).map(|state| {
                assert_eq!(Placement::from_entries(&state.entries()), Ok(state));
            })
        });
        let loaded = loaded.unwrap_or_else(|_| panic!("seed {seed} makes it panic: {entries:?}"));
        if let Err(error) = loaded {
            let text = error.to_string();
            assert!(text.starts_with("the state entry \""), "{text}");
            refused += 1;
        }
    }
    assert!(refused > mutations::runs(RUNS) / 4, "{refused} refused");
}

#[test]
fn mutated_messages_are_decoded_or_refused() {
    let requests = [
        RaftRequest::Append(AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(log_id(1, 3)),
            entries: vec![entry(2, 4), entry(2, 5)],
            leader_commit: Some(log_id(1, 3)),
        }),
        RaftRequest::Vote(VoteRequest::new(Vote::new(3, 2), Some(log_id(2, 5)))),
        RaftRequest::Snapshot(InstallSnapshotRequest {
            vote: Vote::new_committed(2, 1),
            meta: meta(),
            offset: 5,
            data: vec![0, 255, 7],
            done: true,
        }),
        RaftRequest::Propose(EncodedCommand("\u{1}{}".into())),
    ];
    check_mutated_messages(&requests);
    let leader = Some((NodeId(2), PeerAddress::default()));
    let responses = [
        RaftResponse::Propose(Ok((7, EncodedCommand("\u{1}{}".into())))),
        RaftResponse::Propose(Err(LeaderRequestError::NotLeader { leader })),
        RaftResponse::ReadIndex(Err(LeaderRequestError::TimedOut)),
        RaftResponse::ReadIndex(Ok(9)),
    ];
    check_mutated_messages(&responses);
}

fn check_mutated_messages<Message: Serialize + DeserializeOwned>(messages: &[Message]) {
    let encode = |message: &Message| postcard::to_extend(message, Vec::new()).unwrap();
    let encoded: Vec<Vec<u8>> = messages.iter().map(encode).collect();
    let encoded: Vec<&[u8]> = encoded.iter().map(Vec::as_slice).collect();
    mutations::check(RUNS * 4, &encoded, |mutated| {
        if let Ok(message) = postcard::from_bytes::<Message>(mutated) {
            assert!(postcard::from_bytes::<Message>(&encode(&message)).is_ok());
        }
    });
}
