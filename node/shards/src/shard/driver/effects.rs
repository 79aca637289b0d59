//! Carries out the effects that a replica protocol requests. Makes no decisions.

use super::{PrimaryEvent, ShardDriver, ShardProposal};
use crate::{
    hlc_bound::{BoundWrite, HEADROOM, LOW_HEADROOM},
    shard::snapshot_event::{SnapshotId, SnapshotRequest},
};
use anyhow::ensure;
use proto::{
    entry::EntryView,
    hlc::{Hlc, HybridClock},
    id::ShardId,
    schema::SchemaProvider,
    time::EventTime,
};
use registry::Catalog;
use replication::{
    LogEntry, LogWriteId, ReplicaEffect, ReplicaEvent, ReplicaMessage, ReplicaProtocol,
    closed_timestamps::ClosedTimestamp, message::ReplicaMessageBody,
};
use std::{io, time::Duration};

/// The headroom of the clock's bound at which an idle node raises it. It covers the time until the
/// next tick, so that the first write after a pause need not wait.
const IDLE_HEADROOM: Duration = Duration::from_millis(300);

impl ShardDriver {
    /// Carries out an effect. An error is fatal: the process stops.
    pub(super) fn execute_effect(
        &mut self,
        shard: ShardId,
        effect: ReplicaEffect,
    ) -> anyhow::Result<()> {
        match effect {
            ReplicaEffect::Append { write_id, entry } => self.append(shard, write_id, &entry),
            ReplicaEffect::Truncate { write_id, after } => {
                let role = self.replicas.get(&shard).map(ReplicaProtocol::role);
                tracing::info!(%shard, %after, ?role, "an uncommitted log tail was truncated");
                self.writer.truncate(shard, after)?;
                self.track_write_in_last_group(shard, write_id);
                Ok(())
            }
            ReplicaEffect::Reset { write_id } => self.reset_shard(shard, write_id),
            ReplicaEffect::Commit { through } => {
                let committed = self.writer.commit(shard, through.position);
                self.publish_newly_readable(shard);
                Ok(committed?)
            }
            ReplicaEffect::Send { to, message } => {
                self.peer_messages.push(to, shard, &message);
                Ok(())
            }
            ReplicaEffect::Reply { to, outcome } => {
                self.handle_piece_response(to, outcome);
                Ok(())
            }
            ReplicaEffect::Propose(proposal) => {
                let committed =
                    self.replicas.get(&shard).map(|replica| replica.committed().position);
                // The task that receives proposals ends with the node.
                let _ = self.proposals.send(ShardProposal {
                    shard,
                    proposal,
                    committed: committed.unwrap_or_default(),
                });
                Ok(())
            }
            ReplicaEffect::RaiseClockBound { above } => {
                self.raise_clock_bound(above);
                Ok(())
            }
            ReplicaEffect::ReadLog { peer, from, bytes } => {
                self.read_log_for_replica(shard, peer, from, bytes);
                Ok(())
            }
            ReplicaEffect::StartSnapshot { to, process_run, fence, session } => {
                let snapshot = SnapshotId { shard, fence, session };
                let is_for_read_replica = self
                    .replicas
                    .get(&shard)
                    .and_then(ReplicaProtocol::configuration)
                    .is_some_and(|configuration| configuration.read_replicas.contains(&to));
                let request = SnapshotRequest { snapshot, to, process_run, is_for_read_replica };
                self.snapshots.send_request(request);
                Ok(())
            }
            ReplicaEffect::CloseRoundCompleted { round, sent_at } => {
                round.closed_timestamps().for_each(|closed| log_closed_timestamp(shard, closed));
                self.report(shard, PrimaryEvent::RoundClosed { round, sent_at });
                Ok(())
            }
            ReplicaEffect::StreamEntryCommitted(entry) => {
                self.report(shard, PrimaryEvent::Committed(entry));
                Ok(())
            }
            ReplicaEffect::MessageIgnored(reason) => {
                let count = self.status_table.count_ignored_message(reason);
                // Logs ever fewer of many messages.
                if count.is_power_of_two() {
                    let reason = reason.label();
                    tracing::debug!(%shard, reason, count, "a replica ignored a message");
                }
                Ok(())
            }
            ReplicaEffect::Stop(violation) => Err(violation.into()),
        }
    }

    /// Drops the shard's rows and log, because a snapshot replaces them.
    fn reset_shard(&mut self, shard: ShardId, write_id: LogWriteId) -> anyhow::Result<()> {
        tracing::info!(%shard, "the shard was emptied to install a snapshot");
        // The protocol already treats the shard as unreadable. Lookups must know it before the rows
        // disappear.
        self.publish_status();
        self.status_table.record_reset();
        let installer = self.writer.begin_install(shard)?;
        self.snapshots.add_reset_shard(shard, Box::new(installer));
        self.track_write_in_last_group(shard, write_id);
        Ok(())
    }

