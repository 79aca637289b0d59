//! Opens a file of rows in any supported format, binds its columns to the view, and reads it row by
//! row.

use super::{
    column_binding::{ColumnBinding, ColumnBindingError},
    csv::{self, CsvSource},
    jsonl::JsonlSource,
    parquet::ParquetSource,
    rejects_file::row_to_json,
    source_row::{BatchLimits, FormatError, OriginalRow, SourceRow},
};
use arrow_array::RecordBatch;
use arrow_schema::DataType;
use flate2::read::MultiGzDecoder;
use proto::panic_guard::catch_decoder_panic;
use std::{
    fmt,
    fs::File,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
    str::FromStr,
};
use wire::packed;

/// The supported formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFormat {
    Parquet,
    Csv,
    Jsonl,
}

/// The file cannot be read as rows of the view.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The file cannot be opened or read.
    #[error("cannot read {}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    /// The file is damaged or has another format.
    #[error("{} cannot be read as {format}: {cause}", path.display())]
    Damaged {
        path: PathBuf,
        format: FileFormat,
        /// The message of the format's reader.
        cause: String,
    },
    /// The file name has no known extension.
    #[error("the format of {} is unknown; its name must end in .parquet, .csv, .jsonl, .csv.gz or .jsonl.gz", .0.display())]
    UnknownFormat(PathBuf),
    /// The columns do not match the view.
    #[error(transparent)]
    Columns(#[from] ColumnBindingError),
    /// Columns have types that cannot be converted to those of the view.
    #[error("{0}")]
    ColumnTypes(String),
}

impl FileFormat {
    /// Derives the format from the file's extension. Text can be compressed with gzip.
    pub fn from_path(path: &Path) -> Result<Self, SourceError> {
        let extension = |path: &Path| Some(path.extension()?.to_str()?.to_ascii_lowercase());
        let inner = extension(&path.with_extension(""));
        let format = match extension(path).as_deref() {
            Some("gz") if inner.as_deref() != Some("parquet") => inner,
            // These name the codec inside of a Parquet file.
            Some("gz" | "gzip" | "snappy" | "zstd" | "zst" | "brotli" | "lz4") => {
                inner.filter(|inner| inner == "parquet")
            }
            _ => extension(path),
        };
        format
            .and_then(|ending| ending.parse().ok())
            .ok_or_else(|| SourceError::UnknownFormat(path.to_owned()))
    }
}

impl FromStr for FileFormat {
    type Err = ();

    fn from_str(extension: &str) -> Result<Self, ()> {
        match extension {
            "parquet" | "parq" | "pq" => Ok(Self::Parquet),
            "csv" => Ok(Self::Csv),
            "jsonl" | "ndjson" | "json" => Ok(Self::Jsonl),
            _ => Err(()),
        }
    }
}

impl fmt::Display for FileFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Parquet => "Parquet",
            Self::Csv => "CSV",
            Self::Jsonl => "JSON lines",
        })
    }
}

/// An open file whose columns are bound to a view.
#[derive(Debug)]
pub struct RowSource {
    path: PathBuf,
    reader: FormatReader,
}

#[derive(Debug)]
enum FormatReader {
    Parquet(ParquetSource),
    Csv(CsvSource<TextFile>),
    Jsonl(JsonlSource<BufReader<TextFile>>),
}

/// A file of text.
#[derive(Debug)]
enum TextFile {
    Plain(File),
    Gzip(Box<MultiGzDecoder<File>>),
}

impl TextFile {
    fn new(path: &Path, file: File) -> Self {
        if is_gzip(path) {
            Self::Gzip(Box::new(MultiGzDecoder::new(file)))
        } else {
            Self::Plain(file)
        }
    }
}

impl Read for TextFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(buffer),
            Self::Gzip(decoder) => decoder.read(buffer),
        }
    }
}

fn is_parquet(mut file: File) -> bool {
    let mut magic = [0; 4];
    file.read_exact(&mut magic).is_ok() && magic == *b"PAR1"
}

fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "gz")
}

