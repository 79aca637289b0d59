//! Inspects a hint file: its header, the section of each shard, and the entries and rows in the
//! sections.

use super::{
    ElementVisitor, FileElement, FileElementKind, HintEntryReport, HintReport, HintRowReport,
    HintShardReport,
};
use crate::{
    disk::DiskFile,
    hint::{HintEntry, HintFile, HintRow, HintShardSection, MAGIC},
    index_entry::SegmentSlot,
};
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
    let header_bytes = hint.sections.iter().map(|section| u64::from(section.entries.offset)).min();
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
    let (entries, entries_error) = split_corruption(hint.entries(section.shard))?;
    let (rows, rows_error) = split_corruption(hint.rows(section.shard, SegmentSlot(0)))?;
    visit(FileElement {
        offset: section.rows.offset.into(),
        bytes: section.rows.length.into(),
        element_kind: FileElementKind::HintShard(HintShardReport {
            shard: section.shard,
            entry_count: section.entry_count,
            row_count: section.row_count,
            positions: (section.smallest_position, section.largest_position),
        }),
        error: entries_error.or(rows_error),
    });
    // Entries and rows are compressed, so they have no place of their own in the file.
    for HintEntry { header, offset, length, .. } in entries {
        let entry = FileElementKind::HintEntry(HintEntryReport { header, offset, length });
        visit(FileElement::valid(section.entries.offset.into(), 0, entry));
    }
    for row in &rows {
        visit(FileElement::valid(section.rows.offset.into(), 0, row_element(row)));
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

fn row_element<'a>(row: &HintRow) -> FileElementKind<'a> {
    FileElementKind::HintRow(HintRowReport {
        shard: row.shard,
        row_set: row.row_set,
        hash: row.hash,
        position: row.position,
        event_time: row.event_time,
        is_deleted: row.location.is_tombstone(),
        offset: row.location.offset(),
        length: row.location.length() as u64,
    })
}
