//! Keeps the log that is not archived yet. Every replica does, because any of them may become the primary.

use crate::{History, RegionHistory};
use proto::id::{Position, ShardId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use store::LogReader;
use tokio::time::timeout;

/// Holds the log from now on, and returns the task that releases it as the archive advances.
pub(crate) fn hold_log(region: Arc<RegionHistory>) -> impl Future<Output = ()> + Send {
    let mut holds = BTreeMap::new();
    if let Some(history) = region.current() {
        update_holds(&history, &mut holds);
    }
    async move {
        // The holds do not depend on which store the region has, so the first one will do.
        let Ok(history) = region.wait_for_epoch(0).await else {
            return;
        };
        let mut placements = history.regional.watch();
        loop {
            update_holds(&history, &mut holds);
            if let Ok(Err(_)) =
                timeout(history.config.erase_within / 16, placements.changed()).await
            {
                return;
            }
        }
    }
}

fn update_holds(history: &History, holds: &mut BTreeMap<ShardId, LogReader>) {
    let placement = history.regional.latest();
    for shard in placement.shards.keys() {
        let archived = placement.archive.positions.get(shard);
        let complete_through = archived.map_or(0, |archived| archived.complete_through_millis);
        let lag = history.age_of(complete_through);
        let uptime = history.age_of(history.started_at_millis);
        if must_release_log(lag, uptime, history.config.erase_within) {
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

/// Whether a node gives up a log that is not archived. The log contains erased values too, and their
/// deadline matters more than a history without gaps. A region that was stopped for a long time
/// first gets some time to archive.
fn must_release_log(lag: Duration, uptime: Duration, erase_within: Duration) -> bool {
    lag > erase_within / 2 && uptime > erase_within / 16
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_released(lag_hours: u64, uptime_hours: u64) -> bool {
        let hours = Duration::from_hours;
        must_release_log(hours(lag_hours), hours(uptime_hours), hours(160))
    }

    #[test]
    fn log_is_held_for_half_of_the_erasure_deadline() {
        assert!(!is_released(80, 500));
        assert!(is_released(81, 500));
    }

    #[test]
    fn restarted_node_gets_time_to_archive_an_overdue_log() {
        assert!(!is_released(500, 10));
        assert!(is_released(500, 11));
    }
}
