//! Reads the ids that the shards must still know, so that a recovery can store them again.

use super::{StreamReader, micros, precedes_ids, stream_state, to_time};
use crate::{
    data_file::read_selected_columns,
    reading::{Batches, download},
    run_in_background,
};
use arrow_array::RecordBatch;
use columns::ColumnReader;
use proto::{
    event_stream::EventIdHash,
    name::{EVENT_TIME, KNOWN_TIME},
    time::EventTime,
};
use registry::{catalog::CatalogView, stream::ids::EventIds};
use tokio::time::Instant;

impl StreamReader {
    /// Passes the ids of the live events from [`EventIds::dropped_before`] on to `visit`, with
    /// their event times. A batch has at most 8,192 ids. The ids are in no order, and can repeat.
    ///
    /// The shards never had the ids of the events from before the stream got its `event_id`, so
    /// those are left out.
    pub async fn visit_recent_ids<Visited>(
        &self,
        stream: &CatalogView,
        mut visit: impl FnMut(Vec<(EventIdHash, EventTime)>) -> Visited,
    ) -> anyhow::Result<()>
    where
        Visited: Future<Output = anyhow::Result<()>>,
    {
        let state = stream_state(stream);
        let Some(ids) = &state.ids else { return Ok(()) };
        let field = state.id_field().expect("the stream has ids").as_str();
        let columns = [EVENT_TIME, KNOWN_TIME, field].map(str::to_owned);
        let table = self.table_of_any_schema();
        let mut files = self.list_files().await?;
        files.retain(|file| file.load.is_none() && file.period.end > ids.dropped_before);
        for file in files {
            let bytes = download(&file.stored, &table).await?;
            let mut batches: Batches =
                Box::new(read_selected_columns(bytes, &table.schema, Some(&columns[..]))?);
            loop {
                let started = Instant::now();
                let read = move || Ok((batches.next().transpose()?, batches));
                let (batch, rest) = run_in_background(self.blocking, read).await?;
                batches = rest;
                self.pace.rest(started).await;
                let Some(batch) = batch else { break };
                let recent = list_recent_ids(&batch, field, ids);
                if !recent.is_empty() {
                    visit(recent).await?;
                }
            }
        }
        Ok(())
    }
}

fn list_recent_ids(
    batch: &RecordBatch,
    field: &str,
    ids: &EventIds,
) -> Vec<(EventIdHash, EventTime)> {
    let values = ColumnReader::new(&batch[field]);
    let known_times = micros(batch, KNOWN_TIME);
    let mut recent = Vec::new();
    for (row, time) in micros(batch, EVENT_TIME).iter().copied().map(to_time).enumerate() {
        if time >= ids.dropped_before
            && !precedes_ids(known_times[row], ids)
            && let Some(id) = values.value(row)
        {
            recent.push((EventIdHash::new(id), time));
        }
    }
    recent
}
