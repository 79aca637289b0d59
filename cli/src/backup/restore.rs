//! Restores a backup into an empty cluster: first the definitions, then the parts in the order of
//! the manifest. The cluster itself stores the progress, so another run can continue.
//!
//! The cluster runs before the rows arrive, so that they need not fit on one node's disk. Regions
//! keep their names: replacing them with new ones would double running totals and use up region
//! ids. No tombstones are collected meanwhile, because restored rows have old timestamps.

use super::{
    old_history::OldHistory,
    open::{Backup, OpenBackupError},
};
use anyhow::{Context as _, bail};
use bytes::Bytes;
use client::{
    calls::CHANGE_DEADLINE,
    gateway_client::{ClientError, GatewayClient},
    request_id,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use node::config::{ClusterConfig, ConfigDuration, LinkTransport, RegionSection};
use proto::{backoff::Backoff, codec::DecodeError, record::RecordView};
use registry::{Registry, state::View};
use shards::backup::{
    manifest::BackupPart,
    objects::{self, BackupObjectError},
    restore::view_rows::BackedUpView,
};
use std::time::Duration;
use tokio::time::Instant;
use wire::v1;

/// How many parts are loaded at once.
const CONCURRENT_PARTS: usize = 2;
/// How many batches of one part are in flight.
const CONCURRENT_BATCHES: usize = 4;
/// The approximate size of a batch. Its rows may belong to many shards.
const BATCH_BYTES: usize = 4 << 20;
/// The timeout of one batch.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a batch is retried before the run fails. Primaries may be replaced meanwhile.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before the first retry. It doubles each time, up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// How often the progress is stored in the cluster.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The restore was not completed. Running the same command again continues it.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] OpenBackupError),
    /// The cluster refused the restore.
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{cause}; the cluster refuses clients until the restore is complete")]
    Object { cause: BackupObjectError },
    /// The cluster refused rows.
    #[error(
        "rows of shard {shard} could not be restored: {cause}; run the same command again to continue"
    )]
    Rows { shard: u32, cause: ClientError },
    #[error(
        "the erasures since the backup could not be restored: {0:#}; run the same command again to continue"
    )]
    Erasures(anyhow::Error),
}

/// How a backup is restored.
#[derive(Debug, Clone, Copy)]
pub struct RestoreOptions {
    /// The number of shards that the cluster must have.
    pub shards: Option<u32>,
    /// Whether the backup's cluster is gone for good.
    pub replaces_original: bool,
    /// How long the cluster may take until it responds.
    pub timeout: Duration,
}

/// The result of [`restore`].
#[derive(Debug, Clone, PartialEq)]
pub struct RestoreSummary {
    /// The state of the restore in the cluster.
    pub state: v1::RestoreState,
    /// The number of parts that an earlier run had loaded.
    pub resumed_parts: usize,
}

/// Restores `backup` into the empty cluster behind `gateways`. After each part, `progress` is
/// called with the number of parts done, the number of all parts, and the rows so far.
pub async fn restore(
    backup: &Backup,
    old_history: &OldHistory,
    gateways: &GatewayClient,
    options: RestoreOptions,
    mut progress: impl FnMut(usize, usize, u64),
) -> Result<RestoreSummary, RestoreError> {
    let mut state = begin_restore(backup, old_history, gateways, options).await?;
    let parts = &backup.manifest.parts;
    let resumed_parts = state.loaded_parts as usize;
    // They come first, so the erased rows of the backup are never stored.
    load_erasures(backup, gateways, old_history).await.map_err(RestoreError::Erasures)?;
    let remaining = stream::iter(parts.iter().skip(resumed_parts));
    let loading = remaining.map(|part| load_part(backup, gateways, part));
    let mut loading = std::pin::pin!(loading.buffered(CONCURRENT_PARTS));
    let mut loaded = resumed_parts;
    let mut rows = 0;
    let mut reported_at = Instant::now();
    while let Some(rows_of_part) = loading.next().await {
        rows += rows_of_part?;
        loaded += 1;
        if loaded == parts.len() || reported_at.elapsed() >= PROGRESS_INTERVAL {
            let request = v1::ReportRestoreProgressRequest {
                backup: backup.id.clone(),
                loaded_parts: loaded as u32,
                ..Default::default()
            };
            state = gateways.report_restore_progress(request, CHANGE_DEADLINE).await?;
            reported_at = Instant::now();
        }
        progress(loaded, parts.len(), rows);
    }
    Ok(RestoreSummary { state, resumed_parts })
}

/// Sends the definitions to the cluster. Retries, because a new cluster may not respond yet.
async fn begin_restore(
    backup: &Backup,
    old_history: &OldHistory,
    gateways: &GatewayClient,
    options: RestoreOptions,
) -> Result<v1::RestoreState, RestoreError> {
    let (mut registry, mut definitions) = backup.definitions().await?;
    if old_history.complete_definitions(&mut definitions) {
        registry = definitions.to_backup().into();
    }
    let request = v1::BeginRestoreRequest {
        backup: backup.id.clone(),
        parts: backup.manifest.parts.len() as u32,
        latest_hlc: backup.manifest.latest_hlc,
        registry,
        shards: options.shards,
        request_id: request_id::to_bytes(request_id::new_request_id()),
        replaces_original: options.replaces_original,
    };
    let send = || gateways.begin_restore(request.clone(), CHANGE_DEADLINE);
    Ok(retry(options.timeout, send).await?)
}

