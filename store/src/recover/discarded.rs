//! Base segments that are no longer part of the store. They are renamed, so that people can still
//! inspect them, and only the newest few are kept. The new extension tells why they were discarded.

use crate::{
    error::StoreOpenError,
    hint::hint_path,
    segment::{SegmentDirectory, SegmentId, parse_file_name},
};
use std::io;

/// The largest number of discarded files to keep.
const RETAINED_FILES: usize = 4;
/// The largest total size of the discarded files to keep, in segments.
const RETAINED_SEGMENTS: u64 = 4;

/// Why a base segment is discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiscardReason {
    /// Its header is lost, and there is no hint file that lists its content.
    Corrupt,
    /// It belongs to an earlier store that lost its log.
    FormerStore,
}

impl DiscardReason {
    const ALL: [Self; 2] = [Self::Corrupt, Self::FormerStore];

    const fn extension(self) -> &'static str {
        match self {
            Self::Corrupt => "corrupt",
            Self::FormerStore => "former",
        }
    }
}

/// Renames base segments and deletes the oldest discarded files. The changes are durable on return.
///
/// The loss of their rows must be recorded before this is called, because the next start ignores
/// these files.
pub(super) fn discard_segments(
    directory: &SegmentDirectory,
    segments: &[(SegmentId, DiscardReason)],
) -> Result<(), StoreOpenError> {
    if segments.is_empty() {
        return Ok(());
    }
    let rename_segments = || -> io::Result<()> {
        for (id, reason) in segments {
            let from = directory.path(*id, "base");
            let to = directory.path(*id, reason.extension());
            directory.manifest.remove(*id)?;
            directory.disk().rename(&from, &to)?;
            delete_if_exists(directory, &hint_path(directory, *id))?;
        }
        directory.sync()?;
        delete_oldest(directory)
    };
    rename_segments().map_err(StoreOpenError::with_context("renaming a discarded segment"))
}

fn delete_oldest(directory: &SegmentDirectory) -> io::Result<()> {
    let names = directory.disk().list(&directory.settings().directory)?;
    let is_discarded =
        |extension: &str| DiscardReason::ALL.iter().any(|reason| reason.extension() == extension);
    let mut discarded: Vec<_> = names
        .iter()
        .filter_map(|name| parse_file_name(name))
        .filter(|(_, extension)| is_discarded(extension))
        .collect();
    discarded.sort_unstable();
    let limit = RETAINED_SEGMENTS * directory.settings().segment_bytes;
    let mut retained = 0;
    let mut bytes = 0;
    for (id, extension) in discarded.into_iter().rev() {
        let path = directory.path(id, extension);
        bytes += directory.disk().open(&path)?.size_bytes()?;
        retained += 1;
        if retained > RETAINED_FILES || bytes > limit {
            directory.disk().delete(&path)?;
        }
    }
    directory.sync()
}

fn delete_if_exists(directory: &SegmentDirectory, path: &str) -> io::Result<()> {
    match directory.disk().delete(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}
