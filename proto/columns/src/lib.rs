//! Converts between Arrow arrays and the bytes in which values are stored.
//!
//! The arrays have the types of the history's tables, which builds and training sets both read.

mod builder;
mod reader;
mod types;

pub use builder::ColumnBuilder;
pub use reader::{ColumnReader, put_value, read_value};
pub use types::{data_type, list_type, scalar_type, time_type};
