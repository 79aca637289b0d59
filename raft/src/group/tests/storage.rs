//! Runs openraft's storage test suite, and tests what it does not cover: deletion of segments,
//! corruption, stored formats.

use super::{entry, log_id, open, open_log};
use crate::{
    group::{
        RaftGroupId, RaftRequest,
        applied::{AppliedState, MemoryState, SledState},
        log::{DurableSnapshotIndex, LogFileError, LogRecord, MissingSegments, RaftLog},
        runtime::{RaftRuntime, seed_thread},
        snapshot::{self, SnapshotFiles, SnapshotReadError, encode_state_entries},
        state_machine::StateMachineStore,
        types::{EncodedCommand, StorageError, Types},
    },
    placement::Placement,
};
use openraft::{
    AsyncRuntime, EntryPayload, RaftLogReader, RaftSnapshotBuilder, SnapshotMeta, Vote,
    storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
    testing::{StoreBuilder, Suite},
};
use proto::state_machine::StateMachine;
use rand::RngCore;
use std::{sync::Arc, time::Duration};
use store::disk::{Disk, FaultDisk};
use tempfile::TempDir;
use tokio::time::timeout;

/// Creates stores for the test suite, with the applied state either in memory or in sled.
struct Builder {
    with_sled: bool,
}

impl StoreBuilder<Types, RaftLog, StateMachineStore<Placement>, Option<TempDir>> for Builder {
    async fn build(
        &self,
    ) -> Result<(Option<TempDir>, RaftLog, StateMachineStore<Placement>), StorageError> {
        let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
        let directory = self.with_sled.then(|| TempDir::new().unwrap());
        let applied: Box<dyn AppliedState> = match &directory {
            Some(directory) => Box::new(SledState::new(directory.path().join("meta"))),
            None => Box::new(MemoryState),
        };
        let (log, machine) = open(&disk, applied);
        Ok((directory, log, machine))
    }
}

#[test]
fn openrafts_suite_passes_in_memory() {
    Suite::test_all(Builder { with_sled: false }).unwrap();
}

#[test]
fn openrafts_suite_passes_with_sled() {
    Suite::test_all(Builder { with_sled: true }).unwrap();
}

#[tokio::test]
async fn segments_are_deleted_only_behind_a_durable_snapshot() {
    let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
    let (mut log, mut machine) = open(&disk, Box::new(MemoryState));
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    for index in 0..400 {
        log.blocking_append([entry(1, index)]).await.unwrap();
        machine.apply([entry(1, index)]).await.unwrap();
    }
    let initial_count = log.segment_count();
    assert!(initial_count > 3, "{initial_count} segments");
    log.purge(log_id(1, 300)).await.unwrap();
    assert_eq!(log.segment_count(), initial_count, "no snapshot is durable yet");
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    log.purge(log_id(1, 390)).await.unwrap();
    assert!(log.segment_count() < initial_count, "{} segments", log.segment_count());
    let state = machine.watch().borrow().state.clone();
    drop((log, machine));

    let (mut log, machine) = open(&disk, Box::new(MemoryState));
    assert_eq!(
        log.read_vote().await.unwrap(),
        Some(Vote::new(3, 1)),
        "the segment with the vote was deleted"
    );
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(log_id(1, 390)));
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 9);
    assert_eq!(*machine.watch().borrow().state, *state);
}

#[tokio::test(start_paused = true)]
async fn log_uses_its_reserve_on_a_full_disk_and_then_waits_for_space() {
    let disk = FaultDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (mut log, machine) = open(&shared, Box::new(MemoryState));
    log.blocking_append([entry(1, 0)]).await.unwrap();
    let segment_count = log.segment_count();
    disk.set_capacity(disk.files().iter().map(|(_, length)| length).sum());
    let mut index = 0;
    loop {
        index += 1;
        let mut append = Box::pin(log.blocking_append([entry(1, index)]));
        if timeout(Duration::from_mins(1), &mut append).await.is_err() {
            disk.set_capacity(1 << 30);
            append.await.unwrap();
            break;
        }
    }
    assert_eq!(log.segment_count(), segment_count + 2);
    drop((log, machine));
    let (mut log, _machine) = open(&shared, Box::new(MemoryState));
    let entries = log.try_get_log_entries(..).await.unwrap();
    assert_eq!(entries.len() as u64, index + 1);
}

