//! Tests which data compaction, the sweep and log retention remove, which they must keep, and when
//! a nearly full store refuses writes.

use crate::common::*;
use proto::{
    entry::EntryView,
    hlc::Hlc,
    id::{Position, RowSetId, ShardId},
    reason::{ErrorReason, RequestError},
    record::RecordView,
    time::EventTime,
};
use std::{sync::Arc, time::Duration};
use store::{
    IndexSpace, LogConsumerId, LogReadError, LogReadOutcome, LogReader, RowPresence, Store,
    StoreConfig, StoreFullError, StoreWriter,
    disk::{Disk, FaultDisk},
};

/// Runs background steps until there is nothing left to do.
fn run_maintenance(store: &Store, writer: &mut StoreWriter) {
    for _ in 0..200 {
        writer.log_commits().unwrap();
        writer.sync().unwrap();
        while store.hint_step().unwrap() {}
        let done = store.compact_step(1 << 20).unwrap();
        if done.is_idle {
            return;
        }
    }
    panic!("compaction does not finish");
}

fn large_row(n: u64, value: i64) -> TestRow {
    TestRow { padding: 3_000, ..put(n, value) }
}

fn write_rows(writer: &mut StoreWriter, entries: u64, keys: u64) {
    for n in 0..entries {
        write(writer, SHARD, &[large_row(n % keys, n as i64)]);
    }
}

fn store_bytes(disk: &FaultDisk) -> u64 {
    disk.files()
        .into_iter()
        .filter(|(name, _)| name.ends_with(".log") || name.ends_with(".base"))
        .map(|(_, bytes)| bytes)
        .sum()
}

#[test]
fn dead_records_are_found_in_base_segments_however_late_they_died() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_until_compacted(&store, &mut writer, &[SHARD]);
    let list_removed = || {
        let mut keys = Vec::new();
        let mut visit = |record: &RecordView<'_>| keys.push(record.key().to_vec());
        store.visit_removed_records(SHARD, &[ROW_SET], &mut visit).unwrap();
        keys.dedup();
        keys
    };
    let find_oldest = || {
        let is_wanted = |record: &RecordView<'_>| record.key() == key(2).as_bytes();
        store.find_oldest_record(SHARD, ROW_SET, &is_wanted).unwrap()
    };
    assert!(list_removed().is_empty());
    write(&mut writer, SHARD, &[put(1, 100), removal(2)]);
    flush(&mut writer);
    assert_eq!(list_removed(), [key(2).as_bytes()]);
    assert_eq!(find_oldest(), Some(EventTime::saturating(2)));

    run_maintenance(&store, &mut writer);
    assert!(list_removed().is_empty());
    assert_eq!(find_oldest(), None);
}

#[test]
fn compaction_deletes_dead_segments_and_keeps_every_row() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_rows(&mut writer, 400, 20);
    let before = store_bytes(&disk);
    run_maintenance(&store, &mut writer);
    let after = store_bytes(&disk);
    assert!(after < before / 3, "{before} bytes before, {after} after");
    let keys: Vec<u64> = (0..20).collect();
    let expected: Vec<ReadResult> = (380..400).map(found).collect();
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), expected);
    let (used, live) = store.used_and_live_bytes();
    assert_eq!(used, after);
    assert!(live > 20 * 3_000 && live < 21 * 3_200, "{live} of {used} bytes live");
    drop((store, writer));
    disk.crash();
    let (store, _, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty());
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), expected);
    assert_eq!(store.used_and_live_bytes().1, live, "the live bytes are the same after a restart");
    assert_eq!(store.used_bytes(), store_bytes(&disk));
    assert_eq!(recovered_store.shards[&SHARD].state.commit.position, Position(400));
}

/// Overwrites one row until all earlier entries can be compacted. Then compacts until nothing is left
/// to do, and checks that this stays so.
fn compact_earlier_entries(store: &Store, writer: &mut StoreWriter) {
    for n in 0..60 {
        write(writer, SHARD, &[large_row(200, n)]);
    }
    run_maintenance(store, writer);
    assert!((0..3).all(|_| store.compact_step(1 << 20).unwrap().is_idle));
}

