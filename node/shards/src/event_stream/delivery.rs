//! Writes the next chunks of some partitions to all views, in one batch for each sequence of offsets.

use super::{
    FollowerEnvironment,
    fan_out::{FanOut, LogChunk},
    follower::{Follower, NextChunks, ReadLimit},
    superseded::{CountedChunk, KEY_IS_BLOCKED, KEY_WAS_DELETED},
};
use crate::shard::write_preparer::DiskAccess;
use anyhow::bail;
use bytes::Bytes;
use datapath::{
    deadline::Deadline,
    write::{
        primaries::batch_outcome::add_to_token,
        writer::{
            AckLevel, BatchKind, EventBatch, EventOrigin, EventTopic, ReaderToken, WriteBatch,
            WritePart,
        },
    },
};
use futures::future::join_all;
use proto::{request::RequestId, token::ConsistencyToken};
use registry::Catalog;
use replication::write::WriteOutcome;
use runtime::workers::record_error;
use std::{sync::Arc, time::Duration};

/// How long one attempt to write may take. It covers the failover of a shard.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// A delivery ends once its events, counted once for each view, reach this number or this size.
pub(super) const FULL_DELIVERY: ReadLimit = ReadLimit { rows: 1 << 16, bytes: 16 << 20 };
/// A smaller delivery whose chunks are in memory is prepared without a change of threads.
const SMALL_DELIVERY: ReadLimit = ReadLimit { rows: 512, bytes: 256 << 10 };

/// The writes for some chunks.
pub(super) type Batches = Vec<(EventTopic, Vec<WritePart>)>;

struct Delivery {
    /// What each follower has read. The last followers are left out if the delivery is full.
    reads: Vec<NextChunks>,
    batches: Batches,
}

/// Counts the next chunks of one stream's followers. `reader` covers all their shards.
pub(super) async fn deliver(
    followers: &[Arc<Follower>],
    reader: ReaderToken,
    catalog: &Arc<Catalog>,
) -> anyhow::Result<()> {
    let first = &followers[0];
    let environment = &first.environment;
    let mut permit = first.stream.row_permits.acquire_many(FULL_DELIVERY.rows as u32).await?;
    let Delivery { mut reads, batches } = match prepare_small(followers, catalog)? {
        Some(delivery) => delivery,
        None => {
            let (followers, catalog) = (followers.to_vec(), Arc::clone(catalog));
            environment.blocking.run(move || prepare_full(&followers, &catalog)).await?
        }
    };
    let row_count: usize =
        batches.iter().flat_map(|(_, parts)| parts).map(|part| part.rows.len()).sum();
    drop(permit.split(FULL_DELIVERY.rows.saturating_sub(row_count)));

    for (follower, read) in followers.iter().zip(&reads) {
        if read.changes_topic {
            follower.save_checkpoint(catalog).await?;
        }
    }
    let mut counts: Vec<_> = reads.iter().flat_map(|read| &read.counts).copied().collect();
    let token = first.write_batches(catalog, reader, batches, &mut counts).await?;
    drop(permit);
    let delays = followers.iter().zip(&reads);
    join_all(
        delays.map(|(follower, read)| follower.record_delay(catalog, &read.appended_at_millis)),
    )
    .await;
    let mut counts = counts.into_iter();
    for read in &mut reads {
        read.counts = counts.by_ref().take(read.counts.len()).collect();
    }
    let mut reads = reads.into_iter();
    for follower in followers {
        let read = reads.next();
        if read.as_ref().is_none_or(|read| read.has_more) {
            follower.stream.wake_up(follower.assignment.partition);
        }
        if let Some(read) = read {
            follower.advance(read, &token);
        }
    }
    Ok(())
}

/// Returns `None` if the followers have too much to read, or would have to wait for the disk.
fn prepare_small(
    followers: &[Arc<Follower>],
    catalog: &Catalog,
) -> anyhow::Result<Option<Delivery>> {
    let mut limit = SMALL_DELIVERY;
    let mut reads = Vec::with_capacity(followers.len());
    for follower in followers {
        match follower.read_next(catalog, &mut limit, DiskAccess::Forbidden)? {
            Some(read) if !limit.is_reached() => reads.push(read),
            Some(_) | None => return Ok(None),
        }
    }
    fan_out(&followers[0], reads, catalog).map(Some)
}

/// May wait for the disk.
fn prepare_full(followers: &[Arc<Follower>], catalog: &Catalog) -> anyhow::Result<Delivery> {
    let mut limit = FULL_DELIVERY;
    let mut reads = Vec::with_capacity(followers.len());
    for follower in followers {
        let read = follower.read_next(catalog, &mut limit, DiskAccess::Allowed)?;
        reads.push(read.expect("it may read from the disk"));
        if limit.is_reached() {
            break;
        }
    }
    fan_out(&followers[0], reads, catalog)
}

fn fan_out(
    first: &Follower,
    mut reads: Vec<NextChunks>,
    catalog: &Catalog,
) -> anyhow::Result<Delivery> {
    let chunks: Vec<_> =
        reads.iter_mut().flat_map(|read| std::mem::take(&mut read.chunks)).collect();
    Ok(Delivery { batches: first.to_batches(&chunks, catalog)?, reads })
}

impl Follower {
    /// The chunks may be those of any follower of the stream on this node.
    pub fn to_batches(&self, chunks: &[LogChunk], catalog: &Catalog) -> anyhow::Result<Batches> {
        let environment = &self.environment;
        let fan_out = FanOut {
            catalog,
            sharding: catalog.sharding()?,
            region: environment.region.id(),
            stream: &self.find_stream(catalog)?.definition,
            replayed_before: if (environment.has_history)() {
                0
            } else {
                self.assignment.incarnations
            },
            injected_bug: environment.injected_bug,
        };
        Ok(fan_out.to_batches(chunks))
    }

    /// Like [`Self::write`], for one batch after the other.
    pub async fn write_batches(
        &self,
        catalog: &Catalog,
        reader: ReaderToken,
        batches: Batches,
        chunks: &mut [CountedChunk],
    ) -> anyhow::Result<ConsistencyToken> {
        let mut token = ConsistencyToken::default();
        for (topic, parts) in batches {
            let origin = EventOrigin::Topic { topic, reader };
            let incarnations = self.assignment.incarnations;
            let kind = BatchKind::Events(EventBatch { origin, incarnations });
            token.merge(&self.write(catalog, kind, parts, chunks).await?);
        }
        Ok(token)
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
                            // Nobody asks about a retraction.
                            None if [KEY_WAS_DELETED, KEY_IS_BLOCKED].contains(&reason) => continue,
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
