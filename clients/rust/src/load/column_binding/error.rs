//! Why the columns of a file cannot be assigned to a view, and which option helps.

use crate::{InvalidValueError, shell::quote_for_shell};

/// The file's columns do not match the view.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ColumnBindingError {
    /// The column is named like an expression field or a lookup field.
    #[error("{view} computes or looks up the field {column} itself; leave it out of the events")]
    DerivedField { column: String, view: String },
    /// `--map` names a join key or feature that does not exist.
    #[error("--map {column}={target}: {view} has no join key or feature {target}; it has {known}")]
    UnknownTarget {
        column: String,
        target: String,
        view: String,
        /// The existing join keys and features.
        known: String,
    },
    /// Two columns are assigned to the same field.
    #[error(
        "columns {first} and {second} both map to {target}; leave one out with {}", skip_option(.second)
    )]
    DuplicateTarget { first: String, second: String, target: String },
    #[error(
        "the file is an export, in which {0} is the sum of all regions, and a load would count that as the value of this \
         region alone; leave the column out with {skip}, and let each region write its own value", skip = skip_option(.0)
    )]
    ExportedSum(String),
    #[error(
        "the file is an export of features, but {0} takes events, which an export does not \
         contain; load the events themselves"
    )]
    ExportForEvents(String),
    /// Two columns have the same name.
    #[error("the file has two columns named {0}; rename or remove one of them in the source")]
    DuplicateColumn(String),
    /// `--map` or `--event-time` names a column that does not exist.
    #[error("the file has no column {missing}, which {option} names; its columns are {columns}")]
    NoSuchColumn {
        missing: String,
        /// The option that names it.
        option: &'static str,
        /// The existing columns.
        columns: String,
    },
    /// Join keys have no column.
    #[error(
        "the file has no column for join key {missing}; its columns are {columns}; {advice}, or check that the file begins with its header"
    )]
    MissingKeys { missing: String, columns: String, advice: &'static str },
    #[error(
        "none of the file's columns ({columns}) belongs to {view}; name them with --map COLUMN=NAME, or check that the file begins with its header"
    )]
    NoKnownColumn { columns: String, view: String },
    /// No feature has a column.
    #[error(
        "the file has no column for any feature of {view}, which has {features}; name the columns with --map COLUMN=FEATURE"
    )]
    MissingFeatures { features: String, view: String },
    /// Columns are neither join keys nor features of the view.
    #[error("column {extra} is not a join key or {kind} of {view}; {advice}")]
    ExtraColumns {
        extra: String,
        /// What the other columns of the view are called.
        kind: &'static str,
        view: String,
        /// The options that help.
        advice: String,
    },
    /// The value in the file's path does not have the type of its field.
    #[error("the folder {column}=… of the file: {cause}; leave it out with {}", skip_option(.column))]
    PartitionValue { column: String, cause: InvalidValueError },
}

/// The option that leaves a column out.
fn skip_option(column: &str) -> String {
    format!("--map {}", quote_for_shell(&format!("{column}=-")))
}
