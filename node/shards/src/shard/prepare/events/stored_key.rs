//! The two rows of a key of an aggregate view, as an update at the primary reads and changes them.

use crate::shard::prepare::{
    CurrentRows, StoredRecord, ValidationContext, decode_stored_row, encode_row, find_view,
    new_version, without_erased,
};
use aggregate::{KeyRows, Layer, UpdateContext, is_patched, limits::SMALL_PARTIAL_BYTES};
use datapath::write::writer::WriteRow;
use proto::{
    erasure::Erasure,
    id::Revision,
    merge::merge,
    reason::RequestError,
    record::RecordKind,
    row::{EventWriter, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::catalog::{AggregateView, CatalogView};
use replication::write::{PreparedRow, WriteOrder};
use smallvec::SmallVec;

pub(super) struct StoredKey<'a> {
    write: &'a WriteRow,
    view: &'a CatalogView,
    overlay_view: &'a CatalogView,
    aggregate: &'a AggregateView,
    base: Row,
    overlay: Row,
    /// The base with the key's erasure as its deletion.
    erased_base: Option<Row>,
    version: CellVersion,
    pub erased_through: Option<EventTime>,
}

impl<'a> StoredKey<'a> {
    /// Returns `None` if an erasure blocks the key.
    pub fn decode(
        write: &'a WriteRow,
        view: &'a CatalogView,
        aggregate: &'a AggregateView,
        [base, overlay]: [StoredRecord; 2],
        context: &ValidationContext<'a>,
        current_rows: &impl CurrentRows,
    ) -> Result<Option<Self>, RequestError> {
        let overlay_view = find_view(aggregate.stored.overlay, context.catalog)?;
        let erasure = context.find_erasure(view, write.key.as_bytes(), current_rows)?;
        if erasure.is_some_and(Erasure::blocks_writes) {
            return Ok(None);
        }
        let decode = |record: StoredRecord, view: &CatalogView| {
            let Some(bytes) = record? else { return Ok(Row::default()) };
            let row = decode_stored_row(&bytes, view)?;
            let row = row.and_then(|row| without_erased(row, erasure, view.newest_schema()));
            Ok::<_, RequestError>(row.unwrap_or_default())
        };
        let base = decode(base, view)?;
        let overlay = decode(overlay, overlay_view)?;
        let version = new_version(write, WriteOrder::WriteTime, context);
        // New totals must record that they began after the erasure, as they would after a tombstone.
        let erased_base =
            erasure.filter(|erasure| !erasure.is_inherited() || base.is_empty()).map(|erasure| {
                let deletion = CellVersion { event_time: erasure.through, ..version };
                Row { deletion: base.deletion.max(Some(deletion)), ..base.clone() }
            });
        Ok(Some(Self {
            write,
            view,
            overlay_view,
            aggregate,
            base,
            overlay,
            erased_base,
            version,
            erased_through: erasure.map(|erasure| erasure.through),
        }))
    }

    pub fn rows(&self) -> KeyRows<'_> {
        KeyRows { base: self.erased_base.as_ref().unwrap_or(&self.base), overlay: &self.overlay }
    }

    pub fn update_context(
        &self,
        writer: EventWriter,
        context: &ValidationContext<'_>,
    ) -> UpdateContext<'a> {
        let feed = self.aggregate.feed.as_ref();
        let now_millis = context.min_write_time.millis();
        UpdateContext {
            schema: &self.aggregate.stored.schema,
            writer,
            version: self.version,
            // The write time is no earlier than this, even if the clock of an earlier primary was ahead.
            now: context.min_write_time.event_time().minus(context.catalog.max_offset()),
            // Only the old layout has deletions to forget. Other windows may reach below the watermark.
            expiry_watermark: match feed {
                Some(feed) if !feed.build.has_old_layout => EventTime::default(),
                Some(_) | None => self.view.expiry_watermark,
            },
            small_partial_bytes: SMALL_PARTIAL_BYTES,
            era: Revision(0),
            settled: feed.map_or_default(|feed| feed.build.patches.settled_at(now_millis)),
        }
    }

    pub fn encode_change(self, layer: Layer, sent: &Row) -> Result<PreparedRow, RequestError> {
        let order =
            self.earliest_time(sent).map_or(WriteOrder::WriteTime, WriteOrder::WriteTimeFrom);
        let (schema, current) = match layer {
            Layer::Base => (self.view.newest_schema(), self.base),
            Layer::Overlay => (self.overlay_view.newest_schema(), self.overlay),
        };
        let to_record = |row: &Row, kind| encode_row(row, kind, self.write.key.as_bytes(), schema);
        let merged = merge(current, sent.clone(), schema);
        let mut records = SmallVec::new();
        if merged == *sent {
            records.push(to_record(sent, RecordKind::ImageAndDelta)?);
        } else {
            records.push(to_record(sent, RecordKind::Delta)?);
            records.push(to_record(&merged, RecordKind::Image)?);
        }
        Ok(PreparedRow { records, order })
    }

    /// A deletion is dated ahead, and would hide totals with an earlier version. A patch also rewrites
    /// totals that the clock of a builder has dated.
    fn earliest_time(&self, sent: &Row) -> Option<EventTime> {
        let deletion = self.rows().base.deletion.max(self.overlay.deletion);
        let after_deletion =
            deletion.map(|deletion| Erasure::dated(deletion.event_time).next_date());
        if !is_patched(&self.base) && !is_patched(sent) {
            return after_deletion;
        }
        let stored = self.base.partials().iter().chain(self.overlay.partials());
        let replaced =
            stored.filter(|stored| sent.partials().iter().any(|new| new.writer == stored.writer));
        replaced.map(|partial| partial.version.event_time).max().max(after_deletion)
    }
}