fn base_segment_bytes(disk: &FaultDisk) -> Vec<u64> {
    disk.files()
        .into_iter()
        .filter(|(name, _)| name.ends_with(".base"))
        .map(|(_, bytes)| bytes)
        .collect()
}

#[test]
fn tiny_base_segment_is_copied_only_together_with_other_segments() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    for key in [1, 2] {
        write(&mut writer, SHARD, &[put(key, 7)]);
        compact_earlier_entries(&store, &mut writer);
        assert_eq!(base_segment_bytes(&disk).len(), 1);
    }
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2]), [found(7); 2]);
}

#[test]
fn tombstones_that_must_stay_are_copied_once_and_leave_with_the_rows_that_they_hide() {
    let disk = FaultDisk::new(1);
    let (store, mut writer) = store_with_deleted_row(&disk);
    for first in (1_000..6_000).step_by(100) {
        let tombstones: Vec<_> = (first..first + 100).map(|key| tombstone(key, 1)).collect();
        write(&mut writer, SHARD, &tombstones);
    }
    let end = writer.log_end(SHARD).position;
    raise_tombstone_watermark(&mut writer, SHARD, hlc_at(end));
    store.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
    assert_eq!(sweep_round(&store), 5_001);
    compact_earlier_entries(&store, &mut writer);
    let base_bytes = || base_segment_bytes(&disk).iter().sum::<u64>();
    assert!(base_bytes() > 2 * settings().segment_bytes);

    // Now the segment with the deleted row has no live one.
    for key in 100..119 {
        write(&mut writer, SHARD, &[put(key, 2)]);
    }
    compact_earlier_entries(&store, &mut writer);
    assert!(base_bytes() < 20_000, "{:?}", base_segment_bytes(&disk));
    disk.crash();
    assert_eq!(read(&open(&disk).0, SHARD, 1), MISSING);
}

#[test]
fn restart_with_corrupt_hint_files_shows_the_same_rows() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_rows(&mut writer, 150, 40);
    run_maintenance(&store, &mut writer);
    write_rows(&mut writer, 30, 40);
    let keys: Vec<u64> = (0..40).collect();
    flush(&mut writer);
    let expected = read_all(&store, SHARD, ROW_SET, &keys);
    drop((store, writer));
    disk.kill_process();
    let hints: Vec<String> = disk
        .files()
        .into_iter()
        .map(|(name, _)| name)
        .filter(|name| name.ends_with(".hint"))
        .collect();
    assert!(hints.len() > 1);
    for hint in &hints {
        disk.flip_bit(hint, 20, 3);
    }
    let (store, mut writer, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty());
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), expected);
    run_maintenance(&store, &mut writer);
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), expected);
}

#[test]
fn compaction_waits_until_the_commits_of_copied_rows_are_durable() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_rows(&mut writer, 100, 10);
    while store.hint_step().unwrap() {}
    let mut waited = false;
    for _ in 0..20 {
        let done = store.compact_step(1 << 20).unwrap();
        waited |= done.waits_for_sync;
        assert_eq!(done.freed_bytes, 0, "no segment is deleted before the last commit is logged");
    }
    assert!(waited);
    run_maintenance(&store, &mut writer);
    assert!(store.compact_step(1 << 20).unwrap().is_idle);
}

#[test]
fn rows_below_the_expiry_watermark_disappear_at_once_and_after_a_restart() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(1, 10), put(2, 20), put(3, 30)]);
    writer.raise_expiry_watermark(ROW_SET, EventTime::saturating(20)).unwrap();
    let expected = [MISSING, found(20), found(30)];
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2, 3]), expected);
    writer.raise_expiry_watermark(ROW_SET, EventTime::saturating(5)).unwrap();
    assert_eq!(
        store.expiry_watermark(ROW_SET),
        EventTime::saturating(20),
        "an expiry watermark never falls"
    );
    let mut removed = 0;
    loop {
        let done = store.sweep_step(10).unwrap();
        removed += done.removed;
        if done.is_round_complete {
            break;
        }
    }
    assert_eq!((removed, store.row_count(SHARD)), (1, 2));
    writer.sync().unwrap();
    drop((store, writer));
    disk.crash();
    let (store, _, _) = open(&disk);
    assert_eq!(
        (store.row_count(SHARD), store.expiry_watermark(ROW_SET)),
        (2, EventTime::saturating(20))
    );
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2, 3]), expected);
}

