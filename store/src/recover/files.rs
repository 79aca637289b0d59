//! Reads the files of a store's directory: finds the valid hint files and the base segments.

use super::{discarded::DiscardReason, identity::StoreIdentity};
use crate::{
    disk::Disk,
    error::StoreOpenError,
    group_prefix::BaseGroupPrefix,
    hint::HintFile,
    index_entry::SegmentSlot,
    segment::{
        CorruptRange, FILE_HEADER_BYTES, ScannedGroup, Segment, SegmentExtent, SegmentHeader,
        SegmentId, parse_file_name, scan_all,
    },
    segment_table::{SegmentLifecycle, TrackedSegment},
    snapshot::ATTACHMENT_EXTENSION,
    store::{Store, maintenance::base_group_rows},
};
use proto::id::ShardId;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

/// The valid hint files by segment.
pub(super) struct HintFileMap(BTreeMap<SegmentId, Arc<HintFile>>);

/// Data that corruption destroyed.
#[derive(Debug, Clone, Copy)]
pub(super) struct CorruptionLoss {
    /// The shard that lost the data; `None` if it may be any shard.
    pub(super) shard: Option<ShardId>,
    /// The lost data was appended in this group or before it. Shards that were reset later lost
    /// nothing.
    pub(super) through_group: u64,
}

/// The result of opening the base segments.
#[derive(Default)]
pub(super) struct BaseSegmentScan {
    pub(super) corrupt_ranges: Vec<CorruptRange>,
    /// The rows that corruption may have destroyed.
    pub(super) losses: Vec<CorruptionLoss>,
    /// Base segments to discard, once the log records what was lost with them.
    pub(super) discarded: Vec<(SegmentId, DiscardReason)>,
}

impl HintFileMap {
    /// The extent of a segment according to its hint file, if it has a valid one.
    pub(super) fn extent_of(&self, segment: &Segment) -> Option<SegmentExtent> {
        let summary = self.0.get(&segment.id)?.summary;
        Some(SegmentExtent { end: summary.end, last_group: summary.last_group })
    }

    fn get(&self, segment: SegmentId) -> Option<Arc<HintFile>> {
        self.0.get(&segment).cloned()
    }
}

/// Opens all hint files. Those with a corrupt listing or corrupt entries are left out: their segments are read instead.
pub(super) fn open_hints(disk: &dyn Disk, directory: &str) -> Result<HintFileMap, StoreOpenError> {
    let with_context = StoreOpenError::with_context;
    let mut hints = BTreeMap::new();
    for name in disk.list(directory).map_err(with_context("listing the store"))? {
        let Some((id, "hint")) = parse_file_name(&name) else {
            continue;
        };
        let hint = HintFile::open(disk, &format!("{directory}/{name}"))
            .map_err(with_context("reading a hint file"))?;
        let Some(hint) = hint.filter(|hint| hint.summary.segment == id.0) else {
            continue;
        };
        if hint.has_valid_entries().map_err(with_context("reading a hint file"))? {
            hints.insert(id, Arc::new(hint));
        }
    }
    Ok(HintFileMap(hints))
}

/// Gives each log segment a slot in the table of segments.
pub(super) fn add_log_segments(
    store: &Store,
    segments: &[(Arc<Segment>, SegmentExtent)],
    hints: &HintFileMap,
) -> Vec<Arc<TrackedSegment>> {
    let add = |(segment, extent): &(Arc<Segment>, SegmentExtent)| {
        let hint = hints.get(segment.id);
        let has_truncations = hint.as_ref().is_some_and(|hint| !hint.truncations.is_empty());
        let lifecycle = SegmentLifecycle {
            end: Some(extent.end),
            last_group: extent.last_group,
            has_truncations,
            hint,
            ..SegmentLifecycle::default()
        };
        store.segments.add(|slot| TrackedSegment::new(slot, Arc::clone(segment), false, lifecycle))
    };
    segments.iter().map(add).collect()
}

/// Opens the base segments and gives each a slot. A segment without a hint file is read completely.
pub(super) fn open_base_segments(
    store: &Store,
    hints: &HintFileMap,
    identity: &StoreIdentity,
) -> Result<BaseSegmentScan, StoreOpenError> {
    let with_context = StoreOpenError::with_context;
    let disk = store.directory.disk();
    let names = disk.list(&store.settings.directory).map_err(with_context("listing the store"))?;
    let mut scan = BaseSegmentScan::default();
    for (id, extension) in
        names.iter().filter_map(|name| parse_file_name(name)).filter(|(_, kind)| *kind == "base")
    {
        let path = store.directory.path(id, extension);
        let segment = Segment::open(disk.as_ref(), path.clone())?.filter(|found| found.id == id);
        let segment = match segment {
            Some(foreign) if !identity.owns(&foreign.header) => {
                scan.discarded.push((id, DiscardReason::FormerStore));
                continue;
            }
            Some(segment) => segment,
            None if identity.is_new => {
                scan.discarded.push((id, DiscardReason::FormerStore));
                continue;
            }
            None => match open_without_header(store, id, path, hints, &mut scan)? {
                Some(segment) => segment,
                None => continue,
            },
        };
        let segment = Arc::new(segment);
        let hint = hints.get(id);
        let is_hinted = hint.is_some();
        let lifecycle = SegmentLifecycle {
            end: Some(segment.size_bytes()),
            last_group: segment.header.created_after_group,
            hint,
            ..SegmentLifecycle::default()
        };
        let tracked = store
            .segments
            .add(|slot| TrackedSegment::new(slot, Arc::clone(&segment), true, lifecycle));
        if !is_hinted {
            read_base_segment(&tracked, &mut scan)
                .map_err(with_context("reading a base segment"))?;
        }
    }
    Ok(scan)
}

