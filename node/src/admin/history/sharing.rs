//! Lets a reader fetch the tables of the history with only a token.
//!
//! The gateway checks the token, and passes the request to the region that owns the table, because only that region is
//! sure to have credentials for its store. No state is kept between calls, so each call checks everything again.
//! The server never parses a table for this: the client reads the log, and chooses the files that its query needs.

use super::NO_OBJECT_STORE;
use crate::{
    admin::training_plan::list_archiving_regions, endpoints::catalog_feed::CatalogFeed, node::Node,
};
use anyhow::{Context as _, anyhow, ensure};
use async_trait::async_trait;
use datapath::error::ApiError;
use futures::{StreamExt as _, TryStreamExt as _, future::select_ok, stream};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use history::{
    RegionRecord,
    delta::{LOG_FOLDER, list_current_log},
    table::{TableDefinition, lookups_path, view_path},
};
use net::object_location::ObjectLocation;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use prost::Message;
use proto::{
    id::{NodeId, RegionId},
    reason::ErrorReason,
};
use registry::{Catalog, earlier_history::HistoryFolder, region::Region};
use serde::{Deserialize, Serialize};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use wire::v1;

/// The most bytes of files in one response.
const MAX_RESPONSE_BYTES: u64 = 4 << 20;
const MAX_CONCURRENT_REQUESTS: usize = 8;
const MAX_SIGNED_FILES: usize = 100;
const LOG_FILES_IN_FLIGHT: usize = 16;
/// The client of an object store would retry for minutes.
const STORE_TIMEOUT: Duration = Duration::from_secs(20);
const REGION_TIMEOUT: Duration = Duration::from_secs(25);
/// If a region has not shared its table after this time, the gateway also tries that store with its own credentials.
const FALLBACK_DELAY: Duration = Duration::from_secs(2);

/// Limits how many requests a node works on at once, and so their memory. The store of a region that is away may hang,
/// so its requests cannot take the places of those for this region's store.
pub struct RequestLimits {
    own_store: Semaphore,
    other_stores: Semaphore,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            own_store: Semaphore::new(MAX_CONCURRENT_REQUESTS),
            other_stores: Semaphore::new(MAX_CONCURRENT_REQUESTS),
        }
    }
}

/// Asks a node to read or sign files of a table. The caller has checked that its client may have them.
#[derive(Serialize, Deserialize)]
pub struct AccessTable {
    owner: RegionId,
    path: String,
    operation: Operation,
}

#[derive(Serialize, Deserialize)]
enum Operation {
    ReadLog,
    Sign { names: Vec<String> },
    Read { name: String, range: Range<u64> },
}

impl Call for AccessTable {
    const NUMBER: u8 = 69;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    /// The encoded response for the client, or the error of the store.
    type Response = Result<Vec<u8>, String>;
    type Encoding = Postcard;
}

/// Lists, signs and reads the files of the history for readers.
pub struct SharingHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub sharing_limits: RequestLimits,
}

#[async_trait]
impl Handler<AccessTable> for SharingHandler {
    async fn call(
        &self,
        _: NodeId,
        request: AccessTable,
    ) -> Result<Result<Vec<u8>, String>, PeerHandlerError> {
        Ok(self.access_store(&request).await)
    }
}

impl AdminCallHandler<v1::ShareHistoryTableRequest> for SharingHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ShareHistoryTableRequest,
    ) -> Result<v1::ShareHistoryTableResponse, ApiError> {
        let table = &request.table.unwrap_or_default();
        let access = &self.authorize_table(context, &request.project, table, Operation::ReadLog)?;
        let share = |is_read_by_gateway, delay| async move {
            sleep(delay).await;
            let table = v1::SharedTable { is_read_by_gateway, ..table.clone() };
            let response = self.access_table(&table, access).await?;
            Ok(v1::ShareHistoryTableResponse { table: Some(table), ..response })
        };
        let is_gone = self
            .catalog_feed
            .current()
            .registry()
            .region(&table.region)
            .is_none_or(|region| region.state.is_lost_or_removed());
        if is_gone || access.owner == self.node.region.id() {
            return share(is_gone, Duration::ZERO).await;
        }
        let attempts = [share(false, Duration::ZERO), share(true, FALLBACK_DELAY)];
        select_ok(attempts.map(Box::pin)).await.map(|(response, _)| response)
    }
}

impl AdminCallHandler<v1::SignHistoryFilesRequest> for SharingHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::SignHistoryFilesRequest,
    ) -> Result<v1::SignHistoryFilesResponse, ApiError> {
        let table = request.table.unwrap_or_default();
        let operation = Operation::Sign { names: request.names };
        let access = self.authorize_table(context, &request.project, &table, operation)?;
        self.access_table(&table, &access).await
    }
}

