//! Reads the committed chunks of one partition in order, and writes their events to all views.
//!
//! A follower has one batch in flight, and repeats it until every shard has accepted it. Each key
//! therefore receives its events in the order of their offsets, and can skip the repeats.

use super::{
    Assignment, FollowerEnvironment,
    fan_out::FanOut,
    superseded::{CountedChunk, IgnoredEvents, KEY_IS_BLOCKED, KEY_WAS_DELETED, SupersededEvents},
};
use crate::shard::prepare::{CurrentRows, stream::read_stream_row};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use datapath::{
    deadline::Deadline,
    write::{
        primaries::batch_outcome::add_to_token,
        writer::{AckLevel, BatchKind, EventBatch, EventOrigin, EventTopic, WriteBatch, WritePart},
    },
};
use proto::{
    codec::{ByteReader, put_varint},
    event_stream::{Chunk, ChunkOrigin, LogHead, LogId, StreamRowKey, StreamRowKind},
    format::ClusterFormat,
    id::{ClusterId, Incarnation, Position, SourceId},
    injected_bug::InjectedBug,
    request::RequestId,
    time::EventTime,
    token::ConsistencyToken,
};
use registry::{Catalog, catalog::CatalogView};
use replication::write::WriteOutcome;
use runtime::{wait_for_next_period, workers::record_error};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, Notify, Semaphore, watch},
    time::{Instant, sleep},
};

/// How often a follower looks for chunks whose writers have stopped waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long one attempt to write may take. It covers the failover of a shard.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// Shorter failures are usual while a shard fails over, or while new definitions spread.
const REPORT_FAILURES_AFTER: Duration = Duration::from_secs(5);
/// A batch ends once its events, counted once for each view, reach this number or this size.
pub(super) const MAX_BATCH_ROWS: usize = 1 << 16;
const MAX_BATCH_BYTES: usize = 16 << 20;
/// Precedes the counts of ignored events in a stored checkpoint. No token begins with this byte.
const HAS_IGNORED_EVENTS: u8 = 0;

/// How far the views have counted a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Checkpoint {
    pub chunk_count: u64,
    /// Covers the writes that have counted these chunks. A writer that repeats its request after a
    /// failover still needs it.
    pub token: ConsistencyToken,
    /// Such a writer also asks how many of its events were ignored.
    pub superseded: SupersededEvents,
    /// The topic of each source's last chunk. It is not stored.
    topics: BTreeMap<SourceId, u32>,
}

impl Checkpoint {
    /// The stored form is the number of chunks and `incarnations` as varints, then the counts of
    /// ignored events if there are any, and then the token.
    pub fn encode(&self, incarnations: u64, cluster: ClusterId, format: ClusterFormat) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.chunk_count, &mut out);
        put_varint(incarnations, &mut out);
        if format >= ClusterFormat::SAFE_DEFAULTS && !self.superseded.is_empty() {
            out.push(HAS_IGNORED_EVENTS);
            self.superseded.encode(&mut out);
        }
        out.extend(self.token.encode_for_node(cluster));
        out
    }

    fn decode(bytes: &[u8], incarnations: u64, cluster: ClusterId) -> anyhow::Result<Self> {
        let mut reader = ByteReader::new(bytes, "checkpoint of a follower");
        let mut checkpoint = Self { chunk_count: reader.varint()?, ..Self::default() };
        let stored_incarnations = reader.varint()?;
        if reader.rest().first() == Some(&HAS_IGNORED_EVENTS) {
            reader.u8()?;
            checkpoint.superseded = SupersededEvents::decode(&mut reader)?;
        }
        // After a data loss, lookups would refuse a token that names the lost writes.
        if stored_incarnations == incarnations {
            checkpoint.token = ConsistencyToken::decode_from_node(reader.rest(), cluster)?;
        }
        Ok(checkpoint)
    }
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// `None` until the stored checkpoint has been read.
    pub checkpoint: Option<Checkpoint>,
    /// All chunks up to this position of the shard's log are counted.
    pub counted_through: Position,
}

