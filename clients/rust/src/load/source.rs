//! Opens a file of rows in any supported format, binds its columns to the view, and reads it row by
//! row.

use super::{
    column_binding::{ColumnBinding, ColumnBindingError, RowField},
    csv::CsvSource,
    jsonl::JsonlSource,
    lookalikes,
    parquet::ParquetSource,
    source_row::{BatchLimits, FormatError, OriginalRow, RowError, SourceRow},
};
use crate::time_zone::DeclaredZone;
use arrow_array::RecordBatch;
use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};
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
    /// One key on each line, without a header. Only erasures read it.
    KeyLines,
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
    #[error("the format of {} is unknown; its name must end in .parquet, .csv, .jsonl or .tsv, or in .txt for the keys of an erasure, and text can also have .gz", .0.display())]
    UnknownFormat(PathBuf),
    /// The columns do not match the view.
    #[error(transparent)]
    Columns(#[from] ColumnBindingError),
    /// Columns have types that cannot be converted to those of the view.
    #[error("{0}")]
    ColumnTypes(String),
    /// A time has no zone. This is no fault of one row, because a file writes all its times alike.
    #[error("row {row}, {error}")]
    MissingZone { row: u64, error: RowError },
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
            "csv" | "tsv" => Ok(Self::Csv),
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
            Self::KeyLines => "a list of keys",
        })
    }
}

/// An open file whose columns are bound to a view.
#[derive(Debug)]
pub struct RowSource {
    path: PathBuf,
    format: FileFormat,
    reader: FormatReader,
    /// The fields of ids in which no value has looked like a float so far.
    id_fields: Vec<RowField>,
    warnings: Vec<String>,
}

#[derive(Debug)]
enum FormatReader {
    Parquet(ParquetSource),
    Csv(CsvSource<Text>),
    Jsonl(JsonlSource<Text>),
}

/// A file, or standard input.
pub trait ByteSource: Read + Send + fmt::Debug + 'static {}

impl<R: Read + Send + fmt::Debug + 'static> ByteSource for R {}

type Text = BufReader<DecodeReaderBytes<Box<dyn ByteSource>, Vec<u8>>>;

/// Decompresses a file whose name says so, and decodes it as its byte order mark says. Without a
/// mark the bytes stay as they are, so that a line that is not UTF-8 is refused instead of changed.
fn read_text(path: &Path, file: impl ByteSource) -> Text {
    let bytes: Box<dyn ByteSource> = if has_extension(path, "gz") {
        Box::new(MultiGzDecoder::new(file))
    } else {
        Box::new(file)
    };
    BufReader::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes))
}

fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case(extension))
}

fn is_parquet(mut file: File) -> bool {
    let mut magic = [0; 4];
    file.read_exact(&mut magic).is_ok() && magic == *b"PAR1"
}

fn find_format(path: &Path, binding: &ColumnBinding) -> Result<FileFormat, SourceError> {
    let is_txt = has_extension(path, "txt")
        || (has_extension(path, "gz") && has_extension(&path.with_extension(""), "txt"));
    match FileFormat::from_path(path) {
        Err(_) if is_txt && binding.is_for_keys() => Ok(FileFormat::KeyLines),
        Err(_) if path.is_file() && File::open(path).is_ok_and(is_parquet) => {
            Ok(FileFormat::Parquet)
        }
        format => format,
    }
}

