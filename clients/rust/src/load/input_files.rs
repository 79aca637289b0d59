//! Finds the files that `--file` names: one file, or all files of a folder, on this machine or in
//! an object store. The folder is an export, or was written by another tool, such as Spark.
//!
//! An object is downloaded to a temporary file while it is loaded, one object at a time.

use super::{column_binding::PartitionColumn, source::FileFormat};
use crate::export::export_folder::COMPLETED_SHARD_PREFIX;
use net::object_location::{self, ObjectLocation, ObjectStoreError};
use percent_encoding::percent_decode_str;
use std::{
    fs, io,
    path::{Path, PathBuf},
};
use tempfile::TempPath;

/// The value of a partition column that Hive, Spark and DuckDB write for null.
const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";

/// A file to load.
#[derive(Debug)]
pub struct InputFile {
    location: FileLocation,
    /// The base of the names of files that belong to the load, such as the rejects file.
    sidecar_path: PathBuf,
    /// The columns that are part of the file's path.
    pub partition: Vec<PartitionColumn>,
}

#[derive(Debug)]
enum FileLocation {
    /// A file of this machine.
    Local(PathBuf),
    /// An object of an object store.
    Remote(ObjectLocation),
}

/// A file that can be opened on this machine.
#[derive(Debug)]
pub struct LocalInputFile {
    pub path: PathBuf,
    /// The base of the names of files that belong to the load, such as the rejects file.
    pub sidecar_path: PathBuf,
    /// The temporary file that is deleted when this is dropped, if the file was downloaded.
    _temp_file: Option<TempPath>,
}

/// The files cannot be found or fetched.
#[derive(Debug, thiserror::Error)]
pub enum InputFileError {
    /// The object store failed.
    #[error(transparent)]
    ObjectStore(#[from] ObjectStoreError),
    /// A local file cannot be read or created.
    #[error("cannot read {}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    /// The folder contains an export that is not complete.
    #[error(
        "{0} contains an export that is not complete; run the same export again to complete it"
    )]
    IncompleteExport(String),
    /// The folder contains no files with rows.
    #[error("{0} contains no files whose names end in .parquet, .csv, .tsv or .jsonl")]
    NoFiles(String),
    /// The folder contains a file that may have rows, in a format that cannot be read.
    #[error(
        "{folder} contains {name}, which is not Parquet, CSV or JSON lines, plain or with gzip; convert it, or begin \
         its name with _ to leave it out"
    )]
    UnknownFile { folder: String, name: String },
    /// A `.json` file beside files of another format may contain rows, or only describe them.
    #[error(
        "{folder} contains {name} beside files of another format; end its name in .jsonl if it has \
         rows, or begin its name with _ to leave it out"
    )]
    AmbiguousJson { folder: String, name: String },
    /// The folder is a table whose log says which of its files count.
    #[error(
        "{folder} is a table in {format} format, so its files also contain overwritten and \
         deleted rows; export the table's current rows to Parquet, and load those files"
    )]
    Table { folder: String, format: &'static str },
}

/// Returns all files that `file` stands for, in order.
pub async fn find(file: &Path) -> Result<Vec<InputFile>, InputFileError> {
    let text = file.to_string_lossy();
    match object_location::local_path(&text) {
        Some(path) => find_local(&path),
        None if object_location::is_url(&text) => find_remote(&text).await,
        None => find_local(file),
    }
}

fn find_local(folder: &Path) -> Result<Vec<InputFile>, InputFileError> {
    if !folder.is_dir() {
        return Ok(vec![InputFile {
            location: FileLocation::Local(folder.to_owned()),
            sidecar_path: folder.to_owned(),
            partition: Vec::new(),
        }]);
    }
    let mut names = Vec::new();
    list_folder(folder, "", &mut names)
        .map_err(|cause| InputFileError::Io { path: folder.to_owned(), cause })?;
    let names = select_files(&folder.display().to_string(), names)?;
    let file = |name: &String| {
        let path = folder.join(name);
        let file_name = path.file_name().unwrap_or_default().display().to_string();
        // Other tools ignore names that begin with an underscore when they read the folder.
        let sidecar_path = path.with_file_name(format!("_{file_name}"));
        InputFile {
            sidecar_path,
            location: FileLocation::Local(path),
            partition: parse_partition(name),
        }
    };
    Ok(names.iter().map(file).collect())
}

/// Adds the names of all files in a folder and the folders in it, relative to the first folder.
fn list_folder(folder: &Path, prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = format!("{prefix}{file_name}");
        if path.is_dir() {
            list_folder(&path, &format!("{name}/"), names)?;
        } else {
            names.push(name);
        }
    }
    Ok(())
}

