//! Loads the indexes. If the disk contains several records of a key, the one with the greatest
//! position is loaded.

use super::replay::{ReplayedShard, ReplayedStoreLog};
use crate::{
    error::StoreOpenError, hint::HintRow, segment::SegmentId, segment_table::TrackedSegment,
    shard::ShardRows, state::ShardHealth, store::Store, writer::committed_rows,
};
use proto::id::ShardId;
use std::{cmp::Reverse, sync::Arc};

/// Loads the shards one after the other, so that only one shard at a time needs memory for both its
/// list of rows and its index.
pub(super) fn load_indexes(
    store: &Store,
    replayed_log: &mut ReplayedStoreLog,
) -> Result<(), StoreOpenError> {
    let segments = store.segments.all();
    for (id, replayed) in &mut replayed_log.shards {
        let scanned = take_committed_rows(store, replayed);
        let mut rows = Vec::new();
        if replayed.state.health != ShardHealth::Installing {
            rows = stored_rows(store, &segments, *id, replayed.state.reset_group)
                .map_err(StoreOpenError::with_context("reading a hint file"))?;
            rows.extend(scanned);
        }
        let loaded = build_index(store, rows, replayed);
        store.update_index_bytes(0, loaded.index.bytes() as u64);
        store.advance_largest_hlc(replayed.state.largest_hlc);
        *store.shard_or_new(*id).rows.write() = loaded;
    }
    Ok(())
}

/// The rows of the replayed entries that are committed. Also adds the entries to the data for their
/// segments' hint files.
fn take_committed_rows(store: &Store, replayed: &mut ReplayedShard) -> Vec<HintRow> {
    let mut rows = Vec::new();
    for entry in replayed.take_committed() {
        let entry_rows: Vec<HintRow> =
            committed_rows(store, &entry).iter().map(|row| row.row).collect();
        let mut lifecycle = entry.segment.lifecycle.lock();
        lifecycle.unwritten_hint.entries.push(entry.to_hint_entry());
        lifecycle.unwritten_hint.rows.extend(&entry_rows);
        rows.extend(entry_rows);
    }
    rows
}

/// The rows of a shard from hint files, and from base segments without a hint file.
fn stored_rows(
    store: &Store,
    segments: &[Arc<TrackedSegment>],
    shard: ShardId,
    first_group: u64,
) -> std::io::Result<Vec<HintRow>> {
    let mut rows = Vec::new();
    for tracked in segments {
        let (hint, content) = {
            let lifecycle = tracked.lifecycle.lock();
            let rows_of_shard = lifecycle
                .unwritten_hint
                .rows
                .iter()
                .filter(|row| tracked.is_base && row.shard == shard);
            (lifecycle.hint.clone(), rows_of_shard.copied().collect::<Vec<_>>())
        };
        let last_group = if tracked.is_base {
            tracked.segment.header.created_after_group
        } else {
            tracked.lifecycle.lock().last_group
        };
        if last_group < first_group {
            continue;
        }
        rows.extend(content);
        if let Some(hint) = hint
            && let Some(section) = hint.section(shard)
        {
            rows.extend(hint.rows(section, tracked.slot, &store.views)?);
        }
    }
    Ok(rows)
}

fn build_index(store: &Store, mut rows: Vec<HintRow>, replayed: &ReplayedShard) -> ShardRows {
    let segment_of = |row: &HintRow| store.segments.get(row.location.slot()).segment.id;
    let mut rows_with_segments: Vec<(HintRow, SegmentId)> =
        rows.drain(..).map(|row| (row, segment_of(&row))).collect();
    // If there are several copies of a record, use the one in the newest segment: the others may be
    // about to be deleted.
    rows_with_segments.sort_by_key(|(row, segment)| {
        let newest = Reverse((row.position, *segment, row.location.offset()));
        (row.hash, row.view_and_event_time.view(), row.key_check, newest)
    });
    rows_with_segments
        .dedup_by_key(|(row, _)| (row.hash, row.view_and_event_time.view(), row.key_check));
    let mut loaded = ShardRows { state: replayed.state.clone(), ..ShardRows::default() };
    let mut previous = None;
    for (row, _) in rows_with_segments {
        let expiry_watermark = store
            .purge_policy_of(row.view_and_event_time.view())
            .unwrap_or_default()
            .expiry_watermark;
        if row.view_and_event_time.event_time() < expiry_watermark {
            continue;
        }
        if previous.replace((row.hash, row.view_and_event_time.view()))
            == Some((row.hash, row.view_and_event_time.view()))
        {
            loaded.shared_hashes.insert(row.hash);
        }
        store.segments.move_row(None, Some(row.location));
        loaded.index.insert(row.entry());
    }
    loaded
}
