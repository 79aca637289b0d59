//! Waits until a stream's table contains all events that this region has stored so far.

use crate::node::Node;
use anyhow::ensure;
use history::{
    History,
    table::{list_paths_to_read, view_path},
};
use registry::{Catalog, catalog::CatalogView};
use std::time::Duration;
use tokio::time::sleep;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// Flushes the stream's table, the table of gaps, and the erasure lists that apply to the stream.
pub async fn flush_stream(
    node: &Node,
    history: &History,
    stream: &CatalogView,
    catalog: &Catalog,
) -> anyhow::Result<()> {
    // An archiver whose clock is ahead may have passed the present time already.
    let has_one_clock = node.regional.latest().nodes.len() == 1;
    let offset = if has_one_clock { Duration::ZERO } else { catalog.max_offset() };
    let through_millis = node.clock().now().wall_millis() + offset.as_millis() as u64 + 1;
    wait_for_clock(node, through_millis).await;

    let mut paths = list_paths_to_read(stream, catalog);
    for rule in catalog.registry().erasure_rules(&stream.definition) {
        paths.extend(catalog.view(rule.list.row_set()).map(|list| view_path(list, catalog)));
    }
    let is_flushed = history.flush(through_millis, &paths, FLUSH_TIMEOUT).await?;
    let is_left_out = node.regional.latest().archive.positions.values().any(|position| {
        position.paused_views.contains(&stream.row_set)
            || position.skipped_views.contains(&stream.row_set)
    });
    ensure!(
        is_flushed && !is_left_out,
        "the history of region {} is behind; see `atoll history status`",
        node.region.name()
    );
    Ok(())
}

/// Waits until this node's clock shows a time, in milliseconds since 1970.
pub async fn wait_for_clock(node: &Node, millis: u64) {
    loop {
        let remaining = millis.saturating_sub(node.clock().now().wall_millis());
        if remaining == 0 {
            return;
        }
        sleep(Duration::from_millis(remaining)).await;
    }
}

/// Whether the cluster has one node, so that there is no other clock or replica to wait for.
pub fn is_only_node(node: &Node) -> bool {
    node.global.catalog().registry().regions.len() == 1 && node.regional.latest().nodes.len() == 1
}
