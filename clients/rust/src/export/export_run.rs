//! Exports a view shard by shard. The scan of a shard is repeated if it fails.

use super::{
    columns::{ExportColumns, FeatureTimes, Float16Format, ScanPageError},
    export_folder::{
        COMPLETION_MARKER, CompletedShard, ExportIdentity, completed_shard_file_name,
        is_parquet_file_name, parquet_file_name,
    },
    parquet_files::{self, ParquetFileBuilder},
};
use crate::{
    definition::ViewSchema,
    gateway_client::{ClientError, GatewayClient},
};
use arrow_schema::Field;
use bytes::Bytes;
use net::object_location::{ObjectLocation, ObjectStoreError};
use proto::{backoff::Backoff, reason::ErrorReason};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};
use wire::v1;

/// How often a shard is tried before the export fails.
const MAX_ATTEMPTS: u32 = 5;
/// The pause before the first retry. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// How long a shard is requested again while the gateway runs too many scans. Then the export fails.
const MAX_OVERLOAD_WAIT: Duration = Duration::from_mins(10);
/// The pause before such a request.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for one page from the gateway.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct ExportOptions {
    /// The view's schema with its join keys.
    pub view_schema: ViewSchema,
    /// The folder to which the files are written.
    pub folder: ObjectLocation,
    pub cluster: String,
    /// The minimum event time of exported rows, in microseconds since 1970.
    pub since_us: Option<i64>,
    pub times: FeatureTimes,
    pub float16: Float16Format,
    /// The approximate size of a file.
    pub file_bytes: usize,
}

/// The result of [`export`].
#[derive(Debug, Clone, PartialEq)]
pub struct ExportSummary {
    /// The view with its version.
    pub view: String,
    /// The number of rows in all files.
    pub rows: u64,
    pub files: Vec<String>,
    pub shards: usize,
    /// The number of shards that an earlier run had completed.
    pub resumed_shards: usize,
    /// The size of the files that this run wrote.
    pub bytes: u64,
    /// The duration of this run.
    pub elapsed: Duration,
}

/// The export was not completed. Complete shards remain in the folder, and running the same command
/// again continues the export.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    ObjectStore(#[from] ObjectStoreError),
    /// The folder has another export.
    #[error("{url} contains {content}; export to another folder, or delete that export")]
    FolderInUse {
        url: String,
        /// The export that was found there.
        content: &'static str,
    },
    #[error("the view was replaced since this export began; delete it, and begin a new one")]
    Replaced,
    /// The gateway refused a scan.
    #[error("part {part} could not be exported: {cause}; run the same command again to continue")]
    Client { part: u32, cause: ClientError },
    /// The responses for a shard ended early in every attempt.
    #[error(
        "the scan of part {part} ended early in every attempt; run the same command again to continue"
    )]
    Incomplete { part: u32 },
    #[error(transparent)]
    Page(#[from] ScanPageError),
    #[error("cannot write Parquet: {0}")]
    Parquet(#[from] parquet::errors::ParquetError),
}

/// Why one attempt to export a shard failed.
enum ShardExportError {
    /// The call failed and may be retryable.
    Client(ClientError),
    /// The response ended early.
    Incomplete,
    /// The export cannot continue.
    Fatal(ExportError),
}

impl<E: Into<ExportError>> From<E> for ShardExportError {
    fn from(error: E) -> Self {
        Self::Fatal(error.into())
    }
}

struct ExportRun<'a> {
    options: ExportOptions,
    gateways: &'a GatewayClient,
    columns: ExportColumns,
    identity: ExportIdentity,
    bytes: u64,
}

/// Exports the view. After each shard, `progress` is called with the number of shards done, the
/// number of all shards, and the rows so far.
pub async fn export(
    options: ExportOptions,
    gateways: &GatewayClient,
    mut progress: impl FnMut(u32, u32, u64),
) -> Result<ExportSummary, ExportError> {
    let started = Instant::now();
    let columns = ExportColumns::new(&options.view_schema, options.times, options.float16);
    let view = &options.view_schema.view;
    let name_and_type = |field: &Arc<Field>| (field.name().clone(), field.data_type().to_string());
    let identity = ExportIdentity::new(
        options.cluster.clone(),
        options.view_schema.project.clone(),
        format!("{}@{}", view.name, view.version),
        options.since_us,
        columns.schema().fields().iter().map(name_and_type).collect(),
    );
    let mut run = ExportRun { options, gateways, columns, identity, bytes: 0 };
    let mut shards = run.completed_shards().await?;
    let resumed_shards = shards.len();
    let mut parts = None;
    let mut part = 0;
    while parts.is_none_or(|parts| part < parts) {
        let is_complete = shards.iter().any(|shard| shard.part == part);
        if !is_complete || parts.is_none() {
            let (shard, count) = run.export_shard(part, is_complete).await?;
            parts = Some(count);
            shards.extend(shard);
        }
        if shards.iter().filter_map(|shard| shard.generation).collect::<BTreeSet<_>>().len() > 1 {
            return Err(ExportError::Replaced);
        }
        part += 1;
        let rows = shards.iter().map(|shard| shard.rows).sum();
        progress(part, parts.unwrap_or(part), rows);
    }
    shards.sort_by_key(|shard| shard.part);
    let mut files: Vec<String> = shards.iter().flat_map(|shard| shard.files.clone()).collect();
    if files.is_empty() {
        // A file without rows has the columns, so that other tools can read the folder.
        let file = parquet_files::empty_file(run.columns.schema())?;
        let name = parquet_file_name(0, 0);
        run.write(&name, file).await?;
        files.push(name);
    }
    run.delete_other_files(&files).await?;
    for shard in &shards {
        run.options.folder.join(&completed_shard_file_name(shard.part)).delete().await?;
    }
    run.write(COMPLETION_MARKER, Bytes::new()).await?;
    Ok(ExportSummary {
        view: run.identity.view,
        rows: shards.iter().map(|shard| shard.rows).sum(),
        files,
        shards: shards.len(),
        resumed_shards,
        bytes: run.bytes,
        elapsed: started.elapsed(),
    })
}

