//! The events of a shop's customers and items, and their features over all time, which no window can give.
//!
//! This module is pure: lines and times go in, cells come out. Amounts of money are integers in
//! thousandths of a pound, so that sums do not depend on the order.

pub mod customer;
pub mod item;
pub mod transaction_line;

use client::column::CellInput;
use customer::{Customer, float_cell, integer_cell, text_cell};
use item::ShopItem;
use proto::value::TypedValue;
use std::{collections::BTreeMap, sync::Arc};
use transaction_line::{TransactionLine, pounds};

/// The fields of stream `invoice_lines`, in the order of [`event`].
pub const EVENT: [(&str, &str); 6] = [
    ("customer_id", "int64"),
    ("stock_code", "string"),
    ("kind", "string"),
    ("line", "int32"),
    ("quantity", "int64"),
    ("value", "float64"),
];

/// The fields of a line's event, or `None` if the line is neither a sale nor a return.
pub fn event(line: &TransactionLine) -> Option<Vec<CellInput>> {
    Some(vec![
        line.customer.map_or(CellInput::Null, integer_cell),
        text_cell(Some(&line.item)),
        text_cell(Some(line.kind.event_kind()?)),
        CellInput::Value(TypedValue::Int32(line.number)),
        integer_cell(line.quantity),
        float_cell(pounds(line.value_thousandths())),
    ])
}

/// The state of all customers and items of the shop after the lines applied so far.
#[derive(Debug, Clone, Default)]
pub struct Shop {
    customers: BTreeMap<i64, Customer>,
    items: BTreeMap<Arc<str>, ShopItem>,
}

impl Shop {
    /// Applies a line that happened at `time_micros`. Lines must be applied in the order of these
    /// times.
    pub fn apply(&mut self, line: &TransactionLine, time_micros: i64) {
        if let Some(customer) = line.customer {
            self.customers.entry(customer).or_default().apply(line, time_micros);
        }
        match self.items.get_mut(&line.item) {
            Some(item) => item.apply(line, time_micros),
            None => {
                let item = self.items.entry(Arc::clone(&line.item)).or_default();
                item.apply(line, time_micros);
            }
        }
    }

    /// The customers with at least one line, by id.
    pub fn customers(&self) -> &BTreeMap<i64, Customer> {
        &self.customers
    }

    /// The items with at least one line, by stock code.
    pub fn items(&self) -> &BTreeMap<Arc<str>, ShopItem> {
        &self.items
    }
}

#[cfg(test)]
mod tests;
