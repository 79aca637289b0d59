//! A customer's profile over all time.

use super::transaction_line::{LineKind, TransactionLine, pounds};
use client::column::CellInput;
use jiff::{Timestamp, civil::Weekday, tz::TimeZone};
use proto::value::TypedValue;
use std::sync::Arc;

/// The features of view `customer_profile`, in the order of [`Customer::profile`].
pub const PROFILE: [(&str, &str); 5] = [
    ("country", "string"),
    ("first_order_at", "timestamp"),
    ("orders", "int64"),
    ("spend", "float64"),
    ("spend_profile", "vector<float32, 8>"),
];

/// Four quarters of the day, on weekdays and on weekends.
const PARTS_OF_WEEK: usize = 8;

/// The state from which one customer's profile is computed.
#[derive(Debug, Clone, Default)]
pub struct Customer {
    orders: i64,
    first_order_at: Option<i64>,
    country: Option<Arc<str>>,
    /// Purchases minus returns, in thousandths of a pound.
    value_thousandths: i64,
    /// The value of the purchases in each part of the week, in thousandths of a pound.
    value_thousandths_by_part: [i64; PARTS_OF_WEEK],
    last_event_at: i64,
}

impl Customer {
    /// Applies a line of this customer that happened at `time_micros`. Lines must be applied in time
    /// order.
    pub fn apply(&mut self, line: &TransactionLine, time_micros: i64) {
        self.last_event_at = time_micros;
        self.country = Some(Arc::clone(&line.country));
        if line.kind != LineKind::Correction {
            self.value_thousandths += line.value_thousandths();
        }
        if line.kind == LineKind::Sale {
            self.orders += i64::from(line.number == 1);
            self.first_order_at.get_or_insert(time_micros);
            self.value_thousandths_by_part[part_of_week(line.time_micros)] +=
                line.value_thousandths();
        }
    }

    /// The time of the last event, which is the event time of the features.
    pub fn last_event_at(&self) -> i64 {
        self.last_event_at
    }

    /// The features of view `customer_profile`.
    pub fn profile(&self) -> Vec<CellInput> {
        vec![
            text_cell(self.country.as_deref()),
            time_cell(self.first_order_at),
            integer_cell(self.orders),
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
fn part_of_week(time_micros: i64) -> usize {
    let time = Timestamp::from_microsecond(time_micros)
        .expect("the shop's clock is in the valid range")
        .to_zoned_datetime(TimeZone::UTC);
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
pub fn text_cell(text: Option<&str>) -> CellInput {
    text.map_or(CellInput::Null, |text| CellInput::Value(TypedValue::String(text.to_owned())))
}
