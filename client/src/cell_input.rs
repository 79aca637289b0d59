//! The value of one feature in a row, before it is added to a column.

pub use ingest::invalid_value::InvalidValueError;
use proto::value::TypedValue;

/// One feature in a row that is to be written.
#[derive(Debug, Clone, PartialEq)]
pub enum CellInput {
    /// The row does not name the feature, so the feature keeps its value.
    Unchanged,
    /// The row sets the feature to null.
    Null,
    Value(TypedValue),
}