async fn find_remote(url: &str) -> Result<Vec<InputFile>, InputFileError> {
    let folder = url.strip_suffix('/');
    if folder.is_none() && FileFormat::from_path(Path::new(url)).is_ok() {
        return Ok(vec![InputFile {
            location: FileLocation::Remote(ObjectLocation::open(url)?),
            sidecar_path: url.rsplit('/').next().unwrap_or_default().into(),
            partition: Vec::new(),
        }]);
    }
    let folder = ObjectLocation::open(folder.unwrap_or(url))?;
    let names = folder.list().await?;
    let names = select_files(folder.url(), names)?;
    let file = |name: &String| InputFile {
        location: FileLocation::Remote(folder.join(name)),
        sidecar_path: name.replace('/', "_").into(),
        partition: parse_partition(name),
    };
    Ok(names.iter().map(file).collect())
}

/// Selects the files with rows. No other file that may have rows is left out in silence.
fn select_files(folder: &str, mut names: Vec<String>) -> Result<Vec<String>, InputFileError> {
    let is_progress = |name: &String| name.starts_with(COMPLETED_SHARD_PREFIX);
    if names.iter().any(is_progress) {
        return Err(InputFileError::IncompleteExport(folder.to_owned()));
    }
    if let Some(format) = names.iter().find_map(|name| find_table_format(name)) {
        let folder = folder.to_owned();
        return Err(InputFileError::Table { folder, format });
    }
    names.retain(|name| may_contain_rows(name));
    // Hive and Athena write Parquet files without an extension.
    let is_unknown = |name: &&String| {
        let path = Path::new(name);
        path.extension().is_some() && FileFormat::from_path(path).is_err()
    };
    if let Some(name) = names.iter().find(is_unknown) {
        let folder = folder.to_owned();
        let name = name.clone();
        return Err(InputFileError::UnknownFile { folder, name });
    }
    let has_other_format =
        |name: &String| !matches!(FileFormat::from_path(Path::new(name)), Ok(FileFormat::Jsonl));
    if names.iter().any(has_other_format)
        && let Some(name) = names.iter().find(|name| name.ends_with(".json"))
    {
        return Err(InputFileError::AmbiguousJson {
            folder: folder.to_owned(),
            name: name.clone(),
        });
    }
    if names.is_empty() {
        return Err(InputFileError::NoFiles(folder.to_owned()));
    }
    names.sort_by_cached_key(|name| pad_numbers(name));
    Ok(names)
}

fn find_table_format(name: &str) -> Option<&'static str> {
    name.split('/').find_map(|part| match part {
        "_delta_log" => Some("Delta"),
        ".hoodie" => Some("Hudi"),
        _ => part.ends_with(".metadata.json").then_some("Iceberg"),
    })
}

/// False for documentation, and for files of tools. Their names begin with an underscore or a dot.
fn may_contain_rows(name: &str) -> bool {
    const ENDINGS: [&str; 14] = [
        ".rejects.jsonl",
        ".rejects.jsonl.old",
        ".atoll-load",
        ".crc",
        ".md",
        ".py",
        ".sh",
        ".sql",
        ".yaml",
        ".yml",
        "dataset_info.json",
        "dataset_infos.json",
        "LICENSE",
        "README",
    ];
    !name.split('/').any(|part| part.starts_with(['_', '.']))
        && !ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// Gives all numbers the same width, so that `part-2` is sorted before `part-10`.
fn pad_numbers(name: &str) -> Vec<u8> {
    let mut key = Vec::new();
    for run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            key.resize(key.len() + 20_usize.saturating_sub(run.len()), b'0');
        }
        key.extend(run);
    }
    key
}

/// Reads the columns of a path such as `day=2026-11-20/country=DE/part-0.parquet`.
fn parse_partition(name: &str) -> Vec<PartitionColumn> {
    let folders = name.rsplit_once('/').map_or("", |(folders, _)| folders);
    folders
        .split('/')
        .filter_map(|part| part.split_once('='))
        .map(|(name, value)| PartitionColumn {
            name: decode_percent(name),
            text: (value != NULL_PARTITION).then(|| decode_percent(value)),
        })
        .collect()
}

/// Replaces `%3A` by `:`, and so on.
fn decode_percent(text: &str) -> String {
    percent_decode_str(text).decode_utf8().unwrap_or(text.into()).into_owned()
}