impl AdminCallHandler<v1::ReadHistoryFileRequest> for SharingHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ReadHistoryFileRequest,
    ) -> Result<v1::ReadHistoryFileResponse, ApiError> {
        let table = request.table.unwrap_or_default();
        let range = request.offset..request.offset.saturating_add(request.length);
        let operation = Operation::Read { name: request.name, range };
        let access = self.authorize_table(context, &request.project, &table, operation)?;
        self.access_table(&table, &access).await
    }
}

impl SharingHandler {
    fn authorize_table(
        &self,
        context: &AdminContext,
        project: &str,
        table: &v1::SharedTable,
        operation: Operation,
    ) -> Result<AccessTable, ApiError> {
        context.note.write(format!(
            "read table {} of region {} for project {project}",
            table.path, table.region
        ));
        context.caller.require_in_project(Permission::Read, project)?;
        let catalog = self.catalog_feed.current();
        let owners = self.list_owners(project, &table.path, &catalog)?;
        let owner = owners
            .iter()
            .find(|region| region.settings.name.as_str() == table.region)
            .ok_or_else(|| {
                invalid(
                    "table.region",
                    format!(
                        "region {:?} does not have this table; see `atoll history status`",
                        table.region
                    ),
                )
            })?;
        operation.check()?;
        Ok(AccessTable { owner: owner.id, path: table.path.clone(), operation })
    }

    /// Returns the regions that have a table. Fails unless a reader of the project may get it through this region.
    fn list_owners<'a>(
        &self,
        project: &str,
        path: &str,
        catalog: &'a Catalog,
    ) -> Result<Vec<&'a Region>, ApiError> {
        let project_id = catalog.project(project)?.id;
        // All projects need these two tables, which contain only ids and times.
        if path == TableDefinition::gaps().path || path == TableDefinition::delays().path {
            return Ok(catalog.registry().regions.values().map(|region| &**region).collect());
        }
        let view = catalog
            .current_views()
            .filter(|view| view.definition.project == project_id && !view.is_erasure_list())
            .filter(|view| catalog.registry().training_history(&view.definition).is_some())
            .find(|view| path == view_path(view, catalog) || path == lookups_path(view, catalog))
            .ok_or_else(|| {
                let message = format!("project {project} has no view with the table {path:?}; it may have been removed");
                ApiError::for_field(ErrorReason::UnknownView, "table.path", message)
            })?;
        if !view.is_readable_in(self.node.region.id()) {
            let message = format!(
                "region {} does not hold view {}; train through a gateway of a region that does, or set remote_reads: fetch on the view",
                self.node.region.name(),
                view.definition.label()
            );
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }
        Ok(list_archiving_regions(view, catalog))
    }

    async fn access_table<Response: Message + Default>(
        &self,
        table: &v1::SharedTable,
        access: &AccessTable,
    ) -> Result<Response, ApiError> {
        let result = if table.is_read_by_gateway || access.owner == self.node.region.id() {
            self.access_store(access).await
        } else {
            let response = self.node.call_region(access.owner, access, REGION_TIMEOUT).await;
            response.unwrap_or_else(|| Err("no node of the region answers".into()))
        };
        let encoded = result.map_err(|problem| {
            let message = format!(
                "cannot read the history in table {} of region {}: {problem}; see `atoll history status`",
                table.path, table.region
            );
            ApiError::new(ErrorReason::HistoryUnavailable, message)
        })?;
        Response::decode(bytes::Bytes::from(encoded))
            .map_err(|error| ApiError::internal(error.to_string()))
    }

    /// Carries out a request with this node's credentials.
    async fn access_store(&self, access: &AccessTable) -> Result<Vec<u8>, String> {
        let work = async {
            let is_own = access.owner == self.node.region.id();
            let limit = if is_own {
                &self.sharing_limits.own_store
            } else {
                &self.sharing_limits.other_stores
            };
            let _permit = limit.acquire().await?;
            let root = self.open_history_of(access.owner)?;
            let folder = root.join(&access.path);
            Ok(match &access.operation {
                Operation::ReadLog => {
                    // A record that is read after the log could name a later commit.
                    let record = RegionRecord::read(&root, access.owner).await?;
                    let (log, ()) = tokio::try_join!(
                        read_log(&folder),
                        history::store_move::check_not_moved(&root)
                    )?;
                    // A folder on another machine looks empty from here, which must not pass for a table without rows.
                    ensure!(
                        !log.is_empty() || is_own || history::exists(&root).await?,
                        "this gateway finds no history in {}",
                        root.url()
                    );
                    // In another Azure account, the same URL can lead to the tables of this region.
                    let catalog = self.node.global.catalog();
                    let owner = catalog.registry().regions.get(&access.owner);
                    ensure!(
                        is_own
                            || owner.is_some_and(|owner| !owner.state.holds_data())
                            || history::has_published(&root, access.owner).await?,
                        "this gateway finds no history of that region in {}",
                        root.url()
                    );
                    v1::ShareHistoryTableResponse {
                        table: None,
                        log,
                        has_urls: folder.can_sign_urls(),
                        committed_transactions: record
                            .iter()
                            .flat_map(|record| record.list_committed_batches(&access.path))
                            .collect(),
                    }
                    .encode_to_vec()
                }
                Operation::Sign { names } => {
                    let lifetime = self.node.settings.history.url_lifetime.0;
                    let urls = folder.sign_urls(names, lifetime).await?;
                    v1::SignHistoryFilesResponse { urls, lifetime_seconds: lifetime.as_secs() }
                        .encode_to_vec()
                }
                Operation::Read { name, range } => {
                    let content = folder.join(name).get_range(range.clone()).await?;
                    v1::ReadHistoryFileResponse { content }.encode_to_vec()
                }
            })
        };
        let result = timeout(STORE_TIMEOUT, work)
            .await
            .unwrap_or_else(|_| Err(anyhow!("its object store did not answer in time")));
        result.map_err(|error| format!("{error:#}"))
    }

    fn open_history_of(&self, owner: RegionId) -> anyhow::Result<ObjectLocation> {
        if owner == self.node.region.id() {
            let history = self.node.history.current().context(NO_OBJECT_STORE)?;
            return history.root.clone().map_err(anyhow::Error::msg);
        }
        let catalog = self.node.global.catalog();
        let region =
            catalog.registry().regions.get(&owner).context("the region is not known here")?;
        history::open_folder(
            &HistoryFolder::of_region(region, self.node.cluster).context(NO_OBJECT_STORE)?,
        )
    }
}

