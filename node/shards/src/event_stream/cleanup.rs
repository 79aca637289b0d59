//! Saves a follower's checkpoint and delays, and deletes the chunks that are counted, archived and
//! replicated.

use super::{checkpoint::Checkpoint, delivery::WRITE_TIMEOUT, follower::Follower};
use datapath::{
    deadline::Deadline,
    write::{
        group::group,
        primaries::confirmations::entries_of,
        stream::route_stream_row,
        writer::{AckLevel, BatchKind, RowChange},
    },
};
use proto::{
    event_stream::{FollowerDelay, LogId, StreamRowKey, StreamRowKind},
    id::{FeatureId, Position},
    injected_bug::InjectedBug,
    record::RecordView,
    row::CellValue,
    token::ConsistencyToken,
};
use registry::Catalog;
use runtime::{wait_for_next_period, workers::record_error};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// After a failover, the events of this much time are sent to the views again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
const PAGE_BYTES: usize = 256 << 10;
/// Further chunks wait for the next round.
const MAX_DELETIONS: usize = 1 << 15;

/// What a follower has cleaned up so far.
#[derive(Default)]
struct CleanupState {
    deleted_through: Position,
    /// A write that some region lacked in the last round. Listing chunks is useless until it has arrived.
    unconfirmed: Option<ConsistencyToken>,
    /// For a stream with ids: a position whose chunks all regions have, and since when that is known.
    confirmed: Option<(Position, Instant)>,
}

impl Follower {
    /// Runs until it is dropped.
    pub async fn clean_up_regularly(self: &Arc<Self>) {
        let mut state = CleanupState::default();
        // A failure shows in the first round.
        let _ = self.share_newest_event(&self.environment.reader.catalog()).await;
        let mut has_failed = false;
        loop {
            wait_for_next_period(CHECKPOINT_INTERVAL).await;
            let result = self.clean_up(&mut state).await;
            // A single failure is usual while a shard fails over.
            let is_repeated = std::mem::replace(&mut has_failed, result.is_err());
            if is_repeated && let Err(error) = result {
                record_error(error.context("clean up the log of a stream"));
            }
        }
    }

    async fn clean_up(self: &Arc<Self>, state: &mut CleanupState) -> anyhow::Result<()> {
        let catalog = self.environment.reader.catalog();
        self.share_newest_event(&catalog).await?;
        let counted_through = self.progress.borrow().counted_through;
        if self.progress.borrow().checkpoint.is_none() || !self.accepts_writes(&catalog) {
            return Ok(());
        }
        self.save_checkpoint_if_new(&catalog).await?;
        let mut through = counted_through.min(self.archived_through(&catalog).unwrap_or_default());
        if let Some((position, confirmed_at)) = state.confirmed {
            let regions = &self.find_stream(&catalog)?.regions;
            if !self.environment.has_writes_of(regions, confirmed_at).await {
                return Ok(());
            }
            through = through.min(position);
        }
        let are_rivals_known = state.confirmed.take().is_some();
        if through <= state.deleted_through {
            return Ok(());
        }
        if let Some(token) = &state.unconfirmed
            && !self.is_in_all_regions(token).await
        {
            return Ok(());
        }
        state.unconfirmed = None;
        let follower = Arc::clone(self);
        let definitions = Arc::clone(&catalog);
        let chunks = self
            .environment
            .blocking
            .run(move || follower.list_chunks(&definitions, through))
            .await?;
        let is_last_round = chunks.len() < MAX_DELETIONS;
        if !chunks.is_empty() {
            // A region that has this write also has the chunks, which precede it on the same link.
            let token = self.save_checkpoint(&catalog).await?;
            if !self.is_in_all_regions(&token).await {
                state.unconfirmed = Some(token);
                return Ok(());
            }
            // Until a region has a chunk, it can accept copies of its events. If one of those wins, the
            // retraction needs the chunk.
            if !are_rivals_known && self.may_have_rivals(&catalog) {
                state.confirmed = Some((through, Instant::now()));
                return Ok(());
            }
            let deletions = chunks.into_iter().map(|chunk| (chunk, RowChange::Delete));
            self.change_rows(&catalog, deletions.collect()).await?;
        }
        if is_last_round {
            state.deleted_through = through;
        }
        Ok(())
    }

    fn may_have_rivals(&self, catalog: &Catalog) -> bool {
        let stream = catalog.view(self.assignment.stream);
        stream.is_some_and(|stream| {
            stream.definition.event_ids().is_some() && stream.regions.len() > 1
        }) && !self.environment.injected_bug.has(InjectedBug::ChunkDeletedBeforeRivals)
    }

    /// The position in the shard's log up to which the history needs no chunks. `None` if it may need all.
    fn archived_through(&self, catalog: &Catalog) -> Option<Position> {
        if !(self.environment.has_history)() {
            return Some(Position(u64::MAX));
        }
        let placement = self.environment.region.placement();
        let stream = catalog.view(self.assignment.stream)?;
        let archived = placement.archive.positions.get(&self.assignment.token.shard)?;
        let state = stream.definition.stream.as_ref()?;
        let is_complete = archived.incarnation == self.assignment.token.incarnation
            && !archived.paused_views.contains(&stream.row_set)
            && !archived.skipped_views.contains(&stream.row_set)
            && !state.needs_recovery(self.environment.region.id(), placement.losses());
        is_complete.then_some(archived.position)
    }