#[test]
fn index_warns_before_it_is_full_and_frees_the_memory_of_removed_rows() {
    let settings = StoreConfig { index_memory_bytes: 160_000, ..settings() };
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = Store::open(Arc::new(disk), settings).unwrap();
    let mut spaces = Vec::new();
    for first_key in (0..8_000).step_by(100) {
        let rows: Vec<_> = (first_key..first_key + 100).map(|key| put(key, 1)).collect();
        write(&mut writer, SHARD, &rows);
        spaces.push((store.index_space(), store.row_count(SHARD)));
    }
    spaces.dedup_by_key(|(space, _)| *space);
    // New keys are refused above 120,000 bytes, and a row takes between 16 and 18.
    let [
        (IndexSpace::Enough, 100),
        (IndexSpace::NearlyFull, 5_300..=6_000),
        (IndexSpace::Full, 6_600..=7_500),
    ] = spaces[..]
    else {
        panic!("{spaces:?}");
    };
    let new_key = [(ROW_SET, hash(ROW_SET, 9_000))];
    assert!(store.check_write(SHARD, new_key).is_err());

    // This is how a row set is removed.
    writer.raise_expiry_watermark(ROW_SET, EventTime::MAX).unwrap();
    while !store.sweep_step(1_000).unwrap().is_round_complete {}
    assert!(store.index_bytes() < 1_000, "{}", store.index_bytes());
    assert_eq!(store.index_space(), IndexSpace::Enough);
    store.check_write(SHARD, new_key).unwrap();
}

#[test]
fn new_generation_runs_out_of_room_before_live_writes_do() {
    let settings = StoreConfig { index_memory_bytes: 160_000, ..settings() };
    let (store, mut writer, _) = Store::open(Arc::new(FaultDisk::new(1)), settings).unwrap();
    let room_when_empty = store.room_for_generation(&[]);
    for first_key in (0..8_000).step_by(100) {
        if store.check_room_for_generation().is_ok() {
            let rows: Vec<_> = (first_key..first_key + 100).map(|key| put(key, 1)).collect();
            write(&mut writer, SHARD, &rows);
        }
    }
    assert!(matches!(store.check_room_for_generation(), Err(StoreFullError::IndexMemory { .. })));
    store.check_write(SHARD, [(ROW_SET, hash(ROW_SET, 9_000))]).unwrap();
    assert!(store.room_for_generation(&[]) < 0.0);
    assert!((store.room_for_generation(&[ROW_SET]) - room_when_empty).abs() < 0.01);
}

#[test]
fn rows_are_counted_and_kept_while_thousands_of_row_sets_are_dropped() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(1, 10)]);
    let mut last = ROW_SET;
    for night in 1..=60 {
        store.set_wall_time(night * 86_400_000);
        let row_sets: Vec<_> = (0..50).map(|number| RowSetId(50 * night as u32 + number)).collect();
        write(
            &mut writer,
            SHARD,
            &row_sets
                .iter()
                .map(|row_set| TestRow { row_set: *row_set, ..put(1, night as i64) })
                .collect::<Vec<_>>(),
        );
        for row_set in row_sets {
            assert_eq!(store.row_set_contents(SHARD, row_set).usage.rows, 1, "view {row_set}");
            if last != ROW_SET {
                writer.raise_expiry_watermark(last, EventTime::MAX).unwrap();
            }
            last = row_set;
        }
        run_maintenance(&store, &mut writer);
        sweep_round(&store);
    }
    let check = |store: &Store| {
        sweep_round(store);
        assert_eq!(
            [ROW_SET, last].map(|row_set| read_all(store, SHARD, row_set, &[1])),
            [[found(10)], [found(60)]]
        );
        assert_eq!(store.row_count(SHARD), 2);
        assert_eq!(store.row_set_contents(SHARD, last).usage.rows, 1);
        let newest =
            |row_set| (row_set, store.row_set_contents(SHARD, row_set).newest_event_time.unwrap());
        assert_eq!(
            store.newest_event_times([SHARD], [ROW_SET, last]),
            [ROW_SET, last].map(newest).into()
        );
    };
    check(&store);
    drop((store, writer));
    check(&open(&disk).0);
}

