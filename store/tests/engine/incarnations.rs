//! The shard's state keeps the extras of a stream's last *start* entry, even after the entry itself
//! was compacted.

use crate::common::*;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    id::{Incarnation, RegionId, ResidencyId, Sequence, StreamKey},
};
use std::sync::Arc;
use store::{Store, StoreWriter, disk::FaultDisk};

/// Appends and commits a *start* entry of `incarnation` with `extras`.
fn write_start(writer: &mut StoreWriter, incarnation: u32, extras: &[u8]) {
    let header = EntryHeader {
        kind: EntryKind::Start,
        incarnation: Incarnation(incarnation),
        sequence: Sequence(1),
        ..header(SHARD, 1, writer.log_end(SHARD).position.next())
    };
    write_extras(writer, header, extras);
}

fn write_extras(writer: &mut StoreWriter, header: EntryHeader, extras: &[u8]) {
    let position = header.position;
    let bytes = EntryBuilder::with_extras(header, extras).finish();
    writer.append(&[bytes]).unwrap();
    writer.sync().unwrap();
    writer.commit(SHARD, position).unwrap();
}

fn start_extras(store: &Store) -> Option<Vec<u8>> {
    store
        .stream_start(SHARD, StreamKey::new(RegionId(1), ResidencyId(1)))
        .map(|extras| extras.to_vec())
}

fn reopen(disk: &FaultDisk, open_before: (Arc<Store>, StoreWriter)) -> (Arc<Store>, StoreWriter) {
    drop(open_before);
    disk.crash();
    let (store, writer, _) = open(disk);
    (store, writer)
}

#[test]
fn start_extras_survive_restarts_and_compaction() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_start(&mut writer, 1, b"first");
    assert_eq!(start_extras(&store), Some(b"first".to_vec()));
    write_start(&mut writer, 2, b"second");
    flush(&mut writer);
    let (store, mut writer) = reopen(&disk, (store, writer));
    assert_eq!(start_extras(&store), Some(b"second".to_vec()), "replayed from the log");

    write_start(&mut writer, 3, b"third");
    let large_row = |n: u64| TestRow { padding: 30_000, ..put(n % 3, n as i64) };
    for n in 0..4 {
        write(&mut writer, SHARD, &[large_row(n)]);
    }
    flush(&mut writer);
    while store.hint_step().unwrap() {}
    let (store, mut writer) = reopen(&disk, (store, writer));
    assert_eq!(
        start_extras(&store),
        Some(b"third".to_vec()),
        "read from a segment with a hint file"
    );

    for n in 0..40 {
        write(&mut writer, SHARD, &[large_row(n)]);
        flush(&mut writer);
        while store.hint_step().unwrap() {}
        store.compact_step(1 << 20).unwrap();
    }
    assert!(matches!(
        store.read_log(SHARD, proto::id::Position(3), 1).unwrap(),
        store::LogReadOutcome::Unavailable
    ));
    let (store, _) = reopen(&disk, (store, writer));
    assert_eq!(start_extras(&store), Some(b"third".to_vec()), "the segment was deleted");
}

/// A copy of another region's rows ends with the position of that region's stream, at any sequence.
#[test]
fn extras_of_a_region_copy_survive_a_restart() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let header = EntryHeader {
        kind: EntryKind::Remote,
        incarnation: Incarnation(2),
        sequence: Sequence(70),
        ..header(SHARD, 1, writer.log_end(SHARD).position.next())
    };
    write_extras(&mut writer, header, b"copied");
    for n in 0..4 {
        let large_row = TestRow { padding: 30_000, ..put(n, 1) };
        write(&mut writer, SHARD, &[large_row]);
    }
    flush(&mut writer);
    assert!(store.hint_step().unwrap());
    let (store, _) = reopen(&disk, (store, writer));
    assert_eq!(start_extras(&store), Some(b"copied".to_vec()));
}

#[test]
fn snapshot_contains_start_extras() {
    let (source, mut source_writer, _) = open(&FaultDisk::new(1));
    write_start(&mut source_writer, 2, b"extras");
    let disk = FaultDisk::new(2);
    let (store, mut writer, _) = open(&disk);
    install_snapshot(&mut writer, &read_snapshot_chunks(&source, 1_000));
    writer.sync().unwrap();
    assert_eq!(start_extras(&store), Some(b"extras".to_vec()));
    let (store, _) = reopen(&disk, (store, writer));
    assert_eq!(start_extras(&store), Some(b"extras".to_vec()));
}
