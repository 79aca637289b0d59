//! Merges a copy of another region's rows, page by page. The stream's watermark is appended last,
//! so an incomplete copy does not advance the stream.

use super::{
    RegionLinks,
    apply::{RowOrigin, parse_page},
};
use crate::{
    failpoint,
    region_link::{
        CopiedStreamPosition, RegionCopyCommand, RegionCopyError, RegionCopyEvent, RowMergeError,
    },
    shard::ShardDriver,
};
use bytes::Bytes;
use proto::{
    id::{ResidencyId, ShardId, StreamKey},
    token::StreamPosition,
    tombstone::TombstoneWatermarks,
};
use registry::regions::StreamCopyRequest;
use replication::{
    RemoteEntry, ReplicaEvent,
    link::{AppliedWatermark, CompletionStep, LinkEvent, RegionCopy},
};
use tokio::sync::oneshot;

impl RegionLinks {
    /// Requests a copy from the stream's origin. A copy that is already in progress is not
    /// requested again.
    pub(super) fn request_copy(&self, shards: &ShardDriver, shard: ShardId, stream: StreamKey) {
        let StreamKey { origin, residency } = stream;
        tracing::warn!(
            %shard,
            origin = origin.0,
            residency = residency.0,
            "the region's log no longer has the missing entries of a stream; requesting a copy"
        );
        self.request_copies(
            shards,
            &[StreamCopyRequest {
                shard,
                origin,
                residency,
                source_region: origin,
                target_node: shards.host().node,
            }],
        );
    }

    /// Requests copies. If the queue is full, the shard that lacks the entries requests the copy
    /// again.
    pub(super) fn request_copies(&self, shards: &ShardDriver, requests: &[StreamCopyRequest]) {
        for request in requests {
            let Some(replica) = shards.replica(request.shard) else {
                continue;
            };
            let command = RegionCopyCommand {
                shard: request.shard,
                origin: request.origin,
                residency: request.residency,
                source_region: request.source_region,
                fence: replica.fence(),
            };
            let _ = self.copy_commands.try_send(command);
        }
    }

    pub(super) fn handle_copy_event(
        &mut self,
        shards: &mut ShardDriver,
        command: RegionCopyCommand,
        event: RegionCopyEvent,
        reply: oneshot::Sender<Result<(), RegionCopyError>>,
    ) {
        let replica = shards.replica(command.shard);
        let is_current = replica.is_some_and(|replica| replica.fence() == command.fence);
        let is_recovery = command.origin == self.region;
        let result = match event {
            RegionCopyEvent::Failed if is_recovery => {
                self.record_recovery_failure(&command);
                Ok(())
            }
            // The link requests another copy by itself.
            RegionCopyEvent::Failed => Ok(()),
            _ if !is_current => {
                if is_recovery {
                    // The same primary still needs the copy in its next epoch.
                    self.record_recovery_failure(&command);
                }
                let _ = reply.send(Err(RegionCopyError::Superseded));
                return;
            }
            RegionCopyEvent::Begin(copy) => self.pause_other_streams(shards, command.shard, &copy),
            RegionCopyEvent::Rows { page, copy } => self.merge_page(shards, &command, &page, &copy),
            RegionCopyEvent::MissingAtSource { rows, copy } => {
                self.delete_rows_missing_at_source(shards, &command, &rows, &copy)
            }
            RegionCopyEvent::Complete { streams, tombstone_watermarks, copy } => {
                self.finish_copy(shards, &command, streams, tombstone_watermarks, &copy)
            }
        };
        // If the copying task no longer exists, the link requests another copy.
        let _ = reply.send(result.map_err(RegionCopyError::Merge));
    }

    fn merge_page(
        &mut self,
        shards: &mut ShardDriver,
        command: &RegionCopyCommand,
        page: &Bytes,
        copy: &RegionCopy,
    ) -> Result<(), RowMergeError> {
        let complete_copy = copy.removes_missing_rows().then_some(copy);
        if complete_copy.is_some() {
            self.check_other_streams_paused(command.shard)?;
        }
        let (records, hlc) = parse_page(page, shards.now(), shards.max_offset())?;
        let source = RowOrigin {
            shard: command.shard,
            origin: command.source_region,
            residency: command.residency,
            hlc,
            complete_copy,
            always_write: false,
        };
        let last_rows = self.merge_rows(shards, &source, records.into_iter())?;
        self.append_merged_rows(shards, &source, last_rows)
    }

