//! Runs readers, the writer, its sync thread and background steps at the same time.

#![expect(clippy::disallowed_methods, reason = "the test is about threads")]

use crate::common::*;
use proto::id::Position;
use std::{
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};
use store::{ReadRequest, StagingBuffer, Store, disk::FaultDisk};

const KEYS: u64 = 40;

/// Reads two row sets of some keys in one batch. Both rows of a key were written by one entry.
fn read_pairs(store: &Store, staging: &mut StagingBuffer) -> Position {
    let keys: Vec<_> = (0..KEYS).map(key).collect();
    let row_sets = [ROW_SET, OTHER_ROW_SET];
    let request = |n: u64, row_set_index: u16| ReadRequest {
        shard: SHARD,
        row_set_index,
        hash: hash(row_sets[usize::from(row_set_index)], n),
        key: keys[n as usize].as_bytes(),
    };
    let requests: Vec<_> = (0..KEYS).flat_map(|n| [request(n, 0), request(n, 1)]).collect();
    store.read_batch(&requests, &row_sets, staging);
    let applied = staging.applied_positions()[0].1;
    for (at, pair) in staging.rows().chunks(2).enumerate() {
        assert_eq!(pair[0].state, pair[1].state, "key {at}");
        assert_eq!(pair[0].position, pair[1].position, "key {at} is torn");
        assert!(pair[0].position <= applied);
    }
    applied
}

#[test]
fn readers_see_complete_entries_and_increasing_positions() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(0, 0), TestRow { row_set: OTHER_ROW_SET, ..put(0, 0) }]);
    let stop = AtomicBool::new(false);
    let (batches, unsynced_batches) = mpsc::channel::<store::StoreWriteBatch>();
    let (synced_sender, synced) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            for mut batch in unsynced_batches {
                batch.write().unwrap();
                synced_sender.send(batch.sync().unwrap()).unwrap();
            }
        });
        for _ in 0..2 {
            scope.spawn(|| {
                let mut staging = StagingBuffer::new();
                let mut last = Position(0);
                while !stop.load(Ordering::Relaxed) {
                    let applied = read_pairs(&store, &mut staging);
                    assert!(applied >= last);
                    last = applied;
                }
            });
        }
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                while store.hint_step().unwrap() {}
                store.compact_step(20_000).unwrap();
                store.sweep_step(100).unwrap();
            }
        });
        let compacted = || disk.files().iter().any(|(name, _)| name.ends_with(".base"));
        // Write until compaction has certainly run at the same time as the readers.
        for n in (1..30_000).take_while(|n| *n < 1_500 || !compacted()) {
            let row = TestRow { padding: 400, ..put(n % KEYS, n as i64) };
            let position =
                append(&mut writer, SHARD, &[row, TestRow { row_set: OTHER_ROW_SET, ..row }]);
            batches.send(writer.take_batch()).unwrap();
            // The next entry is appended while this one is being synced.
            if n % 2 == 0 {
                append(&mut writer, SHARD, &[put(KEYS + n, 1)]);
            }
            writer.note_synced(synced.recv().unwrap());
            writer.commit(SHARD, position).unwrap();
        }
        stop.store(true, Ordering::Relaxed);
        drop(batches);
    });
    assert!(store.applied_position(SHARD) >= Position(2_000));
    assert_eq!(store.repair_counts().found, 0);
}
