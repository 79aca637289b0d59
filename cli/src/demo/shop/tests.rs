use super::{
    Shop,
    customer::{float_cell, integer_cell, text_cell, time_cell},
    event,
    transaction_line::{LineKind, TransactionLine},
};
use crate::demo::data;

#[test]
fn features_over_all_time_equal_those_of_a_query_over_the_real_lines() {
    let mut shop = Shop::default();
    for line in &data::lines().unwrap() {
        shop.apply(line, line.time_micros);
    }
    let first_day = time_cell(Some(1_291_191_960_000_000));
    let expected = [
        text_cell(Some("United Kingdom")),
        first_day.clone(),
        integer_cell(34),
        float_cell(5_288.63),
    ];
    assert_eq!(shop.customers()[&17_850].profile()[..4], expected);
    assert_eq!(shop.items()["85123A"].catalog()[2..], [float_cell(2.95), first_day]);
}

#[test]
fn correction_is_no_event() {
    let sale = data::lines().unwrap().swap_remove(1);
    assert_eq!((sale.number, event(&sale).unwrap()[5].clone()), (2, float_cell(20.34)));
    assert_eq!(event(&TransactionLine { kind: LineKind::Correction, ..sale }), None);
}