impl RowSource {
    /// Opens `path`, binds its columns, and skips the rows that are already loaded. `batch_rows` is
    /// how many rows are needed at once.
    pub fn open(
        path: &Path,
        binding: ColumnBinding,
        loaded_rows: u64,
        batch_rows: usize,
    ) -> Result<Self, SourceError> {
        let open =
            || File::open(path).map_err(|cause| SourceError::Io { path: path.to_owned(), cause });
        let format = match FileFormat::from_path(path) {
            Err(_) if open().is_ok_and(is_parquet) => FileFormat::Parquet,
            format => format?,
        };
        // A pipe can be read only once.
        if format == FileFormat::Csv && path.is_file() {
            let checked = csv::check_quotes(TextFile::new(path, open()?));
            checked.map_err(|error| source_error(path, format, error))?;
        }
        let file = open()?;
        let opened = guard(|| match format {
            FileFormat::Parquet => ParquetSource::open(file, binding, loaded_rows, batch_rows)
                .map(FormatReader::Parquet),
            FileFormat::Csv => CsvSource::open(TextFile::new(path, file), binding, loaded_rows)
                .map(FormatReader::Csv),
            FileFormat::Jsonl => {
                let reader = BufReader::new(TextFile::new(path, file));
                JsonlSource::open(reader, binding, loaded_rows).map(FormatReader::Jsonl)
            }
        });
        let reader = opened.map_err(|error| source_error(path, format, error))?;
        Ok(Self { path: path.to_owned(), reader })
    }

    /// The binding, without the features that the file does not contain.
    pub fn binding(&self) -> &ColumnBinding {
        match &self.reader {
            FormatReader::Parquet(source) => source.binding(),
            FormatReader::Csv(source) => source.binding(),
            FormatReader::Jsonl(source) => source.binding(),
        }
    }

    /// The features of the binding that no row read so far has. Only JSON lines can leave some out.
    pub fn unseen_features(&self) -> Vec<String> {
        match &self.reader {
            FormatReader::Jsonl(source) => source.unseen_features(),
            FormatReader::Parquet(_) | FormatReader::Csv(_) => Vec::new(),
        }
    }

    /// Whether the event time of the first row is a date without a time of day.
    pub fn begins_with_date(mut self) -> Result<bool, SourceError> {
        let Some(first) = self.next_row()? else {
            return Ok(false);
        };
        let binding = self.binding();
        // The name of a partition's folder gives all its rows one time.
        if binding.constant_event_time.is_some() {
            return Ok(true);
        }
        if let OriginalRow::Arrow(batch, _) = &first.raw
            && let Some(times) = batch.column_by_name(&binding.event_time.column)
            && matches!(times.data_type(), DataType::Date32 | DataType::Date64)
        {
            return Ok(true);
        }
        let fields = row_to_json(&first.raw);
        let is_event_time =
            |name: &str| binding.target_of(name).is_some_and(|target| target.event_time);
        let time = fields.as_object().into_iter().flatten().find(|(name, _)| is_event_time(name));
        let text = time.and_then(|(_, value)| value.as_str());
        Ok(binding.event_time.unit.is_none() && text.is_some_and(|text| !text.contains(':')))
    }

    /// The number of rows, if it is known without reading the file.
    pub fn rows(&self) -> Option<u64> {
        match &self.reader {
            FormatReader::Parquet(source) => Some(source.rows()),
            FormatReader::Csv(_) | FormatReader::Jsonl(_) => None,
        }
    }

    /// Reads up to `limits` of the next rows at once: as columns of a request, and as they are in
    /// the file. Returns `None` if there are fewer than `min_rows`, or if rows of this file must be
    /// read one by one.
    pub fn next_columns(
        &mut self,
        min_rows: usize,
        limits: BatchLimits,
        default_event_time: i64,
    ) -> Result<Option<(packed::ViewRows, RecordBatch)>, SourceError> {
        match &mut self.reader {
            FormatReader::Parquet(source) => {
                guard(|| source.next_columns(min_rows, limits, default_event_time))
                    .map_err(|error| source_error(&self.path, FileFormat::Parquet, error))
            }
            FormatReader::Csv(_) | FormatReader::Jsonl(_) => Ok(None),
        }
    }

    /// The next row. `None` at the end of the file.
    pub fn next_row(&mut self) -> Result<Option<SourceRow>, SourceError> {
        let (format, row) = match &mut self.reader {
            FormatReader::Parquet(source) => (FileFormat::Parquet, guard(|| source.next_row())),
            FormatReader::Csv(source) => (FileFormat::Csv, guard(|| source.next_row())),
            FormatReader::Jsonl(source) => (FileFormat::Jsonl, guard(|| source.next_row())),
        };
        row.map_err(|error| source_error(&self.path, format, error))
    }
}

/// Runs the reader of a format. If it panics, the file counts as damaged.
fn guard<T>(read: impl FnOnce() -> Result<T, FormatError>) -> Result<T, FormatError> {
    catch_decoder_panic(read).map_err(|panic| FormatError::Damaged(panic.to_string()))?
}

fn source_error(path: &Path, format: FileFormat, error: FormatError) -> SourceError {
    match error {
        FormatError::Columns(error) => error.into(),
        FormatError::ColumnTypes(message) => SourceError::ColumnTypes(message),
        FormatError::Damaged(cause) => {
            SourceError::Damaged { path: path.to_owned(), format, cause }
        }
    }
}
