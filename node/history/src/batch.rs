//! A batch: files for several tables, and the manifest that lists them. No table has its files before the
//! regional group has accepted it.

use crate::{
    EventTableEncoder, History,
    changes::{self, Change},
    data_file::{DataFile, FileName, FileTag, encode_rows},
    delta::AddFile,
    gap::Gap,
    lookups, run_in_background,
    stream_erasure::{BlockedKeys, Refresh, StreamErasures},
    table::{TableDefinition, TableId, view_path},
};
use anyhow::Context as _;
use datapath::lookup::log::LoggedLookup;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use net::object_location::ObjectLocation;
use proto::id::RowSetId;
use raft::placement::{
    Placement,
    archive::{ArchiveCommand, ArchiveRange},
    command::PlacementError,
};
use registry::Catalog;
use runtime::workers::record_error;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;

/// The folder of the manifests, below the root of the history.
pub(crate) const MANIFESTS: &str = "batches";
const UPLOADS_IN_FLIGHT: usize = 8;
/// The other tables of a batch wait this long at most for the erasure lists of a stream or of lookups.
const ERASURES_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub files: Vec<(TableId, AddFile)>,
}

/// Rows that are not encoded yet.
#[derive(Debug, Default)]
pub(crate) struct PendingRows {
    /// By the id of their generation.
    pub changes: BTreeMap<RowSetId, Vec<Change>>,
    pub gaps: Vec<Gap>,
    pub delays: Vec<Value>,
    pub lookups: Vec<LoggedLookup>,
    /// The memory that the changes keep.
    pub bytes: usize,
}

impl PendingRows {
    pub fn append(&mut self, other: Self) {
        for (view, changes) in other.changes {
            self.changes.entry(view).or_default().extend(changes);
        }
        self.gaps.extend(other.gaps);
        self.delays.extend(other.delays);
        self.lookups.extend(other.lookups);
        self.bytes += other.bytes;
    }

    /// Returns each file with its table and the table's folder.
    fn encode(
        self,
        catalog: &Catalog,
        erasures: &BTreeMap<RowSetId, StreamErasures>,
        blocked: &BlockedKeys,
        encode_event_table: EventTableEncoder,
        mut name: FileName,
    ) -> anyhow::Result<Vec<(TableId, String, DataFile)>> {
        let mut files = Vec::new();
        for (table, rows) in [
            (TableDefinition::gaps(), self.gaps.iter().map(Gap::to_row).collect()),
            (TableDefinition::delays(), self.delays),
        ] {
            files
                .extend(encode_rows(&table, &rows, name)?.map(|file| (table.id, table.path, file)));
        }
        let lookups = lookups::encode(&self.lookups, blocked, catalog, name)?;
        files.extend(lookups.into_iter().map(|(table, file)| (table.id, table.path, file)));
        for (id, changes) in self.changes {
            let view = catalog
                .view_or_successor(id)
                .expect("the changes were collected with this catalog");
            for file in changes::encode(
                &changes,
                id,
                view,
                erasures.get(&id),
                catalog,
                encode_event_table,
                &mut name,
            )? {
                files.push((TableId::View(view.definition.id), view_path(view, catalog), file));
            }
        }
        Ok(files)
    }
}

/// Writes the files of one batch.
pub(crate) struct BatchWriter<'a> {
    history: &'a History,
    pub catalog: Arc<Catalog>,
    name: FileName,
    manifest: Manifest,
}

impl<'a> BatchWriter<'a> {
    pub fn begin(history: &'a History) -> Self {
        // A clock that is behind the leader's must not make the batch too old.
        let refused_before = history.regional.latest().archive.refused_before_millis;
        Self::began_at(history, history.now_millis().max(refused_before))
    }

    /// A batch with rows that have waited in memory since this time.
    pub fn began_at(history: &'a History, began_at_millis: u64) -> Self {
        let name =
            FileName { region: history.region, began_at_millis, random: history.entropy.id() };
        Self { history, catalog: history.shards.catalog(), name, manifest: Manifest::default() }
    }

