//! The schema of a row: its columns, and where an encoded row stores them.
//!
//! An encoded row has a fixed area and then a variable area. Every column has its own bytes in the
//! fixed area, at the same offset in all rows of one schema. They contain the value; if the value
//! has no fixed size, they contain the offset in the variable area at which it ends.
//!
//! Features are added or deprecated, never removed. So a feature's id is its column's index, and a
//! later schema version of a view begins with the columns of the earlier ones, some of them
//! widened.

use crate::{
    id::{FeatureId, RowSetId, SchemaVersion},
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How a feature combines its values from several regions.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Combine {
    /// One value; the larger version wins.
    #[default]
    Latest = 0,
    /// One value per region; a lookup returns their sum.
    Sum = 1,
    /// One value per region; a lookup returns the smallest.
    Min = 2,
    /// One value per region; a lookup returns the largest.
    Max = 3,
}

/// One feature as rows store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Column {
    /// The type of its values.
    pub ty: FeatureType,
    /// Whether the column has one value or one per region.
    #[serde(default)]
    pub combine: Combine,
}

impl Column {
    /// Creates a column with one value.
    pub const fn new(ty: FeatureType) -> Self {
        Self { ty, combine: Combine::Latest }
    }

    /// The size of the column in the fixed area.
    #[inline]
    pub const fn fixed_width(&self) -> usize {
        match (self.combine, self.ty.width()) {
            (Combine::Latest, Some(width)) => width,
            _ => 4,
        }
    }

    /// Whether the column's values are in the variable area.
    #[inline]
    pub const fn is_variable(&self) -> bool {
        !matches!((self.combine, self.ty.width()), (Combine::Latest, Some(_)))
    }
}

/// The columns of one schema version of one view, with their offsets in the fixed area.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowSchema {
    row_set: RowSetId,
    version: SchemaVersion,
    columns: Vec<Column>,
    offsets: Vec<u32>,
    fixed_bytes: usize,
    combines_regions: bool,
    has_variable_columns: bool,
    has_aggregates: bool,
}

impl RowSchema {
    /// Creates a schema of `columns`. The column of feature *i* has index *i*.
    pub fn new(row_set: RowSetId, version: SchemaVersion, columns: Vec<Column>) -> Self {
        let mut fixed_bytes = 0;
        let offsets = columns
            .iter()
            .map(|column| {
                let offset = fixed_bytes;
                fixed_bytes += column.fixed_width();
                u32::try_from(offset)
                    .expect("views are limited to 2,048 features of at most 64 KiB")
            })
            .collect();
        Self {
            row_set,
            version,
            combines_regions: columns.iter().any(|column| column.combine != Combine::Latest),
            has_variable_columns: columns.iter().any(Column::is_variable),
            has_aggregates: false,
            columns,
            offsets,
            fixed_bytes,
        }
    }

    /// Creates the schema in which an aggregate view stores its rows: one column with the partial
    /// aggregates, whatever features are computed from them.
    pub fn for_aggregates(row_set: RowSetId, version: SchemaVersion) -> Self {
        let column = Column::new(FeatureType::Scalar(ScalarType::Bytes));
        Self { has_aggregates: true, ..Self::new(row_set, version, vec![column]) }
    }

    /// Whether it is a schema of [`Self::for_aggregates`].
    pub const fn has_aggregates(&self) -> bool {
        self.has_aggregates
    }

    pub const fn row_set(&self) -> RowSetId {
        self.row_set
    }

    pub const fn version(&self) -> SchemaVersion {
        self.version
    }

    /// The columns, in the order of their features' ids.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The column of a feature, if this version has it.
    pub fn column(&self, feature: FeatureId) -> Option<&Column> {
        self.columns.get(usize::from(feature.0))
    }

    /// The offset of a feature's column in the fixed area.
    pub fn offset(&self, feature: FeatureId) -> usize {
        self.offsets[usize::from(feature.0)] as usize
    }

    /// Whether a feature has one value for each region.
    pub const fn combines_regions(&self) -> bool {
        self.combines_regions
    }

    /// Whether any column has its values in the variable area.
    pub const fn has_variable_columns(&self) -> bool {
        self.has_variable_columns
    }

    /// The size of the fixed area in bytes.
    pub const fn fixed_bytes(&self) -> usize {
        self.fixed_bytes
    }
}

/// Provides the schemas of stored rows. A row names the schema version under which it was written.
pub trait SchemaProvider {
    /// The schema `version` of `view`, if it is known.
    fn schema(&self, row_set: RowSetId, version: SchemaVersion) -> Option<&RowSchema>;
}

/// Schemas in a map, for tests and tools.
#[derive(Debug, Clone, Default)]
pub struct SchemaMap(BTreeMap<(RowSetId, SchemaVersion), RowSchema>);

impl SchemaMap {
    /// Adds a schema.
    pub fn insert(&mut self, schema: RowSchema) {
        self.0.insert((schema.row_set, schema.version), schema);
    }
}

impl SchemaProvider for SchemaMap {
    fn schema(&self, row_set: RowSetId, version: SchemaVersion) -> Option<&RowSchema> {
        self.0.get(&(row_set, version))
    }
}
