//! Handles the admin calls for backups and restores.

use super::{REPORT_TIMEOUT, monitoring::view_stats::ViewStatsHandler};
use crate::{endpoints::catalog_feed::CatalogFeed, node::Node};
use bytes::Bytes;
use datapath::error::ApiError;
use futures::{StreamExt as _, stream};
use gateway::{
    access::Caller,
    admin::{AdminCallHandler, AdminContext, AdminStreamHandler, Responses},
};
use metadata::registry_client::idempotency_key;
use proto::{
    duration::format_in_words,
    hlc::Hlc,
    id::{RegionId, ResidencyId, ShardId},
    limits::REFERENCE_SHARDS,
    reason::ErrorReason,
    state_machine::IdempotencyKey,
};
use registry::{
    Registry, RegistryRequest, region::ClusterSettings, restore::RestoreSource, state::ALL_REGIONS,
    stream::build::BuildChange,
};
use shards::{
    backup::restore::RestoreWriter,
    scans::{BackupPartReader, BackupReader},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wire::v1;

/// Reads the cluster for a backup, and writes a backup into a new cluster.
pub struct BackupHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub backup_reader: BackupReader,
    pub restore_writer: RestoreWriter,
    pub view_stats: Arc<ViewStatsHandler>,
}

impl AdminCallHandler<v1::RecordBackupRequest> for BackupHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RecordBackupRequest,
    ) -> Result<v1::RecordBackupResponse, ApiError> {
        context.note.write(if request.is_verified {
            "record a verified backup"
        } else {
            "record a complete backup"
        });
        self.record_backup(&context.caller.author(), &request).await?;
        Ok(v1::RecordBackupResponse {})
    }
}

impl AdminCallHandler<v1::BackUpRegistryRequest> for BackupHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BackUpRegistryRequest,
    ) -> Result<v1::BackUpRegistryResponse, ApiError> {
        context.note.write("back up all definitions");
        self.backup_definitions(request.age_us)
    }
}

impl AdminStreamHandler<v1::BackUpPartRequest> for BackupHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BackUpPartRequest,
    ) -> Result<Responses<v1::BackUpPage>, ApiError> {
        context.note.write(format!("shard {}, residency {}", request.shard, request.residency));
        self.backup_part(request).await
    }
}

impl AdminCallHandler<v1::BeginRestoreRequest> for BackupHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::RestoreState, ApiError> {
        context.note.write(format!("restore from backup {}", request.backup));
        self.restore(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::RestoreRowsRequest> for BackupHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::RestoreRowsRequest,
    ) -> Result<v1::RestoreRowsResponse, ApiError> {
        let rows = self.restore_writer.write_records(&request.backup, &request.records).await?;
        Ok(v1::RestoreRowsResponse { rows })
    }
}

impl AdminCallHandler<v1::ReportRestoreProgressRequest> for BackupHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ReportRestoreProgressRequest,
    ) -> Result<v1::RestoreState, ApiError> {
        self.record_restored_part(&context.caller, request).await
    }
}

