//! Gives a value its default and its type in the service.

use crate::{
    coverage::Reason,
    error::{Error, Result},
    spec::ColumnSpec,
    table::Table,
};
use arrow_array::{ArrayRef, RecordBatch};
use columns::{ColumnBuilder, data_type, put_value};
use proto::{
    conversion::value_json,
    types::FeatureType,
    value::{self, TypedValue},
};

#[derive(Debug)]
pub(crate) struct OutputColumn {
    pub name: String,
    pub ty: FeatureType,
    pub stored_type: FeatureType,
    default: Option<Vec<u8>>,
}

/// What the history says about one feature of one example.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Found<'a> {
    pub value: Option<&'a [u8]>,
    pub takes_default: bool,
    pub reason: Reason,
}

impl Found<'_> {
    pub const fn nothing(reason: Reason) -> Self {
        Self { value: None, takes_default: !matches!(reason, Reason::Unavailable), reason }
    }
}

impl OutputColumn {
    pub fn new(spec: ColumnSpec) -> Result<Self> {
        let ColumnSpec { name, ty, stored_type, default_json } = spec;
        if ty != stored_type && !ty.widens_to(stored_type) {
            return Err(Error::plan(format!("a column of type {stored_type} is read as {ty}")));
        }
        Ok(Self { name, ty, stored_type, default: parse_default(default_json, stored_type)? })
    }

    /// Appends the reason and the value. A service keeps the type that a feature had before it was widened, so a
    /// value that does not fit is unavailable.
    #[inline]
    pub fn write(&self, found: Found<'_>, out: &mut Vec<u8>) {
        let value = if found.takes_default { self.default.as_deref() } else { found.value };
        if let Some(wide) = value
            && self.ty != self.stored_type
        {
            let narrowed = narrow_value(self.ty, wide);
            out.push(narrowed.map_or(Reason::Unavailable, |_| found.reason) as u8);
            put_value(narrowed.as_ref().map(|bytes| &bytes[..]), out);
        } else {
            out.push(found.reason as u8);
            put_value(value, out);
        }
    }
}

/// Returns the stored bytes of a default.
pub(crate) fn parse_default(json: Option<String>, ty: FeatureType) -> Result<Option<Vec<u8>>> {
    let Some(json) = json else { return Ok(None) };
    let json = serde_json::from_str(&json).map_err(Error::plan)?;
    match value_json::convert(ty, &json).map_err(Error::plan)? {
        TypedValue::Null => Ok(None),
        value => value.encode(ty).map(Some).map_err(Error::plan),
    }
}

fn narrow_value(ty: FeatureType, wide: &[u8]) -> Option<[u8; 4]> {
    value::narrow(ty, wide.try_into().ok()?)
}

/// Converts the column `values` to the type that a service reads. What does not fit becomes null.
pub fn narrow(batch: &RecordBatch, stored_type: &str, ty: &str) -> Result<ArrayRef> {
    let parse = |text: &str| text.parse::<FeatureType>().map_err(Error::plan);
    let (stored_type, ty) = (parse(stored_type)?, parse(ty)?);
    if !ty.widens_to(stored_type) {
        return Err(Error::plan(format!("a column of type {stored_type} is read as {ty}")));
    }
    let values = Table(batch).values("values", stored_type)?;
    let mut builder = ColumnBuilder::new(ty);
    for row in 0..batch.num_rows() {
        builder.push_optional(values.value(row).and_then(|wide| narrow_value(ty, wide)))?;
    }
    Ok(builder.take(&data_type(ty))?)
}
