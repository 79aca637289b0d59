//! Recovers this region's own streams after an operator accepted a data loss. Other regions may
//! still have writes that were acknowledged here. This region copies them back and sends them again
//! with their original versions. Until then, its streams have no closed timestamps.

use super::{RegionLinks, apply::RowOrigin};
use crate::{
    region_link::{RegionCopyCommand, RowMergeError},
    shard::ShardDriver,
};
use proto::{
    id::{Incarnation, Position, RegionId, ResidencyId, ShardId},
    record::UnsealedRecord,
    token::StreamPosition,
};
use replication::{
    ReplicaEvent, ReplicaProtocol, StreamCommand,
    link::{IncarnationRecovery, IncarnationRecoveryEffect, IncarnationRecoveryEvent},
};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// The recovery of one stream.
pub(super) struct StreamRecovery {
    protocol: IncarnationRecovery,
    /// For each region whose rows are all in the log: the end of the log at that time. The rows
    /// count as merged once the log is committed up to there.
    merged_through: BTreeMap<RegionId, Position>,
}

impl RegionLinks {
    /// Whether other regions may have writes that this region acknowledged and lost.
    pub(super) fn may_miss_own_writes(&self, shards: &ShardDriver, shard: ShardId) -> bool {
        let replica = shards.replica(shard);
        replica.is_some_and(|replica| replica.fence().incarnation > Incarnation(1))
    }

    /// Whether a stream of the shard is still recovering lost writes from other regions.
    pub(super) fn is_recovering(&self, shard: ShardId) -> bool {
        let links = self.led_shards.get(&shard).into_iter();
        links
            .flat_map(|links| links.outgoing_streams.values())
            .any(|stream| stream.recovery.is_some())
    }

    /// Finds the streams that must recover lost writes, and starts a new incarnation for each.
    pub(super) fn start_recovery(&mut self, shards: &mut ShardDriver, shard: ShardId) {
        let mut recovering = BTreeSet::new();
        if self.may_miss_own_writes(shards, shard) {
            for residency in self.streams.clone().own_residencies() {
                let replica = shards.replica(shard);
                let head = replica.and_then(|replica| replica.head(residency));
                let incarnation = replica.map(|replica| replica.fence().incarnation);
                let current = head.filter(|head| Some(head.incarnation) == incarnation);
                if current.is_some_and(|head| !head.needs_recovery()) {
                    continue;
                }
                let streams = self.streams.remote_streams();
                let source_regions: Vec<RegionId> = streams
                    .filter(|stream| stream.residency == residency)
                    .map(|stream| stream.origin)
                    .collect();
                if let Some(stream) = self.outgoing_stream(shard, residency) {
                    stream.recovery = Some(StreamRecovery {
                        protocol: IncarnationRecovery::new(
                            incarnation.unwrap_or_default(),
                            source_regions,
                        ),
                        merged_through: BTreeMap::new(),
                    });
                    recovering.insert(residency);
                }
            }
        }
        self.own_streams.start_leading(shard, recovering.clone());
        for residency in recovering {
            shards.step(
                shard,
                ReplicaEvent::StreamCommand(residency, StreamCommand::StartIncarnation),
            );
        }
    }

    /// Handles another region's report of the position up to which it has one of this region's
    /// streams.
    pub(super) fn handle_confirmed_position(
        &mut self,
        shards: &ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        region: RegionId,
        position: StreamPosition,
    ) {
        let event = IncarnationRecoveryEvent::Reported(region, position);
        let effects = self.step_recovery(shard, residency, event);
        let Some(replica) = shards.replica(shard).filter(|_| !effects.is_empty()) else {
            return;
        };
        let fence = replica.fence();
        for IncarnationRecoveryEffect::MergeFrom(source_region) in effects {
            tracing::info!(%shard, source = source_region.0, "copying back rows that this region lost from another region");
            let command =
                RegionCopyCommand { shard, origin: self.region, residency, source_region, fence };
            if self.copy_commands.try_send(command).is_err() {
                self.record_recovery_failure(&command);
            }
        }
    }

