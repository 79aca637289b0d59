//! Reads the lookup fields of a batch's events, and waits while their views are unavailable.

use super::{PartitionReader, PendingBatch, WRITE_TIMEOUT};
use crate::batch::RecordChange;
use bytes::Bytes;
use datapath::{deadline::Deadline, error::ApiError, lookup::event_fields::UnfilledEvents};
use proto::id::RowSetId;
use std::sync::Arc;

impl PartitionReader {
    pub(super) async fn fill_lookup_fields(&self, batch: &mut PendingBatch) {
        let changes = &mut batch.decoded.changes;
        for view in &self.plan.views {
            while let Err(error) = self.fill_stream(view.id, changes).await {
                self.report_and_back_off(batch.offset, &error.message).await;
            }
        }
    }

    async fn fill_stream(
        &self,
        id: RowSetId,
        changes: &mut [RecordChange],
    ) -> Result<(), ApiError> {
        let catalog = Arc::clone(&self.environment.catalogs.borrow());
        let Some(stream) = catalog.view(id) else { return Ok(()) };
        if catalog.lookups_of_stream(id).is_empty() {
            return Ok(());
        }
        let rows = changes.iter_mut().map(|change| &mut change.row);
        let now = self.environment.clock.now().monotonic_micros();
        let events = UnfilledEvents {
            catalog: &catalog,
            stream,
            rows: rows.filter(|routed| routed.row.row_set == id).collect(),
            token: Bytes::new(),
            deadline: Deadline(now + WRITE_TIMEOUT.as_micros() as u64),
        };
        self.environment.filler.fill(events).await
    }
}