#[test]
fn group_that_does_not_fit_beside_the_head_gets_a_larger_segment_or_is_refused() {
    let rows: Vec<_> = (0..20).map(|key| TestRow { padding: 5_000, ..put(key, 1) }).collect();
    let settings =
        StoreConfig { segment_bytes: 1 << 20, first_segment_bytes: 64 << 10, ..settings() };
    let disk = FaultDisk::new(1);
    let open = || Store::open(Arc::new(disk.clone()), settings.clone()).unwrap();
    let (store, mut writer, _) = open();
    writer.raise_expiry_watermark(OTHER_ROW_SET, EventTime::MAX).unwrap();
    write(&mut writer, ShardId(5), &[put(1, 10)]);
    write(&mut writer, SHARD, &rows);
    run_maintenance(&store, &mut writer);
    drop((store, writer));
    let (store, mut writer, _) = open();
    assert_eq!((read(&store, ShardId(5), 1), read(&store, SHARD, 19)), (found(10), found(1)));
    assert_eq!(store.expiry_watermark(OTHER_ROW_SET), EventTime::MAX);

    (100..3_000).for_each(|row_set| {
        writer.raise_expiry_watermark(RowSetId(row_set), EventTime::MAX).unwrap();
    });
    let rows: Vec<_> = (0..200).map(|key| TestRow { padding: 5_050, ..put(key, 2) }).collect();
    let built = entry(SHARD, 1, Position(2), &rows);
    assert!((1_015_000..1_040_000).contains(&built.len()), "{}", built.len());
    assert!(writer.append(&[built]).is_err());
}

/// A store with a tombstone of event time 1 at position 21. The deleted row is in an older segment.
fn store_with_deleted_row(disk: &FaultDisk) -> (Arc<Store>, StoreWriter) {
    let (store, mut writer, _) = open(disk);
    write(&mut writer, SHARD, &[large_row(1, 0)]);
    // These rows are never overwritten. They keep their segment, and so the dead record of the
    // deleted row, on the disk.
    for n in 100..119 {
        write(&mut writer, SHARD, &[large_row(n, 1)]);
    }
    write(&mut writer, SHARD, &[tombstone(1, 1)]);
    for n in 0..60 {
        write(&mut writer, SHARD, &[large_row(200 + n % 3, n as i64)]);
    }
    (store, writer)
}

fn sweep_round(store: &Store) -> u64 {
    let mut removed = 0;
    loop {
        let done = store.sweep_step(1_000).unwrap();
        removed += done.removed;
        if done.is_round_complete {
            return removed;
        }
    }
}

/// Whether any file contains 64 consecutive bytes of this value.
fn is_on_disk(disk: &FaultDisk, byte: u8) -> bool {
    disk.files().iter().any(|(name, size)| {
        let mut content = vec![0; *size as usize];
        disk.open(name).unwrap().read_at(0, &mut content).unwrap();
        content.windows(64).any(|window| window.iter().all(|value| *value == byte))
    })
}

#[test]
fn deleted_rows_are_erased_from_disk_in_time() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let secret = TestRow { padding: 2_500, ..put(1, 0xab) };
    write(&mut writer, SHARD, &[secret]);
    for n in 2..80 {
        let row = TestRow { padding: 2_500, ..put(n, n as i64) };
        write(&mut writer, SHARD, &[row]);
    }
    write(&mut writer, SHARD, &[tombstone(1, 1_000)]);
    let hour = 3_600_000;
    let begin = hlc_at(Position(100)).millis();
    let mut run_at_hour = |hours: u64| {
        store.set_wall_time(begin + hours * hour);
        writer.rotate_old_segment().unwrap();
        run_maintenance(&store, &mut writer);
    };
    run_at_hour(0);
    assert!(is_on_disk(&disk, 0xab), "no segment is compacted for a single row");
    (0..14).for_each(|half_day| run_at_hour(half_day * 12));
    assert!(!is_on_disk(&disk, 0xab));
    let files = disk.files().len();
    (14..20).for_each(|half_day| run_at_hour(half_day * 12));
    assert_eq!(disk.files().len(), files, "there is nothing left to compact");
    assert_eq!(read(&store, SHARD, 1), DELETED);
    assert_eq!(read(&store, SHARD, 5), found(5));
}

