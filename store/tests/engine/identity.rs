//! Tests that a store keeps its id as long as it has its data, and gets a new one when the data is
//! lost.

use crate::common::*;
use proto::id::StoreId;
use std::sync::Arc;
use store::{
    RecoveredStore, Store, StoreConfig, StoreOpenError, StoreWriter,
    disk::{Disk, FaultDisk, RealDisk},
};

type StoreOpenResult = Result<(Arc<Store>, StoreWriter, RecoveredStore), StoreOpenError>;

fn open_with_id(disk: &FaultDisk, new_id: u64) -> StoreOpenResult {
    Store::open_with_id(Arc::new(disk.clone()), settings(), StoreId(new_id))
}

fn reopened_id(disk: &FaultDisk, new_id: u64) -> u64 {
    disk.kill_process();
    open_with_id(disk, new_id).unwrap().0.id().0
}

fn delete_files(disk: &FaultDisk, is_lost: impl Fn(&str) -> bool) {
    disk.kill_process();
    for (path, _) in disk.files() {
        if is_lost(&path) {
            disk.delete(&path).unwrap();
            disk.sync_dir("store").unwrap();
        }
    }
}

#[test]
fn store_keeps_its_id_even_before_the_first_write() {
    let disk = FaultDisk::new(1);
    assert_eq!(open_with_id(&disk, 7).unwrap().0.id(), StoreId(7));
    disk.crash();
    assert_eq!(reopened_id(&disk, 8), 7, "the store has its id before the first write");
    let (_, mut writer, _) = open_with_id(&disk, 8).unwrap();
    write(&mut writer, SHARD, &[put(1, 10)]);
    drop(writer);
    disk.crash();
    assert_eq!(reopened_id(&disk, 9), 7);
}

#[test]
fn store_without_files_gets_a_new_id() {
    let disk = FaultDisk::new(1);
    drop(open_with_id(&disk, 7).unwrap());
    delete_files(&disk, |_| true);
    assert_eq!(reopened_id(&disk, 8), 8);
}

#[test]
fn store_that_lost_its_log_gets_a_new_id_and_no_old_rows() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open_with_id(&disk, 7).unwrap();
    write_until_compacted(&store, &mut writer, &[SHARD]);
    drop((store, writer));
    assert!(disk.files().iter().any(|(path, _)| path.ends_with(".base")));
    delete_files(&disk, |path| path.ends_with(".log"));

    let (store, mut writer, recovered_store) = open_with_id(&disk, 8).unwrap();
    assert_eq!((store.id(), recovered_store.lost_store_id), (StoreId(8), Some(StoreId(7))));
    assert!(recovered_store.shards.is_empty());
    // The shard is created again with a new log. Rows of the earlier store must not reappear.
    write(&mut writer, SHARD, &[put(100, 1)]);
    flush(&mut writer);
    drop((store, writer));
    disk.crash();
    let (store, _, recovered_store) = open_with_id(&disk, 9).unwrap();
    assert_eq!((store.id(), recovered_store.lost_store_id), (StoreId(8), None));
    let keys: Vec<u64> = (0..7).collect();
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), [MISSING; 7]);
    assert_eq!(read(&store, SHARD, 100), found(1));
    let discarded = disk.files().iter().filter(|(path, _)| path.ends_with(".former")).count();
    assert!((1..=4).contains(&discarded), "{discarded} discarded files are kept for inspection");
}

#[test]
fn lost_or_corrupt_id_file_is_restored_from_the_segments() {
    let disk = FaultDisk::new(1);
    drop(open_with_id(&disk, 7).unwrap());
    delete_files(&disk, |path| path.ends_with("/ID"));
    assert_eq!(reopened_id(&disk, 8), 7);
    disk.kill_process();
    disk.flip_bit("store/ID", 20, 1);
    assert_eq!(reopened_id(&disk, 8), 7);
    assert_eq!(reopened_id(&disk, 8), 7, "the file was restored");
}

