//! Tests that hint files return the content that was written, and that corrupt ones are detected.

use super::*;
use crate::{
    disk::{Disk, FaultDisk},
    index_entry::{RecordFlags, SegmentSlot, stored_length},
    segment::{SegmentId, SegmentLogConfig, SegmentLogWriter},
};
use proptest::prelude::*;
use proto::{
    id::{Epoch, Incarnation, RegionId, ResidencyId, RowSetId, Sequence},
    request::{RequestId, RequestPartNumber},
};
use std::sync::Arc;

const SLOT: SegmentSlot = SegmentSlot(3);

fn row(shard: u16, hash: u64, position: u64, row_set: u32) -> HintRow {
    let length = stored_length(hash as usize % 5_000 + 1);
    HintRow {
        shard: ShardId(shard),
        row_set: RowSetId(row_set),
        hash,
        location: RecordLocation::new(
            SLOT,
            position % 1_000 * 4,
            length,
            RecordFlags(hash as u8 % 4),
        ),
        event_time: EventTime::saturating(hash),
        position: Position(position % (1 << 48)),
        key_check: hash as u16,
    }
}

fn entry(shard: u16, position: u64) -> HintEntry {
    let header = EntryHeader {
        shard: ShardId(shard),
        position: Position(position),
        epoch: Epoch(3),
        previous_epoch: Epoch(2),
        incarnation: Incarnation(1),
        origin: RegionId(2),
        residency: ResidencyId(1),
        part: RequestPartNumber(4),
        kind: EntryKind::Rows,
        sequence: Sequence(position * 2),
        hlc: Hlc(position),
        request: RequestId::from_parts(position, 7),
        transport_position: 9,
    };
    HintEntry { header, extras: vec![7; position as usize % 70].into(), offset: 128, length: 96 }
}

fn content(entries: Vec<HintEntry>, rows: &[HintRow]) -> HintContent {
    let mut content = HintContent::default();
    entries.into_iter().for_each(|entry| content.add_entry(entry, &[]));
    content.add_rows(rows);
    content
}

fn is_valid(file: &HintFile) -> bool {
    let has_rows = |section: &HintShardSection| file.rows(section.shard, SLOT).is_ok();
    file.has_valid_entries().unwrap() && file.sections.iter().all(has_rows)
}

fn write_and_open(content: &HintContent) -> (FaultDisk, HintFile) {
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
        largest_hlc: Hlc(u64::MAX),
        row_bytes: 0,
    };
    let mut encoder = HintEncoder::default();
    content.shards.iter().for_each(|(shard, hint)| encoder.add_shard(*shard, hint));
    let encoded = encoder.finish(&summary, &content.truncations);
    encoded.write(opened.writer.directory(), SegmentId(5)).unwrap();
    let found = HintFile::open(&disk, "s/0000000000000005.hint").unwrap().unwrap();
    let rows = content.shards.values().flat_map(|hint| &hint.rows);
    let row_bytes = rows.map(|row| row.location.length() as u64).sum();
    assert_eq!(found.summary, SegmentSummary { row_bytes, ..summary });
    (disk, found)
}

