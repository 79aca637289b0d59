//! Converts events and features of the shop to write requests.

use super::{
    definitions,
    shop::{
        customer::{self, Customer},
        item::{self, ShopItem},
        transaction_line::TransactionLine,
    },
};
use anyhow::Context as _;
use client::{
    definition::ViewSchema,
    request_id,
    rows::{TypedRow, view_rows},
};
use proto::value::TypedValue;
use wire::v1;

/// The schemas of the views that transaction lines change.
#[derive(Debug)]
pub struct ShopViews {
    activity: ViewSchema,
    profile: ViewSchema,
    sales: ViewSchema,
    catalog: ViewSchema,
}

impl ShopViews {
    /// Reads the schemas from the definition files.
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self {
            activity: definitions::view_schema("customer_activity")?,
            profile: definitions::view_schema("customer_profile")?,
            sales: definitions::view_schema("item_sales")?,
            catalog: definitions::view_schema("item_catalog")?,
        })
    }

    /// The events of lines for their customers and their items. Each line has its time.
    pub fn events(&self, lines: &[TransactionLine]) -> anyhow::Result<Vec<v1::ViewRows>> {
        let row = |key, cells, line: &TransactionLine| TypedRow {
            keys: vec![key],
            cells,
            event_time: Some(line.time_micros),
        };
        let of_customers = lines.iter().filter_map(|line| {
            Some(row(TypedValue::Int64(line.customer?), customer::event(line)?, line))
        });
        let of_items = lines.iter().filter_map(|line| {
            Some(row(TypedValue::String(line.item.to_string()), item::event(line)?, line))
        });
        Ok(vec![
            encode_rows(&self.activity, of_customers.collect())?,
            encode_rows(&self.sales, of_items.collect())?,
        ])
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
