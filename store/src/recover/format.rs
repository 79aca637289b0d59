//! Checks and writes the file that contains the format version of a store's directory.

use crate::{disk::Disk, error::StoreOpenError};
use std::io;

/// The format version of the directory as a whole: which files exist and how they relate.
/// - 2: shard states contain stream starts, and shards may have a snapshot attachment.
/// - 3: the store's id is stored in a file and in the headers of segments.
const FORMAT: u32 = 3;
const FORMAT_PREFIX: &str = "atoll store ";

/// Creates the file if it does not exist, and refuses a directory that a later version wrote.
pub(super) fn check_format(disk: &dyn Disk, directory: &str) -> Result<(), StoreOpenError> {
    let path = format!("{directory}/FORMAT");
    match disk.open(&path) {
        Ok(file) => {
            let mut bytes = vec![
                0;
                file.size_bytes()
                    .map_err(StoreOpenError::with_context("reading the format"))?
                    as usize
            ];
            file.read_at(0, &mut bytes)
                .map_err(StoreOpenError::with_context("reading the format"))?;
            let text = String::from_utf8_lossy(&bytes);
            let found = text
                .trim_end()
                .strip_prefix(FORMAT_PREFIX)
                .and_then(|number| number.parse::<u32>().ok());
            match found {
                Some(found) if found > FORMAT => Err(StoreOpenError::NewerFormat {
                    directory: directory.to_owned(),
                    found,
                    known: FORMAT,
                }),
                Some(FORMAT) => Ok(()),
                // All existing files can be read as they are. New files use the current format.
                Some(_) => write_format(disk, directory, &path),
                None => Err(StoreOpenError::UnknownFormat { path }),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            write_format(disk, directory, &path)
        }
        Err(error) => Err(StoreOpenError::with_context("reading the format")(error)),
    }
}

fn write_format(disk: &dyn Disk, directory: &str, path: &str) -> Result<(), StoreOpenError> {
    write_format_file(disk, directory, path)
        .map_err(StoreOpenError::with_context("writing the format"))
}

/// Writes the file under a temporary name first: an incomplete file would make the directory
/// unusable.
fn write_format_file(disk: &dyn Disk, directory: &str, path: &str) -> io::Result<()> {
    let unfinished = format!("{directory}/FORMAT-new");
    match disk.delete(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.create(&unfinished, 0)?;
    file.write_at(0, format!("{FORMAT_PREFIX}{FORMAT}\n").as_bytes())?;
    file.sync()?;
    disk.rename(&unfinished, path)?;
    disk.sync_dir(directory)
}
