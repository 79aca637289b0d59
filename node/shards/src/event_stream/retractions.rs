//! Subtracts the events of a partition that have lost to their copies in another region.
//!
//! A winner's id can arrive before the totals that contain it, because they are in other shards. If
//! the loser were subtracted then, a lookup would lack an acknowledged event. A retraction therefore
//! waits until the winner's checkpoint has passed the winner, and until this region has all that the
//! other one has written by then.

use super::{
    checkpoint::Checkpoint, delivery::FULL_DELIVERY, fan_out::LogChunk, follower::Follower,
};
use crate::shard::prepare::{
    CurrentRows,
    stream::{read_head, read_stream_row},
};
use anyhow::ensure;
use proto::{
    event_stream::{Chunk, ChunkOrigin, Retraction, StreamRowKey, StreamRowKind},
    id::{Position, RegionId},
    injected_bug::InjectedBug,
};
use registry::Catalog;
use runtime::{wait_for_next_period, workers::record_error};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How often retractions are looked for, and how often the checkpoint is saved for other regions.
const INTERVAL: Duration = Duration::from_millis(500);
const ARRIVAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A checkpoint that has not moved after this time belongs to a log that a data loss has ended.
const CHECKPOINT_PATIENCE: Duration = Duration::from_mins(1);
const REPORT_FAILURES_AFTER: Duration = Duration::from_secs(10);

/// The next retractions whose copies are both counted in their own regions.
#[derive(Default)]
struct DueRetractions {
    chunks: Vec<LogChunk>,
    winners: BTreeSet<RegionId>,
    /// The number of chunks in the log of retractions, up to the last of these.
    chunk_count: u64,
    has_more: bool,
}

impl Follower {
    /// Runs until it is dropped.
    pub async fn retract_regularly(self: &Arc<Self>) {
        let mut catalogs = self.environment.catalogs.clone();
        let has_ids = |catalog: &Arc<Catalog>| {
            let has_rivals = catalog.registry().regions.len() > 1;
            has_rivals
                && self
                    .find_stream(catalog)
                    .is_ok_and(|stream| stream.definition.event_ids().is_some())
        };
        if catalogs.wait_for(has_ids).await.is_err() {
            return std::future::pending().await;
        }
        tokio::select! {
            biased;
            () = self.retract_in_rounds() => {}
            () = self.publish_checkpoints() => {}
        }
    }

    /// Lets other regions retract the copies that have lost to this one's.
    async fn publish_checkpoints(&self) {
        loop {
            wait_for_next_period(INTERVAL).await;
            let catalog = self.environment.reader.catalog();
            if self.accepts_writes(&catalog) {
                // The cleanup saves the checkpoint too, and reports what keeps failing.
                let _ = self.save_checkpoint_if_new(&catalog).await;
            }
        }
    }

    async fn retract_in_rounds(self: &Arc<Self>) {
        let mut done_through = Position(0);
        let mut succeeded_at = Instant::now();
        loop {
            wait_for_next_period(INTERVAL).await;
            match self.retract_all(&mut done_through).await {
                Ok(()) => succeeded_at = Instant::now(),
                Err(error) if succeeded_at.elapsed() > REPORT_FAILURES_AFTER => {
                    record_error(error.context("take back the duplicates of a stream"));
                }
                Err(_) => {}
            }
        }
    }

    /// `done_through` is a position of the shard's log before which no retraction is left.
    async fn retract_all(self: &Arc<Self>, done_through: &mut Position) -> anyhow::Result<()> {
        let applied = self.environment.reader.store().applied_position(self.assignment.token.shard);
        let mut catalog = self.environment.reader.catalog();
        while applied > *done_through && self.accepts_writes(&catalog) {
            let due = self
                .read_rows(&catalog, |follower, catalog, rows| follower.read_due(catalog, rows))
                .await?;
            if !due.has_more && due.chunks.is_empty() {
                *done_through = applied;
            }
            if due.chunks.is_empty() {
                break;
            }
            self.wait_for_totals_of(&due.winners).await;
            catalog = self.environment.reader.catalog();
            self.retract(due, &catalog).await?;
        }
        Ok(())
    }

