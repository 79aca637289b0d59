//! The layout of staged rows: which columns of a view a lookup reads, and where each is in a row.
//!
//! The columns are in the order of their feature ids, as in a stored record. So adjacent columns of
//! fixed width can be copied as one run of bytes. A value of variable length is not in the row
//! itself: the row contains the start and end of the value in the [variable
//! bytes](super::staging::StagedRows::variable_bytes), which all rows share.

use proto::{
    id::{FeatureId, ViewId},
    schema::{Combine, RowSchema},
    types::FeatureType,
};
use std::{ops::Range, sync::Arc};

/// A column in a staged row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagedColumn {
    pub feature: FeatureId,
    /// The type in the newest schema, which staged values have.
    pub ty: FeatureType,
    /// How regional values are combined to one value.
    pub combine: Combine,
    /// The offset in the row.
    pub offset: usize,
    /// The number of bytes in the row: the width of the value, or for variable length, of its start
    /// and end in the variable bytes.
    pub width: usize,
}

impl StagedColumn {
    /// Returns whether the value has a variable length, so that the row only contains its range.
    #[must_use]
    pub const fn is_variable(&self) -> bool {
        self.ty.width().is_none()
    }
}

/// A run of bytes that can be copied unchanged from a record to a staged row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ByteRun {
    /// Where it is in the record's fixed area.
    pub record_range: Range<usize>,
    /// Where it is in the staged row.
    pub row_range: Range<usize>,
}

/// The columns of one view that a lookup reads, and their layout in staged rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowLayout {
    schema: Arc<RowSchema>,
    columns: Vec<StagedColumn>,
    runs: Vec<ByteRun>,
    row_bytes: usize,
    has_regional_values: bool,
    has_only_runs: bool,
}

/// The bytes that a value of variable length takes in a staged row: its start and end in the
/// variable bytes.
pub(super) const VARIABLE_RANGE_BYTES: usize = 8;

impl RowLayout {
    /// Creates the layout for `features`, in any order and with or without duplicates.
    #[must_use]
    pub fn new(schema: Arc<RowSchema>, features: impl IntoIterator<Item = FeatureId>) -> Self {
        let mut features: Vec<FeatureId> = features.into_iter().collect();
        features.sort_unstable();
        features.dedup();
        let mut row_bytes = 0;
        let columns: Vec<StagedColumn> = features
            .into_iter()
            .map(|feature| {
                let column = schema.columns()[usize::from(feature.0)];
                let (offset, width) =
                    (row_bytes, column.ty.width().unwrap_or(VARIABLE_RANGE_BYTES));
                row_bytes += width;
                StagedColumn {
                    feature,
                    ty: column.ty,
                    combine: column.combine,
                    offset,
                    width,
                }
            })
            .collect();
        let has_regional_values = columns
            .iter()
            .any(|column| column.combine != Combine::Latest);
        let runs = find_runs(&schema, &columns);
        let has_only_runs = !has_regional_values && !columns.iter().any(StagedColumn::is_variable);
        Self {
            schema,
            columns,
            runs,
            row_bytes,
            has_regional_values,
            has_only_runs,
        }
    }

    #[must_use]
    pub fn view(&self) -> ViewId {
        self.schema.view()
    }

    /// The newest schema, whose types the staged values have.
    #[must_use]
    pub fn schema(&self) -> &Arc<RowSchema> {
        &self.schema
    }

    #[must_use]
    pub fn columns(&self) -> &[StagedColumn] {
        &self.columns
    }

    /// The runs to copy from a record of [`Self::schema`] whose columns all have values. They
    /// exclude columns of variable length and columns with regional values.
    #[must_use]
    pub fn runs(&self) -> &[ByteRun] {
        &self.runs
    }

    /// Returns the size of a staged row.
    #[must_use]
    pub const fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Returns whether the runs fill a row completely: all columns have a fixed width, and none has
    /// regional values.
    #[must_use]
    pub const fn has_only_runs(&self) -> bool {
        self.has_only_runs
    }

    /// Returns whether a column has regional values.
    #[must_use]
    pub const fn has_regional_values(&self) -> bool {
        self.has_regional_values
    }

    /// Returns the index of a feature in [`Self::columns`].
    #[must_use]
    pub fn column_index(&self, feature: FeatureId) -> Option<usize> {
        self.columns
            .binary_search_by_key(&feature, |column| column.feature)
            .ok()
    }
}

fn find_runs(schema: &RowSchema, columns: &[StagedColumn]) -> Vec<ByteRun> {
    let mut runs: Vec<ByteRun> = Vec::new();
    for column in columns {
        if column.is_variable() || column.combine != Combine::Latest {
            continue;
        }
        let record_offset = schema.offset(column.feature);
        match runs.last_mut() {
            Some(run)
                if run.record_range.end == record_offset && run.row_range.end == column.offset =>
            {
                run.record_range.end += column.width;
                run.row_range.end += column.width;
            }
            _ => runs.push(ByteRun {
                record_range: record_offset..record_offset + column.width,
                row_range: column.offset..column.offset + column.width,
            }),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{id::SchemaVersion, schema::Column};

    #[test]
    fn adjacent_columns_of_fixed_width_are_one_run() {
        let types = ["int64", "float32", "string", "bool", "int32", "int64"];
        let columns = types.map(|ty| Column::new(ty.parse().unwrap())).to_vec();
        let schema = Arc::new(RowSchema::new(ViewId(1), SchemaVersion(1), columns));
        let layout = RowLayout::new(schema, [5, 4, 3, 2, 1, 0, 0].map(FeatureId));
        assert_eq!(layout.row_bytes(), 8 + 4 + VARIABLE_RANGE_BYTES + 1 + 4 + 8);
        let expected = [
            ByteRun {
                record_range: 0..12,
                row_range: 0..12,
            },
            ByteRun {
                record_range: 16..29,
                row_range: 20..33,
            },
        ];
        assert_eq!(layout.runs(), expected);
        assert_eq!(layout.column_index(FeatureId(3)), Some(3));
    }
}
