//! Copies rows from the object store of another region, if that region's Kafka still has all
//! records that follow the snapshot.

use super::{CopySource, RegionCopyError, RegionCopyFetcher};
use crate::{
    backup::objects::read_row_object,
    region_link::RegionCopyCommand,
    scans::{
        PAGE_BYTES,
        stored_snapshot::{self, StoredSnapshot},
    },
};
use proto::{
    id::{RowSetId, StreamKey},
    token::StreamPosition,
};
use replication::{limits::GAP_READ_MARGIN, link::RegionCopy};
use std::sync::Arc;

impl RegionCopyFetcher {
    /// Merges the newest snapshot of the source region. Returns `None` if there is no usable one.
    pub(super) async fn fetch_from_object_store(
        &self,
        command: RegionCopyCommand,
    ) -> Option<Result<usize, RegionCopyError>> {
        match self.find_snapshot(command).await {
            Ok(Some(stored)) => Some(self.fetch_from(&CopySource::Stored(&stored), command).await),
            Ok(None) => None,
            Err(error) => Some(Err(RegionCopyError::StoredSnapshot(error))),
        }
    }

    /// Finds the newest snapshot of the source region; `None` if it would not close the gap.
    async fn find_snapshot(
        &self,
        command: RegionCopyCommand,
    ) -> anyhow::Result<Option<StoredSnapshot>> {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let region = catalog.registry().regions.get(&command.source_region);
        let settings = region.map(|region| &region.settings);
        let objects = settings.and_then(|settings| settings.objects.as_ref().zip(Some(settings)));
        let (Some((objects, settings)), Some(logs)) = (objects, &self.kafka) else {
            return Ok(None);
        };
        // No records follow the snapshot if the stream's origin no longer ships any, or if this
        // region itself lost the stream.
        if command.source_region != command.origin {
            return Ok(None);
        }
        let region_name = settings.name.as_str();
        let folder = stored_snapshot::folder(
            objects,
            self.cluster,
            region_name,
            command.shard,
            command.residency,
        )?;
        let Some(began_at_us) = stored_snapshot::newest_snapshot(&folder).await? else {
            return Ok(None);
        };
        // A snapshot that did not close the gap the first time does not close it the second time.
        let previous = self.last_merged_snapshots.lock().insert(command, began_at_us);
        if previous == Some(began_at_us) {
            return Ok(None);
        }
        let stored = StoredSnapshot::open(folder, began_at_us).await?;
        let Some(watermark) = stored.stream(command.origin, command.residency) else {
            return Ok(None);
        };
        let own_watermark = self
            .store
            .applied_watermark(command.shard, StreamKey::new(command.origin, command.residency));
        let applied = own_watermark.map_or_else(StreamPosition::default, |own| StreamPosition {
            incarnation: own.incarnation,
            sequence: own.sequence,
        });
        if watermark.stream_position <= applied {
            return Ok(None);
        }
        let slack = GAP_READ_MARGIN.as_millis() as u64;
        let since_millis = watermark.hlc.millis().saturating_sub(slack);
        let logs = logs.clone();
        let has_records = move || {
            logs.has_records_since(command.origin, command.residency, command.shard, since_millis)
        };
        let covers_gap = tokio::task::spawn_blocking(has_records).await??;
        Ok(covers_gap.then_some(stored))
    }

    /// Merges all rows of a view and returns their key hashes.
    pub(super) async fn merge_stored_view(
        &self,
        stored: &StoredSnapshot,
        command: RegionCopyCommand,
        view: RowSetId,
        copy: &Arc<RegionCopy>,
    ) -> Result<Vec<u64>, RegionCopyError> {
        let mut hashes = Vec::new();
        for object in stored.objects(view) {
            let rows = read_row_object(stored.folder(), object).await?;
            let pages = stored_snapshot::split_records(&rows, PAGE_BYTES)?;
            for page in pages {
                hashes.extend(self.row_hashes(&page)?);
                self.send_page(command, &page, copy).await?;
            }
        }
        Ok(hashes)
    }
}
