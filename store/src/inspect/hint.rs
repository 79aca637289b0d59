//! Inspects a hint file: its header, the section of each shard, and the entries and rows in the
//! sections.

use super::{
    ElementVisitor, FileElement, FileElementKind, HintEntryReport, HintReport, HintRowReport,
    HintShardReport,
};
use crate::{
    disk::DiskFile,
    hint::{
        ENTRY_BYTES, HintEntry, HintFile, HintRow, HintShardSection, MAGIC, ROW_BYTES, rows_offset,
    },
    index_entry::SegmentSlot,
    views::ViewTable,
};
use parking_lot::RwLock;
use proto::id::ViewId;
use std::{io, sync::Arc};

pub(super) fn is_hint_file(path: &str, first_bytes: &[u8]) -> bool {
    first_bytes.starts_with(&MAGIC) || path.ends_with(".hint")
}

pub(super) fn inspect(file: &Arc<dyn DiskFile>, visit: ElementVisitor<'_>) -> io::Result<()> {
    let size = file.size_bytes()?;
    let hint = match HintFile::from_file(Arc::clone(file)) {
        Ok(hint) => hint,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            visit(FileElement::invalid(0, size, error));
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let summary = hint.summary;
    let header_bytes = hint.sections.iter().map(|section| section.offset).min();
    let head = FileElementKind::Hint(HintReport {
        segment: summary.segment,
        end: summary.end,
        groups: (summary.first_group, summary.last_group),
        largest_hlc: summary.largest_hlc,
        shard_count: hint.sections.len(),
        truncation_count: hint.truncations.len(),
    });
    visit(FileElement::valid(0, header_bytes.unwrap_or(size), head));
    for section in &hint.sections {
        inspect_section(&hint, section, visit)?;
    }
    Ok(())
}

fn inspect_section(
    hint: &HintFile,
    section: &HintShardSection,
    visit: ElementVisitor<'_>,
) -> io::Result<()> {
    let views = RwLock::new(ViewTable::default());
    let (entries, entries_error) = split_corruption(hint.entries(section))?;
    let (rows, rows_error) = split_corruption(hint.rows(section, SegmentSlot(0), &views))?;
    let [entries_bytes, rows_bytes] = [
        u64::from(section.entry_count) * ENTRY_BYTES as u64,
        u64::from(section.row_count) * ROW_BYTES as u64,
    ];
    visit(FileElement {
        offset: section.offset,
        bytes: entries_bytes + rows_bytes,
        element_kind: FileElementKind::HintShard(HintShardReport {
            shard: section.shard,
            entry_count: section.entry_count,
            row_count: section.row_count,
            positions: (section.smallest_position, section.largest_position),
        }),
        error: entries_error.or(rows_error),
    });
    let offsets = (section.offset..).step_by(ENTRY_BYTES);
    for (entry, offset) in entries.iter().zip(offsets) {
        visit(entry_element(offset, entry));
    }
    let views = views.into_inner().views_by_number();
    let offsets = (rows_offset(section)..).step_by(ROW_BYTES);
    for (row, offset) in rows.iter().zip(offsets) {
        visit(FileElement::valid(offset, ROW_BYTES as u64, row_element(row, &views)));
    }
    Ok(())
}

/// Returns the listed items, or an empty list and the error text if their bytes are corrupt.
fn split_corruption<T>(result: io::Result<Vec<T>>) -> io::Result<(Vec<T>, Option<String>)> {
    match result {
        Ok(read) => Ok((read, None)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Ok((Vec::new(), Some(error.to_string())))
        }
        Err(error) => Err(error),
    }
}

fn entry_element<'a>(offset: u64, entry: &HintEntry) -> FileElement<'a> {
    let bytes = ENTRY_BYTES as u64;
    match entry.header() {
        Some(header) => {
            let (at, length) = (entry.offset, entry.length);
            let entry = HintEntryReport { header, offset: at, length };
            FileElement::valid(offset, bytes, FileElementKind::HintEntry(entry))
        }
        None => FileElement::invalid(offset, bytes, "it lists an entry of an unknown kind"),
    }
}

fn row_element<'a>(row: &HintRow, views: &[ViewId]) -> FileElementKind<'a> {
    FileElementKind::HintRow(HintRowReport {
        shard: row.shard,
        view: views.get(usize::from(row.view_and_event_time.view().0)).copied(),
        hash: row.hash,
        position: row.position,
        event_time: row.view_and_event_time.event_time(),
        is_deleted: row.location.is_tombstone(),
        offset: row.location.offset(),
        length: row.location.length() as u64,
    })
}
