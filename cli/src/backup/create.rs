//! Creates a backup. It reads several parts concurrently and repeats each that fails. Then it
//! writes the definitions, and finally the manifest.
//!
//! The definitions are read after the rows, so they include every schema with which a row was
//! written. If a view was rebuilt meanwhile and its earlier totals are gone, no generation is in all
//! parts, and the backup begins again.

use super::last_events::LastEvents;
use anyhow::bail;
use client::{
    calls::COMMAND_DEADLINE,
    gateway_client::{ClientError, GatewayClient},
    load::rate_limiter::RowRateLimiter,
};
use futures::{StreamExt as _, stream};
use net::object_location::{ObjectLocation, ObjectStoreError};
use proto::{backoff::Backoff, codec::DecodeError, id::ViewId};
use registry::{Catalog, Registry};
use shards::backup::{
    manifest::{
        BackupCluster, BackupManifest, BackupPart, BackupStreamPosition, FINISHED_PARTS, MANIFEST,
        NEWEST_FORMAT,
    },
    objects::{self, RowObjectBuilder},
};
use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};
use tokio::{sync::Mutex, time::Instant};
use wire::v1;

/// How many parts are read at once: enough to hide the latency of the object store, but little load
/// for the cluster.
const CONCURRENT_PARTS: usize = 4;
/// How often a part is tried before it counts as unreadable.
const MAX_ATTEMPTS: u32 = 5;
/// The pause before the first retry. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The timeout for one page from the gateway.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many unreadable parts the others are not tried.
const MAX_UNREADABLE_PARTS: usize = 8;

/// The backup was not completed. Finished parts remain in the folder, and running the same command
/// again continues the backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    ObjectStore(#[from] ObjectStoreError),
    /// The folder has another backup.
    #[error("{url} contains {content}; back up to another folder, or delete that backup")]
    FolderInUse {
        url: String,
        /// The backup that was found there.
        content: &'static str,
    },
    /// The cluster could not return its definitions.
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{}; the backup is not complete, run the same command again to read the missing parts", .0.join("; "))]
    Unreadable(Vec<String>),
    /// The views that were rebuilt during both attempts.
    #[error(
        "the backup is not complete: it lacks the totals of view {}, because a build has replaced them during each attempt; run the same command again, or add --allow-missing-totals so that a restore builds them from the history",
        .0.join(" and of view ")
    )]
    MissingTotals(Vec<String>),
}

/// What to do if the totals of a view were replaced and dropped while the parts were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingTotals {
    /// Read all parts again, and fail if that does not help.
    Refuse,
    Allow,
}

/// Why one attempt to read a part failed.
#[derive(Debug, thiserror::Error)]
enum PartError {
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error("the response ended early; check the gateway's log")]
    Incomplete,
    #[error("the gateway sent damaged rows: {0}")]
    Rows(#[from] DecodeError),
    #[error(transparent)]
    ObjectStore(#[from] ObjectStoreError),
}

/// The result of [`create`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    pub manifest: BackupManifest,
    /// The number of parts that an earlier run had finished.
    pub resumed_parts: usize,
    /// The aggregate views whose totals it lacks.
    pub views_without_totals: Vec<String>,
}

struct BackupRun<'a> {
    folder: ObjectLocation,
    gateways: &'a GatewayClient,
    cluster: String,
    rate_limiter: Mutex<RowRateLimiter>,
    /// The definitions with which the backup began.
    catalog: Catalog,
}

/// Backs up the cluster into `folder`. After each part, `progress` is called with the number of
/// parts done, the number of all parts, and the rows so far.
pub async fn create(
    folder: ObjectLocation,
    gateways: &GatewayClient,
    rows_per_second: Option<f64>,
    missing_totals: MissingTotals,
    mut progress: impl FnMut(usize, usize, u64),
) -> Result<BackupSummary, BackupError> {
    let mut registry = load_definitions(gateways, &[]).await?;
    let run = BackupRun {
        folder,
        gateways,
        cluster: registry.cluster_id.clone(),
        catalog: Catalog::from_registry(&parse_definitions(&registry), &Catalog::default()),
        rate_limiter: Mutex::new(RowRateLimiter::new(rows_per_second, Instant::now())),
    };
    let mut parts = run.finished_parts().await?;
    let mut resumed_parts = parts.len();
    let mut has_begun_again = false;
    let views_without_totals = loop {
        parts = run.read_parts(&registry, parts, &mut progress).await?;
        let served = load_definitions(gateways, &[]).await?;
        // The backup stores the newest definitions. If they have a residency whose rows were not
        // read, for example because the gateway received them late, read those rows too.
        let previous = std::mem::replace(&mut registry, load_definitions(gateways, &parts).await?);
        let was_read = |residency| previous.residencies.contains(residency);
        if !registry.residencies.iter().all(was_read) {
            continue;
        }
        let views =
            find_views_without_totals(&parse_definitions(&registry), &parse_definitions(&served));
        if views.is_empty() || missing_totals == MissingTotals::Allow {
            break views;
        }
        if has_begun_again {
            return Err(BackupError::MissingTotals(views));
        }
        run.discard(std::mem::take(&mut parts)).await?;
        resumed_parts = 0;
        has_begun_again = true;
    };
    parts.sort_by_key(|part| (part.shard, part.residency));
    let has_history = !registry.history_url.is_empty();
    let manifest = run.complete(parts, registry).await?;
    // A cluster that is restored from this backup can train only on what was archived. If this call fails, the next
    // batch of the history does the same.
    if has_history
        && let Err(error) =
            gateways.flush_history(v1::FlushHistoryRequest::default(), COMMAND_DEADLINE).await
    {
        tracing::debug!(%error, "the history was not flushed after the backup");
    }
    Ok(BackupSummary { manifest, resumed_parts, views_without_totals })
}