    /// Lists the partition's chunks up to a position that this region or a removed one has appended.
    /// That includes the logs from before a data loss or a restore. May wait for the disk.
    fn list_chunks(
        &self,
        catalog: &Catalog,
        through: Position,
    ) -> anyhow::Result<Vec<StreamRowKind>> {
        let stream = self.find_stream(catalog)?;
        let store = self.environment.reader.store();
        let mut scan = store.scan_row_set(self.assignment.token.shard, stream.row_set)?;
        let retracted_count = self.retracted_count.load(Ordering::Acquire);
        let mut chunks = Vec::new();
        while chunks.len() < MAX_DELETIONS
            && let Some(page) = scan.next_records(PAGE_BYTES)?
        {
            for record in RecordView::parse_all(&page) {
                let record = record?;
                let origin = record.version().origin;
                let is_removed = catalog
                    .registry()
                    .regions
                    .get(&origin)
                    .is_some_and(|region| !region.state.holds_data());
                let key = StreamRowKey::decode(record.key())?;
                if let StreamRowKind::Chunk { log, number } = key.kind
                    && (log != self.log.of_retractions() || number < retracted_count)
                    && key.partition == self.assignment.partition
                    && record.position() <= through
                    && (origin == self.environment.region.id() || is_removed)
                {
                    chunks.push(key.kind);
                }
            }
        }
        Ok(chunks)
    }

    async fn is_in_all_regions(&self, token: &ConsistencyToken) -> bool {
        let waiter = &self.environment.confirmations;
        let entries = entries_of(token);
        let deadline =
            self.environment.clock.now().monotonic_micros() + WRITE_TIMEOUT.as_micros() as u64;
        let confirmed = waiter.wait(&entries, AckLevel::All, Deadline(deadline)).await;
        waiter.expected_regions(&entries).is_subset(&confirmed)
    }

    pub async fn save_checkpoint(&self, catalog: &Catalog) -> anyhow::Result<ConsistencyToken> {
        let mut saved_count = self.saved_chunk_count.lock().await;
        let checkpoint = self.progress.borrow().checkpoint.clone().unwrap_or_default();
        let token = self.write_checkpoint(catalog, self.log, &checkpoint).await?;
        *saved_count = checkpoint.chunk_count;
        Ok(token)
    }

    pub async fn save_checkpoint_if_new(&self, catalog: &Catalog) -> anyhow::Result<()> {
        let count = self.progress.borrow().checkpoint.as_ref().map_or(0, |own| own.chunk_count);
        let saved_count = *self.saved_chunk_count.lock().await;
        if count > saved_count {
            self.save_checkpoint(catalog).await?;
        }
        Ok(())
    }

    pub async fn write_checkpoint(
        &self,
        catalog: &Catalog,
        log: LogId,
        checkpoint: &Checkpoint,
    ) -> anyhow::Result<ConsistencyToken> {
        let format = catalog.registry().format;
        let bytes =
            checkpoint.encode(self.assignment.incarnations, self.environment.cluster, format);
        self.set_row(catalog, StreamRowKind::Checkpoint(log), bytes).await
    }

    pub async fn set_row(
        &self,
        catalog: &Catalog,
        kind: StreamRowKind,
        cell: Vec<u8>,
    ) -> anyhow::Result<ConsistencyToken> {
        let cells = [(FeatureId(0), CellValue::Value(cell.into()))].into_iter().collect();
        self.change_rows(catalog, vec![(kind, RowChange::Set(cells))]).await
    }

    /// Tells the history if chunks were counted late. There is only one attempt, because further
    /// ones would delay the next events as well.
    pub async fn record_delay(&self, catalog: &Catalog, appended_at_millis: &[u64]) {
        let now_millis = self.environment.clock.now().wall_millis();
        let Some(delay) = FollowerDelay::measure(appended_at_millis, now_millis) else { return };
        if !self.accepts_writes(catalog) {
            return;
        }
        if let Err(error) =
            self.set_row(catalog, StreamRowKind::Delay(self.log), delay.encode()).await
        {
            tracing::warn!(?delay, "the history may lack a delay in counting events: {error:#}");
        }
    }

    async fn change_rows(
        &self,
        catalog: &Catalog,
        changes: Vec<(StreamRowKind, RowChange)>,
    ) -> anyhow::Result<ConsistencyToken> {
        let stream = self.find_stream(catalog)?;
        let sharding = catalog.sharding()?;
        let partition = self.assignment.partition;
        let rows = changes.into_iter().map(|(kind, change)| {
            route_stream_row(stream, &StreamRowKey { partition, kind }, change.into(), sharding)
        });
        let parts = group(rows.collect());
        self.write(catalog, BatchKind::Rows { reader: self.assignment.token }, parts, &mut []).await
    }
}
