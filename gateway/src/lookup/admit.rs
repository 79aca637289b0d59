//! Step 1 of a lookup: checks that the request is well-formed and within its limits, without the
//! registry.

use crate::{error::ApiError, keys};
use proto::{
    limits::{ROWS_PER_LOOKUP, TOKEN_BYTES},
    reason::ErrorReason,
};
use std::collections::BTreeMap;
use wire::packed;

/// Where a request gives a join key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeySource {
    /// Once for the whole request.
    Shared,
    /// For each row.
    Rows,
}

/// The join keys of a request by name. Their lengths are checked.
#[derive(Debug)]
pub struct RequestKeys<'a> {
    columns: BTreeMap<&'a str, (&'a packed::KeyColumn, KeySource)>,
    /// The number of requested rows.
    pub row_count: usize,
}

impl<'a> RequestKeys<'a> {
    /// Finds the values of a join key.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<(&'a packed::KeyColumn, KeySource)> {
        self.columns.get(name).copied()
    }

    /// Returns the names of all join keys.
    pub fn names(&self) -> impl Iterator<Item = &'a str> + '_ {
        self.columns.keys().copied()
    }
}

/// Checks a request and collects its join keys.
pub fn admit(request: &packed::LookupRequest) -> Result<RequestKeys<'_>, ApiError> {
    if request.token.len() > TOKEN_BYTES {
        let message = format!(
            "the token has more than {TOKEN_BYTES} bytes; send the token of an earlier response unchanged, or none"
        );
        return Err(ApiError::for_field(ErrorReason::TooLarge, "token", message));
    }
    if packed::OnStale::try_from(request.on_stale).is_err() {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "on_stale",
            "on_stale must be fail or serve",
        ));
    }
    if packed::MatrixType::try_from(request.matrix).is_err() {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "matrix",
            "matrix must be FLOAT32 or FLOAT64",
        ));
    }
    let mut keys = RequestKeys {
        columns: BTreeMap::new(),
        row_count: 0,
    };
    for column in &request.shared {
        let count = keys::count_values(column)?;
        if count != 1 {
            let message = format!(
                "shared join key {} has {count} values; give exactly one",
                column.name
            );
            return Err(ApiError::for_field(
                ErrorReason::UnequalLengths,
                format!("shared.{}", column.name),
                message,
            ));
        }
        insert_key_column(&mut keys, column, KeySource::Shared)?;
    }
    for (index, column) in request.rows.iter().enumerate() {
        let count = keys::count_values(column)?;
        if index == 0 {
            keys.row_count = count;
        }
        check_length(column, count, keys.row_count, &request.rows[0].name)?;
        insert_key_column(&mut keys, column, KeySource::Rows)?;
    }
    check_row_count(keys.row_count)?;
    Ok(keys)
}

fn check_length(
    column: &packed::KeyColumn,
    count: usize,
    expected: usize,
    first_column: &str,
) -> Result<(), ApiError> {
    if count == expected {
        return Ok(());
    }
    let message = format!(
        "join key {} has {count} values and {first_column} has {expected}; all lists in rows must have the same length",
        column.name
    );
    Err(ApiError::for_field(
        ErrorReason::UnequalLengths,
        format!("rows.{}", column.name),
        message,
    ))
}

fn insert_key_column<'a>(
    keys: &mut RequestKeys<'a>,
    column: &'a packed::KeyColumn,
    source: KeySource,
) -> Result<(), ApiError> {
    if keys
        .columns
        .insert(&column.name, (column, source))
        .is_none()
    {
        return Ok(());
    }
    let message = format!(
        "join key {} is given twice; name it once, in shared or in rows",
        column.name
    );
    Err(ApiError::for_field(
        ErrorReason::InvalidRequest,
        column.name.clone(),
        message,
    ))
}

/// Checks the number of a lookup's rows.
pub fn check_row_count(row_count: usize) -> Result<(), ApiError> {
    if row_count <= ROWS_PER_LOOKUP {
        return Ok(());
    }
    let message =
        format!("a lookup has at most {ROWS_PER_LOOKUP} rows, and {row_count} are given; split it");
    Err(ApiError::for_field(
        ErrorReason::TooManyRows,
        "rows",
        message,
    ))
}