    /// Uploads a file for each table that has rows.
    pub async fn write(&mut self, rows: PendingRows) -> anyhow::Result<()> {
        // The group would refuse the batch, and its files would stay until the publisher works again.
        if self.history.regional.latest().archive.is_full() {
            return Err(PlacementError::TooManyWaitingBatches.into());
        }
        if !rows.lookups.is_empty() {
            self.history.check_space(0)?;
        }
        let erasures = self.read_stream_erasures(&rows).await;
        let blocked = self.read_blocked_keys(lookups::list_erasure_lists(&rows.lookups)).await?;
        let root = self.history.root()?;
        let catalog = Arc::clone(&self.catalog);
        let name = self.name;
        // A table can get several files, so each call has its own range of names.
        self.name.random = name.random.wrapping_add(1 << 32);
        let encode_event_table = self.history.encode_event_table;
        let files = run_in_background(self.history.blocking, move || {
            rows.encode(&catalog, &erasures, &blocked, encode_event_table, name)
        })
        .await?;
        let uploads: Vec<_> = files
            .into_iter()
            .map(|(table, path, DataFile { add, bytes })| {
                let location = root.join(&path).join(&add.path);
                self.manifest.files.push((table, add));
                async move { location.put(bytes).await }
            })
            .collect();
        Ok(stream::iter(uploads).buffered(UPLOADS_IN_FLIGHT).try_collect().await?)
    }

    /// Uses the lists as they are published, because this very batch may contain their next entries.
    /// A stream whose lists cannot be read is left out, and maintenance blanks its files later.
    async fn read_stream_erasures(&self, rows: &PendingRows) -> BTreeMap<RowSetId, StreamErasures> {
        let mut by_stream = BTreeMap::new();
        for id in rows.changes.keys() {
            let Some(stream) = self.catalog.view(*id).filter(|view| view.is_stream()) else {
                continue;
            };
            let read = StreamErasures::read_with(
                self.history,
                stream,
                &self.catalog,
                Refresh::IfLogHasChanged,
            );
            match timeout(ERASURES_TIMEOUT, read).await.unwrap_or_else(|error| Err(error.into())) {
                Ok(erasures) => drop(by_stream.insert(*id, erasures)),
                Err(error) => {
                    let name = stream.definition.object_name();
                    record_error(error.context(format!("read the erasure lists of {name}")));
                }
            }
        }
        by_stream
    }

    /// Without the lists, the lookups are dropped, because nothing would remove a blocked key later.
    async fn read_blocked_keys(&self, lists: BTreeSet<RowSetId>) -> anyhow::Result<BlockedKeys> {
        let read = BlockedKeys::read(self.history, lists, &self.catalog);
        let blocked =
            timeout(ERASURES_TIMEOUT, read).await.unwrap_or_else(|error| Err(error.into()));
        blocked.context("read the erasure lists for the logged lookups")
    }

    /// The name of the manifest in [`raft::placement::archive::WaitingBatch`], if the batch has files.
    pub fn manifest_name(&self) -> Option<String> {
        (!self.manifest.files.is_empty()).then(|| format!("{}.json", self.name))
    }

    /// Asks the regional group to accept the batch. If it does not, maintenance deletes the files.
    pub async fn propose(
        self,
        ranges: Vec<ArchiveRange>,
    ) -> anyhow::Result<Result<Arc<Placement>, PlacementError>> {
        let history = self.history;
        let manifest = self.manifest_name();
        if let Some(name) = &manifest {
            manifest_location(history.root()?, name)
                .put(serde_json::to_vec(&self.manifest)?.into())
                .await?;
        }
        let began_at_millis = self.name.began_at_millis;
        let outcome =
            history.propose(ArchiveCommand::Accept { manifest, began_at_millis, ranges }).await?;
        if outcome.is_ok() {
            let of_views =
                self.manifest.files.iter().filter(|(table, _)| matches!(table, TableId::View(_)));
            let rows = of_views.filter_map(|(_, file)| FileTag::Rows.get(file)).sum();
            history.counters.rows.fetch_add(rows, Ordering::Relaxed);
        }
        Ok(outcome)
    }
}

impl Manifest {
    /// Returns `None` if it does not exist.
    pub async fn read(root: &ObjectLocation, name: &str) -> anyhow::Result<Option<Self>> {
        let location = manifest_location(root, name);
        let manifest =
            location.get().await?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        manifest.with_context(|| {
            format!("{} is damaged; delete it, and Atoll records a gap", location.url())
        })
    }
}

fn manifest_location(root: &ObjectLocation, name: &str) -> ObjectLocation {
    root.join(MANIFESTS).join(name)
}
