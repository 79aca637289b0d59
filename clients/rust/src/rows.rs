//! Typed rows of one view, and their conversion to the columns of a request.

use crate::{
    column::{CellInput, ColumnBuilder},
    definition::{ClientFeature, ClientJoinKey},
    key_column::KeyColumnBuilder,
};
use proto::value::{TypeMismatchError, TypedValue};
use wire::v1;

/// A row with values in the types of its view.
#[derive(Debug, Clone, PartialEq)]
pub struct TypedRow {
    /// Join keys, in the entity's order.
    pub keys: Vec<TypedValue>,
    /// Features, in the order in which the write names them.
    pub cells: Vec<CellInput>,
    /// Microseconds since 1970. `None` if the row has no event time.
    pub event_time: Option<i64>,
}

/// Converts rows to the form in which a request carries them. If any row has no event time, the
/// request has none, and all rows get the time of the write.
pub fn view_rows(
    view: &str,
    keys: &[ClientJoinKey],
    features: &[ClientFeature],
    rows: &[TypedRow],
) -> Result<v1::ViewRows, TypeMismatchError> {
    let mut key_columns: Vec<KeyColumnBuilder> =
        keys.iter().map(|key| KeyColumnBuilder::new(&key.name, key.ty)).collect();
    let mut columns: Vec<ColumnBuilder> =
        features.iter().map(|feature| ColumnBuilder::new(&feature.name, feature.ty)).collect();
    for row in rows {
        for (column, key) in key_columns.iter_mut().zip(&row.keys) {
            column.push(key)?;
        }
        for (column, cell) in columns.iter_mut().zip(&row.cells) {
            column.push(cell)?;
        }
    }
    let written_columns = columns.into_iter().filter(|column| !column.is_unchanged());
    let event_times: Option<Vec<i64>> = rows.iter().map(|row| row.event_time).collect();
    Ok(v1::ViewRows {
        view: view.to_owned(),
        keys: key_columns.into_iter().map(KeyColumnBuilder::finish).collect(),
        features: written_columns.map(ColumnBuilder::finish).collect(),
        event_times_us: event_times.unwrap_or_default(),
    })
}