#[test]
fn replay_of_a_hint_file_restores_the_complete_watermark() {
    let mut watermarks = entry(1, 5);
    watermarks.header.kind = EntryKind::Watermarks;
    watermarks.header.transport_position = 900;
    let (_disk, file) = write_and_open(&content(vec![entry(1, 4), watermarks], &[]));
    let mut state = crate::state::ShardState::default();
    for entry in file.entries(ShardId(1)).unwrap() {
        state.apply_commit(&entry.header, entry.start_extras());
    }
    assert_eq!((state.tombstone_watermark, state.complete_through()), (Hlc(5), Hlc(900)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn hint_file_survives_a_round_trip(
        rows in prop::collection::vec((0..4_u16, any::<u64>(), any::<u64>(), 0..8_u32), 0..60),
        entries in prop::collection::btree_set((0..4_u16, 1..1_000_000_u64), 0..60),
        truncations in prop::collection::vec((0..4_u16, any::<u64>(), any::<u64>()), 0..5),
    ) {
        let rows: Vec<_> = rows.into_iter().map(|(shard, hash, position, row_set)| row(shard, hash, position, row_set)).collect();
        let mut content = content(entries.into_iter().map(|(shard, position)| entry(shard, position)).collect(), &rows);
        content.truncations = truncations.into_iter().map(|(shard, after, offset)| HintTruncation { shard: ShardId(shard), after: Position(after), offset }).collect();
        let (_disk, file) = write_and_open(&content);
        for shard in (0..5).map(ShardId) {
            prop_assert_eq!(&file.rows(shard, SLOT).unwrap(), content.rows(shard));
            prop_assert_eq!(&file.entries(shard).unwrap(), content.entries(shard));
        }
        prop_assert_eq!(&file.truncations, &content.truncations);
        prop_assert!(is_valid(&file));
    }
}

#[test]
fn small_row_that_follows_another_takes_12_bytes() {
    let at = |offset| HintRow {
        location: RecordLocation::new(SLOT, offset, 44, RecordFlags(2)),
        ..row(1, 7, 2, 0)
    };
    let bytes =
        |rows: &[HintRow]| write_and_open(&content(Vec::new(), rows)).1.sections[0].rows.length;
    assert_eq!(bytes(&[at(64), at(108)]) - bytes(&[at(64)]), 12);
}

#[test]
fn any_flipped_bit_in_a_hint_file_is_detected() {
    let (disk, file) = write_and_open(&content(vec![entry(1, 2)], &[row(1, 7, 2, 0)]));
    drop(file);
    let path = "s/0000000000000005.hint";
    let size = disk.files().iter().find(|(name, _)| name == path).unwrap().1;
    for byte in 0..size {
        disk.flip_bit(path, byte, (byte % 8) as u32);
        let is_valid = HintFile::open(&disk, path).unwrap().is_some_and(|file| is_valid(&file));
        assert!(!is_valid, "byte {byte}");
        disk.flip_bit(path, byte, (byte % 8) as u32);
    }
}

#[test]
fn invalid_hint_file_with_correct_checksums_never_panics() {
    let mut content = content(vec![entry(1, 2), entry(2, 3)], &[row(1, 7, 2, 0), row(2, 9, 3, 1)]);
    content.truncations.push(HintTruncation { shard: ShardId(1), after: Position(1), offset: 7 });
    let (disk, file) = write_and_open(&content);
    let listed =
        codec::HEADER_BYTES + file.sections.len() * codec::SECTION_BYTES + codec::TRUNCATION_BYTES;
    let disk_file = disk.open("s/0000000000000005.hint").unwrap();
    let mut bytes = vec![0; disk_file.size_bytes().unwrap() as usize];
    disk_file.read_at(0, &mut bytes).unwrap();
    proptest!(ProptestConfig::with_cases(2_000), |(changes: [(prop::sample::Index, u8); 2])| {
        let mut damaged = bytes.clone();
        for (at, byte) in changes {
            *at.get_mut(&mut damaged) = byte;
        }
        codec::seal_head(&mut damaged[..listed]);
        let disk = FaultDisk::new(1);
        disk.create("damaged", 0).unwrap().write_at(0, &damaged).unwrap();
        if let Some(file) = HintFile::open(&disk, "damaged").unwrap() {
            for section in &file.sections {
                drop(file.rows(section.shard, SLOT));
                drop(file.entries(section.shard));
            }
            drop(file.has_valid_entries());
        }
    });
}

proptest! {
    #[test]
    fn invalid_rows_and_entries_never_panic(bytes: Vec<u8>) {
        drop(rows::decode(&bytes, ShardId(0), SLOT));
        drop(codec::decode_entries(&bytes));
    }
}