    fn read_due(
        &self,
        catalog: &Catalog,
        rows: &impl CurrentRows,
    ) -> anyhow::Result<DueRetractions> {
        let stream = self.find_stream(catalog)?;
        let (partition, log) = (self.assignment.partition, self.log.of_retractions());
        let head = read_head(stream, partition, log, rows)?;
        ensure!(head.revision <= catalog.revision(), "this node lacks the newest definitions");
        let saved_count = self.read_checkpoint(stream, log, rows)?.chunk_count;
        let chunk_count =
            self.retracted_count.fetch_max(saved_count, Ordering::AcqRel).max(saved_count);
        let own_count = self.progress.borrow().checkpoint.as_ref().map_or(0, |own| own.chunk_count);
        let view_count = catalog.generations_fed_by(stream.definition.id).count().max(1);
        let now_millis = self.environment.clock.now().wall_millis();

        let mut due = DueRetractions { chunk_count, ..DueRetractions::default() };
        let mut limit = FULL_DELIVERY;
        while due.chunk_count < head.chunk_count && !limit.is_reached() {
            let kind = StreamRowKind::Chunk { log, number: due.chunk_count };
            if let Some(row) = read_stream_row(stream, &StreamRowKey { partition, kind }, rows)?
                && let chunk = Chunk::decode(&row.cell)?
                && let ChunkOrigin::Retraction(retraction) = chunk.origin
            {
                let Retraction { winner, winning_log, winning_chunk, .. } = retraction;
                let age = Duration::from_millis(now_millis.saturating_sub(row.written_at.millis()));
                let is_winner_counted = age > CHECKPOINT_PATIENCE
                    || self.is_hasty()
                    || self.read_checkpoint(stream, winning_log, rows)?.chunk_count > winning_chunk;
                if !is_winner_counted || own_count <= retraction.chunk {
                    break;
                }
                limit.take(view_count, chunk.events.len(), row.cell.len());
                due.winners.insert(winner);
                due.chunks.push(self.to_log_chunk(chunk, retraction.accepted_at));
            }
            due.chunk_count += 1;
        }
        due.has_more = due.chunk_count < head.chunk_count;
        Ok(due)
    }

    /// Waits until this region has all that some others have written so far, or until they have left.
    async fn wait_for_totals_of(&self, regions: &BTreeSet<RegionId>) {
        let started = Instant::now();
        while !self.is_hasty() && !self.environment.has_writes_of(regions, started).await {
            sleep(ARRIVAL_POLL_INTERVAL).await;
        }
    }

    fn is_hasty(&self) -> bool {
        self.environment.injected_bug.has(InjectedBug::RetractionBeforeWinner)
    }

    async fn retract(
        self: &Arc<Self>,
        due: DueRetractions,
        catalog: &Arc<Catalog>,
    ) -> anyhow::Result<()> {
        let DueRetractions { chunks, chunk_count, .. } = due;
        let event_count = chunks.iter().map(|chunk| chunk.chunk.events.len()).sum();
        let _permit = self.stream.row_permits.acquire_many(FULL_DELIVERY.rows as u32).await?;
        let (follower, definitions) = (Arc::clone(self), Arc::clone(catalog));
        let fan_out = move || follower.to_batches(&chunks, &definitions);
        let batches = self.environment.blocking.run(fan_out).await?;
        self.write_batches(catalog, self.assignment.token, batches, &mut []).await?;
        let checkpoint = Checkpoint { chunk_count, ..Checkpoint::default() };
        self.write_checkpoint(catalog, self.log.of_retractions(), &checkpoint).await?;
        self.retracted_count.fetch_max(chunk_count, Ordering::AcqRel);
        self.stream.counters.add_retractions(event_count);
        Ok(())
    }
}
