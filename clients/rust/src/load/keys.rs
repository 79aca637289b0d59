//! Collects the entity keys of files, for `atoll erase --keys-file`.

use super::{
    column_binding::ColumnBinding,
    input_files::{self, InputFileError},
    source::{RowSource, SourceError},
    source_row::RowError,
};
use crate::key_column::KeyColumnBuilder;
use proto::limits::{KEY_BYTES, KEYS_PER_ERASURE};
use std::path::Path;
use wire::v1::KeyColumn;

/// How many rows of a Parquet file are decoded at once.
const BATCH_ROWS: usize = 1_024;

#[derive(Debug, thiserror::Error)]
pub enum ReadKeysError {
    #[error(transparent)]
    Files(#[from] InputFileError),
    #[error("{file}: {cause}")]
    Source { file: String, cause: Box<SourceError> },
    #[error("{file}, row {row}: {error}")]
    InvalidKey { file: String, row: u64, error: RowError },
    #[error(
        "{file}, row {row}: the key is longer than {KEY_BYTES} bytes, so no entity has it; correct or remove it"
    )]
    LongKey { file: String, row: u64 },
    #[error("{0} contains more than {KEYS_PER_ERASURE} keys; split it into smaller files")]
    TooManyKeys(String),
    #[error("{0} contains no keys; check the program that wrote it")]
    NoKeys(String),
}

/// Returns a column for each join key of `binding`. Fails at the first row without a valid key.
pub async fn read_keys(
    path: &Path,
    binding: &ColumnBinding,
) -> Result<Vec<KeyColumn>, ReadKeysError> {
    // A key's estimated size has up to 8 bytes for each join key that are not stored.
    let max_key_bytes = KEY_BYTES + 8 * binding.keys.len();
    let mut columns: Vec<_> =
        binding.keys.iter().map(|key| KeyColumnBuilder::new(&key.name, key.ty)).collect();
    let mut count = 0;
    for input in input_files::find(path).await? {
        let file = input.display_name();
        let unreadable =
            |cause| ReadKeysError::Source { file: file.clone(), cause: Box::new(cause) };
        let local_file = input.fetch().await?;
        let binding = binding.clone().with_partition(input.partition);
        let mut source =
            RowSource::open(&local_file.path, binding, 0, BATCH_ROWS).map_err(unreadable)?;
        while let Some(row) = source.next_row().map_err(unreadable)? {
            let keys = match row.result {
                Ok(_) if row.bytes > max_key_bytes => {
                    return Err(ReadKeysError::LongKey { file, row: row.number });
                }
                Ok(typed) => typed.keys,
                Err(error) => {
                    return Err(ReadKeysError::InvalidKey { file, row: row.number, error });
                }
            };
            count += 1;
            if count > KEYS_PER_ERASURE {
                return Err(ReadKeysError::TooManyKeys(path.display().to_string()));
            }
            for (column, key) in columns.iter_mut().zip(&keys) {
                column.push(key).expect("a source reads each value with the type of its column");
            }
        }
    }
    if count == 0 {
        return Err(ReadKeysError::NoKeys(path.display().to_string()));
    }
    Ok(columns.into_iter().map(KeyColumnBuilder::finish).collect())
}
