//! Opens a log: finds its segments, reads those whose content is not known yet, discards a torn
//! tail and creates the writer that continues the log.

use super::{
    LogOpenError, ScannedGroup, Segment, SegmentDirectory, SegmentHeader, SegmentId, SegmentKind,
    SegmentLogConfig, SegmentLogWriter, WriteGroup,
    manifest::Manifest,
    scan::{self, SegmentEnd},
};
use crate::disk::Disk;
use std::sync::Arc;

#[derive(Debug)]
pub struct OpenedLog {
    /// The writer that continues the log.
    pub writer: SegmentLogWriter,
    /// The segments of the log, oldest first, with their extents.
    pub segments: Vec<(Arc<Segment>, SegmentExtent)>,
    /// The byte ranges in which durable groups were lost.
    pub corrupt_ranges: Vec<CorruptRange>,
    /// The last segment ended in a group that a power loss tore. The group was never acknowledged.
    pub has_torn_tail: bool,
}

/// The extent of a segment's content. It is known from a hint file or from reading the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentExtent {
    /// The end of its last group.
    pub end: u64,
    /// Its last group. If the segment has none, the number before its first group.
    pub last_group: u64,
}

/// A byte range of a file that should contain groups and does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CorruptRange {
    pub segment: SegmentId,
    /// The first lost byte.
    pub from: u64,
    /// The byte after the last lost one.
    pub to: u64,
}

/// The id and the extension in a file's name.
pub(crate) fn parse_file_name(name: &str) -> Option<(SegmentId, &str)> {
    let (id, extension) = name.split_once('.')?;
    let id = (id.len() == 16).then(|| u64::from_str_radix(id, 16).ok())??;
    Some((SegmentId(id), extension))
}