#[test]
fn idle_store_erases_a_segment_that_ended_before_its_last_commit() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let rotate_on_day = |writer: &mut StoreWriter, day: u64| {
        store.set_wall_time(hlc_at(Position(2)).millis() + day * 86_400_000);
        writer.rotate_old_segment().unwrap();
        run_maintenance(&store, writer);
    };
    write(&mut writer, SHARD, &[TestRow { padding: 2_500, ..put(1, 0xab) }]);
    rotate_on_day(&mut writer, 0);
    assert_eq!(store.find_oldest_logged_position(SHARD), Some(Position(1)));
    let deletion = append(&mut writer, SHARD, &[tombstone(1, 1_000)]);
    rotate_on_day(&mut writer, 2);
    writer.commit(SHARD, deletion).unwrap();
    flush(&mut writer);
    assert!(is_on_disk(&disk, 0xab));
    run_maintenance(&store, &mut writer);
    assert_eq!(store.find_oldest_logged_position(SHARD), Some(Position(1)));

    (2..7).for_each(|day| rotate_on_day(&mut writer, day));
    assert_eq!(store.find_oldest_logged_position(SHARD), None);
    assert!(!is_on_disk(&disk, 0xab));
    let files = disk.files();
    (7..14).for_each(|day| rotate_on_day(&mut writer, day));
    assert_eq!(disk.files(), files, "the store starts no further segments");
}

#[test]
fn removed_row_leaves_no_tombstone_and_returns_after_no_restart() {
    let disk = FaultDisk::new(1);
    let (_, mut writer, _) = open(&disk);
    for n in 1..80 {
        write(&mut writer, SHARD, &[TestRow { padding: 2_500, ..put(n, n as i64) }]);
    }
    // A tombstone with the event time 0 is a removal. Its segment is compacted, and that of its row is not.
    write(&mut writer, SHARD, &[tombstone(1, 0)]);
    for round in 0..3 {
        let store = Arc::clone(writer.store());
        assert_eq!(read(&store, SHARD, 1), MISSING, "round {round}");
        assert_eq!(read(&store, SHARD, 2), found(2));
        for _ in 0..80 {
            write(&mut writer, SHARD, &[TestRow { padding: 2_500, ..put(100, round) }]);
        }
        run_maintenance(&store, &mut writer);
        drop((store, writer));
        (_, writer, _) = open(&disk);
    }
}

#[test]
fn tombstone_is_collected_once_no_older_write_can_arrive_and_its_row_stays_deleted() {
    let disk = FaultDisk::new(1);
    let (store, mut writer) = store_with_deleted_row(&disk);
    assert_eq!(
        sweep_round(&store),
        0,
        "without a tombstone watermark and a lateness limit the tombstone stays"
    );
    raise_tombstone_watermark(&mut writer, SHARD, hlc_at(Position(20)));
    store.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
    assert_eq!(sweep_round(&store), 0, "its write time is above the tombstone watermark");
    raise_tombstone_watermark(&mut writer, SHARD, hlc_at(Position(21)));
    store.set_longest_lateness(ROW_SET, None);
    assert_eq!(sweep_round(&store), 0, "late events may still arrive");
    store.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
    assert_eq!(sweep_round(&store), 1);
    assert_eq!(read(&store, SHARD, 1), MISSING);
    run_maintenance(&store, &mut writer);
    for _ in 0..3 {
        drop((open_store(&disk), ()));
        disk.kill_process();
    }
    let (store, mut writer, recovered_store) = open(&disk);
    assert!(
        read(&store, SHARD, 1) == MISSING || read(&store, SHARD, 1) == DELETED,
        "{:?}",
        read(&store, SHARD, 1)
    );
    assert_eq!(recovered_store.shards[&SHARD].state.tombstone_watermark, hlc_at(Position(21)));
    // The old row must stay deleted during further compactions.
    store.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
    for round in 0..4 {
        sweep_round(&store);
        for n in 0..30 {
            write(&mut writer, SHARD, &[large_row(100 + n % 10, round * 100 + n as i64)]);
        }
        run_maintenance(&store, &mut writer);
    }
    drop((store, writer));
    disk.kill_process();
    let (store, _, _) = open(&disk);
    assert!(matches!(read(&store, SHARD, 1), MISSING | DELETED), "{:?}", read(&store, SHARD, 1));
}

