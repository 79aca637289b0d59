//! Computes a fingerprint of a piece of a write. A repeated request has the same fingerprint; other
//! rows under the same request id have a different one. The fingerprint is stored with the piece,
//! so its definition must never change. Pure.

use gateway::write::writer::{RowChange, WritePart, WriteRow};
use std::ops::Range;
use xxhash_rust::xxh3::Xxh3;

// The fingerprint contains one of these markers in place of the number of cells.
const DELETED: u32 = u32::MAX;
const RESTORED: u32 = u32::MAX - 1;
const ERASED: u32 = u32::MAX - 2;

/// Returns the digest of `rows` of a part. Event times are excluded: clients may set them to the
/// time of each attempt.
pub(super) fn fingerprint(part: &WritePart, rows: Range<usize>) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(&(part.rows.len() as u64).to_le_bytes());
    for row in &part.rows[rows] {
        hash_row(row, &mut hasher);
    }
    hasher.digest()
}

fn hash_row(row: &WriteRow, hasher: &mut Xxh3) {
    let mut head = [0; 20];
    head[..4].copy_from_slice(&row.write.to_le_bytes());
    head[4..8].copy_from_slice(&row.row.to_le_bytes());
    head[8..12].copy_from_slice(&row.view.0.to_le_bytes());
    head[12..].copy_from_slice(&row.hash.0.to_le_bytes());
    hasher.update(&head);
    let cells = match &row.change {
        RowChange::Delete => return hasher.update(&DELETED.to_le_bytes()),
        RowChange::Erase => return hasher.update(&ERASED.to_le_bytes()),
        RowChange::Set(cells) => cells,
        RowChange::Restore(record) => {
            hasher.update(&RESTORED.to_le_bytes());
            return hasher.update(record);
        }
    };
    hasher.update(&u32::from(cells.count()).to_le_bytes());
    hasher.update(cells.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proto::{
        cell_list::CellList,
        id::{FeatureId, ResidencyId, SchemaVersion, ShardId, ViewId},
        key::{EntityKey, KeyHash},
        request::RequestPartNumber,
        row::CellValue,
        time::EventTime,
    };

    fn row(key: u64, change: RowChange) -> WriteRow {
        WriteRow {
            write: 0,
            row: key as u32,
            view: ViewId(3),
            schema: SchemaVersion(1),
            key: EntityKey::new(),
            hash: KeyHash(key),
            event_time: None,
            change,
        }
    }

    fn value(number: i64) -> RowChange {
        let content = CellValue::Value(Bytes::copy_from_slice(&number.to_le_bytes()));
        RowChange::Set([(FeatureId(0), content)].into_iter().collect())
    }

    fn part(rows: Vec<WriteRow>) -> WritePart {
        WritePart {
            shard: ShardId(0),
            residency: ResidencyId(0),
            number: RequestPartNumber(0),
            rows,
        }
    }

    #[test]
    fn repeat_has_the_same_fingerprint_whatever_its_event_time() {
        let first = part(vec![row(1, value(5)), row(2, RowChange::Delete)]);
        let fingerprint_of = |rows| fingerprint(&part(rows), 0..2);
        let mut later = first.clone();
        later.rows[0].event_time = Some(EventTime::saturating(77));
        assert_eq!(fingerprint(&later, 0..2), fingerprint(&first, 0..2));
        let others = [
            vec![row(1, value(6)), row(2, RowChange::Delete)],
            vec![
                row(
                    1,
                    RowChange::Set([(FeatureId(0), CellValue::Null)].into_iter().collect()),
                ),
                row(2, RowChange::Delete),
            ],
            vec![row(3, value(5)), row(2, RowChange::Delete)],
            vec![row(2, RowChange::Delete), row(1, value(5))],
            vec![
                row(1, value(5)),
                row(2, RowChange::Set(CellList::default())),
            ],
            vec![row(1, value(5)), row(2, RowChange::Erase)],
            vec![
                row(1, value(5)),
                row(2, RowChange::Delete),
                row(3, RowChange::Delete),
            ],
        ];
        for rows in others {
            assert_ne!(
                fingerprint_of(rows.clone()),
                fingerprint(&first, 0..2),
                "{rows:?}"
            );
        }
    }

    #[test]
    fn stored_fingerprint_does_not_change() {
        let digest = fingerprint(
            &part(vec![row(1, value(5)), row(2, RowChange::Delete)]),
            0..2,
        );
        assert_eq!(digest, 0x5aa0_7341_40b0_dbc5);
    }
}
