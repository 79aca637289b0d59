//! Collects the requests of the deduplication window from their log entries.

use super::RecoveredShard;
use crate::{
    config::window_start, error::StoreOpenError, hint::HintEntry, state::RecentRequest,
    store::Store,
};
use proto::{hlc::Hlc, id::ShardId, request::RequestId};
use std::collections::BTreeMap;

/// Adds the committed requests of the window to the recovered shards.
pub(super) fn collect_requests(
    store: &Store,
    shards: &mut BTreeMap<ShardId, RecoveredShard>,
) -> Result<(), StoreOpenError> {
    // The log may be ahead of the clock, if the clock was wrong when it was written.
    let newest = store.largest_hlc().min(store.settings.opened_at);
    let oldest = window_start(newest, store.settings.deduplication_window);
    for tracked in store.segments.all().iter().filter(|tracked| !tracked.is_base) {
        let (hint, content) = {
            let lifecycle = tracked.lifecycle.lock();
            (lifecycle.hint.clone(), lifecycle.unwritten_hint.entries.clone())
        };
        for entry in &content {
            add_if_recent(entry, oldest, shards);
        }
        let Some(hint) = hint.filter(|hint| hint.summary.largest_hlc >= oldest) else {
            continue;
        };
        for section in hint.sections.iter().filter(|part| part.entry_count > 0) {
            let first_group = shards.get(&section.shard).map_or(0, |shard| shard.state.reset_group);
            if hint.summary.last_group < first_group {
                continue;
            }
            for entry in hint
                .entries(section)
                .map_err(StoreOpenError::with_context("reading a hint file"))?
            {
                add_if_recent(&entry, oldest, shards);
            }
        }
    }
    for shard in shards.values_mut() {
        shard.requests.sort_unstable();
        shard.requests.dedup();
    }
    Ok(())
}

fn add_if_recent(entry: &HintEntry, oldest: Hlc, shards: &mut BTreeMap<ShardId, RecoveredShard>) {
    if entry.request == RequestId::NONE || entry.hlc < oldest {
        return;
    }
    if let Some(shard) = shards.get_mut(&entry.shard) {
        let (position, hlc) = (entry.position, entry.hlc);
        shard.requests.push(RecentRequest {
            position,
            hlc,
            request: entry.request,
            part: entry.part,
        });
    }
}