    fn append(
        &mut self,
        shard: ShardId,
        write_id: LogWriteId,
        entry: &LogEntry,
    ) -> anyhow::Result<()> {
        self.drop_views_unknown_to_store(entry)?;
        let appended = self.writer.append(std::slice::from_ref(entry.bytes()))?;
        self.status_table.add_appended_bytes(entry.bytes().len());
        self.track_log_write(appended.group, shard, write_id);
        Ok(())
    }

    /// The store may never have seen a view that was removed while this replica was behind, so it learns here to
    /// drop its rows.
    fn drop_views_unknown_to_store(&mut self, entry: &LogEntry) -> anyhow::Result<()> {
        let mut previous = None;
        for view in EntryView::parse(entry.bytes())?.records().map(|(_, record)| record.row_set()) {
            if previous.replace(view) == Some(view) || self.catalog.view(view).is_some() {
                continue;
            }
            ensure!(
                self.catalog.was_removed(view),
                "a log entry has a row of view {view}, which the registry lacks"
            );
            if self.writer.store().expiry_watermark(view) < EventTime::MAX {
                self.writer.raise_expiry_watermark(view, EventTime::MAX)?;
            }
        }
        Ok(())
    }

    /// Records a log write that is durable once the last appended write group is.
    fn track_write_in_last_group(&mut self, shard: ShardId, write_id: LogWriteId) {
        self.track_log_write(self.writer.store().appended_through(), shard, write_id);
    }

    /// Requests a durable bound above this timestamp. Another thread writes it.
    fn raise_clock_bound(&mut self, above: Hlc) {
        let new_bound =
            self.clock.next_bound(self.now.wall_millis(), HEADROOM).max(Hlc(above.0 + 1));
        self.bound.request(above, new_bound);
    }

    /// Returns the next write of the clock's bound, unless one is in progress.
    pub fn take_bound_write(&mut self) -> Option<BoundWrite> {
        self.bound.take_write(self.now.monotonic_micros())
    }

    pub(in crate::shard) fn handle_bound_written(&mut self, written: io::Result<BoundWrite>) {
        match written {
            Ok(write) => {
                self.clock.raise_bound(self.bound.complete(write));
                self.step_all_replicas(&ReplicaEvent::ClockBoundRaised);
            }
            Err(error) => {
                self.fatal_error = Some(format!("the clock's bound could not be written: {error}"));
            }
        }
    }

    /// Stops or resumes the HLC with the wall clock. If the HLC is far ahead, because the wall
    /// clock was ahead before, it follows the wall clock again, and only the logs continue from
    /// where they are.
    pub(super) fn align_clock(&mut self) {
        if self.now.may_assign_timestamps {
            self.clock.resume();
            self.has_compared_clock = true;
        } else {
            self.clock.stop();
        }
        if !self.has_compared_clock {
            return;
        }
        let max_lead = max_clock_lead(&self.clock);
        let Some(largest) = self.clock.realign(self.now.wall_millis(), max_lead) else {
            return;
        };
        tracing::warn!(
            ahead_millis = largest.ahead_of(self.now.wall_millis()).as_millis(),
            "this node has assigned write times that are ahead of its clock, because the clock was wrong; the present \
             shards continue from them, so that newer writes win"
        );
        for replica in self.replicas.values_mut() {
            replica.continue_after(largest);
        }
    }

    /// Raises the clock's bound before the clock reaches it, so that no write waits for the disk.
    pub(super) fn extend_clock_bound(&mut self) {
        // An idle node raises the bound later, which saves disk syncs.
        let appended_bytes = self.status_table.appended_bytes();
        let is_idle = appended_bytes == self.bytes_at_last_clock_bound;
        let headroom = if is_idle { IDLE_HEADROOM } else { LOW_HEADROOM };
        let min_bound = self.clock.next_bound(self.now.wall_millis(), headroom);
        if self.clock.bound() >= min_bound {
            return;
        }
        self.bytes_at_last_clock_bound = appended_bytes;
        self.raise_clock_bound(min_bound);
    }
}

/// Logs a closed timestamp: four per second and shard. The simulation's checker reads these lines.
fn log_closed_timestamp(shard: ShardId, timestamp: ClosedTimestamp) {
    tracing::trace!(
        %shard,
        residency = timestamp.residency.0,
        incarnation = timestamp.incarnation.0,
        sequence = timestamp.sequence.0,
        hlc = timestamp.hlc.0,
        "a closed timestamp advanced"
    );
}

/// Returns how far timestamps may be ahead of the wall clock if all clocks are right.
pub(super) fn max_clock_lead(clock: &HybridClock) -> Duration {
    HEADROOM + 2 * clock.max_offset()
}

/// Returns whether the catalog has the schemas of all rows in a message, except of removed views: a replica that was
/// behind when a view was removed must still get past its entries.
pub(super) fn has_known_schemas(message: &ReplicaMessage, catalog: &Catalog) -> bool {
    let ReplicaMessageBody::Append(append) = &message.body else {
        return true;
    };
    append.entries.iter().all(|entry| {
        let view =
            EntryView::parse(entry.bytes()).expect("entries are validated when they are received");
        view.records().all(|(_, record)| {
            catalog.schema(record.row_set(), record.schema_version()).is_some()
                || catalog.was_removed(record.row_set())
        })
    })
}
