//! Turns results, which are sorted by their examples and views, into columns.

use crate::{
    error::{Error, Result},
    plan::Plan,
    record::read_payload,
};
use arrow_array::RecordBatch;
use arrow_schema::{Field, Schema, SchemaRef};
use columns::{ColumnBuilder, data_type, read_value};
use proto::types::{FeatureType, ScalarType};
use std::sync::Arc;

/// The size at which a batch ends. Its columns still fit into the processor's caches when they become a matrix.
const BATCH_BYTES: usize = 4 << 20;

pub(crate) struct Assembler {
    schema: SchemaRef,
    rows: ColumnBuilder,
    views: Vec<ViewColumns>,
    next_view: usize,
    bytes: usize,
    reasons: Vec<u8>,
}

struct ViewColumns {
    values: Vec<ColumnBuilder>,
    reasons: ColumnBuilder,
    added_rows: Option<ColumnBuilder>,
}

impl Assembler {
    pub fn new(plan: &Plan) -> Self {
        let mut fields = Vec::new();
        let mut add = |name: &str, ty: FeatureType| {
            fields.push(Field::new(name, data_type(ty), true));
            ColumnBuilder::new(ty)
        };
        let [integers, bytes] = [ScalarType::Int64, ScalarType::Bytes].map(FeatureType::Scalar);
        let rows = add("_row", integers);
        let views = plan.views.iter().map(|view| &view.common).map(|view| ViewColumns {
            values: view.columns.iter().map(|column| add(&column.name, column.ty)).collect(),
            reasons: add(&view.reasons, bytes),
            added_rows: view.pinned.as_ref().map(|pinned| add(&pinned.added, integers)),
        });
        let views = views.collect();
        let schema = Arc::new(Schema::new(fields));
        Self { schema, rows, views, next_view: 0, bytes: 0, reasons: Vec::new() }
    }

    /// Adds the result of one view for one example. Returns a batch if that is full.
    pub fn push(&mut self, row: u64, view: i64, payload: &[u8]) -> Result<Option<RecordBatch>> {
        if view != self.next_view as i64 {
            return Err(lacks_result());
        }
        let columns = self.views.get_mut(self.next_view).ok_or_else(lacks_result)?;
        let mut reader = read_payload(payload);
        let added_rows = reader.varint()?;
        if let Some(column) = &mut columns.added_rows {
            column.push(&added_rows.to_le_bytes())?;
        }
        self.reasons.clear();
        for column in &mut columns.values {
            self.reasons.push(reader.u8()?);
            column.push_optional(read_value(&mut reader)?)?;
        }
        columns.reasons.push(&self.reasons)?;
        // Even a null takes up to 8 bytes.
        self.bytes += payload.len().max(8 * (1 + self.reasons.len()));
        self.next_view += 1;
        if self.next_view < self.views.len() {
            return Ok(None);
        }
        self.next_view = 0;
        self.rows.push(&row.to_le_bytes())?;
        (self.bytes >= BATCH_BYTES).then(|| self.take_batch()).transpose()
    }

    /// Returns the rows since the last batch, of which there may be none.
    pub fn take_batch(&mut self) -> Result<RecordBatch> {
        if self.next_view != 0 {
            return Err(lacks_result());
        }
        self.bytes = 0;
        let of_views = self.views.iter_mut().flat_map(|view| {
            view.values.iter_mut().chain([&mut view.reasons]).chain(&mut view.added_rows)
        });
        Ok(ColumnBuilder::take_batch([&mut self.rows].into_iter().chain(of_views), &self.schema)?)
    }
}

fn lacks_result() -> Error {
    Error::Damaged("an example does not have one result for each view".into())
}