impl Operation {
    fn check(&self) -> Result<(), ApiError> {
        match self {
            Self::ReadLog => Ok(()),
            Self::Sign { names } if names.len() > MAX_SIGNED_FILES => {
                Err(invalid("names", format!("ask for at most {MAX_SIGNED_FILES} files at once")))
            }
            Self::Sign { names } => names.iter().try_for_each(|name| check_file_name(name)),
            Self::Read { range, .. }
                if range.is_empty() || range.end - range.start > MAX_RESPONSE_BYTES =>
            {
                Err(invalid("length", format!("ask for 1 to {MAX_RESPONSE_BYTES} bytes")))
            }
            Self::Read { name, .. } => check_file_name(name),
        }
    }
}

/// Accepts only data files and files of the log, so that no name leads out of the table's folder.
fn check_file_name(path: &str) -> Result<(), ApiError> {
    let (name, endings): (_, &[_]) = match path.split_once('/') {
        Some((LOG_FOLDER, name)) => (name, &[".json", ".checkpoint.parquet"]),
        Some(_) | None => (path, &[".parquet"]),
    };
    let is_plain =
        |stem: &str| stem.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if endings.iter().filter_map(|ending| name.strip_suffix(ending)).any(is_plain) {
        return Ok(());
    }
    Err(invalid(
        "name",
        format!("{path:?} is not a file of a table; use the paths in the table's log"),
    ))
}

/// A log has up to a hundred small commits after its checkpoint. Sending them along saves the client as many requests.
async fn read_log(folder: &ObjectLocation) -> anyhow::Result<Vec<v1::SharedLogFile>> {
    let mut remaining_bytes = MAX_RESPONSE_BYTES;
    let mut reads = Vec::new();
    for (name, size) in list_current_log(folder).await? {
        let fits = size <= remaining_bytes;
        if fits {
            remaining_bytes -= size;
        }
        reads.push(async move {
            let content = if fits { folder.join(&name).get().await? } else { None };
            anyhow::Ok(v1::SharedLogFile { name, size, content })
        });
    }
    stream::iter(reads).buffered(LOG_FILES_IN_FLIGHT).try_collect().await
}

fn invalid(field: &str, message: String) -> ApiError {
    ApiError::for_field(ErrorReason::InvalidRequest, field, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_files_and_files_of_the_log_can_be_named() {
        for name in
            ["part-1-17-00ff.parquet", "_delta_log/007.json", "_delta_log/100.checkpoint.parquet"]
        {
            assert!(check_file_name(name).is_ok(), "{name}");
        }
        for name in [
            "",
            "notes.json",
            "other/part-1.parquet",
            "_delta_log/other/7.json",
            "a.b.parquet",
            "_delta_log/",
        ] {
            assert!(check_file_name(name).is_err(), "{name}");
        }
    }
}
