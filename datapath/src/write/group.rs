//! Step 3 of a write: groups the rows into parts, each of which becomes one log entry of one shard.
//! Pure.
//!
//! The grouping depends only on the request and the registry. So a retried request has the same
//! parts, and each part is deduplicated.

use super::{rows::RoutedRow, writer::WritePart};
use hashbrown::HashTable;
use proto::{
    id::{ResidencyId, ShardId},
    limits::{ENTRY_BYTES, ROWS_PER_ENTRY},
    request::RequestPartNumber,
};

/// Space in an entry for its header and for the rejections that the primary records with it.
const ENTRY_OVERHEAD_BYTES: usize = 16 << 10;

/// Groups rows into parts by shard and residency. Each part keeps the request's order.
///
/// A part never has two rows with the same key and view: each row gets its own HLC timestamp, and
/// the second row must be merged with the stored result of the first, which exists only after the
/// first part is appended. Adjacent events of a key count as one row.
pub fn group(rows: Vec<RoutedRow>) -> Vec<WritePart> {
    // Rows are large, so each is moved once: first its part is determined, in the order of the rows.
    let mut drafts: Vec<PartDraft> = Vec::new();
    // The newest part of each shard and residency, and the newest part with each key. Keys are
    // compared by their hashes.
    let mut open_parts = HashTable::<(u64, usize)>::new();
    let mut parts_by_hash = HashTable::<(u64, usize)>::with_capacity(rows.len());
    let mut part_of_row = Vec::with_capacity(rows.len());
    for (index, row) in rows.iter().enumerate() {
        let continues_events = index > 0 && rows[index - 1].row.is_event_of_same_key(&row.row);
        let shard_and_residency = u64::from(row.shard.0) << 16 | u64::from(row.residency.0);
        // The factor is odd, so different numbers stay different.
        let open = find_or_insert(
            &mut open_parts,
            shard_and_residency.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        );
        let hash = row.row.hash.with_row_set(row.row.row_set) ^ shard_and_residency;
        let with_same_key = find_or_insert(&mut parts_by_hash, hash);
        if *open == *with_same_key && !continues_events
            || !drafts.get(*open).is_some_and(|part| part.has_space_for(row))
        {
            *open = drafts.len();
            drafts.push(PartDraft {
                shard: row.shard,
                residency: row.residency,
                row_count: 0,
                entry_bytes: ENTRY_OVERHEAD_BYTES,
            });
        }
        drafts[*open].row_count += 1;
        drafts[*open].entry_bytes += row.entry_bytes;
        *with_same_key = *open;
        part_of_row.push(*open);
    }
    let new_part = |draft: &PartDraft| WritePart {
        shard: draft.shard,
        residency: draft.residency,
        number: RequestPartNumber(0),
        rows: Vec::with_capacity(draft.row_count),
    };
    let mut parts: Vec<WritePart> = drafts.iter().map(new_part).collect();
    for (row, part) in rows.into_iter().zip(part_of_row) {
        parts[part].rows.push(row.row);
    }
    parts.sort_by_key(|part| (part.shard, part.residency));
    // Parts are numbered within their shard, because each shard deduplicates its own requests.
    for parts_of_shard in parts.chunk_by_mut(|part, next| part.shard == next.shard) {
        for (part, number) in parts_of_shard.iter_mut().zip(0..) {
            part.number = RequestPartNumber(number);
        }
    }
    parts
}

/// The size of a part whose rows are still being counted.
struct PartDraft {
    shard: ShardId,
    residency: ResidencyId,
    row_count: usize,
    entry_bytes: usize,
}

impl PartDraft {
    fn has_space_for(&self, row: &RoutedRow) -> bool {
        self.row_count < ROWS_PER_ENTRY && self.entry_bytes + row.entry_bytes <= ENTRY_BYTES
    }
}

