//! A customer's features: recent activity, and a profile over all time.

use super::{
    transaction_line::{LineKind, OrderId, TransactionLine, pounds},
    window::{EventSums, KeyEvent, SlidingWindows},
};
use client::column::CellInput;
use jiff::{Timestamp, civil::Weekday, tz::TimeZone};
use proto::value::TypedValue;
use std::{collections::BTreeMap, sync::Arc};

/// The features of view `customer_activity`, in the order of [`Customer::activity`].
pub const ACTIVITY: [(&str, &str); 14] = [
    ("orders_24h", "int64"),
    ("orders_7d", "int64"),
    ("orders_30d", "int64"),
    ("lines_24h", "int64"),
    ("lines_7d", "int64"),
    ("lines_30d", "int64"),
    ("spend_24h", "float64"),
    ("spend_7d", "float64"),
    ("spend_30d", "float64"),
    ("returns_30d", "int64"),
    ("last_order_at", "timestamp"),
    ("basket_items", "int64"),
    ("basket_value", "float64"),
    ("recent_items", "list<string>"),
];

/// The features of view `customer_profile`, in the order of [`Customer::profile`].
pub const PROFILE: [(&str, &str); 5] = [
    ("country", "string"),
    ("first_order_at", "timestamp"),
    ("orders", "int64"),
    ("spend", "float64"),
    ("spend_profile", "vector<float32, 8>"),
];

/// The number of remembered items, newest first.
const RECENT_ITEMS: usize = 10;
/// Four quarters of the day, on weekdays and on weekends.
const PARTS_OF_WEEK: usize = 8;

/// The state from which one customer's features are computed.
#[derive(Debug, Clone, Default)]
pub struct Customer {
    windows: SlidingWindows,
    /// The lines and the value of each order so far.
    orders: BTreeMap<OrderId, Basket>,
    last_order: Option<OrderId>,
    first_order_at: Option<i64>,
    last_order_at: Option<i64>,
    recent_items: Vec<Arc<str>>,
    country: Option<Arc<str>>,
    /// Purchases minus returns, in thousandths of a pound.
    value_thousandths: i64,
    /// The value of the purchases in each part of the week, in thousandths of a pound.
    value_thousandths_by_part: [i64; PARTS_OF_WEEK],
    last_event_at: i64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Basket {
    lines: i64,
    value_thousandths: i64,
}

impl Customer {
    /// Applies a line of this customer that happened at `time_micros`. Lines must be applied in time
    /// order.
    pub fn apply(&mut self, line: &TransactionLine, time_micros: i64) {
        self.last_event_at = time_micros;
        self.country = Some(Arc::clone(&line.country));
        let amounts = match line.kind {
            LineKind::Sale => self.add_sale(line, time_micros),
            LineKind::Return => EventSums {
                return_lines: 1,
                value_thousandths: line.value_thousandths(),
                ..EventSums::default()
            },
            LineKind::Correction => EventSums::default(),
        };
        self.value_thousandths += amounts.value_thousandths;
        let event = KeyEvent { time_micros, amounts, buyer: None };
        self.windows.add(event, |_| {});
    }

    fn add_sale(&mut self, line: &TransactionLine, time_micros: i64) -> EventSums {
        let is_new = !self.orders.contains_key(&line.order);
        if is_new {
            self.last_order_at = Some(time_micros);
            self.first_order_at.get_or_insert(time_micros);
        }
        let basket = self.orders.entry(line.order).or_default();
        basket.lines += 1;
        basket.value_thousandths += line.value_thousandths();
        self.last_order = Some(line.order);
        self.value_thousandths_by_part[part_of_week(line.time_micros)] += line.value_thousandths();
        self.recent_items.retain(|item| *item != line.item);
        self.recent_items.insert(0, Arc::clone(&line.item));
        self.recent_items.truncate(RECENT_ITEMS);
        EventSums {
            orders: i64::from(is_new),
            lines: 1,
            value_thousandths: line.value_thousandths(),
            ..EventSums::default()
        }
    }

    /// The time of the last event, which is the event time of the features.
    pub fn last_event_at(&self) -> i64 {
        self.last_event_at
    }

    /// The features of view `customer_activity`.
    pub fn activity(&self) -> Vec<CellInput> {
        let sums = self.windows.sums();
        let basket = self.last_order.map(|order| self.orders[&order]);
        let mut cells = Vec::with_capacity(ACTIVITY.len());
        cells.extend(sums.iter().map(|sum| integer_cell(sum.orders)));
        cells.extend(sums.iter().map(|sum| integer_cell(sum.lines)));
        cells.extend(sums.iter().map(|sum| float_cell(pounds(sum.value_thousandths))));
        cells.push(integer_cell(sums[2].return_lines));
        cells.push(time_cell(self.last_order_at));
        cells.push(basket.map_or(CellInput::Null, |basket| integer_cell(basket.lines)));
        cells.push(
            basket.map_or(CellInput::Null, |basket| float_cell(pounds(basket.value_thousandths))),
        );
        let items = self.recent_items.iter().map(|item| TypedValue::String(item.to_string()));
        cells.push(CellInput::Value(TypedValue::List(items.collect())));
        cells
    }

    /// The features of view `customer_profile`.
    pub fn profile(&self) -> Vec<CellInput> {
        let orders = i64::try_from(self.orders.len()).expect("orders fit memory");
        vec![
            text_cell(self.country.as_ref()),
            time_cell(self.first_order_at),
            integer_cell(orders),
            float_cell(pounds(self.value_thousandths)),
            CellInput::Value(TypedValue::Float32Vector(self.spend_profile())),
        ]
    }

    /// The share of the customer's spending in each part of the week.
    fn spend_profile(&self) -> Vec<f32> {
        let total: i64 = self.value_thousandths_by_part.iter().sum();
        let share = |thousandths: &i64| match total {
            0 => 0.0,
            total => (*thousandths as f64 / total as f64) as f32,
        };
        self.value_thousandths_by_part.iter().map(share).collect()
    }
}

/// The part of the week: 0 to 3 on weekdays, 4 to 7 on weekends, by the quarter of the day in the
/// shop's local time.
pub fn part_of_week(time_micros: i64) -> usize {
    let time = Timestamp::from_microsecond(time_micros)
        .expect("the shop's clock is in the valid range")
        .to_zoned(TimeZone::UTC);
    let quarter = usize::try_from(time.hour() / 6).expect("hours are not negative");
    match time.weekday() {
        Weekday::Saturday | Weekday::Sunday => 4 + quarter,
        _ => quarter,
    }
}

pub fn integer_cell(value: i64) -> CellInput {
    CellInput::Value(TypedValue::Int64(value))
}

pub fn float_cell(value: f64) -> CellInput {
    CellInput::Value(TypedValue::Float64(value))
}

/// A cell of a timestamp, or null.
pub fn time_cell(micros: Option<i64>) -> CellInput {
    micros.map_or(CellInput::Null, |micros| CellInput::Value(TypedValue::Timestamp(micros)))
}

/// A cell of a string, or null.
pub fn text_cell(text: Option<&Arc<str>>) -> CellInput {
    text.map_or(CellInput::Null, |text| CellInput::Value(TypedValue::String(text.to_string())))
}
