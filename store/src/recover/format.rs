//! Checks and writes the file that contains the format version of a store's directory.

use crate::{
    disk::{Disk, read_file, replace_file},
    error::StoreOpenError,
};

/// The format version of the directory as a whole: which files exist and how they relate.
/// - 2: shard states contain stream starts, and shards may have a snapshot attachment.
/// - 3: the store's id is stored in a file and in the headers of segments.
/// - 4: a manifest lists the segments. An earlier release would delete segments that stay listed.
/// - 5: the manifest has a checksum, which an earlier release would not update.
/// - 6: records may have the mark of a deletion, which an earlier release would take for damage.
const FORMAT: u32 = 6;
const FORMAT_FILE: &str = "FORMAT";
const FORMAT_PREFIX: &str = "atoll store ";

/// Creates the file if it does not exist, and refuses a directory that a later version wrote.
pub(super) fn check_format(disk: &dyn Disk, directory: &str) -> Result<(), StoreOpenError> {
    let path = format!("{directory}/{FORMAT_FILE}");
    let bytes =
        read_file(disk, &path).map_err(StoreOpenError::with_context("reading the format"))?;
    let parse = |bytes: Vec<u8>| {
        let text = String::from_utf8(bytes).ok()?;
        text.trim_end().strip_prefix(FORMAT_PREFIX)?.parse().ok()
    };
    match bytes.map(parse) {
        Some(Some(FORMAT)) => Ok(()),
        Some(Some(found)) if found > FORMAT => Err(StoreOpenError::NewerFormat {
            directory: directory.to_owned(),
            found,
            known: FORMAT,
        }),
        Some(None) => Err(StoreOpenError::UnknownFormat { path }),
        // All existing files can be read as they are. New files use the current format.
        Some(Some(_)) | None => {
            let text = format!("{FORMAT_PREFIX}{FORMAT}\n");
            replace_file(disk, directory, FORMAT_FILE, text.as_bytes())
                .map_err(StoreOpenError::with_context("writing the format"))
        }
    }
}
