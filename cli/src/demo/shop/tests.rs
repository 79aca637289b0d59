//! Compares the incremental features with a simple implementation that computes them from all lines
//! each time.

use super::{
    Shop,
    customer::{ACTIVITY, PROFILE, part_of_week},
    item::{CATALOG, SALES},
    transaction_line::{LineKind, OrderId, TransactionLine},
    window::WINDOW_LENGTHS_MICROS,
};
use crate::demo::data;
use client::column::CellInput;
use proto::value::TypedValue;
use std::collections::{BTreeMap, BTreeSet};

const MINUTE: i64 = 60_000_000;

fn cells_by_feature(
    features: &[(&'static str, &'static str)],
    cells: &[CellInput],
) -> BTreeMap<&'static str, CellInput> {
    assert_eq!(features.len(), cells.len());
    features.iter().map(|(name, _)| *name).zip(cells.iter().cloned()).collect()
}

fn int(value: usize) -> CellInput {
    CellInput::Value(TypedValue::Int64(i64::try_from(value).unwrap()))
}

fn pounds(thousandths: i64) -> CellInput {
    CellInput::Value(TypedValue::Float64(thousandths as f64 / 1_000.0))
}

fn time(micros: Option<i64>) -> CellInput {
    micros.map_or(CellInput::Null, |micros| CellInput::Value(TypedValue::Timestamp(micros)))
}

/// Computes a customer's features from all their lines so far.
fn naive_customer(lines: &[&TransactionLine]) -> BTreeMap<&'static str, CellInput> {
    let now = lines.last().unwrap().time_micros;
    let sales: Vec<&&TransactionLine> =
        lines.iter().filter(|line| line.kind == LineKind::Sale).collect();
    let mut order_times: BTreeMap<OrderId, i64> = BTreeMap::new();
    for line in &sales {
        order_times.entry(line.order).or_insert(line.time_micros);
    }
    let mut features = BTreeMap::new();
    for (span, names) in [
        ["orders_24h", "lines_24h", "spend_24h"],
        ["orders_7d", "lines_7d", "spend_7d"],
        ["orders_30d", "lines_30d", "spend_30d"],
    ]
    .iter()
    .enumerate()
    {
        let within = |time: i64| time > now - WINDOW_LENGTHS_MICROS[span];
        let orders = order_times.values().filter(|time| within(**time)).count();
        features.insert(names[0], int(orders));
        features
            .insert(names[1], int(sales.iter().filter(|line| within(line.time_micros)).count()));
        let spent = lines
            .iter()
            .filter(|line| within(line.time_micros) && line.kind != LineKind::Correction);
        features.insert(names[2], pounds(spent.map(|line| line.value_thousandths()).sum()));
    }
    let returned = lines.iter().filter(|line| {
        line.kind == LineKind::Return && line.time_micros > now - WINDOW_LENGTHS_MICROS[2]
    });
    features.insert("returns_30d", int(returned.count()));
    features.insert("last_order_at", time(order_times.values().max().copied()));
    let basket = last_basket(&sales);
    let items = basket.as_ref().map(|basket| int(basket.len()));
    features.insert("basket_items", items.unwrap_or(CellInput::Null));
    let value = basket.map(|basket| basket.iter().map(|line| line.value_thousandths()).sum());
    features.insert("basket_value", value.map_or(CellInput::Null, pounds));
    let recent = recent_items(&sales);
    features.insert("recent_items", CellInput::Value(TypedValue::List(recent)));

    features.insert(
        "country",
        CellInput::Value(TypedValue::String(lines.last().unwrap().country.to_string())),
    );
    features.insert("first_order_at", time(order_times.values().min().copied()));
    features.insert("orders", int(order_times.len()));
    let spent = lines.iter().filter(|line| line.kind != LineKind::Correction);
    features.insert("spend", pounds(spent.map(|line| line.value_thousandths()).sum()));
    let shares = shares(&sales);
    features.insert("spend_profile", CellInput::Value(TypedValue::Float32Vector(shares)));
    features
}

fn last_basket<'a>(sales: &[&&'a TransactionLine]) -> Option<Vec<&'a TransactionLine>> {
    let last = sales.last()?.order;
    let lines = sales.iter().filter(|line| line.order == last);
    Some(lines.map(|line| **line).collect())
}