/// Finds the index of the part that a table has for a hash. It is `usize::MAX` for a new hash.
fn find_or_insert(table: &mut HashTable<(u64, usize)>, hash: u64) -> &mut usize {
    let entry = table.entry(hash, |(other, _)| *other == hash, |(hash, _)| *hash);
    &mut entry.or_insert((hash, usize::MAX)).into_mut().1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::writer::{RowChange, WriteRow};
    use proptest::{collection::vec, prelude::*};
    use proto::{
        id::{RowSetId, SchemaVersion},
        key::{EntityKey, KeyHash},
    };

    fn routed_row(row: u32, shard: u16, residency: u16, entry_bytes: usize) -> RoutedRow {
        let row = WriteRow {
            write: 0,
            row,
            row_set: RowSetId(1),
            schema: SchemaVersion(1),
            key: EntityKey::new(),
            hash: KeyHash(u64::from(row)),
            event_time: None,
            content: RowChange::Delete.into(),
        };
        RoutedRow { shard: ShardId(shard), residency: ResidencyId(residency), entry_bytes, row }
    }

    fn row_numbers(part: &WritePart) -> Vec<u32> {
        part.rows.iter().map(|row| row.row).collect()
    }

    #[test]
    fn rows_of_one_shard_and_residency_share_a_part_until_it_is_full() {
        let half = ENTRY_BYTES / 2;
        let rows = vec![
            routed_row(0, 2, 0, half),
            routed_row(1, 1, 0, 10),
            routed_row(2, 2, 0, half),
            routed_row(3, 2, 1, 10),
            routed_row(4, 2, 0, 10),
        ];
        let parts: Vec<_> = group(rows)
            .iter()
            .map(|part| (part.shard.0, part.residency.0, part.number.0, row_numbers(part)))
            .collect();
        assert_eq!(
            parts,
            [(1, 0, 0, vec![1]), (2, 0, 0, vec![0]), (2, 0, 1, vec![2, 4]), (2, 1, 2, vec![3])]
        );
    }

    #[test]
    fn part_has_at_most_the_maximum_number_of_rows() {
        let rows = (0..10_000).map(|row| routed_row(row, 1, 0, 1)).collect();
        let counts: Vec<usize> = group(rows).iter().map(|part| part.rows.len()).collect();
        assert_eq!(counts, [ROWS_PER_ENTRY, 10_000 - ROWS_PER_ENTRY]);
    }

    #[test]
    fn second_row_with_the_same_key_starts_a_new_part() {
        let mut rows: Vec<RoutedRow> = (0..4).map(|row| routed_row(row, 1, 0, 1)).collect();
        rows[2].row.hash = rows[0].row.hash;
        let parts: Vec<_> = group(rows).iter().map(row_numbers).collect();
        assert_eq!(parts, [vec![0, 1], vec![2, 3]]);
    }

    proptest! {
        #[test]
        fn every_row_is_in_one_part_of_its_shard_and_no_part_is_too_large(
            rows in vec((0..3_u16, 0..2_u16, 1..=ENTRY_BYTES), 0..60),
        ) {
            let placed = rows.iter().zip(0..).map(|((shard, residency, bytes), row)| routed_row(row, *shard, *residency, *bytes));
            let parts = group(placed.collect());
            let mut row_numbers_of_parts: Vec<u32> = parts.iter().flat_map(row_numbers).collect();
            row_numbers_of_parts.sort_unstable();
            prop_assert_eq!(row_numbers_of_parts, (0..rows.len() as u32).collect::<Vec<_>>());
            let mut part_ids: Vec<_> = parts.iter().map(|part| (part.shard, part.number)).collect();
            part_ids.dedup();
            prop_assert_eq!(part_ids.len(), parts.len(), "part numbers are unique within a shard");
            for part in &parts {
                prop_assert!(row_numbers(part).is_sorted(), "rows keep the request's order");
                let rows_of_part = part.rows.iter().map(|row| &rows[row.row as usize]);
                prop_assert!(rows_of_part.clone().all(|row| (row.0, row.1) == (part.shard.0, part.residency.0)));
                let bytes: usize = rows_of_part.map(|row| row.2).sum();
                prop_assert!(bytes <= ENTRY_BYTES - ENTRY_OVERHEAD_BYTES || part.rows.len() == 1);
            }
        }
    }
}