impl FormatReader {
    /// Returns `None` if the file contains nothing, not even a header.
    fn open(
        path: &Path,
        format: FileFormat,
        file: File,
        binding: ColumnBinding,
        loaded_rows: u64,
        batch_rows: usize,
    ) -> Result<Option<Self>, FormatError> {
        Ok(Some(match format {
            FileFormat::Parquet => {
                Self::Parquet(ParquetSource::open(file, binding, loaded_rows, batch_rows)?)
            }
            FileFormat::Jsonl => {
                Self::Jsonl(JsonlSource::open(read_text(path, file), binding, loaded_rows)?)
            }
            FileFormat::KeyLines => {
                Self::Csv(CsvSource::open_keys(read_text(path, file), binding)?)
            }
            FileFormat::Csv => {
                let Some(mut source) = CsvSource::open(read_text(path, file), binding)? else {
                    return Ok(None);
                };
                // A pipe can be read only once.
                if path.is_file() {
                    source.check(read_text(path, File::open(path)?))?;
                }
                source.skip(loaded_rows)?;
                Self::Csv(source)
            }
        }))
    }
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
        let source = Self::open_file(path, binding.clone(), loaded_rows, batch_rows)?;
        let has_bytes_as_text = source.format != FileFormat::Parquet
            && lookalikes::count_bytes_fields(source.binding()) > 0;
        if has_bytes_as_text && path.is_file() {
            lookalikes::check_bytes_are_not_hex(Self::open_file(path, binding, 0, batch_rows)?)?;
        }
        Ok(source)
    }

    /// Reads JSON lines from an input that may be readable only once. `name` is for messages.
    pub fn from_json_lines(
        name: &Path,
        input: impl ByteSource,
        binding: ColumnBinding,
    ) -> Result<Self, SourceError> {
        let format = FileFormat::Jsonl;
        let source = JsonlSource::open(read_text(name, input), binding, 0)
            .map_err(|error| source_error(name, format, error))?;
        Ok(Self::new(name, format, FormatReader::Jsonl(source)))
    }

    fn open_file(
        path: &Path,
        binding: ColumnBinding,
        loaded_rows: u64,
        batch_rows: usize,
    ) -> Result<Self, SourceError> {
        let format = find_format(path, &binding);
        // The empty parts that Hive writes have no extension.
        let has_no_bytes = path.metadata().is_ok_and(|file| file.is_file() && file.len() == 0);
        if has_no_bytes && (format.is_ok() || path.extension().is_none()) {
            return Self::without_rows(binding);
        }
        let format = format?;
        let file =
            File::open(path).map_err(|cause| SourceError::Io { path: path.to_owned(), cause })?;
        let open =
            || FormatReader::open(path, format, file, binding.clone(), loaded_rows, batch_rows);
        match guard(open).map_err(|error| source_error(path, format, error))? {
            Some(reader) => Ok(Self::new(path, format, reader)),
            None => Self::without_rows(binding),
        }
    }

    /// Like JSON lines without a line, an empty file says nothing about its columns.
    fn without_rows(binding: ColumnBinding) -> Result<Self, SourceError> {
        let mut source = Self::from_json_lines(Path::new(""), io::empty(), binding)?;
        source.warnings.push("the file is empty".to_owned());
        Ok(source)
    }

    fn new(path: &Path, format: FileFormat, reader: FormatReader) -> Self {
        let mut source = Self {
            path: path.to_owned(),
            format,
            reader,
            id_fields: Vec::new(),
            warnings: Vec::new(),
        };
        source.id_fields = lookalikes::select_id_fields(source.binding());
        source
    }

    /// What is suspicious about the rows that were read so far.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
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
        let row = guard(|| match &mut self.reader {
            FormatReader::Parquet(source) => source.next_row(),
            FormatReader::Csv(source) => source.next_row(),
            FormatReader::Jsonl(source) => source.next_row(),
        });
        let row = row.map_err(|error| source_error(&self.path, self.format, error))?;
        if let Some(row) = &row {
            self.inspect(row)?;
        }
        Ok(row)
    }

    /// Notices what one row shows about the whole file.
    fn inspect(&mut self, row: &SourceRow) -> Result<(), SourceError> {
        let typed = match &row.result {
            Ok(typed) => typed,
            Err(error) if DeclaredZone::is_asked_for(&error.message) => {
                return Err(SourceError::MissingZone { row: row.number, error: error.clone() });
            }
            Err(_) => return Ok(()),
        };
        if let (FormatReader::Csv(source), OriginalRow::Csv(_, record)) =
            (&mut self.reader, &row.raw)
        {
            self.warnings.extend(source.warn_of_joined_rows(record));
            self.warnings.extend(source.warn_of_padded_text(record));
        }
        let find =
            |field: &RowField| Some((*field, lookalikes::describe_suspicious_id(typed, *field)?));
        if let Some((field, problem)) = self.id_fields.iter().find_map(find) {
            let name = self.binding().name_of(field);
            self.warnings.push(format!("row {} has {name} {problem}", row.number));
            self.id_fields.retain(|other| *other != field);
        }
        Ok(())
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
