//! Converts features of the shop to write requests.

use super::{
    definitions,
    shop::{customer::Customer, item::ShopItem},
};
use anyhow::Context as _;
use client::{
    column::CellInput,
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

    /// Rows of both customer views.
    pub fn customers<'a>(
        &self,
        customers: impl Iterator<Item = (i64, &'a Customer)> + Clone,
    ) -> anyhow::Result<Vec<v1::ViewRows>> {
        let row = |id: i64, customer: &Customer, cells: Vec<CellInput>| TypedRow {
            keys: vec![TypedValue::Int64(id)],
            cells,
            event_time: Some(customer.last_event_at()),
        };
        let activity = customers
            .clone()
            .map(|(id, customer)| row(id, customer, customer.activity()))
            .collect();
        let profile =
            customers.map(|(id, customer)| row(id, customer, customer.profile())).collect();
        Ok(vec![encode_rows(&self.activity, activity)?, encode_rows(&self.profile, profile)?])
    }

    /// Rows of both item views.
    pub fn items<'a>(
        &self,
        items: impl Iterator<Item = (&'a str, &'a ShopItem)> + Clone,
    ) -> anyhow::Result<Vec<v1::ViewRows>> {
        let row = |code: &str, item: &ShopItem, cells: Vec<CellInput>| TypedRow {
            keys: vec![TypedValue::String(code.to_owned())],
            cells,
            event_time: Some(item.last_event_at()),
        };
        let sales = items.clone().map(|(code, item)| row(code, item, item.sales())).collect();
        let catalog = items.map(|(code, item)| row(code, item, item.catalog())).collect();
        Ok(vec![encode_rows(&self.sales, sales)?, encode_rows(&self.catalog, catalog)?])
    }
}

/// Encodes rows of one view.
pub fn encode_rows(view_schema: &ViewSchema, rows: Vec<TypedRow>) -> anyhow::Result<v1::ViewRows> {
    view_rows(&view_schema.view.name, &view_schema.keys, &view_schema.view.features, &rows)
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