impl ExportRun<'_> {
    /// Returns the shards that an earlier run of the same export completed.
    async fn completed_shards(&self) -> Result<Vec<CompletedShard>, ExportError> {
        let folder = &self.options.folder;
        let in_use = |content| ExportError::FolderInUse { url: folder.url().to_owned(), content };
        let names = folder.list().await?;
        if names.iter().any(|name| name == COMPLETION_MARKER) {
            return Err(in_use("a complete export"));
        }
        let mut shards = Vec::new();
        for name in names.iter().filter(|name| name.ends_with(".json")) {
            let text = folder.join(name).get().await?.unwrap_or_default();
            let shard: Option<CompletedShard> = serde_json::from_slice(&text).ok();
            match shard.filter(|shard| shard.identity == self.identity) {
                Some(shard) => shards.push(shard),
                None => return Err(in_use("a different incomplete export")),
            }
        }
        Ok(shards)
    }

    async fn write(&mut self, name: &str, bytes: Bytes) -> Result<(), ObjectStoreError> {
        self.bytes += bytes.len() as u64;
        self.options.folder.join(name).put(bytes).await
    }

    /// Deletes the files of failed attempts, because other tools read all files of the folder.
    async fn delete_other_files(&self, files: &[String]) -> Result<(), ObjectStoreError> {
        let files: BTreeSet<&String> = files.iter().collect();
        for name in self.options.folder.list().await? {
            if is_parquet_file_name(&name) && !files.contains(&name) {
                self.options.folder.join(&name).delete().await?;
            }
        }
        Ok(())
    }

    /// Exports a shard and repeats failed attempts. Returns the shard and the number of all shards.
    /// For a shard that is complete already, it fetches only that number.
    async fn export_shard(
        &mut self,
        part: u32,
        is_complete: bool,
    ) -> Result<(Option<CompletedShard>, u32), ExportError> {
        let mut backoff = Backoff::without_limit(FIRST_PAUSE);
        for attempt in 1.. {
            match self.export_shard_once(part, is_complete).await {
                Ok(done) => return Ok(done),
                Err(ShardExportError::Fatal(error)) => return Err(error),
                Err(ShardExportError::Client(cause))
                    if attempt == MAX_ATTEMPTS
                        || !cause.is_retryable()
                        || cause.reason() == Some(ErrorReason::Overloaded) =>
                {
                    return Err(ExportError::Client { part, cause });
                }
                Err(ShardExportError::Incomplete) if attempt == MAX_ATTEMPTS => break,
                Err(ShardExportError::Client(_) | ShardExportError::Incomplete) => {}
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
        Err(ExportError::Incomplete { part })
    }

    async fn export_shard_once(
        &mut self,
        part: u32,
        is_complete: bool,
    ) -> Result<(Option<CompletedShard>, u32), ShardExportError> {
        let view = &self.options.view_schema.view;
        let request = v1::ScanRequest {
            project: self.options.view_schema.project.clone(),
            view: format!("{}@{}", view.name, view.version),
            part,
            since_us: self.options.since_us.map(i64::cast_unsigned),
        };
        let started = Instant::now();
        let pages = loop {
            let pages = self.gateways.scan(request.clone(), PAGE_TIMEOUT).await;
            let reason = pages.as_ref().err().and_then(ClientError::reason);
            if reason != Some(ErrorReason::Overloaded) || started.elapsed() >= MAX_OVERLOAD_WAIT {
                break pages;
            }
            tokio::time::sleep(OVERLOAD_PAUSE).await;
        };
        let mut pages = pages.map_err(ShardExportError::Client)?;
        let mut files =
            ParquetFileBuilder::new(Arc::clone(self.columns.schema()), self.options.file_bytes);
        let mut names = Vec::new();
        let mut rows = 0;
        while let Some(page) = pages.next(PAGE_TIMEOUT).await.map_err(ShardExportError::Client)? {
            if is_complete {
                return Ok((None, page.parts));
            }
            if page.end {
                if rows != page.total_rows {
                    return Err(ShardExportError::Incomplete);
                }
                let last = files.finish().map_err(ExportError::from)?;
                self.write_file(last, part, &mut names).await?;
                let shard = CompletedShard {
                    identity: self.identity.clone(),
                    part,
                    generation: Some(page.generation),
                    rows,
                    files: names,
                };
                let json = serde_json::to_vec_pretty(&shard).expect("it serializes to JSON");
                // This file is deleted at the end, so it does not count in the size of the export.
                self.options.folder.join(&completed_shard_file_name(part)).put(json.into()).await?;
                return Ok((Some(shard), page.parts));
            }
            rows += u64::from(page.row_count);
            let batch = self.columns.batch(&page)?;
            let full = files.add(&batch).map_err(ExportError::from)?;
            self.write_file(full, part, &mut names).await?;
        }
        Err(ShardExportError::Incomplete)
    }

    async fn write_file(
        &mut self,
        file: Option<Bytes>,
        part: u32,
        names: &mut Vec<String>,
    ) -> Result<(), ObjectStoreError> {
        if let Some(file) = file {
            let name = parquet_file_name(part, names.len());
            self.write(&name, file).await?;
            names.push(name);
        }
        Ok(())
    }
}
