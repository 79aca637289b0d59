//! The files of an export: Parquet files, a file for each complete shard, with which a second run
//! continues, and in their place finally the empty file `_SUCCESS`, as Spark writes it.
//!
//! Other tools read the folder as one table. They ignore empty files, and most of them also names
//! that begin with an underscore.

use serde::{Deserialize, Serialize};

/// The name of the file that marks a complete export.
pub const COMPLETION_MARKER: &str = "_SUCCESS";
/// The start of the names of the files that record complete shards while the export is incomplete.
pub const COMPLETED_SHARD_PREFIX: &str = "_progress-";
/// The format version of the files of complete shards.
const FORMAT: u32 = 1;

/// Identifies what is exported. A run continues only an export with the same identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportIdentity {
    format: u32,
    cluster: String,
    project: String,
    /// The view with its version.
    pub view: String,
    /// The minimum event time of exported rows, in microseconds since 1970.
    since_us: Option<i64>,
    /// The columns of the files with their Arrow types.
    columns: Vec<(String, String)>,
}

/// The record of a complete shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedShard {
    /// The export to which the shard belongs.
    pub identity: ExportIdentity,
    /// The index of the shard's scan.
    pub part: u32,
    /// The generation of the view's rows.
    #[serde(default)]
    pub generation: Option<u32>,
    pub rows: u64,
    pub files: Vec<String>,
}

impl ExportIdentity {
    /// Creates an identity in the format that this program writes.
    pub fn new(
        cluster: String,
        project: String,
        view: String,
        since_us: Option<i64>,
        columns: Vec<(String, String)>,
    ) -> Self {
        Self { format: FORMAT, cluster, project, view, since_us, columns }
    }
}

/// The name of the file that records a complete shard.
pub fn completed_shard_file_name(part: u32) -> String {
    format!("{COMPLETED_SHARD_PREFIX}{part:05}.json")
}

/// The name of a Parquet file.
pub fn parquet_file_name(part: u32, number: usize) -> String {
    format!("part-{part:05}-{number:04}.parquet")
}

/// Whether a file has a name that [`parquet_file_name`] returns.
pub fn is_parquet_file_name(name: &str) -> bool {
    let numbers = name
        .strip_prefix("part-")
        .and_then(|name| name.strip_suffix(".parquet"))
        .and_then(|numbers| numbers.split_once('-'));
    numbers.is_some_and(|(part, number)| match (part.parse(), number.parse()) {
        (Ok(part), Ok(number)) => parquet_file_name(part, number) == name,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_exports_are_told_from_those_of_other_tools() {
        for (part, number) in [(0, 0), (63, 7), (123_456, 12_345)] {
            assert!(is_parquet_file_name(&parquet_file_name(part, number)));
        }
        for name in ["part-00000-3f2b.c000.snappy.parquet", "part-0-0.parquet", "a.parquet"] {
            assert!(!is_parquet_file_name(name), "{name}");
        }
    }
}
