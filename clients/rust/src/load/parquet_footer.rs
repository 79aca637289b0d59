//! Reads the footer of a Parquet file, and corrects what some writers get wrong in it.

use arrow_schema::{DataType, Field, Schema, SchemaRef, TimeUnit};
use parquet::{
    arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions},
    basic::Type as PhysicalType,
    errors::ParquetError,
    file::metadata::{FileMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData},
    schema::types::SchemaDescriptor,
};
use std::{fs::File, sync::Arc};

/// Reads the schema and the row groups.
pub(super) fn read_metadata(file: &File) -> Result<ArrowReaderMetadata, ParquetError> {
    let footer = Arc::new(correct_row_count(&ParquetMetaDataReader::new().parse_and_finish(file)?));
    let with_options = |options| ArrowReaderMetadata::try_new(Arc::clone(&footer), options);
    // The writer's Arrow schema may have types that only the writer knows, such as Int128 of Polars.
    let metadata = with_options(ArrowReaderOptions::new())
        .or_else(|_| with_options(ArrowReaderOptions::new().with_skip_arrow_metadata(true)))?;
    let columns = metadata.parquet_schema().columns();
    if !columns.iter().any(|column| column.physical_type() == PhysicalType::INT96) {
        return Ok(metadata);
    }
    let fields = metadata.schema().fields().iter().enumerate().map(|(index, field)| {
        let mut leaves = leaf_types(metadata.parquet_schema(), index);
        if leaves.all(|leaf| leaf == PhysicalType::INT96) {
            to_int96_field(field)
        } else {
            Arc::clone(field)
        }
    });
    let schema: SchemaRef = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    with_options(ArrowReaderOptions::new().with_schema(schema))
}

/// The reader trusts the footer's number of rows, which some writers leave at 0, and would then
/// return no row.
fn correct_row_count(footer: &ParquetMetaData) -> ParquetMetaData {
    let groups = footer.row_groups().to_vec();
    let file = footer.file_metadata();
    let file = FileMetaData::new(
        file.version(),
        groups.iter().map(RowGroupMetaData::num_rows).sum(),
        file.created_by().map(str::to_owned),
        file.key_value_metadata().cloned(),
        file.schema_descr_ptr(),
        file.column_orders().cloned(),
    );
    ParquetMetaData::new(file, groups)
}

/// The types of the values in a column, which are several if it is a structure.
pub(super) fn leaf_types(
    schema: &SchemaDescriptor,
    column: usize,
) -> impl Iterator<Item = PhysicalType> + '_ {
    let leaves =
        (0..schema.num_columns()).filter(move |leaf| schema.get_column_root_idx(*leaf) == column);
    leaves.map(move |leaf| schema.column(leaf).physical_type())
}

/// Timestamps of the type INT96, which Spark writes, are in UTC by convention. They are read as
/// microseconds: as nanoseconds, years outside 1677 to 2262 would become other years.
fn to_int96_field(field: &Field) -> Arc<Field> {
    let data_type = match field.data_type() {
        DataType::Timestamp(_, zone) => {
            DataType::Timestamp(TimeUnit::Microsecond, zone.clone().or_else(|| Some("UTC".into())))
        }
        DataType::List(item) => DataType::List(to_int96_field(item)),
        DataType::LargeList(item) => DataType::LargeList(to_int96_field(item)),
        DataType::FixedSizeList(item, length) => {
            DataType::FixedSizeList(to_int96_field(item), *length)
        }
        other => other.clone(),
    };
    Arc::new(field.clone().with_data_type(data_type))
}
