//! The expression fields of events.

use expression::{
    EventProgram, FieldError,
    FieldSource::{self, Expression, Stored},
    limits::FIELD_BYTES,
};
use proto::{
    cell_list::CellList, id::FeatureId, row::CellValue, time::EventTime, types::ScalarType,
};

fn compile(fields: &[(&str, FieldSource<'_>)]) -> Result<EventProgram, FieldError> {
    let fields = (0..).zip(fields).map(|(id, (name, source))| (FeatureId(id), *name, *source));
    EventProgram::compile(&fields.collect::<Vec<_>>())
}

fn to_cells(cells: &[(u16, Option<&[u8]>)]) -> CellList {
    let to_value = |bytes: &[u8]| CellValue::Value(bytes.to_vec().into());
    let cells = cells.iter();
    cells.map(|(id, bytes)| (FeatureId(*id), bytes.map_or(CellValue::Null, to_value))).collect()
}

#[test]
fn events_get_their_expression_fields_in_the_order_of_the_ids() {
    let program = compile(&[
        ("is_large", Expression("value > 5")),
        ("quantity", Stored(ScalarType::Int32)),
        ("value", Expression("quantity * hour(event_time)")),
        ("note", Stored(ScalarType::String)),
    ])
    .unwrap();
    assert_eq!(program.type_of(FeatureId(0)), Some(ScalarType::Bool));
    assert_eq!(program.type_of(FeatureId(1)), None);

    let two_oclock = EventTime::saturating(7_200_000_000);
    let quantity = (1, Some(&3_i32.to_le_bytes()[..]));
    let note = (3, Some(&b"gift"[..]));
    let events = [to_cells(&[quantity, note]), to_cells(&[])];
    assert_eq!(
        program.complete_events(&[(two_oclock, &events[0]), (two_oclock, &events[1])]),
        [
            to_cells(&[(0, Some(&[1])), quantity, (2, Some(&6_f64.to_le_bytes())), note]),
            to_cells(&[(0, None), (2, None)]),
        ]
    );
}

#[test]
fn text_that_is_longer_than_any_key_is_null() {
    let fields = [("text", Stored(ScalarType::String)), ("rest", Expression("substring(text, 1)"))];
    let program = compile(&fields).unwrap();
    for (length, is_null) in [(FIELD_BYTES + 1, false), (FIELD_BYTES + 2, true)] {
        let event = to_cells(&[(0, Some(&vec![b'x'; length]))]);
        let completed = program.complete_events(&[(EventTime::default(), &event)]);
        assert_eq!(completed[0].has_null(), is_null);
    }
}

#[test]
fn refusal_names_the_field_and_the_cause() {
    for (text, expected) in [
        ("seconds(event_time, now())", "cannot use `now()`"),
        ("prize * 2", "did you mean `price`?"),
        ("item:price", "only read its own event"),
        ("value + 1", "(value → value)"),
        ("double / 2", "(value → double → value)"),
        ("lower(price)", "expected string, but this is float64"),
    ] {
        let error = compile(&[
            ("price", Stored(ScalarType::Float64)),
            ("value", Expression(text)),
            ("double", Expression("2 * value")),
        ])
        .unwrap_err();
        assert_eq!(error.field, FeatureId(1));
        assert!(error.message.contains(expected), "{}", error.message);
    }
}