/// Opens a base segment with an invalid header. Base segments are published only when they are
/// complete, so the header is corrupt. If there is a complete hint file, nothing is lost: records
/// have their own checksums, and the header is written again. Without a hint file, it is unknown
/// when the rows were copied, so all shards with rows in the segment need a new copy from another
/// replica.
fn open_without_header(
    store: &Store,
    id: SegmentId,
    path: String,
    hints: &HintFileMap,
    scan: &mut BaseSegmentScan,
) -> Result<Option<Segment>, StoreOpenError> {
    let with_context = StoreOpenError::with_context;
    scan.corrupt_ranges.push(CorruptRange { segment: id, from: 0, to: FILE_HEADER_BYTES });
    let file = store.directory.disk().open(&path);
    let file = file.map_err(with_context("opening a segment"))?;
    let size_bytes = file.size_bytes();
    let size_bytes = size_bytes.map_err(with_context("measuring a segment"))?;
    let hint = hints.get(id).filter(|hint| hint.summary.end <= size_bytes);
    let created_after_group =
        hint.as_ref().map_or(u64::MAX, |hint| hint.summary.created_after_group);
    let header = SegmentHeader::for_base_segment(id, created_after_group, store.directory.owner());
    let segment = Segment::with_file(header, path, size_bytes, file);
    if hint.is_some() {
        let restored = segment.restore_header();
        restored.map_err(with_context("writing a segment's header again"))?;
        return Ok(Some(segment));
    }
    let affected_shards =
        shards_in(Arc::new(segment)).map_err(with_context("reading a base segment"))?;
    let loss = |shard| CorruptionLoss { shard, through_group: u64::MAX };
    match affected_shards {
        Some(affected) => scan.losses.extend(affected.into_iter().map(|shard| loss(Some(shard)))),
        None => scan.losses.push(loss(None)),
    }
    scan.discarded.push((id, DiscardReason::Corrupt));
    Ok(None)
}

/// The shards with rows in a base segment; `None` if a part of the segment cannot be read.
fn shards_in(segment: Arc<Segment>) -> io::Result<Option<BTreeSet<ShardId>>> {
    let lifecycle = SegmentLifecycle::default();
    let temporary = TrackedSegment::new(SegmentSlot(0), Arc::clone(&segment), true, lifecycle);
    let mut shards = BTreeSet::new();
    let corrupt_ranges = scan_all(
        &segment,
        &|group| base_group_rows(&temporary, group).is_some(),
        &mut |scanned| {
            if let ScannedGroup::Group(_, group) = scanned
                && let Ok(prefix) = BaseGroupPrefix::decode(group.prefix())
            {
                shards.insert(prefix.shard);
            }
        },
    )?;
    Ok((corrupt_ranges.is_empty() && !shards.is_empty()).then_some(shards))
}

/// Collects the rows of a base segment by reading the segment itself.
fn read_base_segment(tracked: &Arc<TrackedSegment>, scan: &mut BaseSegmentScan) -> io::Result<()> {
    let mut rows = Vec::new();
    let mut lost_shards = Vec::new();
    let corrupt_ranges = scan_all(
        &tracked.segment,
        &|group| base_group_rows(tracked, group).is_some(),
        &mut |scanned| match scanned {
            ScannedGroup::Group(_, group) => {
                rows.extend(base_group_rows(tracked, &group).into_iter().flatten());
            }
            ScannedGroup::Damaged(_, group) => lost_shards
                .push(BaseGroupPrefix::decode(group.prefix()).ok().map(|prefix| prefix.shard)),
        },
    )?;
    if corrupt_ranges.len() > lost_shards.len() {
        lost_shards.push(None);
    }
    let through_group = tracked.segment.header.created_after_group;
    scan.losses
        .extend(lost_shards.into_iter().map(|shard| CorruptionLoss { shard, through_group }));
    scan.corrupt_ranges.extend(corrupt_ranges.iter().map(|&(from, to)| CorruptRange {
        segment: tracked.segment.id,
        from,
        to,
    }));
    tracked.lifecycle.lock().unwritten_hint.add_rows(&rows);
    Ok(())
}

/// Deletes incomplete files that a crash left behind, and hint files and attachments that are no
/// longer needed.
pub(super) fn delete_orphans(store: &Store) -> Result<(), StoreOpenError> {
    let disk = store.directory.disk();
    let names = disk
        .list(&store.settings.directory)
        .map_err(StoreOpenError::with_context("listing the store"))?;
    let segments: BTreeSet<_> =
        store.segments.all().iter().map(|tracked| tracked.segment.id).collect();
    let attachment_ids: BTreeSet<_> = store
        .all_shards()
        .iter()
        .filter_map(|shard| Some(SegmentId(shard.rows.read().state.snapshot_attachment?.file)))
        .collect();
    for name in &names {
        let is_orphan = match parse_file_name(name) {
            Some((_, "new" | "hint-new")) => true,
            Some((id, "hint")) => !segments.contains(&id),
            Some((id, ATTACHMENT_EXTENSION)) => !attachment_ids.contains(&id),
            _ => false,
        };
        if is_orphan {
            let path = format!("{}/{name}", store.settings.directory);
            disk.delete(&path).map_err(StoreOpenError::with_context("deleting a file"))?;
        }
    }
    Ok(())
}