impl InputFile {
    /// The path or URL, for messages.
    pub fn display_name(&self) -> String {
        match &self.location {
            FileLocation::Local(path) => path.display().to_string(),
            FileLocation::Remote(location) => location.url().to_owned(),
        }
    }

    /// Makes the file available on this machine.
    pub async fn fetch(&self) -> Result<LocalInputFile, InputFileError> {
        let location = match &self.location {
            FileLocation::Local(path) => {
                return Ok(LocalInputFile {
                    path: path.clone(),
                    sidecar_path: self.sidecar_path.clone(),
                    _temp_file: None,
                });
            }
            FileLocation::Remote(location) => location,
        };
        let name = location.url().rsplit('/').next().unwrap_or_default();
        let temp_file = tempfile::Builder::new().suffix(&format!("-{name}")).tempfile();
        let io_error = |cause| InputFileError::Io { path: std::env::temp_dir(), cause };
        let temp_file = temp_file.map_err(io_error)?;
        location.download(temp_file.as_file()).await?;
        let temp_file = temp_file.into_temp_path();
        Ok(LocalInputFile {
            path: temp_file.to_path_buf(),
            sidecar_path: self.sidecar_path.clone(),
            _temp_file: Some(temp_file),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn find_names(file: &Path) -> Vec<String> {
        let found = find(file).await.unwrap();
        found.iter().map(InputFile::display_name).collect()
    }

    fn select(names: &[&str]) -> Result<Vec<String>, String> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        select_files("rows", names).map_err(|error| error.to_string())
    }

    #[test]
    fn no_file_with_rows_is_left_out_and_numbers_are_in_order() {
        let selected = select(&["part-10.parquet.gzip", "README.md", "part-2.parquet", "000000_0"]);
        assert_eq!(selected.unwrap(), ["000000_0", "part-2.parquet", "part-10.parquet.gzip"]);
        let error = select(&["a.csv", "b.csv.zst"]).unwrap_err();
        assert!(error.starts_with("rows contains b.csv.zst"), "{error}");
        let parts = ["part-0.json", "part-1.json.gz", "part-2.jsonl"];
        assert_eq!(select(&parts).unwrap(), parts);
        let error = select(&["a.csv", "b.json"]).unwrap_err();
        assert!(error.starts_with("rows contains b.json beside"), "{error}");
    }

    #[test]
    fn table_with_a_log_is_refused() {
        for (name, format) in [
            ("_delta_log/0.json", "Delta"),
            (".hoodie/hoodie.properties", "Hudi"),
            ("metadata/v1.metadata.json", "Iceberg"),
        ] {
            let error = select(&["a.parquet", name]).unwrap_err();
            assert!(error.contains(format), "{error}");
        }
    }

    #[tokio::test]
    async fn file_url_and_path_are_the_same() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.parquet").display().to_string();
        fs::write(&file, "").unwrap();
        let url = format!("file://{}", folder.path().display());
        for path in [folder.path(), Path::new(&url), Path::new(&file)] {
            assert_eq!(find_names(path).await, [file.as_str()]);
        }
        let one = find(Path::new("rows.csv")).await.unwrap();
        assert_eq!(one[0].fetch().await.unwrap().sidecar_path, Path::new("rows.csv"));
    }

    #[tokio::test]
    async fn folder_of_another_tool_is_resolved_to_its_files_and_partition_columns() {
        let folder = tempfile::tempdir().unwrap();
        let error = find(folder.path()).await.unwrap_err().to_string();
        assert!(error.contains("contains no files"), "{error}");
        let part = "at=10%3A30/country=__HIVE_DEFAULT_PARTITION__/part-0.parquet";
        for name in [
            "_SUCCESS",
            "b.parquet",
            "b.parquet.rejects.jsonl",
            ".b.parquet.crc",
            "_temporary/0/c.parquet",
            "dataset_info.json",
            part,
        ] {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let expected = [part, "b.parquet"].map(|name| folder.path().join(name));
        assert_eq!(
            find_names(folder.path()).await,
            expected.map(|path| path.display().to_string())
        );
        let column = |name: &str, text: Option<&str>| PartitionColumn {
            name: name.to_owned(),
            text: text.map(str::to_owned),
        };
        let found = find(folder.path()).await.unwrap();
        let columns = [column("at", Some("10:30")), column("country", None)];
        assert_eq!(found[0].partition, columns);

        fs::write(folder.path().join(format!("{COMPLETED_SHARD_PREFIX}00001.json")), "{}").unwrap();
        let error = find(folder.path()).await.unwrap_err().to_string();
        assert!(error.contains("not complete"), "{error}");
    }
}
