//! Drops the events whose ids a partition already has, and encodes the ids of the others. The ids
//! are written in the entry of their chunk, so they are committed, lost and replicated with it.

use super::{
    CurrentRows, IndexedRowKey, ValidationContext, damaged, encode_error, events::reject,
    stream::AdmittedEvent,
};
use proto::{
    cell_list::CellListBuilder,
    conversion::value_text::format_micros,
    event_stream::{AcceptedCopy, CopyRank, EventIdHash, LogId, StreamRowKey, read_cell},
    id::FeatureId,
    injected_bug::InjectedBug,
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    record::{RecordKind, RecordView, UNKNOWN_WRITE_TIME, UnsealedRecord, encode_cells},
    request::RowSummary,
    time::EventTime,
    version::CellVersion,
};
use registry::catalog::CatalogView;
use replication::write::{PreparedRow, WriteOrder};
use std::collections::BTreeSet;

/// The row of an id.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredId {
    pub version: CellVersion,
    /// `None` if a recovery has taken the id from the history, or if the copy was just retracted.
    pub copy: Option<AcceptedCopy>,
}

impl StoredId {
    /// Returns `None` if the id has expired or is deleted.
    pub fn parse(record: &RecordView<'_>, ids: &CatalogView) -> Result<Option<Self>, RequestError> {
        let version = record.version();
        if version.event_time < ids.expiry_watermark {
            return Ok(None);
        }
        let Some(cell) = read_cell(record, ids.newest_schema()).map_err(damaged)? else {
            return Ok(None);
        };
        Ok(Some(Self { version, copy: AcceptedCopy::decode(cell).map_err(damaged)? }))
    }

    /// The smallest rank wins. An id without a copy never makes another region retract its own.
    pub fn rank(&self) -> (bool, CopyRank) {
        let CellVersion { event_time, write_time, origin } = self.version;
        (self.copy.is_none(), CopyRank { event_time, accepted_micros: write_time.micros(), origin })
    }

    /// Encodes a record that stays in this region.
    pub fn to_image(
        self,
        key: &StreamRowKey,
        ids: &CatalogView,
    ) -> Result<UnsealedRecord, RequestError> {
        self.encode(RecordKind::Image, &key.encode(), ids, &mut CellListBuilder::new(1, 1))
    }

    fn encode(
        self,
        kind: RecordKind,
        key: &EntityKey,
        ids: &CatalogView,
        cells: &mut CellListBuilder,
    ) -> Result<UnsealedRecord, RequestError> {
        let cell = self.copy.map_or_default(|copy| copy.encode());
        cells.push(FeatureId(0), Some(&cell));
        encode_cells(&cells.finish_row(), self.version, kind, key.as_bytes(), ids.newest_schema())
            .map_err(encode_error)
    }
}

/// Appends events with ids to one partition.
pub(super) struct IdFilter<'a> {
    stream: &'a CatalogView,
    ids: &'a CatalogView,
    context: &'a ValidationContext<'a>,
}

impl<'a> IdFilter<'a> {
    pub fn new(
        stream: &'a CatalogView,
        context: &'a ValidationContext<'a>,
    ) -> Result<Self, RequestError> {
        let ids = stream.definition.event_ids().and_then(|ids| context.catalog.view(ids.row_set));
        let ids = ids.ok_or_else(|| {
            let message = "the stream's event_id has not reached this node yet; try again";
            RequestError::new(ErrorReason::RevisionChanged, message)
        })?;
        Ok(Self { stream, ids, context })
    }

    /// Takes out the duplicates, and the events that are too old to tell. Returns the rows of the
    /// other events' ids, given the chunk that these events will become.
    pub fn keep_new_events(
        &self,
        events: &mut Vec<AdmittedEvent<'_>>,
        (log, chunk): (LogId, u64),
        outcome: &mut RowSummary,
        current_rows: &impl CurrentRows,
    ) -> Result<PreparedRow, RequestError> {
        let id_of =
            |event: &AdmittedEvent<'_>| event.id.expect("the event was admitted with its id");
        let keys: Vec<_> = events.iter().map(|event| id_of(event).row_key().encode()).collect();
        let row_set = self.ids.row_set;
        let rows = keys.iter().map(|key| IndexedRowKey {
            row_set,
            hash: key.hash().with_row_set(row_set),
            key: key.as_bytes(),
        });
        let stored_rows = current_rows.read_all(&rows.collect::<Vec<_>>());

        let cutoff = self.find_cutoff();
        let mut new_ids = BTreeSet::<EventIdHash>::new();
        let mut id_rows = PreparedRow { records: Default::default(), order: WriteOrder::EventTime };
        let mut cells = CellListBuilder::new(events.len(), 1);
        for ((admitted, key), stored) in
            std::mem::take(events).into_iter().zip(&keys).zip(stored_rows)
        {
            let is_stored = match stored? {
                Some(bytes) => {
                    StoredId::parse(&RecordView::parse(&bytes).map_err(damaged)?, self.ids)?
                        .is_some()
                }
                None => false,
            };
            let is_stored =
                is_stored && !self.context.injected_bug.has(InjectedBug::DuplicatesAccepted);
            let event_time = admitted.event.time;
            if !is_stored && event_time < cutoff {
                outcome.accepted -= 1;
                outcome.rejected.push(reject(admitted.row, self.describe_too_old(cutoff)));
            } else if is_stored || !new_ids.insert(id_of(&admitted)) {
                outcome.duplicates += 1;
            } else {
                let digest = admitted.event.digest();
                let copy = Some(AcceptedCopy { log, chunk, index: events.len() as u16, digest });
                let origin = self.context.region;
                let version = CellVersion { event_time, write_time: UNKNOWN_WRITE_TIME, origin };
                let id = StoredId { version, copy };
                id_rows.records.push(id.encode(
                    RecordKind::ImageAndDelta,
                    key,
                    self.ids,
                    &mut cells,
                )?);
                events.push(admitted);
            }
        }
        Ok(id_rows)
    }

    fn find_cutoff(&self) -> EventTime {
        if self.context.injected_bug.has(InjectedBug::EventsBeforeCutoffAccepted) {
            return EventTime::default();
        }
        let now = self.context.min_write_time.event_time();
        self.stream.definition.id_cutoff(now).expect("the stream has ids")
    }

    fn describe_too_old(&self, cutoff: EventTime) -> RequestError {
        let message = format!(
            "{} has dropped the ids that had passed its max_late, and cannot tell whether it has an \
             event from before {}; load the event's period, with all its other events, using \
             `atoll load` or `client.load`",
            self.stream.definition.object_name(),
            format_micros(cutoff.micros().cast_signed())
        );
        RequestError::for_field(ErrorReason::EventTimeTooOld, "event_time", message)
    }
}
