//! Builds a view again if a deletion that reached a region late has taken later events with it. The
//! primary that dropped those events has left a marker in its shard.

use super::steps::StreamBuilder;
use proto::id::ShardId;
use registry::{catalog::CatalogView, stream::build::BuildChange};
use runtime::wait_for_next_period;
use std::{sync::Arc, time::Duration};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Checks the served generation of a view once, in the shards that this node leads.
pub(super) async fn check(builder: &StreamBuilder, view: &Arc<CatalogView>) -> anyhow::Result<()> {
    wait_for_next_period(CHECK_INTERVAL).await;
    let node = &builder.node;
    let placement = node.regional.latest();
    let shards: Vec<ShardId> = placement
        .shards
        .iter()
        .filter(|(_, config)| config.primary.node == node.region.node_id())
        .map(|(shard, _)| *shard)
        .filter(|shard| node.store.may_have_erasures(*shard))
        .collect();
    // Without a history, the lost events would leave their windows before a build could end.
    if shards.is_empty() || node.history.current().is_none() {
        return Ok(());
    }
    let (reader, generation) = (node.reader.clone(), Arc::clone(view));
    // A shard that cannot be read is failing over, and its next primary will check it.
    let is_marked =
        move |shard| matches!(reader.has_lost_later_events(shard, &generation), Ok(true));
    if node.components.blocking.run(move || shards.into_iter().any(is_marked)).await {
        builder.change_build(view, BuildChange::Erase).await?;
    }
    Ok(())
}