#[test]
fn directory_with_files_of_two_stores_is_refused() {
    let one = FaultDisk::new(1);
    let other = FaultDisk::new(2);
    drop((open_with_id(&one, 7).unwrap(), open_with_id(&other, 8).unwrap()));
    one.kill_process();
    other.kill_process();
    let file = other.open("store/ID").unwrap();
    let mut bytes = vec![0; file.size_bytes().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    one.open("store/ID").unwrap().write_at(0, &bytes).unwrap();
    let error = open_with_id(&one, 9).err().unwrap().to_string();
    assert_eq!(
        error,
        "store contains files of store 0000000000000007 and of store 0000000000000008; move the files of one of them to another directory"
    );
}

#[test]
fn directory_of_an_unreleased_format_is_refused_and_keeps_its_files() {
    let disk = FaultDisk::new(1);
    drop(store_with_hint_files(&disk));
    for format in 2..=5 {
        disk.kill_process();
        let text = format!("atoll store {format}\n");
        disk.open("store/FORMAT").unwrap().write_at(0, text.as_bytes()).unwrap();
        let files = disk.files();
        let error = open_with_id(&disk, 8).err().unwrap().to_string();
        assert!(error.contains("from before the first release; export its rows"), "{error}");
        assert_eq!(disk.files(), files);
    }
}

#[test]
fn store_opens_after_a_crash_at_any_step_of_its_creation() {
    for step in 0.. {
        let disk = FaultDisk::new(step);
        disk.fail_change(step, store::disk::DiskFault::PowerLoss);
        let opened = open_with_id(&disk, 7);
        let is_created = opened.is_ok();
        drop(opened);
        disk.crash();
        let (reopened, mut writer, recovered_store) = open_with_id(&disk, 8).unwrap();
        assert!(
            matches!(reopened.id(), StoreId(7 | 8)) && recovered_store.corrupt_ranges.is_empty(),
            "step {step}"
        );
        write(&mut writer, SHARD, &[put(1, 10)]);
        flush(&mut writer);
        let id = reopened.id();
        drop((reopened, writer));
        disk.crash();
        let (store, _, _) = open_with_id(&disk, 9).unwrap();
        assert_eq!((store.id(), read(&store, SHARD, 1)), (id, found(10)), "step {step}");
        if is_created {
            assert!(step > 5, "{step}");
            break;
        }
    }
}

#[test]
fn store_on_a_real_disk_gets_a_new_id_without_its_log_or_files() {
    let dir = tempfile::tempdir().unwrap();
    let open = |fresh: u64| {
        let disk = Arc::new(RealDisk::open(dir.path()).unwrap());
        let settings = StoreConfig { segment_bytes: 256 << 10, ..StoreConfig::default() };
        Store::open_with_id(disk, settings, StoreId(fresh)).unwrap().0.id().0
    };
    assert_eq!((open(7), open(8)), (7, 7));
    let delete_files_with = |extension: &str| {
        let disk = RealDisk::open(dir.path()).unwrap();
        for name in disk.list("store").unwrap() {
            if name.ends_with(extension) {
                disk.delete(&format!("store/{name}")).unwrap();
            }
        }
    };
    delete_files_with(".log");
    assert_eq!((open(8), open(9)), (8, 8), "without its log");
    delete_files_with("");
    assert_eq!((open(10), open(11)), (10, 10), "without any files");
}

#[test]
fn deleted_newest_segment_makes_shards_unusable_until_the_file_returns() {
    let disk = FaultDisk::new(1);
    // Each opening that writes begins a segment.
    for key in 1..=2 {
        let (_, mut writer, _) = open(&disk);
        write(&mut writer, SHARD, &[put(key, 10)]);
        writer.sync().unwrap();
        disk.kill_process();
    }
    let names = disk.list("store").unwrap();
    let newest = names.iter().rfind(|name| name.ends_with(".log")).unwrap();
    let path = format!("store/{newest}");
    let reopen = || {
        let (store, _, recovered) = open(&disk);
        let state = (store.missing_segments().len(), recovered.shards[&SHARD].needs_snapshot());
        disk.kill_process();
        state
    };
    disk.rename(&path, "moved").unwrap();
    assert_eq!([reopen(), reopen()], [(1, true); 2]);
    disk.rename("moved", &path).unwrap();
    assert_eq!(reopen(), (0, false));
}

#[test]
fn segment_that_was_lost_with_its_manifest_entry_is_noticed_until_the_log_continues() {
    let disk = FaultDisk::new(1);
    let write_segment = |key| {
        let (_, mut writer, _) = open(&disk);
        write(&mut writer, proto::id::ShardId(SHARD.0 + 1), &[put(key, 10)]);
        writer.sync().unwrap();
        disk.kill_process();
    };
    let has_missing_segments = || {
        let is_missing = open(&disk).0.has_missing_segments();
        disk.kill_process();
        is_missing
    };
    (1..=3).for_each(write_segment);
    let names = disk.list("store").unwrap();
    let middle = names.iter().filter_map(|name| name.strip_suffix(".log")).nth(1).unwrap();
    let files = [format!("{middle}.log"), format!("manifest-{middle}")];
    for name in &files {
        disk.rename(&format!("store/{name}"), name).unwrap();
    }
    assert_eq!([has_missing_segments(), has_missing_segments()], [true; 2]);
    let (_, mut writer, recovered) = open(&disk);
    assert!(recovered.shards.values().all(store::RecoveredShard::needs_snapshot));
    write(&mut writer, SHARD, &[put(4, 10)]);
    writer.sync().unwrap();
    disk.kill_process();
    assert!(!has_missing_segments());
}

#[test]
fn manifest_needs_a_checksum_only_once_it_has_had_one() {
    let disk = FaultDisk::new(1);
    let is_incomplete_without = |prefixes: &[&str]| {
        write(&mut open(&disk).1, SHARD, &[put(1, 10)]);
        disk.kill_process();
        for prefix in prefixes {
            let names = disk.list("store").unwrap();
            let name = names.iter().find(|name| name.starts_with(prefix)).unwrap();
            disk.delete(&format!("store/{name}")).unwrap();
        }
        let is_incomplete = open(&disk).0.has_missing_segments();
        disk.kill_process();
        is_incomplete
    };
    // A new directory has neither file.
    assert!(!is_incomplete_without(&["manifest-sum-", "manifest-v2"]));
    assert!(is_incomplete_without(&["manifest-sum-"]));
}