fn recent_items(sales: &[&&TransactionLine]) -> Vec<TypedValue> {
    let mut recent: Vec<TypedValue> = Vec::new();
    for line in sales.iter().rev() {
        let item = TypedValue::String(line.item.to_string());
        if !recent.contains(&item) && recent.len() < 10 {
            recent.push(item);
        }
    }
    recent
}

fn shares(sales: &[&&TransactionLine]) -> Vec<f32> {
    let sum = |part: Option<usize>| -> i64 {
        sales
            .iter()
            .filter(|line| part.is_none_or(|part| part_of_week(line.time_micros) == part))
            .map(|line| line.value_thousandths())
            .sum()
    };
    let share = |part| match sum(None) {
        0 => 0.0,
        total => (sum(Some(part)) as f64 / total as f64) as f32,
    };
    (0..8).map(share).collect()
}

/// Computes an item's features from all its lines so far.
fn naive_item(lines: &[&TransactionLine]) -> BTreeMap<&'static str, CellInput> {
    let now = lines.last().unwrap().time_micros;
    let sales: Vec<&&TransactionLine> =
        lines.iter().filter(|line| line.kind == LineKind::Sale).collect();
    let mut features = BTreeMap::new();
    for (span, names) in [
        ["sales_24h", "units_24h", "revenue_24h"],
        ["sales_7d", "units_7d", "revenue_7d"],
        ["sales_30d", "units_30d", "revenue_30d"],
    ]
    .iter()
    .enumerate()
    {
        let within =
            |line: &&&TransactionLine| line.time_micros > now - WINDOW_LENGTHS_MICROS[span];
        let sold: Vec<&&TransactionLine> = sales.iter().copied().filter(within).collect();
        features.insert(names[0], int(sold.len()));
        let units: i64 = sold.iter().map(|line| line.quantity).sum();
        features.insert(names[1], CellInput::Value(TypedValue::Int64(units)));
        let revenue = lines.iter().filter(within).filter(|line| line.kind != LineKind::Correction);
        features.insert(names[2], pounds(revenue.map(|line| line.value_thousandths()).sum()));
    }
    let recent = |line: &&&TransactionLine| line.time_micros > now - WINDOW_LENGTHS_MICROS[2];
    let returned: i64 = lines
        .iter()
        .filter(recent)
        .filter(|line| line.kind == LineKind::Return)
        .map(|line| -line.quantity)
        .sum();
    features.insert("returned_30d", CellInput::Value(TypedValue::Int64(returned)));
    let buyers: BTreeSet<i64> =
        sales.iter().copied().filter(recent).filter_map(|line| line.customer).collect();
    features.insert("buyers_30d", int(buyers.len()));
    features.insert("last_sold_at", time(sales.last().map(|line| line.time_micros)));
    features.insert("first_sold_at", time(sales.first().map(|line| line.time_micros)));
    let description = lines.last().unwrap().description.as_ref();
    features.insert(
        "description",
        description
            .map_or(CellInput::Null, |text| CellInput::Value(TypedValue::String(text.to_string()))),
    );
    let descriptions: BTreeSet<_> =
        lines.iter().filter_map(|line| line.description.as_ref()).collect();
    features.insert(
        "descriptions",
        CellInput::Value(TypedValue::Int32(i32::try_from(descriptions.len()).unwrap())),
    );
    features.insert(
        "unit_price",
        sales.last().map_or(CellInput::Null, |line| pounds(line.price_thousandths)),
    );
    features
}

fn features_of(
    shop: &Shop,
    line: &TransactionLine,
) -> (Option<BTreeMap<&'static str, CellInput>>, BTreeMap<&'static str, CellInput>) {
    let customer = line.customer.map(|id| {
        let customer = &shop.customers()[&id];
        let mut features = cells_by_feature(&ACTIVITY, &customer.activity());
        features.extend(cells_by_feature(&PROFILE, &customer.profile()));
        features
    });
    let item = &shop.items()[&line.item];
    let mut features = cells_by_feature(&SALES, &item.sales());
    features.extend(cells_by_feature(&CATALOG, &item.catalog()));
    (customer, features)
}

