//! Records a gap for the logged lookups that a gateway loses with its memory.
//!
//! While a service logs, each gateway keeps a *mark* in the store, which says through which time its
//! lookups are archived. It removes the mark when it stops. A mark that outlives its process becomes
//! a gap. Nobody is left to notice that in a lost region or a restore's old cluster, so the other
//! regions, or the restored cluster, record the gap.

use crate::{
    History, RegionRecord,
    batch::{BatchWriter, PendingRows},
    gap::{Gap, LOGGED_LOOKUPS},
};
use bytes::Bytes;
use net::object_location::ObjectLocation;
use proto::id::{NodeId, ProcessRunId, RegionId};
use registry::{earlier_history::HistoryFolder, region::Region};
use std::time::Duration;
use tokio::time::timeout;

const FOLDER: &str = "logging";
const CRASHED: &str = "a node crashed or did not answer, and may have lost its logged lookups";
const LOST: &str = "a region was lost or decommissioned, and may have lost its logged lookups";
/// The store of a lost region may be lost too, and its client would retry for minutes.
const LOST_STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// A mark is renewed with each batch. It expires after three intervals, but no sooner than this.
const MIN_LIFETIME: Duration = Duration::from_mins(5);

/// What this process has done about its own mark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MarkState {
    #[default]
    Absent,
    Present,
    /// The node is stopping, and has archived its last lookups.
    Closed,
}

/// An empty file whose name has these fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    node: NodeId,
    process_run: ProcessRunId,
    /// The lookups that had ended by this time are archived, or have a gap.
    archived_through_millis: u64,
}

impl Mark {
    fn parse(name: &str) -> Option<Self> {
        let (node, rest) = name.split_once('-')?;
        let (process_run, millis) = rest.split_once('-')?;
        Some(Self {
            node: node.parse().ok()?,
            process_run: process_run.parse().ok()?,
            archived_through_millis: millis.parse().ok()?,
        })
    }

    fn locate(self, history: &History) -> anyhow::Result<ObjectLocation> {
        let Self { node, process_run, archived_through_millis } = self;
        Ok(locate_folder(history)?.join(&format!("{node}-{process_run}-{archived_through_millis}")))
    }
}

/// Returns when this process may log lookups, and has no mark.
pub(crate) async fn wait_until_needed(history: &History) -> anyhow::Result<()> {
    let mut catalogs = history.catalogs.clone();
    let mut placements = history.regional.watch();
    while !needs_mark(history) || *history.lookup_mark.lock().await != MarkState::Absent {
        tokio::select! {
            biased;
            changed = catalogs.changed() => changed?,
            changed = placements.changed() => changed?,
        }
    }
    Ok(())
}

/// Notes that the lookups of this process are archived through a time.
pub(crate) async fn renew(history: &History, archived_through_millis: u64) -> anyhow::Result<()> {
    let mut state = history.lookup_mark.lock().await;
    if *state != MarkState::Closed && needs_mark(history) {
        let History { node, process_run, .. } = *history;
        let mark = Mark { node, process_run, archived_through_millis };
        mark.locate(history)?.put(Bytes::new()).await?;
        *state = MarkState::Present;
        remove_own(history, Some(mark)).await?;
    } else if *state == MarkState::Present && !has_logging_service(history) {
        remove_own(history, None).await?;
        *state = MarkState::Absent;
    }
    Ok(())
}

/// Notes that this process has archived its last lookups.
pub(crate) async fn close(history: &History) -> anyhow::Result<()> {
    let mut state = history.lookup_mark.lock().await;
    if std::mem::replace(&mut *state, MarkState::Closed) == MarkState::Present {
        remove_own(history, None).await?;
    }
    Ok(())
}

/// Replaces the marks of processes that have ended, and those of the `silent` nodes, by a gap.
pub(crate) async fn record_crashes(history: &History, silent: &[NodeId]) -> anyhow::Result<()> {
    let _turn = history.lookup_mark.lock().await;
    record_lost_regions(history).await?;
    let mut marks = list(&locate_folder(history)?).await?;
    let placement = history.regional.latest();
    let lifetime = MIN_LIFETIME.max(3 * history.config.batch_interval());
    marks.retain(|mark| {
        let member = placement.nodes.get(&mark.node);
        let has_ended = member.is_none_or(|member| member.process_run != mark.process_run)
            || silent.contains(&mark.node)
            || history.age_of(mark.archived_through_millis) > lifetime;
        has_ended && mark.process_run != history.process_run
    });
    let Some(start_millis) = marks.iter().map(|mark| mark.archived_through_millis).min() else {
        return Ok(());
    };
    let end_millis = history.now_millis().max(start_millis);
    let gap = Gap::until(LOGGED_LOOKUPS, history.region, end_millis, CRASHED);
    record_gap(history, Gap { start_millis: Some(start_millis), ..gap }).await?;
    for mark in marks {
        mark.locate(history)?.delete().await?;
    }
    Ok(())
}

