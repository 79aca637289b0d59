//! Keeps the log that is not archived yet. Every replica does, because any of them may become the primary.

use crate::History;
use proto::id::{Position, ShardId};
use std::{collections::BTreeMap, sync::Arc};
use store::LogReader;
use tokio::time::timeout;

/// Holds the log from now on, and returns the task that releases it as the archive advances.
pub(crate) fn hold_log(history: Arc<History>) -> impl Future<Output = ()> + Send {
    let mut placements = history.regional.watch();
    let mut holds = BTreeMap::new();
    update_holds(&history, &mut holds);
    async move {
        while !matches!(
            timeout(history.config.erase_within / 16, placements.changed()).await,
            Ok(Err(_))
        ) {
            update_holds(&history, &mut holds);
        }
    }
}

fn update_holds(history: &History, holds: &mut BTreeMap<ShardId, LogReader>) {
    let placement = history.regional.latest();
    for shard in placement.shards.keys() {
        let archived = placement.archive.positions.get(shard);
        // The log has erased values too. Their deadline matters more than a history without gaps.
        let complete_through = archived.map_or(0, |archived| archived.complete_through_millis);
        // A region that was stopped for longer gets some time to archive.
        let erase_within = history.config.erase_within;
        if history.age_of(complete_through) > erase_within / 2
            && history.age_of(history.started_at_millis) > erase_within / 16
        {
            holds.remove(shard);
            continue;
        }
        // A hold that the store has ended for its size is renewed only when the position moves.
        let position = archived.map_or(Position(0), |archived| archived.position);
        if holds.get(shard).is_none_or(|hold| hold.stored_position() != position) {
            holds.insert(*shard, LogReader::open(history.shards.store(), *shard, position));
        }
    }
}
