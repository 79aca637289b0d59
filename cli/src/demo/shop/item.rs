//! An item's catalog entry.

use super::{
    customer::{float_cell, text_cell, time_cell},
    transaction_line::{LineKind, TransactionLine, pounds},
};
use client::column::CellInput;
use proto::value::TypedValue;
use std::{collections::BTreeSet, sync::Arc};

/// The features of view `item_catalog`, in the order of [`ShopItem::catalog`].
pub const CATALOG: [(&str, &str); 4] = [
    ("description", "string"),
    ("descriptions", "int32"),
    ("unit_price", "float64"),
    ("first_sold_at", "timestamp"),
];

/// The state from which one item's catalog entry is computed.
#[derive(Debug, Clone, Default)]
pub struct ShopItem {
    first_sold_at: Option<i64>,
    description: Option<Arc<str>>,
    descriptions: BTreeSet<Arc<str>>,
    price_thousandths: Option<i64>,
    last_event_at: i64,
}

impl ShopItem {
    /// Applies a line of this item that happened at `time_micros`. Lines must be applied in time
    /// order.
    pub fn apply(&mut self, line: &TransactionLine, time_micros: i64) {
        self.last_event_at = time_micros;
        self.description.clone_from(&line.description);
        self.descriptions.extend(line.description.clone());
        if line.kind == LineKind::Sale {
            self.first_sold_at.get_or_insert(time_micros);
            self.price_thousandths = Some(line.price_thousandths);
        }
    }

    /// The time of the last event, which is the event time of the features.
    pub fn last_event_at(&self) -> i64 {
        self.last_event_at
    }

    /// The features of view `item_catalog`.
    pub fn catalog(&self) -> Vec<CellInput> {
        let descriptions = i32::try_from(self.descriptions.len()).expect("descriptions fit memory");
        vec![
            text_cell(self.description.as_deref()),
            CellInput::Value(TypedValue::Int32(descriptions)),
            self.price_thousandths
                .map_or(CellInput::Null, |thousandths| float_cell(pounds(thousandths))),
            time_cell(self.first_sold_at),
        ]
    }
}