/// Records a gap once when a region is declared lost, and again when it is decommissioned, because
/// it may have served lookups in between.
async fn record_lost_regions(history: &History) -> anyhow::Result<()> {
    let catalog = history.shards.catalog();
    let registry = catalog.registry();
    if !registry.has_safe_defaults() {
        return Ok(());
    }
    for region in registry.regions.values() {
        let Some(folder) = HistoryFolder::of_region(region, history.cluster) else { continue };
        // A region without a group has never run.
        if !region.state.is_lost_or_removed() || region.group.is_none() {
            continue;
        }
        let name = format!("region-{}-lost-at-{}", region.id, region.state_revision);
        let note = locate_folder(history)?.join(&name);
        if note.get().await?.is_some() {
            continue;
        }
        let later = registry.history.iter().filter(|entry| entry.revision >= region.state_revision);
        let end_millis = later.map(|entry| entry.at_millis).fold(history.now_millis(), u64::min);
        let start = match timeout(LOST_STORE_TIMEOUT, find_start_of_loss(region, &folder)).await {
            Ok(Ok(start)) => start,
            Ok(Err(_)) | Err(_) => Some(0),
        };
        if let Some(start_millis) = start.filter(|millis| *millis <= end_millis) {
            let gap = Gap::until(LOGGED_LOOKUPS, history.region, end_millis, LOST);
            record_gap(history, Gap { start_millis: Some(start_millis), ..gap }).await?;
        }
        note.put(Bytes::new()).await?;
    }
    Ok(())
}

/// Returns `None` if the region was evacuated, and its gateways have stopped properly.
async fn find_start_of_loss(
    region: &Region,
    folder: &HistoryFolder,
) -> anyhow::Result<Option<u64>> {
    let root = crate::open_folder(folder)?;
    let Some(record) = RegionRecord::read(&root, region.id).await? else { return Ok(Some(0)) };
    let oldest_mark = find_oldest_mark(&root, region.id).await?;
    if region.fully_archived_at.is_some() && oldest_mark.is_none() {
        return Ok(None);
    }
    let RegionRecord { complete_through_millis, interval_millis, .. } = record;
    Ok(Some(find_first_unpublished(oldest_mark, complete_through_millis, interval_millis)))
}

/// Returns the time from which the tables of a region that has stopped may lack logged lookups. A mark
/// also covers the batches that were accepted but never published. Those began at most an interval
/// before the last publication, and another interval allows for their upload.
pub(crate) fn find_first_unpublished(
    oldest_mark: Option<u64>,
    complete_through_millis: u64,
    interval_millis: u64,
) -> u64 {
    complete_through_millis.saturating_sub(2 * interval_millis).min(oldest_mark.unwrap_or(u64::MAX))
}

/// The earliest time through which one of a region's gateways has archived its lookups.
pub(crate) async fn find_oldest_mark(
    root: &ObjectLocation,
    region: RegionId,
) -> anyhow::Result<Option<u64>> {
    let marks = list(&root.join(&format!("{FOLDER}/{region}"))).await?;
    Ok(marks.iter().map(|mark| mark.archived_through_millis).min())
}

async fn record_gap(history: &History, gap: Gap) -> anyhow::Result<()> {
    let mut batch = BatchWriter::begin(history);
    batch.write(PendingRows { gaps: vec![gap], ..PendingRows::default() }).await?;
    batch.propose(Vec::new()).await??;
    Ok(())
}

pub(crate) fn has_logging_service(history: &History) -> bool {
    let catalog = history.catalogs.borrow();
    let mut services = catalog.projects().flat_map(|project| project.services.values());
    catalog.registry().has_safe_defaults() && services.any(|service| !service.log.is_zero())
}

/// Until a process is registered, the others would take its mark for that of an earlier one.
fn needs_mark(history: &History) -> bool {
    let placement = history.regional.latest();
    let member = placement.nodes.get(&history.node);
    member.is_some_and(|member| member.is_gateway && member.process_run == history.process_run)
        && has_logging_service(history)
}

async fn remove_own(history: &History, except: Option<Mark>) -> anyhow::Result<()> {
    for mark in list(&locate_folder(history)?).await? {
        if mark.process_run == history.process_run && Some(mark) != except {
            mark.locate(history)?.delete().await?;
        }
    }
    Ok(())
}

async fn list(folder: &ObjectLocation) -> anyhow::Result<Vec<Mark>> {
    let names = folder.list().await?;
    Ok(names.iter().filter_map(|name| Mark::parse(name)).collect())
}

fn locate_folder(history: &History) -> anyhow::Result<ObjectLocation> {
    Ok(history.root()?.join(&format!("{FOLDER}/{}", history.region)))
}
