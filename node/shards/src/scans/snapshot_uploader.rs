//! Uploads snapshots of this node's shards to the region's object store, where other regions find
//! them: see [`super::stored_snapshot`]. The primary of a shard uploads it, one shard after the
//! other.
//!
//! A snapshot is replaced four times within `store.erase_within` or the retention of the region's
//! Kafka, whichever is shorter. So deleted values leave the object store in time, and Kafka still
//! has the records that follow a snapshot.

use super::{
    ScanHandler,
    codec::{ReplicaWatermarks, ShardScanRequest, ShardScanResponse},
    stored_snapshot::{self, SnapshotSource, SnapshotView},
};
use crate::backup::objects::{self, RowObjectBuilder};
use anyhow::anyhow;
use datapath::routing::region_view::RegionView;
use net::object_location::ObjectLocation;
use proto::{
    environment::Clock,
    id::{ClusterId, RegionId, RowSetId, ShardId},
};
use registry::{
    Catalog,
    region::{LinkTransport, ObjectStoreConfig},
};
use runtime::workers::{Workers, record_error};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

/// How often the uploader looks for shards that need a new snapshot, unless snapshots are due more
/// often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause between two pages of 1 MiB, which leaves the disk to lookups.
const PAGE_PAUSE: Duration = Duration::from_millis(20);

/// Uploads snapshots of the shards whose primary is on this node.
pub struct SnapshotUploader {
    pub scans: ScanHandler,
    /// Names the shards that this node leads.
    pub region: RegionView,
    /// Has the definitions and the settings of the regions.
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    pub cluster: ClusterId,
    pub clock: Arc<dyn Clock>,
    /// How long deleted values may stay in any file.
    pub erase_within: Duration,
}

/// The snapshots that this node has to upload, and how often.
struct UploadPlan {
    objects: ObjectStoreConfig,
    interval: Duration,
    sources: Vec<SnapshotSource>,
}

impl SnapshotUploader {
    /// Runs the uploader until the node stops.
    pub fn start(self, workers: &Workers) {
        workers.spawn(
            "snapshot-upload",
            Arc::new(self),
            |uploader| async move { uploader.run().await },
        );
    }

    /// Uploads snapshots until the node stops.
    async fn run(&self) {
        // When the newest known snapshot of each shard and residency began, in microseconds.
        let mut newest = BTreeMap::new();
        let mut store = None;
        let mut last_error = String::new();
        loop {
            let plan = self.plan_uploads();
            let check_interval = plan.as_ref().map_or(CHECK_INTERVAL, |plan| plan.interval / 4);
            sleep(check_interval.min(CHECK_INTERVAL)).await;
            let Some(plan) = self.plan_uploads() else {
                continue;
            };
            if store.as_ref() != Some(&plan.objects) {
                store = Some(plan.objects.clone());
                newest.clear();
            }
            match self
                .upload_due_snapshots(&plan, &mut newest)
                .await
                .map_err(|error| error.to_string())
                .inspect_err(|reason| record_error(reason))
            {
                Ok(()) => last_error.clear(),
                Err(reason) if reason != last_error => {
                    tracing::warn!(
                        reason,
                        "uploading a snapshot to the region's object store failed; other regions copy rows from this region's nodes instead"
                    );
                    last_error = reason;
                }
                Err(_) => {}
            }
        }
    }

    /// Returns `None` if the region has no object store, or no Kafka that retains the records that
    /// follow a snapshot.
    fn plan_uploads(&self) -> Option<UploadPlan> {
        let catalog = Arc::clone(&self.catalogs.borrow());
        if catalog.cluster_settings()?.transport != LinkTransport::Kafka {
            return None;
        }
        let own_region_id = self.region.id();
        let settings = &catalog.registry().regions.get(&own_region_id)?.settings;
        let retention = Duration::from_millis(settings.kafka.as_ref()?.retention_millis);
        let is_shared =
            |regions: &BTreeSet<RegionId>| regions.contains(&own_region_id) && regions.len() > 1;
        let residencies: BTreeSet<_> = catalog
            .views()
            .filter(|view| is_shared(&view.regions))
            .map(|view| view.definition.residency)
            .collect();
        let me = self.region.node_id();
        let placement = self.region.placement();
        let led_shards = placement.shards.iter().filter(|(_, config)| config.primary.node == me);
        let sources_of_shard =
            |shard: ShardId| residencies.iter().map(move |residency| (shard, *residency));
        Some(UploadPlan {
            objects: settings.objects.clone()?,
            interval: self.erase_within.min(retention) / 4,
            sources: led_shards.flat_map(|(shard, _)| sources_of_shard(*shard)).collect(),
        })
    }