    fn finish_copy(
        &mut self,
        shards: &mut ShardDriver,
        command: &RegionCopyCommand,
        streams: Vec<CopiedStreamPosition>,
        tombstone_watermarks: TombstoneWatermarks,
        copy: &RegionCopy,
    ) -> Result<(), RowMergeError> {
        self.check_can_append(shards, command.shard)?;
        if copy.removes_missing_rows() {
            self.check_other_streams_paused(command.shard)?;
        }
        for step in CompletionStep::list(streams, |stream| stream.origin == command.origin) {
            match step {
                CompletionStep::Resume(stream) => {
                    self.resume_after_copy(shards, command.shard, command.residency, stream);
                }
                CompletionStep::AdoptWatermarks => {
                    self.adopt_tombstone_watermarks(shards, command.shard, tombstone_watermarks);
                }
            }
        }
        if command.origin == self.region {
            self.record_recovered_source(shards, command)?;
        }
        Ok(())
    }

    fn resume_after_copy(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        residency: ResidencyId,
        copied: CopiedStreamPosition,
    ) {
        let CopiedStreamPosition { origin, watermark, start } = copied;
        let stream = StreamKey { origin, residency };
        let has_shared_log = self.has_shared_log();
        let Some(incoming_stream) = self.incoming_stream(shard, stream) else {
            return self.resume_ended_stream(shards, shard, stream, watermark, start);
        };
        if watermark.stream_position <= incoming_stream.position {
            // The stream has advanced beyond the copy in the meantime.
            return;
        }
        // The copied position may refer to a node's own log. Then it is not valid in the shared
        // log.
        let transport_position = if has_shared_log { 0 } else { watermark.transport_position };
        let watermark = AppliedWatermark { transport_position, ..watermark };
        let refused_after = incoming_stream.retry_at.take().map(|_| incoming_stream.position);
        incoming_stream.position = watermark.stream_position;
        incoming_stream.uncommitted_copy = Some(watermark);
        if let Some(logged) = refused_after {
            // The link assumes that these entries were appended, and the copy may not have all of
            // them.
            self.handle_local_event(shards, shard, stream, LinkEvent::Refused(logged));
        }
        self.append_copied_watermark(shards, shard, stream, &watermark, start);
    }

    /// Resumes the stream of a region that no longer sends entries. There is no link for it: only
    /// the log knows its position.
    fn resume_ended_stream(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        watermark: AppliedWatermark,
        start: Bytes,
    ) {
        let origin = stream.origin;
        let is_ahead = || {
            watermark.stream_position
                > self.logged_watermark(shards, shard, stream).0.stream_position
        };
        if origin == self.region || !self.has_region_stopped_writing(shards, origin) || !is_ahead()
        {
            return;
        }
        let watermark = AppliedWatermark { transport_position: 0, ..watermark };
        self.append_copied_watermark(shards, shard, stream, &watermark, start);
    }

    fn append_copied_watermark(
        &self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        watermark: &AppliedWatermark,
        start: Bytes,
    ) {
        let applied =
            shards.store().applied_watermark(shard, stream).map(|watermark| watermark.hlc);
        let arrival = self.arrival(shards, applied.unwrap_or_default());
        let remote =
            RemoteEntry::from_region_copy(stream.origin, stream.residency, watermark, start);
        shards.step(shard, ReplicaEvent::Remote(remote.with_arrival(arrival)));
    }

    /// Handles a committed entry of another region's stream.
    pub(super) fn handle_committed_remote_entry(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        stream: StreamKey,
        position: StreamPosition,
    ) {
        let Some(incoming_stream) = self.incoming_stream(shard, stream) else {
            return;
        };
        failpoint::reach("link-committed");
        let merged = incoming_stream
            .uncommitted_copy
            .take_if(|watermark| watermark.stream_position <= position);
        let event = match merged {
            Some(watermark) => LinkEvent::RegionCopyMerged(watermark),
            None => LinkEvent::Committed(position),
        };
        if position > incoming_stream.link.committed() {
            self.unreported_shards.insert(shard);
        }
        self.handle_local_event(shards, shard, stream, event);
    }
}
