//! Waits until a stream's table contains all events that this region has stored so far.

use crate::{
    History,
    table::{list_paths_to_read, view_path},
};
use anyhow::ensure;
use registry::{Catalog, catalog::CatalogView};
use std::time::Duration;
use tokio::time::sleep;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

impl History {
    /// Flushes the stream's table, the table of gaps, and the erasure lists that apply to the stream.
    pub async fn flush_stream(
        &self,
        stream: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        // An archiver whose clock is ahead may have passed the present time already.
        let has_one_clock = self.regional.latest().nodes.len() == 1;
        let offset = if has_one_clock { Duration::ZERO } else { catalog.max_offset() };
        let through_millis = self.now_millis() + offset.as_millis() as u64 + 1;
        while self.now_millis() < through_millis {
            sleep(Duration::from_millis(through_millis.saturating_sub(self.now_millis()))).await;
        }

        let mut paths = list_paths_to_read(stream, catalog);
        for rule in catalog.registry().erasure_rules(&stream.definition) {
            paths.extend(catalog.view(rule.list.row_set()).map(|list| view_path(list, catalog)));
        }
        let is_flushed = self.flush(through_millis, &paths, FLUSH_TIMEOUT).await?;
        let is_left_out = self.regional.latest().archive.positions.values().any(|position| {
            position.paused_views.contains(&stream.row_set)
                || position.skipped_views.contains(&stream.row_set)
        });
        ensure!(
            is_flushed && !is_left_out,
            "the history of region {} is behind; see `atoll history status`",
            catalog.registry().regions[&self.region].settings.name
        );
        Ok(())
    }
}