fn open_store(disk: &FaultDisk) -> Arc<Store> {
    open(disk).0
}

#[test]
fn log_consumers_retain_entries_until_they_advance_or_exceed_the_limit() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    store.retain_log(LogConsumerId(1), SHARD, Position(1));
    write_rows(&mut writer, 200, 10);
    run_maintenance(&store, &mut writer);
    let retained = store.retained_log_bytes();
    assert!(retained > 300 << 10, "{retained}");
    let LogReadOutcome::Entries(entries) = store.read_log(SHARD, Position(1), 10_000).unwrap()
    else {
        panic!("retained entries can be read")
    };
    let positions: Vec<u64> =
        entries.iter().map(|bytes| EntryView::parse(bytes).unwrap().header().position.0).collect();
    assert_eq!(positions, [1, 2, 3]);
    store.retain_log(LogConsumerId(1), SHARD, Position(195));
    run_maintenance(&store, &mut writer);
    assert!(store.retained_log_bytes() < retained / 2);
    assert_eq!(store.read_log(SHARD, Position(1), 10_000).unwrap(), LogReadOutcome::Unavailable);
    assert_eq!(store.take_dropped_consumers(), []);
    assert!(
        matches!(store.read_log(SHARD, Position(200), 1).unwrap(), LogReadOutcome::Entries(entries) if entries.len() == 1)
    );
    assert_eq!(store.read_log(SHARD, Position(201), 1).unwrap(), LogReadOutcome::End);

    drop((store, writer));
    disk.kill_process();
    let settings = StoreConfig { log_retention_bytes: 200 << 10, ..settings() };
    let (store, mut writer, _) = Store::open(Arc::new(disk.clone()), settings).unwrap();
    store.retain_log(LogConsumerId(2), SHARD, Position(198));
    write_rows(&mut writer, 200, 10);
    run_maintenance(&store, &mut writer);
    assert_eq!(store.take_dropped_consumers(), [LogConsumerId(2)]);
    assert!(store.retained_log_bytes() <= 200 << 10);
}

#[test]
fn log_reader_returns_each_committed_entry_once_and_reports_what_was_released() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let read_all = |reader: &mut LogReader| {
        let mut positions = Vec::new();
        loop {
            let entries = reader.read(10_000).unwrap();
            if entries.is_empty() {
                return positions;
            }
            positions.extend(
                entries.iter().map(|bytes| EntryView::parse(bytes).unwrap().header().position.0),
            );
        }
    };
    let mut reader = LogReader::open(&store, SHARD, Position(0));
    write_rows(&mut writer, 200, 10);
    run_maintenance(&store, &mut writer);
    assert_eq!(read_all(&mut reader), (1..=200).collect::<Vec<_>>());
    reader.record_stored(Position(195));
    run_maintenance(&store, &mut writer);

    let mut late = LogReader::open(&store, SHARD, Position(0));
    assert!(matches!(late.read(10_000), Err(LogReadError::Gap(Position(1)))));
    let start = store.log_start(SHARD);
    assert!((1..=195).contains(&start.0), "{start}");
    assert_eq!(late.skip_gap(), Position(1)..=start);
    assert_eq!(read_all(&mut late), (start.0 + 1..=200).collect::<Vec<_>>());

    drop((reader, late));
    assert_eq!(store.retained_log_bytes(), 0);
    drop((store, writer));
    disk.kill_process();
    let (store, ..) = open(&disk);
    assert_eq!(
        read_all(&mut LogReader::open(&store, SHARD, Position(195))),
        [196, 197, 198, 199, 200]
    );
}

