//! Follows the region's object store, which an operator can set or change while the node runs.

use crate::{
    History, archiver, log_hold, lookup_marks, lookups, maintenance, publisher, store_move,
};
use anyhow::Context as _;
use datapath::lookup::log::LookupLog;
use metadata::registry_client::RegistryClient;
use proto::id::{NodeId, RegionId};
use registry::region::Region;
use runtime::workers::Workers;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::timeout;

/// Returns `None` if the region has no place for a history.
pub type OpenHistory = Box<dyn Fn(&Region) -> Option<History> + Send + Sync>;

/// Provides the [`History`] in the region's present store, and restarts its workers when that store changes.
pub struct RegionHistory {
    region: RegionId,
    global: Arc<RegistryClient>,
    pub lookup_log: Arc<LookupLog>,
    open: OpenHistory,
    opened: Mutex<Option<Arc<History>>>,
}

impl RegionHistory {
    pub fn new(
        region: RegionId,
        global: Arc<RegistryClient>,
        lookup_log: Arc<LookupLog>,
        open: OpenHistory,
    ) -> Self {
        Self { region, global, lookup_log, open, opened: Mutex::default() }
    }

    /// Returns `None` while the region has no object store. The result always refers to one store, so callers keep it
    /// for a single operation.
    pub fn current(&self) -> Option<Arc<History>> {
        let mut opened = self.opened.lock().expect("a panic ends the process");
        let catalog = self.global.catalog();
        let region = catalog.registry().regions.get(&self.region)?;
        if opened.as_ref().is_none_or(|history| history.store_epoch != region.store_epoch) {
            *opened = Some(Arc::new((self.open)(region)?));
            self.lookup_log.enable();
        }
        opened.clone()
    }

    /// Archives the lookups that this node has logged so far. The work continues if the caller gives
    /// up, because the lookups have left their buffer by then.
    pub async fn archive_lookups(&self, max_wait: Duration) -> anyhow::Result<()> {
        let Some(history) = self.current() else { return Ok(()) };
        let task = tokio::spawn(async move { lookups::archive_buffered(&history).await });
        timeout(max_wait, task).await.context("its logged lookups are still being archived")??
    }

    /// Like [`Self::archive_lookups`], for a node that serves no further lookups. If this fails, the
    /// region records a gap, as it does after a crash.
    pub async fn archive_last_lookups(&self, max_wait: Duration) -> anyhow::Result<()> {
        let Some(history) = self.current() else { return Ok(()) };
        let archive = async {
            lookups::archive_buffered(&history).await?;
            lookup_marks::close(&history).await
        };
        timeout(max_wait, archive).await.context("its logged lookups are still being archived")?
    }

    /// Records a gap for the logged lookups of the nodes that have crashed, or are `silent`. The work
    /// continues if the caller gives up.
    pub async fn record_lost_lookups(
        &self,
        silent: Vec<NodeId>,
        max_wait: Duration,
    ) -> anyhow::Result<()> {
        let Some(history) = self.current() else { return Ok(()) };
        let task =
            tokio::spawn(async move { lookup_marks::record_crashes(&history, &silent).await });
        timeout(max_wait, task).await.context("it is still checking for lost lookups")??
    }

    /// Starts the workers. Call it before the store's maintenance starts, which may delete the log.
    pub fn start(self: &Arc<Self>, workers: &Workers) {
        workers.spawn_consumer("history-retention", log_hold::hold_log(Arc::clone(self)));
        workers.spawn("history-archiver", Arc::clone(self), |region| {
            region.run_in_open_store(archiver::run)
        });
        workers.spawn("history-lookups", Arc::clone(self), |region| {
            region.run_in_open_store(lookups::run)
        });
        workers.spawn("history-publisher", Arc::clone(self), |region| {
            region.run_in_open_store(publisher::run)
        });
        workers.spawn("history-maintenance", Arc::clone(self), |region| {
            region.run_in_open_store(maintenance::run)
        });
        workers.spawn("history-move", Arc::clone(self), Self::run_moves);
    }

    /// Runs a task that writes to the store. The task is dropped when the store is closed, and begins again in the next
    /// one. These tasks can stop at any moment, because they must survive a crash anyway.
    async fn run_in_open_store<Task: Future<Output = anyhow::Result<()>>>(
        self: Arc<Self>,
        start: fn(Arc<History>) -> Task,
    ) -> anyhow::Result<()> {
        let mut history = self.wait_for_epoch(0).await?;
        loop {
            let next = self.wait_for_epoch(history.store_epoch + 1);
            history = tokio::select! {
                biased;
                next = next => next?,
                () = history.wait_until_closed() => self.wait_for_epoch(history.store_epoch + 1).await?,
                result = start(Arc::clone(&history)) => return result,
            };
        }
    }

    async fn run_moves(self: Arc<Self>) -> anyhow::Result<()> {
        let mut history = self.wait_for_epoch(0).await?;
        loop {
            history = tokio::select! {
                biased;
                next = self.wait_for_epoch(history.store_epoch + 1) => next?,
                result = store_move::run(&history, &self.global) => return result,
            };
        }
    }

    /// Waits until the region has a store with this epoch, or with a later one.
    pub(crate) async fn wait_for_epoch(&self, store_epoch: u32) -> anyhow::Result<Arc<History>> {
        let mut catalogs = self.global.catalogs();
        loop {
            if let Some(history) =
                self.current().filter(|history| history.store_epoch >= store_epoch)
            {
                return Ok(history);
            }
            catalogs.changed().await?;
        }
    }
}
