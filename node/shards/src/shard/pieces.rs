//! The pieces of one part of a write: their fingerprints, and the response to the part. Pure.
//!
//! The gateway groups rows into parts without knowing the stored rows, so the merged rows of a part
//! may need more than one entry. The primary then writes the part as several entries, its pieces,
//! in order. Each piece has its own request id ([`proto::request::RequestId::for_piece`]). All
//! pieces are appended in one step, so after a failover the new primary has either all of them or
//! the first few. Each outcome states how many rows the piece covers, so a repeated request can
//! continue after the last piece.
//!
//! A repeated request has the same fingerprint; other rows under the same request id have a
//! different one. The fingerprint is stored with the piece, so its definition must never change.

use datapath::write::writer::{RowChange, WriteContent, WritePart, WriteRow};
use proto::cell_list::CellList;
use registry::{Catalog, catalog::EventLookup};
use replication::{deduplication::WriteReceipt, write::WriteOutcome};
use std::ops::Range;
use xxhash_rust::xxh3::Xxh3;

/// The pieces of one part and their responses; see the module.
#[derive(Debug, Default)]
pub struct PartPieces {
    /// The number of pieces without a response.
    pending: usize,
    /// The combined outcome of the pieces that have a response.
    outcome: Option<WriteOutcome>,
    are_all_submitted: bool,
}

impl PartPieces {
    /// Records that one more piece was submitted.
    pub fn add_piece(&mut self) {
        self.pending += 1;
    }

    /// Records that no more pieces follow.
    pub fn finish_submission(&mut self) {
        self.are_all_submitted = true;
    }

    /// Whether the next piece may be submitted. After a refused piece none may follow, because a
    /// repeated request expects the first few pieces without a gap.
    pub fn can_submit_next(&self) -> bool {
        matches!(self.outcome, None | Some(WriteOutcome::Written { .. }))
    }

    /// Records the response to a piece. Responses arrive in any order.
    pub fn add_response(&mut self, response: WriteOutcome) {
        self.pending -= 1;
        self.outcome = Some(match self.outcome.take() {
            Some(earlier) => combine(earlier, response),
            None => response,
        });
    }

    /// Returns the response to the part once all pieces have responses.
    pub fn take_response(&mut self) -> Option<WriteOutcome> {
        let is_complete = self.pending == 0 && self.are_all_submitted;
        is_complete.then(|| self.outcome.take().unwrap_or(WriteOutcome::Unknown))
    }
}

fn combine(earlier: WriteOutcome, later: WriteOutcome) -> WriteOutcome {
    use WriteOutcome::{Refused, Unknown, Written};
    match (earlier, later) {
        (Written { mut receipt, .. }, Written { receipt: other, copies }) => {
            add_receipt(&mut receipt, other);
            Written { receipt, copies }
        }
        (first @ Refused { .. }, Refused { .. }) => first,
        // If the caller repeats the request, it continues after the written pieces.
        (Written { .. }, Refused { .. }) | (Refused { .. }, Written { .. }) => Unknown,
        (Unknown, _) | (_, Unknown) => Unknown,
    }
}

/// Adds up the rows of two receipts. The result has the later position, because a token for the
/// later entry covers the earlier one.
fn add_receipt(total: &mut WriteReceipt, other: WriteReceipt) {
    let mut outcome = std::mem::take(&mut total.outcome);
    outcome.add(other.outcome.clone());
    outcome.sort_rejected();
    let last = if other.position > total.position { other } else { total.clone() };
    *total = WriteReceipt { outcome, ..last };
}

// The fingerprint contains one of these markers in place of the number of cells.
const DELETED: u32 = u32::MAX;
const RESTORED: u32 = u32::MAX - 1;
const ERASED: u32 = u32::MAX - 2;

/// Returns the digest of `rows` of a part. Event times are excluded: clients may set them to the
/// time of each attempt. So are lookup fields, which each attempt reads again.
pub(super) fn fingerprint(part: &WritePart, rows: Range<usize>, catalog: &Catalog) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(&(part.rows.len() as u64).to_le_bytes());
    for row in &part.rows[rows] {
        hash_row(row, catalog, &mut hasher);
    }
    hasher.digest()
}

fn hash_row(row: &WriteRow, catalog: &Catalog, hasher: &mut Xxh3) {
    let mut head = [0; 20];
    head[..4].copy_from_slice(&row.write.to_le_bytes());
    head[4..8].copy_from_slice(&row.row.to_le_bytes());
    head[8..12].copy_from_slice(&row.row_set.0.to_le_bytes());
    head[12..].copy_from_slice(&row.hash.0.to_le_bytes());
    hasher.update(&head);
    let cells = match &row.content {
        WriteContent::Event(event) => match catalog.lookups_of_stream(row.row_set) {
            [] => &event.fields,
            lookups => return hash_sent_fields(&event.fields, lookups, hasher),
        },
        WriteContent::Row(write) => match &write.change {
            RowChange::Delete => return hasher.update(&DELETED.to_le_bytes()),
            RowChange::Erase => return hasher.update(&ERASED.to_le_bytes()),
            RowChange::Set(cells) | RowChange::Replace(cells) => cells,
            RowChange::Restore(record) => {
                hasher.update(&RESTORED.to_le_bytes());
                return hasher.update(record);
            }
        },
    };
    hasher.update(&u32::from(cells.count()).to_le_bytes());
    hasher.update(cells.as_bytes());
}

