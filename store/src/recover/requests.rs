//! Collects the requests of the deduplication window. The hints have all that is needed of their entries.

use super::RecoveredShard;
use crate::{
    config::window_start, error::StoreOpenError, hint::HintEntry, state::RecentRequest,
    store::Store,
};
use proto::{id::ShardId, request::RequestId};
use std::collections::BTreeMap;

/// Adds the committed requests of the window to the recovered shards.
pub(super) fn collect_requests(
    store: &Store,
    shards: &mut BTreeMap<ShardId, RecoveredShard>,
) -> Result<(), StoreOpenError> {
    // The log may be ahead of the clock, if the clock was wrong when it was written.
    let newest = store.largest_hlc().min(store.settings.opened_at);
    let oldest = window_start(newest, store.settings.deduplication_window);
    let to_request = |entry: &HintEntry| {
        let is_recent = entry.header.request_id() != RequestId::NONE && entry.header.hlc >= oldest;
        is_recent.then(|| RecentRequest { header: entry.header, extras: entry.extras.to_vec() })
    };
    let max_count = store.settings.max_recent_requests / shards.len().max(1);
    for tracked in store.segments.all().iter().filter(|tracked| !tracked.is_base) {
        let lifecycle = tracked.lifecycle.lock();
        let hint = lifecycle.hint.as_ref().filter(|hint| hint.summary.largest_hlc >= oldest);
        for (id, shard) in &mut *shards {
            shard
                .requests
                .extend(lifecycle.unwritten_hint.entries(*id).iter().filter_map(to_request));
            if let Some(hint) = hint.filter(|_| lifecycle.last_group >= shard.state.reset_group) {
                let entries = hint.entries(*id);
                let entries =
                    entries.map_err(StoreOpenError::with_context("reading a hint file"))?;
                shard.requests.extend(entries.iter().filter_map(to_request));
            }
            let excess = shard.requests.len().saturating_sub(max_count);
            let omitted = shard.requests.drain(..excess);
            let newest = omitted.map(|request| request.header.request_id().issued_millis()).max();
            shard.requests_omitted_through = shard.requests_omitted_through.max(newest);
        }
    }
    Ok(())
}
