//! Checks and writes the file that contains the format version of a store's directory.

use crate::{
    disk::{Disk, read_file, replace_file},
    error::StoreOpenError,
};

/// The format version of the directory as a whole: which files exist and how they relate.
/// No release wrote the formats below 7.
const FORMAT: u32 = 7;
const FORMAT_FILE: &str = "FORMAT";
const FORMAT_PREFIX: &str = "atoll store ";

/// Creates the file if it does not exist, and refuses a directory in another format.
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
        Some(Some(_)) => Err(StoreOpenError::UnreleasedFormat { directory: directory.to_owned() }),
        Some(None) => Err(StoreOpenError::UnknownFormat { path }),
        None => {
            let text = format!("{FORMAT_PREFIX}{FORMAT}\n");
            replace_file(disk, directory, FORMAT_FILE, text.as_bytes())
                .map_err(StoreOpenError::with_context("writing the format"))
        }
    }
}
