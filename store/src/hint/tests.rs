//! Tests that hint files return the content that was written, and that corrupt ones are detected.

use super::*;
use crate::{
    disk::{Disk, FaultDisk},
    index_entry::SegmentSlot,
    segment::{SegmentId, SegmentLogConfig, SegmentLogWriter},
    views::{ViewNumber, ViewTable},
};
use parking_lot::RwLock;
use proptest::prelude::*;
use proto::{id::ViewId, time::EventTime};
use std::sync::Arc;

fn row(shard: u16, hash: u64, position: u64, view: u16) -> HintRow {
    HintRow {
        shard: ShardId(shard),
        hash,
        location: RecordLocation((3 << 60) | ((position % 1000) << 16) | 4),
        view_and_event_time: ViewAndEventTime::new(EventTime::saturating(hash), ViewNumber(view)),
        position: Position(position % (1 << 48)),
        key_check: hash as u16,
    }
}

fn entry(shard: u16, position: u64) -> HintEntry {
    HintEntry {
        shard: ShardId(shard),
        position: Position(position),
        offset: 128,
        length: 96,
        epoch: Epoch(3),
        incarnation: Incarnation(1),
        origin: RegionId(2),
        residency: ResidencyId(1),
        part: RequestPartNumber(4),
        kind: 1,
        has_start_extras: position.is_multiple_of(2),
        sequence: Sequence(position * 2),
        hlc: Hlc(position << 16),
        request: RequestId::from_parts(position, 7),
    }
}

fn write_and_open(content: &HintContent, views: &[ViewId]) -> (FaultDisk, Option<HintFile>) {
    let disk = FaultDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let opened =
        SegmentLogWriter::open(shared, SegmentLogConfig::new("s"), &|_| true, &mut |_| {}).unwrap();
    let summary = SegmentSummary {
        segment: 5,
        end: 4096,
        first_group: 2,
        last_group: 9,
        created_after_group: 1,
        largest_hlc: Hlc(77),
        row_bytes: 640,
    };
    encode(&summary, content, views).write(opened.writer.directory(), SegmentId(5)).unwrap();
    let found = HintFile::open(&disk, "s/0000000000000005.hint").unwrap();
    if let Some(found) = &found {
        assert_eq!(found.summary, summary);
    }
    (disk, found)
}

fn check_round_trip(mut content: HintContent) {
    content.sort_and_deduplicate();
    let views: Vec<_> = (0..8).map(|n| ViewId(n * 10)).collect();
    let (_disk, file) = write_and_open(&content, &views);
    let file = file.unwrap();
    let numbers = RwLock::new(ViewTable::default());
    views.iter().for_each(|view| {
        numbers.write().assign_number(*view);
    });
    let (mut rows, mut entries) = (Vec::new(), Vec::new());
    for section in &file.sections {
        rows.extend(file.rows(section, SegmentSlot(0), &numbers).unwrap());
        assert_eq!(file.section(section.shard), Some(section));
        entries.extend(file.entries(section).unwrap());
    }
    assert_eq!(rows, content.rows);
    assert_eq!(entries, content.entries);
    assert_eq!(file.truncations, content.truncations);
    assert!(file.is_valid().unwrap());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn hint_file_survives_a_round_trip(
        rows in prop::collection::vec((0..4_u16, any::<u64>(), any::<u64>(), 0..8_u16), 0..60),
        entries in prop::collection::btree_set((0..4_u16, 1..1_000_000_u64), 0..60),
        truncations in prop::collection::vec((0..4_u16, any::<u64>(), any::<u64>()), 0..5),
    ) {
        check_round_trip(HintContent {
            rows: rows.into_iter().map(|(shard, hash, position, view)| row(shard, hash, position, view)).collect(),
            entries: entries.into_iter().map(|(shard, position)| entry(shard, position)).collect(),
            truncations: truncations.into_iter().map(|(shard, after, at)| HintTruncation { shard: ShardId(shard), after: Position(after), offset: at }).collect(),
        });
    }
}

#[test]
fn deduplication_keeps_the_newest_row_of_each_key() {
    let other_key = HintRow { key_check: 9, ..row(1, 7, 3, 0) };
    let mut content = HintContent {
        rows: vec![row(1, 7, 2, 0), row(1, 7, 5, 0), other_key, row(1, 7, 4, 1)],
        ..HintContent::default()
    };
    content.sort_and_deduplicate();
    let mut positions: Vec<_> = content.rows.iter().map(|row| row.position.0).collect();
    positions.sort_unstable();
    assert_eq!(positions, [3, 4, 5]);
}

#[test]
fn any_flipped_bit_in_a_hint_file_is_detected() {
    let mut content = HintContent {
        rows: vec![row(1, 7, 2, 0)],
        entries: vec![entry(1, 2)],
        ..HintContent::default()
    };
    content.sort_and_deduplicate();
    let (disk, file) = write_and_open(&content, &[ViewId(3)]);
    drop(file);
    let path = "s/0000000000000005.hint";
    let size = disk.files().iter().find(|(name, _)| name == path).unwrap().1;
    for byte in 0..size {
        disk.flip_bit(path, byte, (byte % 8) as u32);
        let is_valid =
            HintFile::open(&disk, path).unwrap().is_some_and(|file| file.is_valid().unwrap());
        assert!(!is_valid, "byte {byte}");
        disk.flip_bit(path, byte, (byte % 8) as u32);
    }
}

#[test]
fn invalid_hint_file_with_correct_checksums_never_panics() {
    let mut content = HintContent {
        rows: vec![row(1, 7, 2, 0), row(2, 9, 3, 1)],
        entries: vec![entry(1, 2), entry(2, 3)],
        truncations: vec![HintTruncation { shard: ShardId(1), after: Position(1), offset: 7 }],
    };
    content.sort_and_deduplicate();
    let (disk, file) = write_and_open(&content, &[ViewId(3), ViewId(4)]);
    let file = file.unwrap();
    let listed = codec::HEADER_BYTES
        + file.sections.len() * codec::SECTION_BYTES
        + 2 * size_of::<u32>()
        + codec::TRUNCATION_BYTES;
    let disk_file = disk.open("s/0000000000000005.hint").unwrap();
    let mut bytes = vec![0; disk_file.size_bytes().unwrap() as usize];
    disk_file.read_at(0, &mut bytes).unwrap();
    proptest!(ProptestConfig::with_cases(2_000), |(changes: [(prop::sample::Index, u8); 2])| {
        let mut damaged = bytes.clone();
        for (at, byte) in changes {
            *at.get_mut(&mut damaged) = byte;
        }
        codec::seal_head(&mut damaged, listed);
        let disk = FaultDisk::new(1);
        disk.create("damaged", 0).unwrap().write_at(0, &damaged).unwrap();
        if let Some(file) = HintFile::open(&disk, "damaged").unwrap() {
            for section in &file.sections {
                drop(file.rows(section, SegmentSlot(0), &RwLock::default()));
                drop(file.entries(section));
            }
            drop(file.is_valid());
        }
    });
}