fn parse_definitions(response: &v1::BackUpRegistryResponse) -> Registry {
    Registry::from_backup(&String::from_utf8_lossy(&response.registry)).unwrap_or_default()
}

/// In place of a generation that is gone, the definitions of a backup have a new one without features.
fn find_views_without_totals(backup: &Registry, served: &Registry) -> Vec<String> {
    let lacks_totals = |id: ViewId| {
        let build = backup.generations.get(&id).and_then(|generations| generations.served_build());
        served.views.contains_key(&id)
            && backup.current_generation(id) > served.current_generation(id)
            && build.is_some_and(|build| build.computations.is_empty())
    };
    backup.views.values().filter(|view| lacks_totals(view.id)).map(|view| view.label()).collect()
}

async fn load_definitions(
    gateways: &GatewayClient,
    parts: &[BackupPart],
) -> Result<v1::BackUpRegistryResponse, ClientError> {
    let ages = parts.iter().map(|part| now_us().saturating_sub(part.began_at_us));
    let request = v1::BackUpRegistryRequest { age_us: ages.max().unwrap_or(0) };
    gateways.back_up_registry(request, COMMAND_DEADLINE).await
}

fn now_us() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since_epoch.map_or(0, |since_epoch| since_epoch.as_micros() as u64)
}

fn to_json(value: &impl serde::Serialize) -> bytes::Bytes {
    let text = serde_json::to_vec_pretty(value).expect("a part serializes to JSON");
    text.into()
}