fn hash_sent_fields(fields: &CellList, lookups: &[EventLookup], hasher: &mut Xxh3) {
    for (field, value) in fields.iter() {
        if lookups.iter().flat_map(|lookup| &lookup.fields).all(|(other, _)| *other != field) {
            let length = value.map_or(u32::MAX, |value| value.len() as u32);
            hasher.update(&(u64::from(field.0) << 32 | u64::from(length)).to_le_bytes());
            hasher.update(value.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proto::{
        cell_list::CellList,
        hlc::Hlc,
        id::{
            FeatureId, Incarnation, Position, ResidencyId, RowSetId, SchemaVersion, Sequence,
            ShardId,
        },
        key::{EntityKey, KeyHash},
        reason::{ErrorReason, RequestError},
        request::{RequestPartNumber, RowRejection, RowSummary},
        row::CellValue,
        time::EventTime,
    };
    use replication::write::Copies;

    fn new_receipt(number: u64, rejected: &[u32]) -> WriteReceipt {
        let rejection = |row: &u32| RowRejection {
            write: 0,
            row: *row,
            error: RequestError::new(ErrorReason::TooLarge, "no"),
        };
        WriteReceipt {
            position: Position(number),
            residency: ResidencyId(0),
            incarnation: Incarnation(1),
            sequence: Sequence(number),
            hlc: Hlc(number),
            outcome: RowSummary {
                accepted: 10,
                superseded: 1,
                rejected: rejected.iter().map(rejection).collect(),
                ..RowSummary::default()
            },
            fingerprint: None,
        }
    }

    fn written(receipt: WriteReceipt) -> WriteOutcome {
        WriteOutcome::Written { receipt, copies: Copies::in_own_region(2) }
    }

    fn refusal() -> WriteOutcome {
        WriteOutcome::refused(RequestError::new(ErrorReason::Overloaded, "later"))
    }

    fn part_response(responses: &[WriteOutcome]) -> WriteOutcome {
        let mut pieces = PartPieces::default();
        responses.iter().for_each(|_| pieces.add_piece());
        for response in responses {
            assert_eq!(pieces.take_response(), None);
            pieces.add_response(response.clone());
        }
        assert_eq!(pieces.take_response(), None, "more pieces may follow");
        pieces.finish_submission();
        pieces.take_response().expect("all pieces have responses")
    }

    #[test]
    fn part_with_one_piece_gets_the_response_of_that_piece() {
        let receipt = new_receipt(7, &[3]);
        let expected =
            WriteOutcome::Written { receipt: receipt.clone(), copies: Copies::in_own_region(2) };
        assert_eq!(part_response(&[written(receipt)]), expected);
        assert!(matches!(part_response(&[refusal()]), WriteOutcome::Refused { .. }));
        assert_eq!(part_response(&[WriteOutcome::Unknown]), WriteOutcome::Unknown);
    }

    #[test]
    fn receipts_are_summed_once_all_pieces_are_written() {
        let responses = [(8, vec![12]), (9, vec![22, 23]), (7, vec![2])];
        let responses = responses.map(|(number, rejected)| written(new_receipt(number, &rejected)));
        let WriteOutcome::Written { receipt, .. } = part_response(&responses) else {
            panic!("every piece was written");
        };
        assert_eq!((receipt.sequence, receipt.hlc), (Sequence(9), Hlc(9)));
        assert_eq!((receipt.outcome.accepted, receipt.outcome.superseded), (30, 3));
        let rows: Vec<u32> = receipt.outcome.rejected.iter().map(|row| row.row).collect();
        assert_eq!(rows, [2, 12, 22, 23]);
    }

    #[test]
    fn partly_written_part_has_an_unknown_outcome() {
        for other in [refusal(), WriteOutcome::Unknown] {
            assert_eq!(
                part_response(&[written(new_receipt(7, &[])), other]),
                WriteOutcome::Unknown
            );
        }
    }

    #[test]
    fn no_piece_is_sent_after_one_that_was_not_written() {
        for response in [refusal(), WriteOutcome::Unknown] {
            let mut pieces = PartPieces::default();
            pieces.add_piece();
            assert!(pieces.can_submit_next());
            pieces.add_response(response);
            assert!(!pieces.can_submit_next());
        }
    }

    fn row(key: u64, change: RowChange) -> WriteRow {
        WriteRow {
            write: 0,
            row: key as u32,
            row_set: RowSetId(3),
            schema: SchemaVersion(1),
            key: EntityKey::new(),
            hash: KeyHash(key),
            event_time: None,
            content: change.into(),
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
        let fingerprint_of = |rows| fingerprint(&part(rows), 0..2, &Catalog::default());
        let mut later = first.clone();
        later.rows[0].event_time = Some(EventTime::saturating(77));
        assert_eq!(
            fingerprint(&later, 0..2, &Catalog::default()),
            fingerprint(&first, 0..2, &Catalog::default())
        );
        let others = [
            vec![row(1, value(6)), row(2, RowChange::Delete)],
            vec![
                row(1, RowChange::Set([(FeatureId(0), CellValue::Null)].into_iter().collect())),
                row(2, RowChange::Delete),
            ],
            vec![row(3, value(5)), row(2, RowChange::Delete)],
            vec![row(2, RowChange::Delete), row(1, value(5))],
            vec![row(1, value(5)), row(2, RowChange::Set(CellList::default()))],
            vec![row(1, value(5)), row(2, RowChange::Erase)],
            vec![row(1, value(5)), row(2, RowChange::Delete), row(3, RowChange::Delete)],
        ];
        for rows in others {
            assert_ne!(
                fingerprint_of(rows.clone()),
                fingerprint(&first, 0..2, &Catalog::default()),
                "{rows:?}"
            );
        }
    }

    #[test]
    fn stored_fingerprint_does_not_change() {
        let digest = fingerprint(
            &part(vec![row(1, value(5)), row(2, RowChange::Delete)]),
            0..2,
            &Catalog::default(),
        );
        assert_eq!(digest, 0x5aa0_7341_40b0_dbc5);
    }
}