    /// Records that a copy failed. It is requested again with the next heartbeat of its source
    /// region.
    pub(super) fn record_recovery_failure(&mut self, command: &RegionCopyCommand) {
        let event = IncarnationRecoveryEvent::Failed(command.source_region);
        self.step_recovery(command.shard, command.residency, event);
    }

    /// Records that all rows of a copy's source region are in this log.
    pub(super) fn record_recovered_source(
        &mut self,
        shards: &ShardDriver,
        command: &RegionCopyCommand,
    ) -> Result<(), RowMergeError> {
        self.check_can_append(shards, command.shard)?;
        let end = shards.replica(command.shard).map(ReplicaProtocol::log_end);
        let stream = self.outgoing_stream(command.shard, command.residency);
        let recovery = stream.and_then(|stream| stream.recovery.as_mut());
        if let Some((recovery, end)) = recovery.zip(end) {
            recovery.merged_through.insert(command.source_region, end.position);
        }
        Ok(())
    }

    /// Appends recovered rows as entries of this region's own stream.
    pub(super) fn reissue_rows(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        rows: Vec<SmallVec<UnsealedRecord, 2>>,
    ) -> Result<(), RowMergeError> {
        let RowOrigin { shard, residency, hlc, .. } = *source;
        // The stream accepts entries only after the first entry of its incarnation, which may have
        // to wait for the clock's bound.
        shards.step(shard, ReplicaEvent::StreamCommand(residency, StreamCommand::StartIncarnation));
        let replica = shards.replica(shard);
        if !replica.is_some_and(|replica| replica.has_started_stream(residency)) {
            return Err(RowMergeError::IncarnationNotStarted);
        }
        let rows = StreamCommand::ReissueRows { hlc, rows };
        shards.step(shard, ReplicaEvent::StreamCommand(residency, rows));
        self.check_can_append(shards, shard)
    }

    pub(super) fn tick_recovery(&mut self, shards: &mut ShardDriver) {
        let streams = self.led_shards.iter().flat_map(|(shard, links)| {
            links
                .outgoing_streams
                .iter()
                .filter(|(_, outgoing_stream)| outgoing_stream.recovery.is_some())
                .map(|(residency, _)| (*shard, *residency))
        });
        let streams: Vec<(ShardId, ResidencyId)> = streams.collect();
        for (shard, residency) in streams {
            self.advance_recovery(shards, shard, residency);
        }
    }

    fn advance_recovery(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
    ) {
        let Some(replica) = shards.replica(shard) else {
            return;
        };
        let committed = replica.committed().position;
        let head = replica.head(residency);
        let is_complete = head.is_some_and(|head| !head.needs_recovery());
        let Some(outgoing_stream) = self.outgoing_stream(shard, residency) else {
            return;
        };
        let Some(recovery) = &mut outgoing_stream.recovery else {
            return;
        };
        let committed_copies = recovery.merged_through.extract_if(.., |_, end| *end <= committed);
        for (source_region, _) in committed_copies.collect::<Vec<_>>() {
            let merged = IncarnationRecoveryEvent::Merged(source_region);
            recovery.protocol.step(merged, &mut Vec::new());
        }
        if !recovery.protocol.can_close_timestamps() {
            // The first entry of the incarnation may have waited for the clock's bound.
            shards.step(
                shard,
                ReplicaEvent::StreamCommand(residency, StreamCommand::StartIncarnation),
            );
        } else if is_complete {
            outgoing_stream.recovery = None;
            self.own_streams.finish_recovery(shard, residency);
            tracing::info!(%shard, residency = residency.0, "recovered this region's lost rows from the other regions");
        } else {
            shards.step(
                shard,
                ReplicaEvent::StreamCommand(residency, StreamCommand::CompleteRecovery),
            );
        }
    }

    fn step_recovery(
        &mut self,
        shard: ShardId,
        residency: ResidencyId,
        event: IncarnationRecoveryEvent,
    ) -> Vec<IncarnationRecoveryEffect> {
        let mut effects = Vec::new();
        let stream = self.outgoing_stream(shard, residency);
        if let Some(recovery) = stream.and_then(|stream| stream.recovery.as_mut()) {
            recovery.protocol.step(event, &mut effects);
        }
        effects
    }
}