impl BackupRun<'_> {
    /// Returns the parts that an earlier run of the same backup finished.
    async fn finished_parts(&self) -> Result<Vec<BackupPart>, BackupError> {
        let in_use =
            |content| BackupError::FolderInUse { url: self.folder.url().to_owned(), content };
        let names = self.folder.list().await?;
        if names.iter().any(|name| name == MANIFEST) {
            return Err(in_use("a complete backup"));
        }
        let mut parts = Vec::new();
        for name in names.iter().filter(|name| name.starts_with(FINISHED_PARTS)) {
            let text = self.folder.join(name).get().await?.unwrap_or_default();
            let part: Option<BackupPart> = serde_json::from_slice(&text).ok();
            match part.filter(|part| part.cluster == self.cluster) {
                Some(part) => parts.push(part),
                None => return Err(in_use("an incomplete backup of another cluster")),
            }
        }
        Ok(parts)
    }

    /// Deletes finished parts. The record of a part goes first, so that no later run relies on its objects.
    async fn discard(&self, parts: Vec<BackupPart>) -> Result<(), BackupError> {
        for part in parts {
            self.folder.join(&BackupPart::file_name(part.shard, part.residency)).delete().await?;
            for object in part.objects {
                self.folder.join(&object.name).delete().await?;
            }
        }
        Ok(())
    }

    /// Reads all parts that are not in `parts` yet. Returns all of them.
    async fn read_parts(
        &self,
        registry: &v1::BackUpRegistryResponse,
        mut parts: Vec<BackupPart>,
        mut progress: impl FnMut(usize, usize, u64),
    ) -> Result<Vec<BackupPart>, BackupError> {
        let finished_keys: BTreeSet<(u32, u32)> =
            parts.iter().map(|part| (part.shard, part.residency)).collect();
        let parts_of_shard =
            |shard| registry.residencies.iter().map(move |residency| (shard, *residency));
        let all_parts: Vec<(u32, u32)> = (0..registry.shards).flat_map(parts_of_shard).collect();
        let missing = all_parts.iter().filter(|part| !finished_keys.contains(part));
        let reading =
            stream::iter(missing).map(|(shard, residency)| self.read_part(*shard, *residency));
        let mut reading = std::pin::pin!(reading.buffer_unordered(CONCURRENT_PARTS));
        let mut unreadable = Vec::new();
        while let Some(read) = reading.next().await {
            match read {
                Ok(part) => parts.push(part),
                Err(error) => unreadable.push(error.to_string()),
            }
            if unreadable.len() >= MAX_UNREADABLE_PARTS {
                unreadable.push("the remaining parts were not tried".into());
                break;
            }
            let rows = parts.iter().map(|part| part.rows).sum();
            progress(parts.len(), all_parts.len(), rows);
        }
        if unreadable.is_empty() { Ok(parts) } else { Err(BackupError::Unreadable(unreadable)) }
    }

    /// Reads one part, and repeats failed attempts.
    async fn read_part(&self, shard: u32, residency: u32) -> anyhow::Result<BackupPart> {
        let mut backoff = Backoff::without_limit(FIRST_PAUSE);
        for attempt in 1.. {
            let part_error = match self.read_part_once(shard, residency).await {
                Ok(part) => return Ok(part),
                Err(part_error) => part_error,
            };
            let is_permanent = match &part_error {
                PartError::Call(error) => !error.is_retryable(),
                PartError::Incomplete | PartError::Rows(_) | PartError::ObjectStore(_) => false,
            };
            if is_permanent || attempt == MAX_ATTEMPTS {
                bail!("shard {shard} could not be backed up: {part_error}");
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
        bail!("shard {shard} was not tried")
    }

    async fn read_part_once(&self, shard: u32, residency: u32) -> Result<BackupPart, PartError> {
        let began_at_us = now_us();
        let request = v1::BackUpPartRequest { shard, residency };
        let mut pages = self.gateways.backup_part(request, PAGE_TIMEOUT).await?;
        let mut builder = RowObjectBuilder::default();
        let mut objects = Vec::new();
        let mut last_events = LastEvents::default();
        let mut rows = 0;
        while let Some(page) = pages.next(PAGE_TIMEOUT).await? {
            let name = |number| objects::row_object_name(shard, residency, number);
            let Some(end) = page.end else {
                let rows_of_page = objects::count_records(&page.records)?;
                rows += rows_of_page;
                last_events.add(&page.records, &self.catalog)?;
                self.rate_limiter.lock().await.wait(rows_of_page as usize).await;
                if let Some(full) = builder.add(&page.records) {
                    objects.push(
                        objects::write_object(&self.folder, name(objects.len()), full).await?,
                    );
                }
                continue;
            };
            if let Some(last) = builder.finish() {
                objects.push(objects::write_object(&self.folder, name(objects.len()), last).await?);
            }
            let stream = |stream: v1::BackUpStream| BackupStreamPosition {
                origin: stream.origin,
                incarnation: stream.incarnation,
                sequence: stream.sequence,
            };
            let part = BackupPart {
                cluster: self.cluster.clone(),
                shard,
                residency,
                region: end.region,
                position: end.position,
                streams: end.streams.into_iter().map(stream).collect(),
                began_at_us,
                rows,
                last_events: (!last_events.has_unknown_views).then_some(last_events.write_times),
                objects,
            };
            let location = self.folder.join(&BackupPart::file_name(shard, residency));
            location.put(to_json(&part)).await?;
            return Ok(part);
        }
        Err(PartError::Incomplete)
    }

    /// Writes the definitions and the manifest, and deletes the records of finished parts.
    async fn complete(
        &self,
        parts: Vec<BackupPart>,
        registry: v1::BackUpRegistryResponse,
    ) -> Result<BackupManifest, BackupError> {
        let now = now_us();
        let name = format!("registry-{:010}", registry.revision);
        let first_start = parts.iter().map(|part| part.began_at_us).min();
        let manifest = BackupManifest {
            format: NEWEST_FORMAT,
            cluster: BackupCluster { id: registry.cluster_id, name: registry.cluster_name },
            began_at_us: first_start.unwrap_or(now),
            ended_at_us: now,
            latest_hlc: registry.latest_hlc,
            history_url: registry.history_url,
            revision: registry.revision,
            registry: objects::write_object(&self.folder, name, registry.registry).await?,
            parts,
        };
        let sealed = manifest.seal().into();
        self.folder.join(MANIFEST).put(sealed).await?;
        for part in &manifest.parts {
            let finished = BackupPart::file_name(part.shard, part.residency);
            self.folder.join(&finished).delete().await?;
        }
        Ok(manifest)
    }
}