#[tokio::test]
async fn log_with_a_lost_record_is_refused() {
    let disk = FaultDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (mut log, machine) = open(&shared, Box::new(MemoryState));
    for index in 0..50 {
        log.blocking_append([entry(1, index)]).await.unwrap();
    }
    drop((log, machine));
    let (path, _) = disk.files().into_iter().find(|(path, _)| path.ends_with(".log")).unwrap();
    disk.flip_bit(&path, 2_000, 3);
    let opened = open_log(&shared, DurableSnapshotIndex::default(), MissingSegments::Refetch);
    let error = opened.err().unwrap();
    assert!(matches!(error, LogFileError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("joins as a new one"), "{error}");
}

/// Writes a log of several segments whose last record is a vote. Returns the path of the newest segment.
async fn write_log(disk: &FaultDisk) -> String {
    let (mut log, _machine) =
        open(&(Arc::new(disk.clone()) as Arc<dyn Disk>), Box::new(MemoryState));
    for index in 0..200 {
        log.blocking_append([entry(1, index)]).await.unwrap();
    }
    log.save_vote(&Vote::new(2, 1)).await.unwrap();
    assert!(log.segment_count() > 1);
    let paths = disk.files().into_iter().map(|(path, _)| path);
    paths.filter(|path| path.contains(".log")).max().unwrap()
}

#[tokio::test]
async fn log_that_was_cut_short_is_refused_at_every_start() {
    let disk = FaultDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let path = write_log(&disk).await;
    let bytes = store::disk::read_file(&disk, &path).unwrap().unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    // The first cut loses only the vote, which no applied state could reveal.
    for length in [end, end / 2] {
        disk.delete(&path).unwrap();
        disk.create(&path, length as u64).unwrap().write_at(0, &bytes[..length]).unwrap();
        for policy in [MissingSegments::Refetch, MissingSegments::Refuse] {
            let error = open_log(&shared, DurableSnapshotIndex::default(), policy).err().unwrap();
            assert!(matches!(error, LogFileError::CutShort { .. }), "{length}: {error}");
        }
    }
}

#[tokio::test]
async fn log_without_its_newest_segment_continues_only_if_other_nodes_are_asked() {
    let disk = FaultDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    disk.delete(&write_log(&disk).await).unwrap();
    let open_with = |policy| open_log(&shared, DurableSnapshotIndex::default(), policy);
    let error = open_with(MissingSegments::Refuse).err().unwrap();
    assert!(matches!(error, LogFileError::CutShort { .. }), "{error}");
    assert!(open_with(MissingSegments::Refetch).unwrap().has_missing_segments());
    // The shorter log is the member's log from now on.
    open_with(MissingSegments::Refuse).unwrap();
}

#[tokio::test]
async fn unsupported_command_stops_the_state_machine_and_changes_nothing() {
    let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
    let (_, mut machine) = open(&disk, Box::new(MemoryState));
    machine.apply([entry(1, 0)]).await.unwrap();
    let before = machine.watch().borrow().clone();
    let mut newer = entry(1, 1);
    newer.payload = EntryPayload::Normal(EncodedCommand("\u{9}{\"fly\":1}".into()));
    let error = machine.apply([newer]).await.unwrap_err().to_string();
    assert!(error.contains("version 9") && error.contains("the node stops"), "{error}");
    let after = machine.watch().borrow().clone();
    assert_eq!((after.last_applied, after.state), (before.last_applied, before.state));
}

#[test]
fn corrupt_snapshot_is_never_used() {
    let disk = FaultDisk::new(1);
    let files =
        SnapshotFiles::open(Arc::new(disk.clone()), "s".into(), RaftGroupId::Global).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(2, 7)),
        snapshot_id: "2-7".into(),
        ..SnapshotMeta::default()
    };
    let body = encode_state_entries(&Placement::default().entries());
    files.write(&meta, &body).unwrap();
    assert_eq!(files.newest().unwrap(), Some((meta, body)));
    let (path, length) =
        disk.files().into_iter().find(|(path, _)| path.ends_with(".snapshot")).unwrap();
    for byte in 0..length {
        disk.flip_bit(&path, byte, 5);
        assert!(files.newest().is_err(), "byte {byte}");
        disk.flip_bit(&path, byte, 5);
    }
    let other = SnapshotFiles::open(
        Arc::new(disk.clone()),
        "s".into(),
        RaftGroupId::Regional { region: proto::id::RegionId(1), number: 1 },
    );
    let error = other.unwrap().newest().unwrap_err();
    assert!(
        matches!(
            error,
            SnapshotReadError::Format {
                error: snapshot::SnapshotFormatError::OtherGroup { .. },
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn records_and_messages_round_trip_and_newer_versions_are_refused() {
    let record = LogRecord::Entry(entry(3, 9));
    let mut bytes = record.encode();
    assert_eq!(LogRecord::decode(&bytes).unwrap(), record);
    bytes[0] = 2;
    assert!(LogRecord::decode(&bytes).unwrap_err().to_string().contains("newer version"));

    let piece = openraft::raft::InstallSnapshotRequest::<Types> {
        vote: Vote::new(1, 2),
        meta: SnapshotMeta::default(),
        offset: 5,
        data: vec![0, 255, 7],
        done: true,
    };
    let bytes = postcard::to_vec(&RaftRequest::Snapshot(piece)).unwrap();
    let RaftRequest::Snapshot(piece) = postcard::from_bytes(&bytes).unwrap() else {
        panic!("another message")
    };
    assert_eq!((piece.offset, piece.data), (5, vec![0, 255, 7]));
    for end in 0..bytes.len() {
        assert!(postcard::from_bytes::<RaftRequest>(&bytes[..end]).is_err());
    }
}

#[test]
fn equal_seeds_give_equal_random_numbers() {
    let random_numbers = |seed| {
        seed_thread(seed);
        std::array::from_fn::<u64, 4, _>(|_| RaftRuntime::thread_rng().next_u64())
    };
    assert_eq!(random_numbers(7), random_numbers(7));
    assert_ne!(random_numbers(7), random_numbers(8));
}
