//! Checks the stored formats: this program writes them byte for byte like earlier versions, and can
//! read them.
//!
//! An intended change of a format needs a new version, a new golden file next to the old one, and
//! support for reading both. If the test is built with `ATOLL_WRITE_GOLDEN=1` in the environment,
//! it writes the golden files that do not exist, and only those.

use crate::common::*;
use std::sync::Arc;
use store::{
    Store,
    disk::{Disk, DiskFile, FaultDisk, RealDisk},
    segment::{ScannedGroup, SegmentLogConfig, SegmentLogWriter},
};

fn golden_dir() -> RealDisk {
    RealDisk::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden")).unwrap()
}

fn content(file: &Arc<dyn DiskFile>) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(file.size_bytes().unwrap()).unwrap()];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Compares `written` with the golden file and returns the golden bytes.
fn check_golden(name: &str, written: &[u8]) -> Vec<u8> {
    let disk = golden_dir();
    if option_env!("ATOLL_WRITE_GOLDEN").is_some() && disk.open(name).is_err() {
        disk.create(name, 0).unwrap().write_at(0, written).unwrap();
    }
    let golden = content(&disk.open(name).expect("the golden file exists"));
    let differs = golden.iter().zip(written).position(|(golden, written)| golden != written);
    assert_eq!(
        (differs, golden.len()),
        (None, written.len()),
        "{name} is written differently than before"
    );
    golden
}

fn log_settings() -> SegmentLogConfig {
    SegmentLogConfig { segment_bytes: 1 << 10, payload_crc: true, ..SegmentLogConfig::new("log") }
}

#[test]
fn segment_format_is_unchanged() {
    let disk = FaultDisk::new(1);
    let open = |disk: &FaultDisk, found: &mut Vec<(Vec<u8>, Vec<u8>)>| {
        SegmentLogWriter::open(Arc::new(disk.clone()), log_settings(), &|_| true, &mut |scanned| {
            if let ScannedGroup::Group(_, group) = scanned {
                found.push((group.prefix().to_vec(), group.payload().to_vec()));
            }
        })
        .unwrap()
    };
    let mut log = open(&disk, &mut Vec::new()).writer;
    log.append(b"preface", &[b"first ", b"payload"], 2).unwrap();
    log.write_and_sync().unwrap();
    log.append(b"", &[b"second"], 1).unwrap();
    log.write_and_sync().unwrap();
    let path = log.current().unwrap().0.path().to_owned();
    let golden = check_golden("segment-v1.bin", &content(&disk.open(&path).unwrap()));

    let other = FaultDisk::new(2);
    other.create(&path, 0).unwrap().write_at(0, &golden).unwrap();
    let mut found = Vec::new();
    let opened = open(&other, &mut found);
    assert!(opened.corrupt_ranges.is_empty() && !opened.has_torn_tail);
    let expected =
        [(b"preface".to_vec(), b"first payload".to_vec()), (Vec::new(), b"second".to_vec())];
    assert_eq!(found, expected);
}

/// A store with one segment that has a hint file. It contains rows, a tombstone and a truncation.
fn store_with_hint_file() -> (FaultDisk, Arc<Store>) {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(
        &mut writer,
        SHARD,
        &[put(1, 10), TestRow { row_set: OTHER_ROW_SET, ..put(1, 11) }, tombstone(2, 12)],
    );
    append(&mut writer, SHARD, &[put(1, 99)]);
    writer.truncate(SHARD, proto::id::Position(1)).unwrap();
    append_in_epoch(&mut writer, SHARD, 2, &[put(3, 30)]);
    writer.sync().unwrap();
    writer.commit(SHARD, proto::id::Position(2)).unwrap();
    for n in 0..2 {
        write(&mut writer, SHARD, &[TestRow { padding: 33_000, ..put(4, 40 + n) }]);
    }
    flush(&mut writer);
    assert!(store.hint_step().unwrap());
    (disk, store)
}

const EXPECTED: [ReadResult; 5] = [found(10), DELETED, found(30), found(41), MISSING];

#[test]
fn hint_file_format_is_unchanged() {
    let (disk, store) = store_with_hint_file();
    let path = disk
        .files()
        .into_iter()
        .map(|(name, _)| name)
        .find(|name| name.ends_with(".hint"))
        .unwrap();
    let golden = check_golden("hint-v2.bin", &content(&disk.open(&path).unwrap()));
    drop(store);
    disk.kill_process();
    let file = disk.open(&path).unwrap();
    file.write_at(0, &golden).unwrap();
    drop(file);
    let (store, _, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty());
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2, 3, 4, 5]), EXPECTED);
    assert_eq!(read_all(&store, SHARD, OTHER_ROW_SET, &[1]), [found(11)]);
}

/// Splits a file into chunks by their lengths.
fn split_chunks(file: &[u8]) -> Vec<bytes::Bytes> {
    let mut chunks = Vec::new();
    let mut rest = file;
    while let Some(length) = rest.get(4..8) {
        let length = 16 + u32::from_le_bytes(length.try_into().unwrap()) as usize;
        chunks.push(bytes::Bytes::copy_from_slice(&rest[..length]));
        rest = &rest[length..];
    }
    chunks
}

fn check_installs(golden: &[u8]) {
    let (joiner, mut writer, _) = open(&FaultDisk::new(2));
    install_snapshot(&mut writer, &split_chunks(golden));
    assert_eq!(read_all(&joiner, SHARD, ROW_SET, &[1, 2, 3, 4, 5]), EXPECTED);
}

#[test]
fn snapshot_format_is_unchanged() {
    let (_disk, store) = store_with_hint_file();
    let written = read_snapshot_chunks(&store, 1 << 20).concat();
    check_installs(&check_golden("snapshot-v3.bin", &written));
}

#[test]
fn snapshot_attachment_format_is_unchanged() {
    let (_disk, store) = store_with_hint_file();
    let other = FaultDisk::new(2);
    let (joiner, mut writer, _) = open(&other);
    install_snapshot(&mut writer, &read_snapshot_chunks(&store, 1 << 20));
    writer.sync().unwrap();
    let files = other.files();
    let (path, _) = files.iter().find(|(name, _)| name.ends_with(".attachment")).unwrap();
    let golden = check_golden("carried-v1.bin", &content(&other.open(path).unwrap()));
    drop((joiner, writer));
    other.kill_process();
    other.open(path).unwrap().write_at(0, &golden).unwrap();
    let (_, _, recovered_store) = open(&other);
    assert_eq!(recovered_store.shards[&SHARD].snapshot_attachment.as_deref(), Some(ATTACHMENT));
}
