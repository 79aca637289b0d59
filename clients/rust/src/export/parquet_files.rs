//! Writes rows into Parquet files of limited size.

use super::columns::EXPORT_MARK;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bytes::Bytes;
use parquet::{
    arrow::ArrowWriter,
    basic::Compression,
    errors::ParquetError,
    file::{metadata::KeyValue, properties::WriterProperties},
};

/// The approximate size of a file. One file is in memory while it is written.
pub const FILE_BYTES: usize = 64 << 20;
/// The rows per row group. The encoded part of a row group is in memory as well.
const ROWS_PER_GROUP: usize = 64 << 10;

/// Returns a file without rows.
pub fn empty_file(schema: &SchemaRef) -> Result<Bytes, ParquetError> {
    let writer = ParquetFileBuilder::new(schema.clone(), FILE_BYTES).begin()?;
    writer.into_inner().map(Bytes::from)
}

pub struct ParquetFileBuilder {
    schema: SchemaRef,
    limit: usize,
    writer: Option<ArrowWriter<Vec<u8>>>,
}

impl ParquetFileBuilder {
    /// Creates a builder for files with the given schema, which are complete at about `limit`
    /// bytes.
    pub fn new(schema: SchemaRef, limit: usize) -> Self {
        Self { schema, limit, writer: None }
    }

    /// Adds rows. Returns a file once one is complete.
    pub fn add(&mut self, rows: &RecordBatch) -> Result<Option<Bytes>, ParquetError> {
        if rows.num_rows() == 0 {
            return Ok(None);
        }
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.begin()?,
        };
        writer.write(rows)?;
        let is_full = writer.bytes_written() + writer.in_progress_size() >= self.limit;
        self.writer = Some(writer);
        if is_full { self.finish() } else { Ok(None) }
    }

    /// Returns the last file, if there are rows left.
    pub fn finish(&mut self) -> Result<Option<Bytes>, ParquetError> {
        match self.writer.take() {
            Some(writer) => writer.into_inner().map(|bytes| Some(bytes.into())),
            None => Ok(None),
        }
    }

    fn begin(&self) -> Result<ArrowWriter<Vec<u8>>, ParquetError> {
        let properties = WriterProperties::builder()
            .set_key_value_metadata(Some(vec![KeyValue::new(EXPORT_MARK.into(), "1".to_owned())]))
            .set_compression(Compression::SNAPPY)
            .set_max_row_group_row_count(Some(ROWS_PER_GROUP))
            .build();
        ArrowWriter::try_new(Vec::new(), self.schema.clone(), Some(properties))
    }
}