/// Loads a part. Returns the number of its rows.
async fn load_part(
    backup: &Backup,
    gateways: &GatewayClient,
    part: &BackupPart,
) -> Result<u64, RestoreError> {
    let object_error = |cause| RestoreError::Object { cause };
    for object in &part.objects {
        let records = objects::read_row_object(&backup.folder, object).await;
        let records = records.map_err(object_error)?;
        let batches = split_into_batches(&records).map_err(|error| {
            object_error(BackupObjectError::Damaged {
                name: object.name.clone(),
                error: error.to_string(),
            })
        })?;
        let responses = send_batches(backup, gateways, batches).await;
        responses.map_err(|cause| RestoreError::Rows { shard: part.shard, cause })?;
    }
    Ok(part.rows)
}

async fn load_erasures(
    backup: &Backup,
    gateways: &GatewayClient,
    old_history: &OldHistory,
) -> anyhow::Result<()> {
    for file in &old_history.files {
        send_batches(backup, gateways, split_into_batches(&file.read_records().await?)?).await?;
    }
    Ok(())
}

async fn send_batches(
    backup: &Backup,
    gateways: &GatewayClient,
    batches: Vec<Bytes>,
) -> Result<(), ClientError> {
    let requests = stream::iter(batches).map(|records| {
        let request = v1::RestoreRowsRequest { backup: backup.id.clone(), records };
        retry(RETRY_TIMEOUT, move || gateways.restore_rows(request.clone(), BATCH_TIMEOUT))
    });
    let requests = requests.buffer_unordered(CONCURRENT_BATCHES);
    let responses: Result<Vec<_>, ClientError> = requests.try_collect().await;
    responses.map(drop)
}

/// Writes the rows of one view to its replacement `target`. It calls `progress` as [`restore`] does.
pub async fn restore_view(
    backup: &Backup,
    gateways: &GatewayClient,
    project: &str,
    target: &str,
    mut progress: impl FnMut(usize, usize, u64),
) -> anyhow::Result<()> {
    let (_, registry) = backup.definitions().await?;
    let label = target.split('#').next().unwrap_or_default();
    let views = registry.views.values().filter(|view| {
        registry.projects[&view.project].as_str() == project && view.stream.is_none()
    });
    let view = views.clone().find(|candidate| candidate.label() == label).with_context(|| {
        let labels: Vec<String> = views.map(|view| view.label()).collect();
        format!(
            "the backup has no view {project}/{label}; for that project, it contains the views \
             {labels:?}"
        )
    })?;
    let generation = registry.current_generation(view.id);
    let keys = registry.entities[&view.entity].keys.clone();
    let definition = serde_json::to_string(&BackedUpView { view: View::clone(view), keys })?;
    let parts: Vec<_> = backup
        .manifest
        .parts
        .iter()
        .filter(|part| part.residency == u32::from(view.residency.0))
        .collect();
    let mut rows = 0;
    for (done, part) in parts.iter().enumerate() {
        for object in &part.objects {
            let all = objects::read_row_object(&backup.folder, object).await?;
            let mut own = Vec::new();
            for record in RecordView::parse_all(&all) {
                let record = record?;
                own.extend_from_slice(if record.row_set() == generation {
                    record.bytes()
                } else {
                    &[]
                });
            }
            for records in split_into_batches(&own.into())? {
                let project = project.into();
                let target = target.into();
                let definition = definition.clone();
                let request = v1::RestoreViewRowsRequest { project, target, definition, records };
                rows += retry(RETRY_TIMEOUT, || {
                    gateways.restore_view_rows(request.clone(), BATCH_TIMEOUT)
                })
                .await?
                .rows;
            }
        }
        progress(done + 1, parts.len(), rows);
    }
    Ok(())
}

/// Splits records that follow each other into batches of about [`BATCH_BYTES`].
fn split_into_batches(records: &Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut end = 0;
    while end < records.len() {
        end += RecordView::parse(&records[end..])?.bytes().len();
        if end - start >= BATCH_BYTES || end == records.len() {
            batches.push(records.slice(start..end));
            start = end;
        }
    }
    Ok(batches)
}

/// Repeats a call while its error is retryable, up to `timeout`.
async fn retry<A, F: Future<Output = Result<A, ClientError>>>(
    timeout: Duration,
    call: impl Fn() -> F,
) -> Result<A, ClientError> {
    let started = Instant::now();
    let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
    loop {
        match call().await {
            Err(error) if error.is_retryable() && started.elapsed() < timeout => {}
            response => return response,
        }
        tokio::time::sleep(backoff.next_pause()).await;
    }
}

/// Derives the settings of a new cluster from the backup's definitions, for a restore without a
/// settings file. Fails if the cluster used Kafka, because its brokers have to be given in a file.
pub fn template_from_registry(registry: &Registry) -> anyhow::Result<ClusterConfig> {
    let record = registry.cluster_settings.as_ref();
    let record = record.context(
        "the backup does not contain cluster settings; pass the new cluster's settings with \
         --config",
    )?;
    if record.transport == LinkTransport::Kafka {
        bail!(
            "the cluster in the backup used Kafka; give the new cluster's settings, with its brokers, with --config"
        );
    }
    let mut settings = ClusterConfig::single();
    settings.cluster.name.clone_from(&record.name);
    settings.cluster.shards = record.sharding.shards;
    settings.cluster.transport = LinkTransport::Direct;
    settings.cluster.max_offset = ConfigDuration(Duration::from_millis(record.max_offset_millis));
    settings.cluster.max_future = ConfigDuration(Duration::from_millis(record.max_future_millis));
    let active_regions =
        registry.regions.values().filter(|region| !region.state.is_lost_or_removed());
    settings.regions = active_regions
        .map(|region| RegionSection {
            name: region.settings.name.clone(),
            copies: region.settings.copies,
            min_in_sync: Some(region.settings.min_in_sync),
            kafka: None,
            object_store: None,
        })
        .collect();
    Ok(settings)
}
