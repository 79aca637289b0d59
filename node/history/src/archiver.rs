//! The archiver of a node: decides when a batch is due, collects it from the shards that the node leads,
//! and proposes it.
//!
//! Committed entries are the same on all replicas, and the group accepts each range once. So leading a
//! shard only avoids repeated work, and a secondary steps in for a primary that may lack entries.

pub(crate) mod baseline;
mod schedule;

use crate::{
    History,
    batch::{BatchWriter, PendingRows},
    collect::{Collector, LogRead},
    list_removed_regions, lookups, run_in_background,
};
use anyhow::ensure;
use baseline::{Repair, Repaired};
use proto::{
    id::{Incarnation, LogPosition, NodeId, ShardId},
    injected_bug::InjectedBug,
};
use raft::placement::{
    Placement,
    archive::{ArchivePosition, ArchiveRange},
    command::PlacementError,
};
use replication::ReplicaRole;
use runtime::workers::record_error;
use schedule::{Backlog, BatchSchedule};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// How long a new primary that lacks entries waits for a secondary to archive them.
const GAP_PATIENCE: Duration = Duration::from_secs(10);

/// How long a shard is left out of batches after it had to wait, and after an error.
const WAIT_PAUSE: Duration = Duration::from_secs(1);
const ERROR_PAUSE: Duration = Duration::from_secs(30);

/// A shard that this node may archive now.
struct Candidate {
    shard: ShardId,
    incarnation: Incarnation,
    is_primary: bool,
    from: Option<ArchivePosition>,
    /// The nodes of the in-sync set.
    nodes: BTreeSet<NodeId>,
    /// The replica has committed every write that was acknowledged before this time.
    complete_through_millis: u64,
}

impl Candidate {
    fn archived_through_millis(&self) -> u64 {
        self.from.as_ref().map_or(0, |from| from.complete_through_millis)
    }

    /// Whether the shard has lost data since its last batch, or before its first one.
    fn has_lost_data(&self) -> bool {
        match &self.from {
            Some(from) => from.incarnation != self.incarnation,
            // The upper bits only say how often the regional group was rebuilt.
            None => self.incarnation.0 % (1 << 16) > 1,
        }
    }

    /// A new member may have begun with a snapshot, and can become the primary at any moment.
    fn has_other_members(&self) -> bool {
        self.from.as_ref().is_some_and(|from| from.nodes != self.nodes)
    }
}

/// What a batch gets from one shard.
struct Progress {
    end: LogPosition,
    /// Whether that is all that the replica had committed.
    is_complete: bool,
    repaired: Repaired,
}

struct Archiver {
    history: Arc<History>,
    placement: Arc<Placement>,
    /// Shards that did not fit into the last batch.
    urgent: BTreeSet<ShardId>,
    /// Since when the log of a shard has not continued at its archive position.
    gaps_since: BTreeMap<ShardId, Instant>,
    paused_until: BTreeMap<ShardId, Instant>,
    schedule: BatchSchedule,
    /// The bytes that the node had appended to its log when the last batch began.
    appended_bytes: u64,
    /// How often the regional group had lost its state when this node last looked.
    group_losses: u64,
    /// See [`Collector::forgotten_before_millis`].
    forgotten_before_millis: u64,
}

pub(crate) async fn run(history: Arc<History>) -> anyhow::Result<()> {
    let mut placements = history.regional.watch();
    let mut archiver = Archiver {
        placement: history.regional.latest(),
        urgent: BTreeSet::new(),
        gaps_since: BTreeMap::new(),
        paused_until: BTreeMap::new(),
        schedule: BatchSchedule::new(),
        group_losses: 0,
        forgotten_before_millis: 0,
        appended_bytes: history.shard_statuses.appended_bytes(),
        history,
    };
    loop {
        archiver.placement = Arc::clone(&placements.borrow_and_update());
        archiver.notice_group_loss();
        let candidates = archiver.list_candidates();
        if !archiver.placement.archive.is_full() && archiver.is_due(&candidates) {
            // A skew report relies on a flush, so this batch must not overtake the logged lookups.
            let archive = &archiver.placement.archive;
            if archive.flush_through_millis > archive.published_through_millis
                && let Err(error) = lookups::archive_buffered(&archiver.history).await
            {
                record_error(error);
            }
            let started = Instant::now();
            archiver.archive(candidates).await?;
            archiver.schedule.end_batch(started, archiver.history.background_pace());
        }
        tokio::select! {
            biased;
            changed = placements.changed() => changed?,
            () = archiver.schedule.wait_for_next_check() => {}
        }
    }
}

impl Archiver {
    /// A group that was recovered without its majority may be back at earlier archive positions. It
    /// does not record when that happened, but it was before this node first saw it.
    fn notice_group_loss(&mut self) {
        let losses = self.placement.archive.count_group_recoveries();
        if losses != self.group_losses {
            let margin_millis = 2 * self.history.shards.catalog().max_offset().as_millis() as u64;
            self.group_losses = losses;
            self.forgotten_before_millis = self.history.now_millis() + margin_millis;
        }
    }