impl BackupHandler {
    pub(super) fn backup_definitions(
        &self,
        age_micros: u64,
    ) -> Result<v1::BackUpRegistryResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let record = founding(catalog.cluster_settings())?;
        if let Some(progress) = &registry.restore_progress {
            return Err(ApiError::new(ErrorReason::NotReady, progress.describe()));
        }
        let of_lists = registry.erasure_lists.values().map(|_| ALL_REGIONS);
        let residencies: BTreeSet<ResidencyId> =
            registry.views.values().map(|view| view.residency).chain(of_lists).collect();
        let history = self.node.history.current().and_then(|history| history.root.clone().ok());
        // A clock is at most this far ahead, so no row of the backup has a later write time.
        let now_millis = self.node.components.clock.now().wall_millis();
        let latest_millis = now_millis + record.max_offset_millis;
        let registry =
            registry.with_generations_at(now_millis.saturating_sub(age_micros / 1_000))?;
        Ok(v1::BackUpRegistryResponse {
            cluster_id: record.id.to_string(),
            cluster_name: record.name.clone(),
            revision: catalog.revision().0,
            shards: u32::from(record.sharding.shards + REFERENCE_SHARDS),
            residencies: residencies.iter().map(|id| u32::from(id.0)).collect(),
            registry: registry.to_backup().into(),
            latest_hlc: Hlc::from_millis(latest_millis).0,
            history_url: history.map_or_default(|root| root.url().to_owned()),
        })
    }

    pub(super) async fn record_backup(
        &self,
        author: &str,
        request: &v1::RecordBackupRequest,
    ) -> Result<(), ApiError> {
        if request.cluster_id != self.node.cluster.to_string() {
            let message =
                format!("the backup is not of this cluster, whose id is {}", self.node.cluster);
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "cluster_id", message));
        }
        // A time in the future would keep the alert silent.
        let began_at_millis =
            (request.began_at_us / 1_000).min(self.node.clock().now().wall_millis());
        let request =
            RegistryRequest::RecordBackup { began_at_millis, is_verified: request.is_verified };
        self.node.global.change(author, None, request).await.map(drop)
    }

    pub(super) async fn backup_part(
        &self,
        request: v1::BackUpPartRequest,
    ) -> Result<Responses<v1::BackUpPage>, ApiError> {
        let to_u16 = |number: u32, field: &str| {
            u16::try_from(number).map_err(|_| {
                ApiError::for_field(
                    ErrorReason::InvalidRequest,
                    field,
                    "the number is out of range",
                )
            })
        };
        let shard = ShardId(to_u16(request.shard, "shard")?);
        let residency = ResidencyId(to_u16(request.residency, "residency")?);
        let reader = self.backup_reader.open_part(shard, residency).await?;
        let end = self.backup_end(&reader, residency);
        let pages = stream::unfold(Some((reader, end)), |state| async move {
            let (mut reader, end) = state?;
            match reader.next_page().await {
                Ok(Some(records)) => {
                    let page = v1::BackUpPage { records, end: None };
                    Some((Ok(page), Some((reader, end))))
                }
                Ok(None) => {
                    let records = Bytes::new();
                    let end = Some(end);
                    Some((Ok(v1::BackUpPage { records, end }), None))
                }
                Err(failure) => Some((Err(failure), None)),
            }
        });
        Ok(pages.boxed())
    }

    /// Describes where a part of a backup ends: the log position and the applied sequences of its
    /// streams.
    fn backup_end(&self, reader: &BackupPartReader, residency: ResidencyId) -> v1::BackUpEnd {
        let catalog = self.node.global.catalog();
        let region_name = |id: RegionId| {
            let region = catalog.registry().regions.get(&id);
            region.map_or_else(|| id.to_string(), |region| region.settings.name.to_string())
        };
        let streams =
            reader.watermarks.streams.iter().filter(|watermark| watermark.residency == residency);
        v1::BackUpEnd {
            region: region_name(reader.region),
            position: reader.applied.0,
            streams: streams
                .map(|watermark| v1::BackUpStream {
                    origin: region_name(watermark.origin),
                    incarnation: watermark.stream_position.incarnation.0,
                    sequence: watermark.stream_position.sequence.0,
                })
                .collect(),
        }
    }

    pub(super) async fn restore(
        &self,
        caller: &Caller,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::RestoreState, ApiError> {
        let key = idempotency_key(&request.request_id, &request)?;
        let catalog = self.node.global.catalog();
        let record = founding(catalog.cluster_settings())?;
        let shards = u32::from(record.sharding.shards);
        if request.shards.is_some_and(|requested| requested != shards) {
            let message = format!(
                "this cluster was created with {shards} shards, and the number cannot change; omit --shards, or restore into a \
                 cluster that was created with the number that you want"
            );
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "shards", message));
        }
        self.wait_for_clocks(Hlc(request.latest_hlc), record).await?;
        let text = std::str::from_utf8(&request.registry).unwrap_or_default();
        let registry = Registry::from_backup(text)
            .map_err(|error| ApiError::new(ErrorReason::InvalidRequest, error.to_string()))?;
        let source = RestoreSource { id: request.backup, part_count: request.parts };
        let registry = Box::new(Registry { is_copy: !request.replaces_original, ..registry });
        self.change_restore(caller, key, RegistryRequest::Restore { source, registry }).await
    }

    /// Waits until every clock in the cluster has passed the write times of the backup. All later
    /// writes then get later write times.
    async fn wait_for_clocks(&self, latest: Hlc, record: &ClusterSettings) -> Result<(), ApiError> {
        let max_offset = Duration::from_millis(record.max_offset_millis);
        let ahead = latest.ahead_of(self.node.components.clock.now().wall_millis());
        // `latest` is already one maximum offset ahead of the clock of the node that took the
        // backup.
        if ahead > 2 * max_offset {
            let message = format!(
                "the backup has write times {} ahead of this node's clock; synchronize the clock, \
                 then restore again",
                format_in_words(ahead)
            );
            return Err(ApiError::new(ErrorReason::InvalidRequest, message));
        }
        let slowest_clock_millis =
            self.node.components.clock.now().wall_millis().saturating_sub(record.max_offset_millis);
        tokio::time::sleep(latest.ahead_of(slowest_clock_millis)).await;
        Ok(())
    }

    pub(super) async fn record_restored_part(
        &self,
        caller: &Caller,
        request: v1::ReportRestoreProgressRequest,
    ) -> Result<v1::RestoreState, ApiError> {
        let key = idempotency_key(&request.request_id, &request)?;
        let catalog = self.node.global.catalog();
        let is_last = catalog.registry().restore_progress.as_ref().is_some_and(|progress| {
            progress.source.id == request.backup
                && progress.source.part_count == request.loaded_parts
        });
        if is_last {
            self.withhold_overdue_features(catalog.registry()).await?;
        }
        let progress = RegistryRequest::RecordRestoreProgress {
            backup_id: request.backup,
            loaded_parts: request.loaded_parts,
        };
        self.change_restore(caller, key, progress).await
    }

    /// The nodes check the deadlines of erasures only after a restore, when lookups have begun. So a
    /// build that is older than `store.erase_within` counts as overdue if any key was ever erased.
    async fn withhold_overdue_features(&self, registry: &Registry) -> Result<(), ApiError> {
        let max_age_millis = self.node.settings.store.erase_within.0.as_millis() as u64;
        let erased_at_millis = self.node.clock().now().wall_millis().saturating_sub(max_age_millis);
        for view in registry.views.values() {
            let Some(generations) = registry.generations.get(&view.id) else { continue };
            if generations.builds.values().all(|build| build.began_at_millis > erased_at_millis) {
                continue;
            }
            for rule in registry.erasure_rules_needing_build(view) {
                let shards =
                    self.view_stats.count_shards(rule.list.row_set(), REPORT_TIMEOUT).await?;
                if shards.values().any(|(_, count)| count.rows > 0) {
                    let request = RegistryRequest::ChangeBuild {
                        view: view.id,
                        generation: generations.current.generation,
                        patch: None,
                        change: BuildChange::Withhold {
                            fields: rule.blanked_fields,
                            erased_at_millis,
                        },
                    };
                    self.node.global.change("atoll", None, request).await?;
                }
            }
        }
        Ok(())
    }

    async fn change_restore(
        &self,
        caller: &Caller,
        key: Option<IdempotencyKey>,
        request: RegistryRequest,
    ) -> Result<v1::RestoreState, ApiError> {
        let revision = self.node.global.change(&caller.author(), key, request).await?;
        self.catalog_feed.wait_for_revision(revision).await;
        let catalog = self.node.global.catalog();
        let record = founding(catalog.cluster_settings())?;
        let progress = catalog.registry().restore_progress.as_ref();
        Ok(v1::RestoreState {
            cluster_id: record.id.to_string(),
            cluster_name: record.name.clone(),
            shards: record.sharding.shards.into(),
            loaded_parts: progress.map_or(0, |progress| progress.loaded_parts),
            revision: catalog.revision().0,
        })
    }
}

fn founding(record: Option<&ClusterSettings>) -> Result<&ClusterSettings, ApiError> {
    record.ok_or_else(|| {
        ApiError::new(ErrorReason::NotReady, "there is no cluster yet; create it with atoll init")
    })
}