#[test]
fn reading_the_log_takes_as_many_disk_reads_after_many_segments_as_after_none() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    store.retain_log(LogConsumerId(1), SHARD, Position(1));
    write_rows(&mut writer, 400, 10);
    run_maintenance(&store, &mut writer);
    let count_reads = |position| {
        let before = disk.read_count();
        let outcome = store.read_log(SHARD, Position(position), 1).unwrap();
        assert!(matches!(outcome, LogReadOutcome::Entries(_)));
        disk.read_count() - before
    };
    assert_eq!(count_reads(300), count_reads(1));
}

#[test]
fn nearly_full_disk_and_full_index_refuse_only_new_writes() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_rows(&mut writer, 60, 60);
    store
        .check_write(SHARD, [(ROW_SET, hash(ROW_SET, 1)), (ROW_SET, hash(ROW_SET, 1_000))])
        .unwrap();
    disk.set_capacity(store_bytes(&disk) + (200 << 10));
    // This step runs regularly, whether it succeeds or not, and refreshes the known capacity.
    let _ = store.prepare_spare_step();
    let full = store.check_write(SHARD, [(ROW_SET, hash(ROW_SET, 1))]).unwrap_err();
    assert!(matches!(full, StoreFullError::Disk { .. }), "{full}");
    assert_eq!(RequestError::from(full).reason, ErrorReason::NearlyFull);
    assert_eq!(store.check_disk(), Err(full), "this also applies to writes of other nodes");
    assert!(!store.is_disk_filled_by_other_files());
    write(&mut writer, SHARD, &[put(1, 77)]);
    assert_eq!(read(&store, SHARD, 1), found(77));
    assert!(
        store.compaction_budget(1_000) > 3_000,
        "compaction frees space faster than writes use it"
    );

    drop((store, writer));
    disk.kill_process();
    disk.set_capacity(1 << 40);
    let settings = StoreConfig { index_memory_bytes: 2_000, ..settings() };
    let (store, _, _) = Store::open(Arc::new(disk.clone()), settings).unwrap();
    let full = store
        .check_write(SHARD, [(ROW_SET, hash(ROW_SET, 1)), (ROW_SET, hash(ROW_SET, 1_000))])
        .unwrap_err();
    assert!(matches!(full, StoreFullError::IndexMemory { .. }), "{full}");
    assert_eq!(store.check_disk(), Ok(()));
    store.check_write(SHARD, [(ROW_SET, hash(ROW_SET, 1))]).unwrap();
}

#[test]
fn index_tells_which_rows_can_be_replaced_without_a_read() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    assert_eq!(store.check_presence(SHARD, ROW_SET, hash(ROW_SET, 1)), RowPresence::Absent);
    write(&mut writer, SHARD, &[put(1, 10), tombstone(2, 20)]);
    assert_eq!(
        store.check_presence(SHARD, ROW_SET, hash(ROW_SET, 1)),
        RowPresence::Full(EventTime::saturating(20)),
        "the newest event time of the view in the row's segment"
    );
    assert_eq!(store.check_presence(SHARD, ROW_SET, hash(ROW_SET, 2)), RowPresence::Unknown);
    assert_eq!(store.check_presence(SHARD, OTHER_ROW_SET, hash(ROW_SET, 1)), RowPresence::Absent);
    assert!(store.index_bytes() > 0 && store.largest_hlc() > Hlc::ZERO && store.tail_bytes() > 0);
}

#[test]
fn location_of_a_row_changes_with_the_row() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let location = |key| store.locate_rows(SHARD, &[(ROW_SET, hash(ROW_SET, key))]).unwrap()[0];
    let absent = location(1);
    write(&mut writer, SHARD, &[put(1, 10)]);
    let first = location(1);
    assert_ne!(first, absent);
    write(&mut writer, SHARD, &[put(2, 20)]);
    assert_eq!(location(1), first, "another row was written");
    write(&mut writer, SHARD, &[put(1, 10)]);
    assert_ne!(location(1), first, "the same values were written again");
}