    /// Those that are furthest behind come first, because a batch may not have space for all.
    fn list_candidates(&self) -> Vec<Candidate> {
        let statuses = self.history.shard_statuses.read();
        let now = self.history.clock.now();
        let is_paused =
            |shard| self.paused_until.get(shard).is_some_and(|until| Instant::now() < *until);
        let shards = self.placement.shards.iter().filter(|(shard, _)| !is_paused(*shard));
        let candidates = shards.filter_map(|(shard, config)| {
            let status = statuses.get(*shard).filter(|status| status.is_readable)?;
            let is_primary =
                config.primary.node == self.history.node && status.role == ReplicaRole::Primary;
            let from = self.placement.archive.positions.get(shard).cloned();
            let staleness =
                status.staleness(now.monotonic_micros()).filter(|_| now.may_assign_timestamps);
            let complete_through_millis = match staleness {
                Some(staleness) => {
                    now.wall_micros.saturating_sub(staleness.as_micros() as u64) / 1_000
                }
                None => from.as_ref()?.complete_through_millis,
            };
            let nodes: BTreeSet<_> = config.in_sync.iter().map(|member| member.node).collect();
            let has_log = |node: &NodeId| self.placement.archive.has_log_on(*shard, *node);
            let is_substitute = !has_log(&config.primary.node)
                && nodes.iter().copied().find(has_log) == Some(self.history.node);
            (is_primary || is_substitute).then_some(Candidate {
                shard: *shard,
                incarnation: config.incarnation,
                is_primary,
                from,
                nodes,
                complete_through_millis,
            })
        });
        let mut candidates: Vec<_> = candidates.into_iter().collect();
        candidates.sort_by_key(Candidate::archived_through_millis);
        candidates
    }

    fn is_due(&mut self, candidates: &[Candidate]) -> bool {
        let config = &self.history.config;
        let store = self.history.shards.store();
        let new_bytes = self.history.shard_statuses.appended_bytes() - self.appended_bytes;
        self.schedule.is_due(&Backlog {
            candidates,
            batch_interval: config.batch_interval(),
            flush_through_millis: self.placement.archive.flush_through_millis,
            has_full_batch: new_bytes >= config.batch_bytes as u64
                || candidates.iter().any(|candidate| self.urgent.contains(&candidate.shard)),
            retained_log_bytes: store.retained_log_bytes(),
            log_retention_bytes: store.settings().log_retention_bytes,
        })
    }

    /// Writes and proposes one batch.
    async fn archive(&mut self, candidates: Vec<Candidate>) -> anyhow::Result<()> {
        let history = Arc::clone(&self.history);
        self.appended_bytes = history.shard_statuses.appended_bytes();
        self.urgent.clear();
        let mut batch = BatchWriter::begin(&history);
        let views = batch.catalog.views();
        let skipped_views: BTreeSet<_> =
            views.filter(|view| view.history().is_none()).map(|view| view.row_set).collect();
        let removed_regions = list_removed_regions(&batch.catalog);
        let mut rows = PendingRows::default();
        let mut ranges = Vec::new();
        let mut has_baseline = false;
        for candidate in candidates {
            let shard = candidate.shard;
            // A baseline takes long, and all of it is lost if the batch is refused.
            if rows.bytes >= history.config.batch_bytes || has_baseline && !rows.changes.is_empty()
            {
                self.urgent.insert(shard);
                continue;
            }
            let gap_count = rows.gaps.len();
            let Some(progress) = self.collect(&candidate, &mut batch, &mut rows).await? else {
                let until = self.paused_until.entry(shard).or_insert_with(Instant::now);
                *until = (Instant::now() + WAIT_PAUSE).max(*until);
                continue;
            };
            has_baseline |=
                rows.gaps.len() > gap_count && progress.repaired.paused_views.is_empty();
            let mut to = ArchivePosition {
                incarnation: candidate.incarnation,
                epoch: progress.end.epoch,
                position: progress.end.position,
                complete_through_millis: candidate.complete_through_millis,
                skipped_views: skipped_views.clone(),
                nodes: candidate.nodes.clone(),
                removed_regions: removed_regions.clone(),
                paused_views: progress.repaired.paused_views,
                baseline_micros: progress.repaired.baseline_micros,
                recovering_views: progress.repaired.recovering_views,
            };
            if !progress.is_complete {
                to.complete_through_millis = candidate.archived_through_millis();
                to.nodes.retain(|node| self.placement.archive.has_log_on(shard, *node));
                self.urgent.insert(shard);
            }
            ranges.push(ArchiveRange { shard, from: candidate.from, to });
        }
        if ranges.is_empty() {
            return Ok(());
        }
        batch.write(rows).await?;
        if history.injected_bug.has(InjectedBug::ArchivePositionNotChecked) {
            let newest = history.regional.latest();
            ranges
                .iter_mut()
                .for_each(|range| range.from = newest.archive.positions.get(&range.shard).cloned());
        }
        match batch.propose(ranges).await? {
            Err(PlacementError::ArchiveAdvanced) => {
                tracing::debug!("a batch of the history was refused");
            }
            outcome => drop(outcome?),
        }
        Ok(())
    }

