//! Reads the committed chunks of one partition in order, and knows how far the views have counted them.
//!
//! A follower takes part in one delivery at a time, and repeats its chunks until every shard has
//! accepted them. Each key therefore receives its events in the order of their offsets, and can skip
//! the repeats.

use super::{
    Assignment, FollowerEnvironment,
    activity::EventTally,
    checkpoint::Checkpoint,
    dispatcher::StreamState,
    fan_out::LogChunk,
    superseded::{CountedChunk, IgnoredEvents},
};
use crate::shard::{
    prepare::{
        CurrentRows,
        stream::{StreamRow, read_head, read_stream_row},
    },
    write_preparer::{CommittedRows, DiskAccess},
};
use anyhow::{Context, ensure};
use proto::{
    event_stream::{Chunk, ChunkOrigin, LogId, StreamRowKey, StreamRowKind},
    id::Position,
    injected_bug::InjectedBug,
    time::EventTime,
    token::ConsistencyToken,
};
use registry::{Catalog, catalog::CatalogView};
use std::sync::{Arc, atomic::AtomicU64};
use tokio::sync::{Mutex, watch};

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// `None` until the stored checkpoint has been read.
    pub checkpoint: Option<Checkpoint>,
    /// All chunks up to this position of the shard's log are counted.
    pub counted_through: Position,
    /// The offset of the first event that is not counted. `None` until the log has been read.
    pub next_offset: Option<u64>,
}

/// How much more a delivery takes. Each event counts once for each view.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadLimit {
    pub rows: usize,
    pub bytes: usize,
}

impl ReadLimit {
    pub const fn is_reached(self) -> bool {
        self.rows == 0 || self.bytes == 0
    }

    pub const fn take(&mut self, view_count: usize, event_count: usize, bytes: usize) {
        self.rows = self.rows.saturating_sub(view_count * event_count);
        self.bytes = self.bytes.saturating_sub(view_count * bytes);
    }
}

/// The next chunks of the log, and the follower's progress after them.
#[derive(Default)]
pub(super) struct NextChunks {
    pub chunks: Vec<LogChunk>,
    pub counts: Vec<CountedChunk>,
    /// When the chunks with new live events were appended.
    pub appended_at_millis: Vec<u64>,
    /// Whether the first chunk comes from a Kafka topic that was created again. Keys then forget their
    /// offsets in the old topic, so its chunks must never be sent again.
    pub changes_topic: bool,
    pub has_more: bool,
    tally: EventTally,
    /// Its token and its ignored events do not cover the chunks yet.
    checkpoint: Checkpoint,
    counted_through: Position,
    first_offset: u64,
    next_offset: u64,
}

pub(super) struct Follower {
    pub environment: Arc<FollowerEnvironment>,
    pub stream: Arc<StreamState>,
    pub assignment: Assignment,
    pub log: LogId,
    pub progress: watch::Sender<Progress>,
    /// How many chunks of the log of retractions are known to be done.
    pub retracted_count: AtomicU64,
    /// Held while the checkpoint is saved, so that an older one does not overtake a newer one. It
    /// has the number of chunks in the last one.
    pub saved_chunk_count: Mutex<u64>,
    /// Older chunks say nothing about delays, because the previous follower may have counted them.
    started_at_millis: u64,
}

impl Follower {
    pub fn new(
        environment: Arc<FollowerEnvironment>,
        stream: Arc<StreamState>,
        assignment: Assignment,
    ) -> Self {
        let Assignment { token, partition, .. } = assignment;
        Self {
            log: LogId::new(
                environment.cluster,
                environment.region.id(),
                token.incarnation,
                partition,
            ),
            started_at_millis: environment.clock.now().wall_millis(),
            environment,
            stream,
            assignment,
            progress: watch::Sender::default(),
            retracted_count: AtomicU64::new(0),
            saved_chunk_count: Mutex::default(),
        }
    }

    /// Whether the shard has entries that the follower has not looked at.
    pub fn may_have_chunks(&self) -> bool {
        let applied = self.environment.reader.store().applied_position(self.assignment.token.shard);
        applied > self.progress.borrow().counted_through
    }

    /// Returns `None` if a row is only on disk, and `access` forbids reading it.
    pub fn read_next(
        &self,
        catalog: &Catalog,
        limit: &mut ReadLimit,
        access: DiskAccess,
    ) -> anyhow::Result<Option<NextChunks>> {
        let reader = &self.environment.reader;
        let shard = self.assignment.token.shard;
        // Taken before the head is read, so the head includes all chunks up to this position.
        let applied = reader.store().applied_position(shard);
        let read = reader.with_rows(shard, access, |rows| {
            let read = self.read_chunks(catalog, applied, limit, rows);
            Ok(if rows.has_cold_row() { None } else { Some(read) })
        });
        let Some(read) = read?.transpose()? else { return Ok(None) };
        self.progress.send_if_modified(|progress| {
            progress.next_offset = Some(read.first_offset);
            false
        });
        Ok(Some(read))
    }

