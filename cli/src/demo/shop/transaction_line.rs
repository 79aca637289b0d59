//! One transaction line, as recorded by the shop.

use std::sync::Arc;

/// The kind of a line, derived from its invoice number and quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineKind {
    /// A sale.
    Sale,
    /// A return: the invoice cancels an earlier one.
    Return,
    /// A correction of the stock or the accounts, without a customer.
    Correction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionLine {
    /// Invoices are numbered in the order in which they first appear.
    pub invoice: u32,
    /// Its place on its invoice, from 1.
    pub number: i32,
    pub kind: LineKind,
    /// The stock code.
    pub item: Arc<str>,
    /// The item's name on the invoice.
    pub description: Option<Arc<str>>,
    /// The number of units; negative for returns.
    pub quantity: i64,
    /// The price of one unit in thousandths of a pound.
    pub price_thousandths: i64,
    /// Microseconds since 1970, by the shop's clock, with a resolution of one minute.
    pub time_micros: i64,
    /// The customer's id, if known.
    pub customer: Option<i64>,
    /// The customer's country.
    pub country: Arc<str>,
}

impl TransactionLine {
    /// The value of the line in thousandths of a pound; negative for returns.
    pub fn value_thousandths(&self) -> i64 {
        self.quantity * self.price_thousandths
    }
}

impl LineKind {
    /// The kind of its event. A correction is none.
    pub const fn event_kind(self) -> Option<&'static str> {
        match self {
            Self::Sale => Some("sale"),
            Self::Return => Some("return"),
            Self::Correction => None,
        }
    }

    /// Derives the kind from the invoice number, which starts with C for returns, and the quantity.
    pub fn from_invoice(invoice: &str, quantity: i64) -> Self {
        if invoice.starts_with('C') {
            Self::Return
        } else if quantity > 0 && invoice.starts_with(|first: char| first.is_ascii_digit()) {
            Self::Sale
        } else {
            Self::Correction
        }
    }
}

/// Converts thousandths of a pound to pounds.
pub fn pounds(thousandths: i64) -> f64 {
    thousandths as f64 / 1_000.0
}
