//! An item's features: recent sales, and its catalog entry.

use super::{
    customer::{float_cell, integer_cell, text_cell, time_cell},
    transaction_line::{LineKind, TransactionLine, pounds},
    window::{EventSums, KeyEvent, SlidingWindows},
};
use client::column::CellInput;
use proto::value::TypedValue;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The features of view `item_sales`, in the order of [`ShopItem::sales`].
pub const SALES: [(&str, &str); 12] = [
    ("sales_24h", "int64"),
    ("sales_7d", "int64"),
    ("sales_30d", "int64"),
    ("units_24h", "int64"),
    ("units_7d", "int64"),
    ("units_30d", "int64"),
    ("revenue_24h", "float64"),
    ("revenue_7d", "float64"),
    ("revenue_30d", "float64"),
    ("returned_30d", "int64"),
    ("buyers_30d", "int64"),
    ("last_sold_at", "timestamp"),
];

/// The features of view `item_catalog`, in the order of [`ShopItem::catalog`].
pub const CATALOG: [(&str, &str); 4] = [
    ("description", "string"),
    ("descriptions", "int32"),
    ("unit_price", "float64"),
    ("first_sold_at", "timestamp"),
];

/// The state from which one item's features are computed.
#[derive(Debug, Clone, Default)]
pub struct ShopItem {
    windows: SlidingWindows,
    /// The number of sales to each customer in the longest window.
    buyers: BTreeMap<i64, u32>,
    first_sold_at: Option<i64>,
    last_sold_at: Option<i64>,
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
        let (amounts, buyer) = match line.kind {
            LineKind::Sale => (self.add_sale(line, time_micros), line.customer),
            LineKind::Return => (return_sums(line), None),
            LineKind::Correction => (EventSums::default(), None),
        };
        if let Some(buyer) = buyer {
            *self.buyers.entry(buyer).or_default() += 1;
        }
        let event = KeyEvent { time_micros, amounts, buyer };
        let buyers = &mut self.buyers;
        self.windows.add(event, |expired| remove_buyer(buyers, expired));
    }

    fn add_sale(&mut self, line: &TransactionLine, time_micros: i64) -> EventSums {
        self.first_sold_at.get_or_insert(time_micros);
        self.last_sold_at = Some(time_micros);
        self.price_thousandths = Some(line.price_thousandths);
        EventSums {
            lines: 1,
            units: line.quantity,
            value_thousandths: line.value_thousandths(),
            ..EventSums::default()
        }
    }

    /// The time of the last event, which is the event time of the features.
    pub fn last_event_at(&self) -> i64 {
        self.last_event_at
    }

    /// The features of view `item_sales`.
    pub fn sales(&self) -> Vec<CellInput> {
        let sums = self.windows.sums();
        let buyers = i64::try_from(self.buyers.len()).expect("buyers fit memory");
        let mut cells = Vec::with_capacity(SALES.len());
        cells.extend(sums.iter().map(|sum| integer_cell(sum.lines)));
        cells.extend(sums.iter().map(|sum| integer_cell(sum.units)));
        cells.extend(sums.iter().map(|sum| float_cell(pounds(sum.value_thousandths))));
        cells.push(integer_cell(sums[2].returned_units));
        cells.push(integer_cell(buyers));
        cells.push(time_cell(self.last_sold_at));
        cells
    }

    /// The features of view `item_catalog`.
    pub fn catalog(&self) -> Vec<CellInput> {
        let descriptions = i32::try_from(self.descriptions.len()).expect("descriptions fit memory");
        vec![
            text_cell(self.description.as_ref()),
            CellInput::Value(TypedValue::Int32(descriptions)),
            self.price_thousandths
                .map_or(CellInput::Null, |thousandths| float_cell(pounds(thousandths))),
            time_cell(self.first_sold_at),
        ]
    }
}

fn return_sums(line: &TransactionLine) -> EventSums {
    EventSums {
        return_lines: 1,
        returned_units: -line.quantity,
        value_thousandths: line.value_thousandths(),
        ..EventSums::default()
    }
}

fn remove_buyer(buyers: &mut BTreeMap<i64, u32>, event: &KeyEvent) {
    let Some(buyer) = event.buyer else { return };
    if let Some(sales) = buyers.get_mut(&buyer) {
        *sales -= 1;
        if *sales == 0 {
            buyers.remove(&buyer);
        }
    }
}