    async fn upload_due_snapshots(
        &self,
        plan: &UploadPlan,
        newest: &mut BTreeMap<SnapshotSource, u64>,
    ) -> anyhow::Result<()> {
        let region = self.region.name();
        for source in &plan.sources {
            let (shard, residency) = *source;
            let folder =
                stored_snapshot::folder(&plan.objects, self.cluster, &region, shard, residency)?;
            let last = match newest.get(source) {
                Some(last) => Some(*last),
                None => stored_snapshot::newest_snapshot(&folder).await?,
            };
            let now = self.clock.now().wall_micros;
            let age = last.map(|last| Duration::from_micros(now.saturating_sub(last)));
            match age {
                Some(age) if age < plan.interval => {
                    newest.extend(last.map(|last| (*source, last)));
                }
                Some(_) | None => {
                    self.upload_snapshot(&folder, *source, now).await?;
                    newest.insert(*source, now);
                }
            }
        }
        Ok(())
    }

    /// Uploads a snapshot and removes the older ones. Uploads nothing if no stream of the shard has
    /// entries with this residency.
    async fn upload_snapshot(
        &self,
        folder: &ObjectLocation,
        source: SnapshotSource,
        began_at_us: u64,
    ) -> anyhow::Result<()> {
        let (shard, residency) = source;
        let before = self.watermarks(shard).await?;
        if !before.streams.iter().any(|watermark| watermark.residency == residency) {
            return Ok(());
        }
        let catalog = Arc::clone(&self.catalogs.borrow());
        let views_in_residency = catalog
            .views()
            .filter(|catalog_view| !catalog_view.is_overlay())
            .filter(|view| view.definition.residency == residency);
        let mut snapshot_views = Vec::new();
        for view in views_in_residency.map(|view| view.row_set) {
            let snapshot_view = self.upload_view(folder, began_at_us, shard, view).await?;
            snapshot_views.push(snapshot_view);
        }
        let after = self.watermarks(shard).await?;
        stored_snapshot::write_manifest(folder, began_at_us, &before, &after, snapshot_views)
            .await?;
        tracing::debug!(%shard, residency = residency.0, "uploaded a snapshot to the region's object store");
        self.remove_older_snapshots(folder, began_at_us).await
    }

    async fn upload_view(
        &self,
        folder: &ObjectLocation,
        began_at_us: u64,
        shard: ShardId,
        view: RowSetId,
    ) -> anyhow::Result<SnapshotView> {
        let session = match self.send_request(ShardScanRequest::OpenCopy { view, shard }).await {
            ShardScanResponse::Opened { session, .. } => session,
            other => return Err(response_error(other)),
        };
        let mut builder = RowObjectBuilder::default();
        let mut view_objects = Vec::new();
        loop {
            let (object, is_last) =
                match self.send_request(ShardScanRequest::Next { session }).await {
                    ShardScanResponse::Page(page) => (builder.add(&page), false),
                    ShardScanResponse::End => (builder.finish(), true),
                    other => return Err(response_error(other)),
                };
            if let Some(bytes) = object {
                let prefix = stored_snapshot::object_prefix(began_at_us);
                let name = format!("{prefix}/{}-{:04}", view.0, view_objects.len());
                view_objects.push(objects::write_object(folder, name, bytes).await?);
            }
            if is_last {
                return Ok(SnapshotView { view: view.0, objects: view_objects });
            }
            sleep(PAGE_PAUSE).await;
        }
    }

    /// Removes older snapshots, including those whose upload was interrupted. A region that is
    /// reading one finds that it no longer exists, and copies the rows from a node instead.
    async fn remove_older_snapshots(
        &self,
        folder: &ObjectLocation,
        began_at_us: u64,
    ) -> anyhow::Result<()> {
        let names = folder.list().await?;
        let is_older = |name: &str| {
            stored_snapshot::parse_object_name(name).is_some_and(|(began, _)| began < began_at_us)
        };
        for name in names.iter().filter(|name| is_older(name)) {
            folder.join(name).delete().await?;
        }
        Ok(folder.delete_unfinished_uploads(&is_older).await?)
    }

    async fn watermarks(&self, shard: ShardId) -> anyhow::Result<ReplicaWatermarks> {
        match self.send_request(ShardScanRequest::Watermarks { shard }).await {
            ShardScanResponse::Watermarks(watermarks) => Ok(watermarks),
            other => Err(response_error(other)),
        }
    }

    async fn send_request(&self, request: ShardScanRequest) -> ShardScanResponse {
        self.scans.handle(self.region.node_id(), request).await
    }
}

fn response_error(response: ShardScanResponse) -> anyhow::Error {
    match response {
        ShardScanResponse::Failed(reason) => anyhow!(reason),
        ShardScanResponse::Opened { .. }
        | ShardScanResponse::Page(_)
        | ShardScanResponse::Watermarks(_)
        | ShardScanResponse::End => anyhow!("the node sent a response of an unexpected type"),
    }
}