#[test]
fn features_equal_a_recomputation_over_real_lines() {
    // Two months are long enough for events to enter and leave every window.
    let lines = data::lines().unwrap();
    let until = lines[0].time_micros + 60 * 24 * 60 * MINUTE;
    let lines: Vec<&TransactionLine> =
        lines.iter().take_while(|line| line.time_micros < until).collect();
    let mut shop = Shop::default();
    let mut by_customer: BTreeMap<i64, Vec<&TransactionLine>> = BTreeMap::new();
    let mut by_item: BTreeMap<&str, Vec<&TransactionLine>> = BTreeMap::new();
    let mut checked = 0;
    for (number, line) in lines.iter().copied().enumerate() {
        shop.apply(line, line.time_micros);
        by_item.entry(&line.item).or_default().push(line);
        if let Some(customer) = line.customer {
            by_customer.entry(customer).or_default().push(line);
        }
        if number % 97 != 0 {
            continue;
        }
        let (customer, item) = features_of(&shop, line);
        assert_eq!(item, naive_item(&by_item[&*line.item]), "line {number}");
        if let Some(customer) = customer {
            assert_eq!(
                customer,
                naive_customer(&by_customer[&line.customer.unwrap()]),
                "line {number}"
            );
        }
        checked += 1;
    }
    assert!(checked > 500, "only {checked} lines were checked");
}

fn line(order: u32, kind: LineKind, item: &str, quantity: i64, minute: i64) -> TransactionLine {
    TransactionLine {
        order: OrderId(order),
        kind,
        item: item.into(),
        description: None,
        quantity,
        price_thousandths: 1_500,
        time_micros: minute * MINUTE,
        customer: Some(7),
        country: "Finland".into(),
    }
}

fn customer_after(lines: &[TransactionLine]) -> BTreeMap<&'static str, CellInput> {
    let mut shop = Shop::default();
    lines.iter().for_each(|line| shop.apply(line, line.time_micros));
    features_of(&shop, lines.last().unwrap()).0.unwrap()
}

#[test]
fn order_with_several_lines_and_minutes_is_counted_once() {
    let features = customer_after(&[
        line(1, LineKind::Sale, "A", 2, 10),
        line(2, LineKind::Sale, "B", 1, 10),
        line(1, LineKind::Sale, "A", 2, 11),
    ]);
    assert_eq!(features["orders_24h"], int(2));
    assert_eq!(features["basket_items"], int(2));
    assert_eq!(features["basket_value"], pounds(6_000));
    assert_eq!(features["last_order_at"], time(Some(10 * MINUTE)));
}

#[test]
fn return_reduces_spending_and_is_not_an_order() {
    let features = customer_after(&[
        line(1, LineKind::Sale, "A", 4, 10),
        line(2, LineKind::Return, "A", -3, 20),
    ]);
    assert_eq!(features["spend_24h"], pounds(1_500));
    assert_eq!(features["orders_24h"], int(1));
    assert_eq!(features["returns_30d"], int(1));
}

#[test]
fn customer_with_only_returns_has_null_order_features() {
    let features = customer_after(&[line(1, LineKind::Return, "A", -1, 10)]);
    assert_eq!(features["last_order_at"], CellInput::Null);
    assert_eq!(features["basket_items"], CellInput::Null);
    assert_eq!(features["spend"], pounds(-1_500));
}

#[test]
fn line_without_customer_counts_only_for_its_item() {
    let mut shop = Shop::default();
    let unknown = TransactionLine { customer: None, ..line(1, LineKind::Sale, "A", 5, 10) };
    shop.apply(&unknown, unknown.time_micros);
    assert!(shop.customers().is_empty());
    let (_, item) = features_of(&shop, &unknown);
    assert_eq!(item["units_24h"], int(5));
    assert_eq!(item["buyers_30d"], int(0));
}

#[test]
fn repeated_line_is_counted_twice() {
    let repeated = line(1, LineKind::Sale, "A", 1, 10);
    let features = customer_after(&[repeated.clone(), repeated]);
    assert_eq!(features["lines_24h"], int(2));
    let CellInput::Value(TypedValue::List(recent)) = &features["recent_items"] else {
        panic!("recent_items is a list");
    };
    assert_eq!(recent.len(), 1);
}