/// The writes for the next chunks of the log.
struct Delivery {
    batches: Vec<(EventTopic, Vec<WritePart>)>,
    chunks: Vec<CountedChunk>,
    /// When the chunks with new live events were appended.
    appended_at_millis: Vec<u64>,
    /// The checkpoint after the writes, whose token and ignored events do not cover them yet.
    checkpoint: Checkpoint,
    /// [`Progress::counted_through`] after the writes.
    counted_through: Position,
    has_more: bool,
    /// Whether the first chunk comes from a Kafka topic that was created again. Keys then forget their
    /// offsets in the old topic, so its chunks must never be sent again.
    changes_topic: bool,
}

pub(super) struct Follower {
    pub environment: Arc<FollowerEnvironment>,
    pub assignment: Assignment,
    pub log: LogId,
    pub progress: watch::Sender<Progress>,
    /// Notified when a writer waits for its events.
    pub wake_up: Notify,
    /// Held while the checkpoint is saved, so that an older one does not overtake a newer one.
    pub saving: Mutex<()>,
    /// Has a permit for each row that the followers of this node may have in flight.
    row_permits: Arc<Semaphore>,
    /// Older chunks say nothing about delays, because the previous follower may have counted them.
    started_at_millis: u64,
}

impl Follower {
    pub fn new(
        environment: Arc<FollowerEnvironment>,
        assignment: Assignment,
        row_permits: Arc<Semaphore>,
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
            assignment,
            progress: watch::Sender::default(),
            wake_up: Notify::new(),
            saving: Mutex::default(),
            row_permits,
        }
    }

    /// Runs until it is dropped.
    pub async fn follow(self: &Arc<Self>) {
        let mut catalogs = self.environment.catalogs.clone();
        let mut failing_since = None;
        loop {
            let catalog = Arc::clone(&catalogs.borrow());
            // Primaries would keep refusing the events of a generation that was dropped meanwhile.
            let outdated = async {
                let revision = catalog.definitions_revision();
                catalogs.wait_for(|newest| newest.definitions_revision() != revision).await.is_ok()
            };
            let result = tokio::select! {
                biased;
                result = self.catch_up(&catalog) => result,
                true = outdated => continue,
            };
            if let Err(error) = result {
                let duration = failing_since.get_or_insert_with(Instant::now).elapsed();
                if duration > REPORT_FAILURES_AFTER {
                    record_error(error.context("count the events of a stream"));
                }
                sleep(duration.clamp(FIRST_BACKOFF, MAX_BACKOFF)).await;
                continue;
            }
            failing_since = None;
            tokio::select! {
                biased;
                () = self.wake_up.notified() => {}
                () = wait_for_next_period(POLL_INTERVAL) => {}
            }
        }
    }

    /// Counts all committed chunks.
    async fn catch_up(self: &Arc<Self>, catalog: &Arc<Catalog>) -> anyhow::Result<()> {
        let Assignment { token: reader, incarnations, .. } = self.assignment;
        let applied = self.environment.reader.store().applied_position(reader.shard);
        let mut has_more = applied > self.progress.borrow().counted_through;
        while has_more {
            let mut permit = self.row_permits.acquire_many(MAX_BATCH_ROWS as u32).await?;
            let follower = Arc::clone(self);
            let definitions = Arc::clone(catalog);
            let mut delivery =
                self.environment.blocking.run(move || follower.read_next(&definitions)).await?;
            let parts = delivery.batches.iter().flat_map(|(_, parts)| parts);
            let row_count: usize = parts.map(|part| part.rows.len()).sum();
            drop(permit.split(MAX_BATCH_ROWS.saturating_sub(row_count)));

            if delivery.changes_topic {
                self.save_checkpoint(catalog).await?;
            }
            for (topic, parts) in delivery.batches {
                let origin = EventOrigin::Topic { topic, reader };
                let kind = BatchKind::Events(EventBatch { origin, incarnations });
                let token = self.write(catalog, kind, parts, &mut delivery.chunks).await?;
                delivery.checkpoint.token.merge(&token);
            }
            drop(permit);
            self.record_delay(catalog, &delivery.appended_at_millis).await;
            for chunk in delivery.chunks {
                delivery.checkpoint.superseded.record(chunk);
            }
            self.progress.send_modify(|progress| {
                progress.checkpoint = Some(delivery.checkpoint);
                progress.counted_through = progress.counted_through.max(delivery.counted_through);
            });
            has_more = delivery.has_more;
        }
        Ok(())
    }

    /// May wait for the disk.
    fn read_next(&self, catalog: &Catalog) -> anyhow::Result<Delivery> {
        let reader = &self.environment.reader;
        let shard = self.assignment.token.shard;
        // Taken before the head is read, so the head includes all chunks up to this position.
        let applied = reader.store().applied_position(shard);
        reader.with_committed_rows(shard, |rows| Ok(self.read_chunks(catalog, applied, rows)))?
    }

    fn read_chunks(
        &self,
        catalog: &Catalog,
        applied: Position,
        rows: &impl CurrentRows,
    ) -> anyhow::Result<Delivery> {
        let Assignment { partition, incarnations, .. } = self.assignment;
        let log = self.log;
        let stream = self.find_stream(catalog)?;
        let read = |kind| read_stream_row(stream, &StreamRowKey { partition, kind }, rows);
        let mut checkpoint = self.progress.borrow().checkpoint.clone();
        if checkpoint.is_none()
            && let Some(row) = read(StreamRowKind::Checkpoint(log))?
        {
            checkpoint =
                Some(Checkpoint::decode(&row.cell, incarnations, self.environment.cluster)?);
        }
        let mut checkpoint = checkpoint.unwrap_or_default();
        let head = read(StreamRowKind::Head(log))?.map(|row| LogHead::decode(&row.cell));
        let head = head.transpose()?.unwrap_or_default();
        // Otherwise the events could miss a generation that this node has not heard of.
        let is_known = head.revision <= catalog.revision()
            || self.environment.injected_bug.has(InjectedBug::UnknownRevisionIgnored);
        ensure!(is_known, "this node lacks the newest definitions");

        let view_count = catalog.generations_fed_by(stream.definition.id).count().max(1);
        let mut chunks = Vec::new();
        let mut counts = Vec::new();
        let mut appended_at_millis = Vec::new();
        let mut last_position = Position(0);
        let mut row_count = 0;
        let mut bytes = 0;
        let mut changes_topic = false;
        while checkpoint.chunk_count < head.chunk_count
            && row_count < MAX_BATCH_ROWS
            && bytes < MAX_BATCH_BYTES
        {
            // Only chunks that were counted are deleted, so a missing one can be skipped.
            if let Some(row) = read(StreamRowKind::Chunk { log, number: checkpoint.chunk_count })? {
                let chunk = Chunk::decode(&row.cell)?;
                if let ChunkOrigin::Kafka { source, topic, .. } = chunk.origin {
                    let last_topic = checkpoint.topics.entry(source).or_insert(topic);
                    if *last_topic != topic && !chunks.is_empty() {
                        break;
                    }
                    changes_topic |= std::mem::replace(last_topic, topic) != topic;
                }
                row_count += view_count * chunk.events.len();
                bytes += view_count * row.cell.len();
                last_position = row.position;
                if row.written_at.millis() >= self.started_at_millis
                    && !chunk.origin.is_replay()
                    && !matches!(chunk.origin, ChunkOrigin::Load(_))
                {
                    appended_at_millis.push(row.written_at.millis());
                }
                let event_count = chunk.events.len() as u32;
                counts.push(CountedChunk {
                    position: row.position,
                    appended_at_millis: row.written_at.millis(),
                    event_count,
                    ends_write: chunk.ends_write,
                    ignored: IgnoredEvents::default(),
                });
                chunks.push((chunk, EventTime::saturating(row.written_at.micros())));
            }
            checkpoint.chunk_count += 1;
        }
        let region = self.environment.region.id();
        let replays_kafka =
            stream.definition.stream.as_ref().is_some_and(|state| state.replays_kafka_in(region));
        let fan_out = FanOut {
            catalog,
            sharding: catalog.sharding()?,
            region,
            stream: stream.definition.id,
            partition,
            log,
            replayed_before: if (self.environment.has_history)() { 0 } else { incarnations },
            may_overlook_repeats: replays_kafka
                && self.assignment.token.incarnation > Incarnation(1),
            injected_bug: self.environment.injected_bug,
        };
        let has_more = checkpoint.chunk_count < head.chunk_count;
        let counted_through = if has_more { last_position } else { applied };
        Ok(Delivery {
            batches: fan_out.to_batches(&chunks),
            chunks: counts,
            appended_at_millis,
            checkpoint,
            counted_through,
            has_more,
            changes_topic,
        })
    }

    pub fn find_stream<'a>(&self, catalog: &'a Catalog) -> anyhow::Result<&'a Arc<CatalogView>> {
        catalog.view(self.assignment.stream).context("the stream was removed")
    }

    /// Makes one attempt to write all parts, and returns the token that covers them. The events of
    /// deleted and erased keys are counted in `chunks`.
    pub async fn write(
        &self,
        catalog: &Catalog,
        kind: BatchKind,
        parts: Vec<WritePart>,
        chunks: &mut [CountedChunk],
    ) -> anyhow::Result<ConsistencyToken> {
        let FollowerEnvironment { region, clock, entropy, writer, .. } = &*self.environment;
        let now = clock.now();
        let batch = Arc::new(WriteBatch {
            project: self.find_stream(catalog)?.definition.project,
            revision: catalog.definitions_revision(),
            id: RequestId::from_parts(now.wall_millis(), entropy.bits()),
            ack: AckLevel::Region,
            token: Bytes::new(),
            value_region: region.id(),
            deadline: Deadline(now.monotonic_micros() + WRITE_TIMEOUT.as_micros() as u64),
            trace: None,
            kind,
            parts,
        });
        let outcomes = writer.write(Arc::clone(&batch)).await.parts;
        let mut token = ConsistencyToken::default();
        // Several views can report the same event.
        let mut reported = std::collections::BTreeSet::new();
        for (part, outcome) in batch.parts.iter().zip(outcomes) {
            add_to_token(region.id(), &outcome, part.shard, &mut token);
            match outcome {
                // Only a key whose stored totals are beyond repair rejects events. It must not stop all others.
                WriteOutcome::Written { receipt, .. } => {
                    let mut missed = None;
                    for rejection in receipt.outcome.rejected {
                        let reason = rejection.error.reason;
                        let chunk = chunks.get_mut(rejection.row as usize);
                        let count = match chunk {
                            Some(chunk) if reason == KEY_WAS_DELETED => {
                                &mut chunk.ignored.superseded
                            }
                            Some(chunk) if reason == KEY_IS_BLOCKED => &mut chunk.ignored.erased,
                            Some(_) | None => {
                                missed = Some(rejection);
                                continue;
                            }
                        };
                        *count += u32::from(reported.insert((rejection.row, rejection.write)));
                    }
                    if let Some(rejection) = missed {
                        record_error(format!(
                            "a view has missed events: {}",
                            rejection.error.message
                        ));
                    }
                }
                WriteOutcome::Refused { error, .. } => return Err(error.into()),
                WriteOutcome::Unknown => bail!("shard {} did not answer in time", part.shard),
            }
        }
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::{RegionId, ResidencyId, Sequence, ShardId, StreamId},
        token::StreamPosition,
    };

    #[test]
    fn next_follower_knows_the_ignored_events_before_the_checkpoint() {
        const CLUSTER: ClusterId = ClusterId(7);
        let mut checkpoint = Checkpoint { chunk_count: 3, ..Checkpoint::default() };
        checkpoint.token.advance(
            StreamId { origin: RegionId(1), shard: ShardId(2), residency: ResidencyId(0) },
            StreamPosition { incarnation: Incarnation(1), sequence: Sequence(9) },
            Hlc(5),
        );
        let without_counts = checkpoint.clone();
        let ignored = IgnoredEvents { superseded: 2, erased: 1 };
        let none = IgnoredEvents::default();
        for (position, event_count, ignored) in [(300, 1_024, ignored), (301, 6, none)] {
            let position = Position(position);
            checkpoint.superseded.record(CountedChunk {
                position,
                appended_at_millis: 5_000,
                event_count,
                ends_write: ignored == none,
                ignored,
            });
        }

        let stored = checkpoint.encode(4, CLUSTER, ClusterFormat::SAFE_DEFAULTS);
        assert_eq!(Checkpoint::decode(&stored, 4, CLUSTER).unwrap(), checkpoint);
        let after_loss = Checkpoint::decode(&stored, 5, CLUSTER).unwrap();
        assert_eq!(after_loss.superseded.count(Position(301), 1_030), ignored);
        assert_eq!(after_loss.token, ConsistencyToken::default());

        let old = checkpoint.encode(4, CLUSTER, ClusterFormat::EVENT_STREAMS);
        assert_eq!(old, [vec![3, 4], checkpoint.token.encode_for_node(CLUSTER)].concat());
        assert_eq!(Checkpoint::decode(&old, 4, CLUSTER).unwrap(), without_counts);
    }
}
