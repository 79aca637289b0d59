//! Repairs rows that differ permanently between replicas. The primary merges the versions of all
//! replicas and logs every merged row, even if its own row does not change, so that the secondaries
//! get the same row.

use super::{ShardDriver, apply::RowOrigin, region_copy::parse_page};
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::{ResidencyId, ShardId},
};
use replication::link::can_repair;
use tokio::sync::oneshot;

/// A command to merge the versions that several replicas have of some rows.
pub struct RowRepairCommand {
    pub shard: ShardId,
    /// The residency of the rows' views.
    pub residency: ResidencyId,
    /// The replicas that sent the rows had applied all writes up to here.
    pub through: Hlc,
    /// The records, one after another.
    pub records: Bytes,
    /// Receives the result once the merged rows are appended.
    pub reply: oneshot::Sender<Result<(), String>>,
}

impl ShardDriver {
    pub(super) fn repair_rows(&mut self, command: RowRepairCommand) {
        let merged = self.merge_replica_rows(&command);
        // The requester may no longer exist.
        let _ = command.reply.send(merged);
    }

    fn merge_replica_rows(&mut self, command: &RowRepairCommand) -> Result<(), String> {
        let shard = command.shard;
        let collected = self.writer.store().tombstone_watermarks(shard).collected;
        if self.links.paused_shards.contains(&shard) || !can_repair(command.through, collected) {
            return Err(
                "tombstones were collected during the check; run the consistency check again"
                    .into(),
            );
        }
        let (records, hlc) = parse_page(&command.records, self.now, self.clock.max_offset())?;
        let source = RowOrigin {
            shard,
            origin: self.host.region,
            residency: command.residency,
            hlc,
            complete_copy: None,
            always_write: true,
        };
        let last_rows = self.merge_rows(&source, records.into_iter())?;
        self.append_merged_rows(&source, last_rows)
    }
}