    fn read_chunks(
        &self,
        catalog: &Catalog,
        applied: Position,
        limit: &mut ReadLimit,
        rows: &impl CurrentRows,
    ) -> anyhow::Result<NextChunks> {
        let (partition, log) = (self.assignment.partition, self.log);
        let stream = self.find_stream(catalog)?;
        let known = self.progress.borrow().checkpoint.clone();
        let checkpoint = known.map_or_else(|| self.read_checkpoint(stream, log, rows), Ok)?;
        let head = read_head(stream, partition, log, rows)?;
        // Otherwise the events could miss a generation that this node has not heard of.
        let is_known = head.revision <= catalog.revision()
            || self.environment.injected_bug.has(InjectedBug::UnknownRevisionIgnored);
        ensure!(is_known, "this node lacks the newest definitions");

        let view_count = catalog.generations_fed_by(stream.definition.id).count().max(1);
        let mut next = NextChunks { checkpoint, ..NextChunks::default() };
        while next.checkpoint.chunk_count < head.chunk_count && !limit.is_reached() {
            // Only chunks that were counted are deleted, so a missing one can be skipped.
            let kind = StreamRowKind::Chunk { log, number: next.checkpoint.chunk_count };
            if let Some(row) = read_stream_row(stream, &StreamRowKey { partition, kind }, rows)? {
                let chunk = Chunk::decode(&row.cell)?;
                if let ChunkOrigin::Kafka { source, topic, .. } = chunk.origin {
                    let last_topic = next.checkpoint.topics.entry(source).or_insert(topic);
                    if *last_topic != topic && !next.chunks.is_empty() {
                        break;
                    }
                    next.changes_topic |= std::mem::replace(last_topic, topic) != topic;
                }
                limit.take(view_count, chunk.events.len(), row.cell.len());
                self.add_chunk(chunk, &row, &mut next);
            }
            next.checkpoint.chunk_count += 1;
        }
        next.first_offset =
            next.chunks.first().map_or(head.event_count, |first| first.chunk.first_offset);
        next.has_more = next.checkpoint.chunk_count < head.chunk_count;
        if !next.has_more {
            next.counted_through = applied;
            next.next_offset = head.event_count;
        }
        Ok(next)
    }

    fn add_chunk(&self, chunk: Chunk, row: &StreamRow, next: &mut NextChunks) {
        let appended_at = EventTime::saturating(row.written_at.micros());
        if chunk.origin.adds_events() && !matches!(chunk.origin, ChunkOrigin::Load(_)) {
            next.tally.add(&chunk.events, appended_at);
            if row.written_at.millis() >= self.started_at_millis {
                next.appended_at_millis.push(row.written_at.millis());
            }
        }
        next.counted_through = row.position;
        next.next_offset = chunk.first_offset + chunk.events.len() as u64;
        next.counts.push(CountedChunk {
            position: row.position,
            appended_at_millis: row.written_at.millis(),
            event_count: chunk.events.len() as u32,
            ends_write: chunk.ends_write,
            ignored: IgnoredEvents::default(),
        });
        next.chunks.push(self.to_log_chunk(chunk, appended_at));
    }

    pub const fn to_log_chunk(&self, chunk: Chunk, accepted_at: EventTime) -> LogChunk {
        let Assignment { partition, token, .. } = self.assignment;
        LogChunk { chunk, accepted_at, partition, log: self.log, incarnation: token.incarnation }
    }

    /// Reads the stored checkpoint of any log of the partition.
    pub fn read_checkpoint(
        &self,
        stream: &CatalogView,
        log: LogId,
        rows: &impl CurrentRows,
    ) -> anyhow::Result<Checkpoint> {
        let Assignment { partition, incarnations, .. } = self.assignment;
        let key = StreamRowKey { partition, kind: StreamRowKind::Checkpoint(log) };
        match read_stream_row(stream, &key, rows)? {
            Some(row) => Checkpoint::decode(&row.cell, incarnations, self.environment.cluster),
            None => Ok(Checkpoint::default()),
        }
    }

    /// Records that the writes which `token` covers have counted the chunks.
    pub fn advance(&self, read: NextChunks, token: &ConsistencyToken) {
        let NextChunks { mut checkpoint, counts, tally, counted_through, next_offset, .. } = read;
        if !counts.is_empty() {
            checkpoint.token.merge(token);
            self.stream.counters.add_events(tally);
        }
        counts.into_iter().for_each(|chunk| checkpoint.superseded.record(chunk));
        self.progress.send_modify(|progress| {
            progress.checkpoint = Some(checkpoint);
            progress.counted_through = progress.counted_through.max(counted_through);
            progress.next_offset = Some(next_offset);
        });
    }

    pub fn find_stream<'a>(&self, catalog: &'a Catalog) -> anyhow::Result<&'a Arc<CatalogView>> {
        catalog.view(self.assignment.stream).context("the stream was removed")
    }

    /// Reads rows of the partition's shard on a thread that may wait for the disk.
    pub async fn read_rows<T: Send + 'static>(
        self: &Arc<Self>,
        catalog: &Arc<Catalog>,
        read: impl FnOnce(&Self, &Catalog, &CommittedRows<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (follower, catalog) = (Arc::clone(self), Arc::clone(catalog));
        let job = move || {
            let shard = follower.assignment.token.shard;
            let reader = &follower.environment.reader;
            reader.with_committed_rows(shard, |rows| Ok(read(&follower, &catalog, rows)))?
        };
        self.environment.blocking.run(job).await
    }

    pub fn accepts_writes(&self, catalog: &Catalog) -> bool {
        let region = catalog.registry().regions.get(&self.environment.region.id());
        region.is_some_and(|region| region.state.accepts_writes())
    }
}
