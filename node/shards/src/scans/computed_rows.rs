//! Turns the stored rows of an aggregate view into records with its features, for exports and samples.

use aggregate::AggregateQuery;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use proto::{
    id::{FeatureId, RowSetId, ShardId},
    key::KeyHash,
    record::{RecordKind, RecordView, encode},
    row::{Cell, CellValue, Row},
    schema::RowSchema,
    time::EventTime,
    version::CellVersion,
};
use registry::Catalog;
use std::sync::Arc;
use store::{ReadRequest, RowSetScan, RowState, StagingBuffer, Store};

/// A scan whose records have the features of their view. In an aggregate view they are computed.
pub struct FeatureScan {
    pub(super) rows: RowSetScan,
    computed: Option<ComputedRows>,
}

struct ComputedRows {
    store: Arc<Store>,
    shard: ShardId,
    /// The ids of the bases and of the overlays.
    views: [RowSetId; 2],
    query: AggregateQuery,
    /// It includes the features that are not built, which the records leave unset.
    schema: Arc<RowSchema>,
    now: EventTime,
}

impl FeatureScan {
    /// Returns the records of `rows` as they are.
    pub(super) const fn stored(rows: RowSetScan) -> Self {
        Self { rows, computed: None }
    }

    /// `rows` are those of `view` in `shard`. Windows end at `now`.
    pub fn new(
        rows: RowSetScan,
        store: &Arc<Store>,
        shard: ShardId,
        view: RowSetId,
        catalog: &Catalog,
        now: EventTime,
    ) -> Self {
        let computed = catalog.view(view).and_then(|catalog_view| {
            let aggregates = &catalog_view.as_aggregate()?.stored;
            Some(ComputedRows {
                store: Arc::clone(store),
                shard,
                views: [view, aggregates.overlay],
                query: aggregates.query_all(),
                schema: Arc::clone(&catalog_view.features.schema),
                now,
            })
        });
        Self { rows, computed }
    }

    /// Like [`RowSetScan::next_records`]. It may wait for the disk.
    pub fn next_records(&mut self, bytes: usize) -> anyhow::Result<Option<Bytes>> {
        match (self.rows.next_records(bytes)?, &self.computed) {
            (Some(bases), Some(computed)) => {
                computed.compute_all(&bases).map(|records| Some(records.into()))
            }
            (records, _) => Ok(records),
        }
    }
}

impl ComputedRows {
    fn compute_all(&self, mut bases: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut records = Vec::new();
        let mut stored = StagingBuffer::new();
        while !bases.is_empty() {
            let scanned = RecordView::parse(bases)?;
            bases = &bases[scanned.bytes().len()..];
            // The overlay may belong to a newer base than the scan has, so both are read as by a lookup.
            let key = scanned.key();
            let hash = KeyHash::from_canonical(scanned.key());
            let request = |row_set_index: u16| {
                let hash = hash.with_row_set(self.views[usize::from(row_set_index)]);
                ReadRequest { shard: self.shard, row_set_index, hash, key }
            };
            self.store.read_batch(&[0, 1].map(request), &self.views, &mut stored);
            ensure!(
                stored.rows().iter().all(|row| row.state != RowState::Damaged),
                "a row is damaged and waits for repair"
            );
            let Some(base) = stored.record(0).filter(|base| !base.kind().is_tombstone()) else {
                continue;
            };
            let overlay = stored.record(1);
            let values = self.query.evaluate(Some(&base), overlay.as_ref(), self.now)?;
            let newest =
                overlay.map_or(base.version(), |overlay| overlay.version().max(base.version()));
            let version = CellVersion { event_time: self.now, ..newest };
            let mut row = Row::default();
            for (feature, value) in (0..).map(FeatureId).zip(values) {
                let content = value.map_or(CellValue::Null, |bytes| CellValue::Value(bytes.into()));
                row.set(feature, Cell::Latest { version, content });
            }
            records.extend(
                encode(&row, RecordKind::Image, key, &self.schema).context("compute a row")?.bytes,
            );
        }
        Ok(records)
    }
}
