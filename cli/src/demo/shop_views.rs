//! Converts events and features of the shop to write requests.

use super::{
    definitions,
    shop::{self, customer::Customer, item::ShopItem, transaction_line::TransactionLine},
};
use anyhow::Context as _;
use client::{
    definition::{ClientFeature, ViewSchema},
    request_id,
    rows::{TypedRow, view_rows},
};
use proto::value::TypedValue;
use wire::v1;

/// The schemas of the stream and the views that transaction lines change.
#[derive(Debug)]
pub struct ShopViews {
    event_fields: Vec<ClientFeature>,
    profile: ViewSchema,
    catalog: ViewSchema,
}

impl ShopViews {
    /// Reads the schemas from the definition files.
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self {
            event_fields: definitions::stream_fields()?,
            profile: definitions::view_schema("customer_profile")?,
            catalog: definitions::view_schema("item_catalog")?,
        })
    }

    /// The events of lines, each with the time of its line.
    pub fn events(&self, lines: &[TransactionLine]) -> anyhow::Result<v1::ViewRows> {
        let to_row = |line: &TransactionLine| {
            let cells = shop::event(line)?;
            Some(TypedRow { keys: Vec::new(), cells, event_time: Some(line.time_micros) })
        };
        let rows: Vec<TypedRow> = lines.iter().filter_map(to_row).collect();
        view_rows(definitions::STREAM, &[], &self.event_fields, &rows)
            .with_context(|| format!("events of stream {}", definitions::STREAM))
    }

    pub fn profiles<'a>(
        &self,
        customers: impl Iterator<Item = (i64, &'a Customer)>,
    ) -> anyhow::Result<v1::ViewRows> {
        let rows = customers.map(|(id, customer)| TypedRow {
            keys: vec![TypedValue::Int64(id)],
            cells: customer.profile(),
            event_time: Some(customer.last_event_at()),
        });
        encode_rows(&self.profile, rows.collect())
    }

    pub fn catalog<'a>(
        &self,
        items: impl Iterator<Item = (&'a str, &'a ShopItem)>,
    ) -> anyhow::Result<v1::ViewRows> {
        let rows = items.map(|(code, item)| TypedRow {
            keys: vec![TypedValue::String(code.to_owned())],
            cells: item.catalog(),
            event_time: Some(item.last_event_at()),
        });
        encode_rows(&self.catalog, rows.collect())
    }
}

/// Encodes rows of one view.
pub fn encode_rows(view_schema: &ViewSchema, rows: Vec<TypedRow>) -> anyhow::Result<v1::ViewRows> {
    view_rows(&view_schema.view.name, &view_schema.keys, view_schema.view.written_columns(), &rows)
        .with_context(|| format!("rows of view {}", view_schema.view.name))
}

/// Creates a write request with a new request id. Views without rows are omitted.
pub fn build_write_request(writes: Vec<v1::ViewRows>) -> v1::WriteRequest {
    v1::WriteRequest {
        project: definitions::PROJECT.to_owned(),
        request_id: request_id::to_bytes(request_id::new_request_id()),
        writes: writes.into_iter().filter(|rows| !rows.event_times_us.is_empty()).collect(),
        ..Default::default()
    }
}