    /// Adds a shard's changes to `rows`, or uploads them if they are many. Returns `None` if the shard has to
    /// wait for another batch.
    async fn collect(
        &mut self,
        candidate: &Candidate,
        batch: &mut BatchWriter<'_>,
        rows: &mut PendingRows,
    ) -> anyhow::Result<Option<Progress>> {
        let history = Arc::clone(&self.history);
        let shard = candidate.shard;
        let Some(readable) = history.shards.begin_read(shard) else {
            return Ok(None);
        };
        let store = Arc::clone(history.shards.store());
        let catalog = Arc::clone(&batch.catalog);
        let tables = self.placement.archive.tables.clone();
        let from = candidate.from.as_ref();
        let baseline_micros = from.and_then(|from| from.baseline_micros);
        let collector = Collector {
            store,
            injected_bug: history.injected_bug,
            catalog,
            clock: Arc::clone(&history.clock),
            region: history.region,
            shard,
            tables,
            baseline_micros,
            incarnation: candidate.incarnation,
            forgotten_before_millis: self.forgotten_before_millis,
        };
        let mut repair = Repair::new(&history, collector.clone(), from);
        // The log is read afterwards, so it has all rows that these views got back.
        let recovered_views = repair.list_recovered_views(candidate.incarnation);
        let is_new_log = candidate.has_lost_data() && (from.is_some() || history.store_epoch == 0);
        // If the region gets its first store late, the log may lack writes that were lost. Its part in memory may also
        // have values whose erasure is complete, and which must not return to any file.
        let must_skip_log = from.is_none()
            && history.store_epoch > 0
            && (candidate.incarnation > Incarnation(1)
                || collector.may_have_logged_erased_data()?);
        let read = if is_new_log || must_skip_log {
            Ok(LogRead::Gap)
        } else {
            let start = from.map(|from| LogPosition { epoch: from.epoch, position: from.position });
            let collector = collector.clone();
            let space = history.config.batch_bytes - rows.bytes;
            run_in_background(history.blocking, move || {
                collector.read_log(start.unwrap_or_default(), space)
            })
            .await
        };
        let (end, is_complete) = match read {
            _ if !readable.is_unchanged() => return Ok(None),
            // The other shards need not wait for this one.
            Err(error) => {
                record_error(error.context(format!("read the log of shard {shard}")));
                self.paused_until.insert(shard, Instant::now() + ERROR_PAUSE);
                return Ok(None);
            }
            Ok(LogRead::Behind) => return Ok(None),
            // A secondary may not have applied all that a baseline must have.
            Ok(_) if !candidate.is_primary && repair.is_needed() => return Ok(None),
            Ok(LogRead::Entries { rows: mut new_rows, end, is_complete }) => {
                repair.leave_out_if_paused(&mut new_rows);
                rows.append(new_rows);
                if is_complete {
                    repair.end_lost_deletions(&recovered_views, &mut rows.gaps);
                }
                (end, is_complete)
            }
            Ok(LogRead::Gap) if !candidate.is_primary => return Ok(None),
            Ok(LogRead::Gap) => {
                let since = self.gaps_since.entry(shard).or_insert_with(Instant::now);
                if from.is_some() && !is_new_log && since.elapsed() < GAP_PATIENCE {
                    return Ok(None);
                }
                tracing::warn!(%shard, "the log lacks changes that are not archived; the history gets a gap and a baseline");
                history.counters.gaps.fetch_add(1, Ordering::Relaxed);
                // The baseline is read later, so it has all of these entries.
                let end = collector.committed()?;
                repair.add_missing_log(is_new_log)?;
                (end, true)
            }
        };
        self.gaps_since.remove(&shard);

        let is_needed = repair.is_needed();
        let repaired = repair.write(batch, rows).await?;
        ensure!(
            !is_needed || readable.is_unchanged(),
            "shard {shard} was replaced during its baseline"
        );
        Ok(Some(Progress { end, is_complete, repaired }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_loss_before_the_first_batch_is_noticed() {
        let has_lost_data = |number| {
            let candidate = Candidate {
                shard: ShardId(0),
                incarnation: Incarnation(number),
                is_primary: true,
                from: None,
                nodes: BTreeSet::new(),
                complete_through_millis: 0,
            };
            candidate.has_lost_data()
        };
        assert_eq!([1, 2, 0x1_0001, 0x1_0002].map(has_lost_data), [false, true, false, true]);
    }
}
