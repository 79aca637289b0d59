//! The events of a shop's customers and items, and their features over all time, which no window can give.
//!
//! This module is pure: lines and times go in, cells come out. Amounts of money are integers in
//! thousandths of a pound, so that sums do not depend on the order.

pub mod customer;
pub mod item;
pub mod transaction_line;

use customer::Customer;
use item::ShopItem;
use std::{collections::BTreeMap, sync::Arc};
use transaction_line::TransactionLine;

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