#[test]
fn sweep_reads_only_the_hints_of_segments_with_expired_rows() {
    let disk = FaultDisk::new(1);
    // About 24 rows in each segment, with the event times 0 to 59.
    let (store, mut writer) = store_with_hint_files(&disk);
    let sweep = || store.sweep_step(u64::MAX).map(|step| (step.checked, step.removed)).unwrap();
    assert_eq!(sweep(), (0, 0));
    writer.raise_expiry_watermark(ROW_SET, EventTime::saturating(5)).unwrap();
    assert_eq!(
        read_all(&store, SHARD, ROW_SET, &[4, 5]),
        [MISSING, found(5)],
        "even before the sweep"
    );
    assert!(matches!(sweep(), (20..30, 5)));
    assert_eq!(sweep(), (0, 0));
    // A late row, in the segment that is being written.
    write(&mut writer, SHARD, &[put(100, 2)]);
    assert!(matches!(sweep(), (1..20, 1)));
    writer.raise_expiry_watermark(ROW_SET, EventTime::saturating(6)).unwrap();
    assert_eq!((sweep().1, store.row_count(SHARD)), (1, 54));
}

#[test]
fn rows_of_a_dropped_shard_are_left_to_the_sweep() {
    let disk = FaultDisk::new(1);
    let (store, mut writer) = store_with_hint_files(&disk);
    let live_bytes = store.used_and_live_bytes().1;
    writer.drop_shard(SHARD).unwrap();
    assert_eq!((store.index_bytes(), store.used_and_live_bytes().1), (0, live_bytes));
    assert_eq!((sweep_round(&store), store.used_and_live_bytes().1), (60, 0));
}

#[test]
fn spare_segments_are_filled_with_zeros_only_while_syncs_are_small() {
    let folder = tempfile::tempdir().unwrap();
    let disk = Arc::new(store::disk::RealDisk::open(folder.path()).unwrap());
    let settings = StoreConfig { segment_bytes: 1 << 20, ..settings() };
    let (store, mut writer, _) = Store::open(disk, settings).unwrap();
    let zeros_of_next_step = || {
        let before = store.counters().io.written;
        store.prepare_spare_step().unwrap();
        store.counters().io.written - before
    };
    for key in 0..8 {
        write(&mut writer, SHARD, &[TestRow { padding: 200_000, ..put(key, 1) }]);
    }
    assert_eq!([zeros_of_next_step(), zeros_of_next_step()], [0, 0]);
    for key in 0..40 {
        write(&mut writer, SHARD, &[put(key, 2)]);
    }
    assert_eq!([zeros_of_next_step(), zeros_of_next_step()], [1 << 20, 0]);
}

#[test]
fn spare_segments_are_created_before_the_writer_needs_them() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    assert!(store.prepare_spare_step().unwrap());
    assert!(!store.prepare_spare_step().unwrap(), "one spare is enough with these settings");
    disk.set_capacity(store_bytes(&disk) + (64 << 10));
    write(&mut writer, SHARD, &[put(1, 1)]);
    assert_eq!(read(&store, SHARD, 1), found(1), "the first segment needed no new disk space");
}

#[test]
fn disk_counts_as_filled_by_other_files_until_there_is_much_more_space() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_rows(&mut writer, 60, 60);
    disk.create("other", 40 << 20).unwrap();
    let is_filled_with = |free_bytes: u64| {
        disk.set_capacity(1 << 40);
        let used_bytes = (1 << 40) - disk.capacity().unwrap().free_bytes;
        disk.set_capacity(used_bytes + free_bytes);
        store.refresh_disk_space();
        (store.check_disk().is_err(), store.is_disk_filled_by_other_files())
    };
    // The reserve is about 2 MiB.
    assert_eq!(is_filled_with(3 << 20), (false, false));
    assert_eq!(is_filled_with(1 << 20), (true, true));
    assert_eq!(is_filled_with(3 << 20), (false, true));
    assert_eq!(is_filled_with(8 << 20), (false, false));
}