impl SegmentLogWriter {
    /// Opens a log and reads all of it. `is_valid` validates the payloads of groups without a
    /// payload checksum. `visit` receives the groups, oldest first.
    pub fn open(
        disk: Arc<dyn Disk>,
        settings: SegmentLogConfig,
        is_valid: &dyn Fn(&WriteGroup) -> bool,
        visit: &mut dyn FnMut(ScannedGroup<'_>),
    ) -> Result<OpenedLog, LogOpenError> {
        Self::open_with_extents(disk, settings, &|_| None, is_valid, visit)
    }

    /// As [`Self::open`], but skips the segments whose extents `known_extent` returns.
    pub fn open_with_extents(
        disk: Arc<dyn Disk>,
        settings: SegmentLogConfig,
        known_extent: &dyn Fn(&Segment) -> Option<SegmentExtent>,
        is_valid: &dyn Fn(&WriteGroup) -> bool,
        visit: &mut dyn FnMut(ScannedGroup<'_>),
    ) -> Result<OpenedLog, LogOpenError> {
        let with_context = LogOpenError::with_context;
        disk.create_dir(&settings.directory)
            .map_err(with_context("creating the log's directory"))?;
        let names = disk.list(&settings.directory).map_err(with_context("listing segments"))?;
        let listed = Manifest::new(Arc::clone(&disk), &settings.directory).read();
        let listed = listed.map_err(with_context("reading the manifest"))?;
        let files = names.iter().filter_map(|name| parse_file_name(name));
        let next_id =
            files.clone().map(|(id, _)| id).chain(listed).map(|id| id.0.saturating_add(1)).max();
        let base_segments = files.filter(|(_, extension)| *extension == "base");
        let spares = collect_spares(disk.as_ref(), &settings, &names)?;
        let directory =
            Arc::new(SegmentDirectory::new(disk, settings, next_id.unwrap_or(1), spares));
        let mut corrupt_ranges = Vec::new();
        let files = open_files(&directory, &names, &mut corrupt_ranges)?;

        let mut segments = Vec::new();
        let mut has_torn_tail = false;
        for (index, segment) in files.iter().enumerate() {
            let segment_extent = match known_extent(segment) {
                Some(extent) => extent,
                None => {
                    let end = find_end(segment, files.get(index + 1));
                    let scanned = scan::scan(segment, end, is_valid, visit)
                        .map_err(with_context("reading a segment"))?;
                    // A process that died may have left the data only in the page cache.
                    let synced = segment.file().and_then(|file| file.sync());
                    synced.map_err(with_context("syncing a segment"))?;
                    let lost = |&(from, to)| CorruptRange { segment: segment.id, from, to };
                    corrupt_ranges.extend(scanned.corrupt.iter().map(lost));
                    has_torn_tail |= scanned.has_torn_tail;
                    let last_group = scanned.last_group.unwrap_or(segment.header.first_group - 1);
                    SegmentExtent { end: scanned.end, last_group }
                }
            };
            segments.push((Arc::clone(segment), segment_extent));
        }
        let existing =
            files.iter().map(|segment| segment.id).chain(base_segments.map(|(id, _)| id)).collect();
        let reconciled = directory.manifest.reconcile(&existing);
        reconciled.map_err(with_context("updating the manifest"))?;
        let last = segments.last().map(|(segment, extent)| (segment.id, *extent));
        let (previous, last) =
            last.unwrap_or((SegmentId(0), SegmentExtent { end: 0, last_group: 0 }));
        let writer = SegmentLogWriter::new(directory, previous, last.end, last.last_group + 1);
        Ok(OpenedLog { writer, segments, corrupt_ranges, has_torn_tail })
    }
}

/// Keeps spare files of the right size and deletes the others.
fn collect_spares(
    disk: &dyn Disk,
    settings: &SegmentLogConfig,
    names: &[String],
) -> Result<Vec<String>, LogOpenError> {
    let mut spares = Vec::new();
    for name in names.iter().filter(|name| name.ends_with(".spare")) {
        let path = format!("{}/{name}", settings.directory);
        let size = disk.open(&path).and_then(|file| file.size_bytes());
        let size = size.map_err(LogOpenError::with_context("measuring a spare file"))?;
        if size == settings.segment_bytes && spares.len() < settings.spare_count {
            spares.push(path);
        } else {
            disk.delete(&path).map_err(LogOpenError::with_context("deleting a spare file"))?;
        }
    }
    Ok(spares)
}

/// The log's segments in order. A file whose creation a crash interrupted is deleted.
fn open_files(
    directory: &SegmentDirectory,
    names: &[String],
    corrupt_ranges: &mut Vec<CorruptRange>,
) -> Result<Vec<Arc<Segment>>, LogOpenError> {
    let logs = names
        .iter()
        .filter_map(|name| parse_file_name(name))
        .filter(|(_, extension)| *extension == "log");
    let mut files = Vec::new();
    for (id, extension) in logs {
        let path = directory.path(id, extension);
        let segment = Segment::open(directory.disk.as_ref(), path.clone())?;
        files.push((id, path, segment.filter(|segment| segment.id == id)));
    }
    let last_valid = files.iter().rposition(|(.., segment)| segment.is_some());
    let mut segments = Vec::new();
    for (index, (id, path, segment)) in files.into_iter().enumerate() {
        if let Some(segment) = segment {
            segments.push(Arc::new(segment));
            continue;
        }
        let has_successor = last_valid.is_some_and(|last| index < last);
        match open_without_header(directory, id, path.clone(), has_successor)? {
            Some(segment) => {
                corrupt_ranges.push(CorruptRange {
                    segment: id,
                    from: 0,
                    to: super::FILE_HEADER_BYTES,
                });
                segments.push(Arc::new(segment));
            }
            None => directory
                .disk
                .delete(&path)
                .map_err(LogOpenError::with_context("deleting a file"))?,
        }
    }
    Ok(segments)
}

/// Decides what a file without a valid header is. If it contains groups that were synced, the
/// header is corrupt and the segment is returned. Otherwise a crash interrupted the creation of the
/// file, and it never became part of the log.
fn open_without_header(
    directory: &SegmentDirectory,
    id: SegmentId,
    path: String,
    has_successor: bool,
) -> Result<Option<Segment>, LogOpenError> {
    let with_context = LogOpenError::with_context;
    let file = directory.disk.open(&path).map_err(with_context("opening a segment"))?;
    let size_bytes = file.size_bytes().map_err(with_context("measuring a segment"))?;
    let header = SegmentHeader {
        kind: SegmentKind::Log,
        id,
        previous: SegmentId(0),
        previous_end: 0,
        first_group: 1,
        created_after_group: 0,
        owner: 0,
    };
    let segment = Segment::with_file(header, path.clone(), size_bytes, Arc::clone(&file));
    let groups =
        scan::later_headers(&segment, 0, size_bytes).map_err(with_context("reading a segment"))?;
    let Some(first_group) = groups.iter().map(|group| group.number).min() else {
        return Ok(None);
    };
    let was_synced =
        has_successor || groups.iter().any(|group| group.synced_through >= first_group);
    let header = SegmentHeader { first_group, created_after_group: first_group - 1, ..header };
    Ok(was_synced.then(|| Segment::with_file(header, path, size_bytes, file)))
}

fn find_end(segment: &Segment, next: Option<&Arc<Segment>>) -> SegmentEnd {
    match next {
        None => SegmentEnd::Last,
        Some(next) if next.header.previous == segment.id => {
            SegmentEnd::At(next.header.previous_end)
        }
        Some(_) => SegmentEnd::Unknown,
    }
}
