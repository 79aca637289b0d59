//! The results of each operator, for values that a person can check.

use crate::{CONTEXT, create_compiler, evaluate, string};
use expression::{Column, Context};
use half::f16;
use proto::value::TypedValue::{
    self, Bool, Float16Vector, Float32, Float32Vector, Float64, Int8Vector, Int32, Int64, List,
    Null, Timestamp,
};

fn check(cases: &[(&str, TypedValue)]) {
    let floats = [f32::NAN, -0.0, 3.0, f32::INFINITY, 3.0, 1.0];
    let inputs = [
        ("small", "int32", Int32(-7)),
        ("infinite", "float32", Float32(f32::INFINITY)),
        ("earliest", "timestamp", Timestamp(i64::MIN)),
        ("latest", "timestamp", Timestamp(i64::MAX)),
        ("before_epoch", "timestamp", Timestamp(-1)),
        ("floats", "list<float32>", List(floats.map(Float32).into())),
        ("huge", "list<float64>", List(vec![Float64(f64::MAX); 2])),
        ("ids", "list<int32>", List([5, 7, 5].map(Int32).into())),
        ("tags", "list<string>", List(["a", "", "bc", "d"].map(string).into())),
        ("flags", "list<bool>", List([true, false, true].map(Bool).into())),
        ("empty", "list<int64>", List(Vec::new())),
        ("absent", "list<int64>", Null),
        ("single", "vector<float32, 2>", Float32Vector(vec![3.0, 4.0])),
        ("half", "vector<float16, 2>", Float16Vector(vec![f16::ONE, f16::ZERO])),
        ("tiny", "vector<int8, 2>", Int8Vector(vec![-1, 2])),
        ("zero", "vector<int8, 2>", Int8Vector(vec![0, 0])),
        ("broken", "vector<float32, 2>", Float32Vector(vec![f32::INFINITY, 1.0])),
    ];
    let inputs = inputs.map(|(name, ty, value)| (name, ty, vec![value]));
    for (text, expected) in cases {
        assert_eq!(&evaluate(text, &inputs)[0], expected, "{text}");
    }
}

#[test]
fn operators_have_the_precedence_of_sql() {
    check(&[
        ("1 + 2 * 3 - 4 / 8", Float64(6.5)),
        ("8 - 2 -1", Float64(5.0)),
        ("8 / 2 / 2", Float64(2.0)),
        ("-small + .5e1", Float64(12.0)),
        ("(1 + 2) * -3", Float64(-9.0)),
        ("true OR true And false", Bool(true)),
        ("not 1 = 2 and false", Bool(false)),
        ("1 + null is null", Bool(true)),
        ("not small is not null", Bool(false)),
    ]);
}

#[test]
fn functions_of_numbers_give_floats() {
    check(&[
        ("ABS(small)", Float64(7.0)),
        ("floor(-1.5)", Float64(-2.0)),
        ("sqrt(9)", Float64(3.0)),
        ("(small < 0) + true", Float64(2.0)),
        ("pow(0, 0)", Float64(1.0)),
        ("ln(2)", Float64(std::f32::consts::LN_2.into())),
        ("exp(1)", Float64(std::f32::consts::E.into())),
        ("floor(distance_km(0, 0, 0, 180))", Float64(20015.0)),
        ("floor(distance_km(51.5074, -0.1278, 48.8566, 2.3522))", Float64(343.0)),
    ]);
}

#[test]
fn undefined_and_infinite_numbers_are_null() {
    check(&[
        ("1 / 0", Null),
        ("1 / (1e308 * 10)", Null),
        ("1 / infinite", Null),
        ("sqrt(-1)", Null),
        ("ln(0)", Null),
        ("exp(89)", Null),
        ("pow(-8, 0.5)", Null),
        ("pow(null, 0)", Null),
        ("pow(1, null)", Null),
        ("least(1, null)", Null),
        ("greatest(null, 1.0)", Null),
        ("infinite != 1", Null),
        ("distance_km(91, 0, 0, 0)", Null),
        ("distance_km(0, 0, 0, null)", Null),
    ]);
}

#[test]
fn zero_has_no_sign() {
    check(&[
        ("-0.0", Float64(0.0)),
        ("-(0)", Float64(0.0)),
        ("0 * -1", Float64(0.0)),
        ("pow(-1e-30, 3)", Float64(0.0)),
        ("element(floats, 1)", Float64(0.0)),
    ]);
}

#[test]
fn integers_stay_exact_unless_they_meet_a_float() {
    check(&[
        ("9007199254740993 > 9007199254740992", Bool(true)),
        ("9007199254740993 == 9007199254740992.0", Bool(true)),
        ("least(1, -9223372036854775808, 2)", Int64(i64::MIN)),
        ("greatest(1, small, 0.5)", Float64(1.0)),
        ("small in (-7.0, 2.5)", Bool(true)),
        ("small not in [9, 8, 7, 6, 5, -7, 4, 3, 2]", Bool(false)),
        ("small <= -7 and small >= -7", Bool(true)),
    ]);
}

#[test]
fn strings_compare_by_bytes_and_double_their_quotes() {
    check(&[
        ("'Z' < 'a' and 'z' < 'é'", Bool(true)),
        ("'it''s' <> \"it's\"", Bool(false)),
        ("''''", string("'")),
        ("'' in ('a', '')", Bool(true)),
    ]);
}

#[test]
fn logic_has_three_values() {
    check(&[
        ("null and false", Bool(false)),
        ("true and null", Null),
        ("null or true", Bool(true)),
        ("null or false", Null),
        ("false or false", Bool(false)),
        ("not null", Null),
        ("if(null, 1, 2)", Int64(2)),
        ("if(true, null, 2)", Null),
        ("coalesce(null, infinite, 3, 4)", Float64(3.0)),
        ("infinite not in (1, 2)", Null),
    ]);
}

#[test]
fn time_functions_accept_any_timestamp() {
    check(&[
        ("hour(now())", Int64(2)),
        ("weekday(now())", Int64(3)),
        ("hour(before_epoch)", Int64(23)),
        ("weekday(before_epoch)", Int64(2)),
        ("hour(earliest)", Int64(19)),
        ("seconds(before_epoch, now())", Float64(7_200.000_001)),
        ("seconds(earliest, latest)", Float64(u64::MAX as f64 / 1e6)),
        ("seconds(latest, earliest)", Float64(u64::MAX as f64 / -1e6)),
    ]);
}

#[test]
fn vectors_of_different_element_types_are_multiplied() {
    check(&[
        ("dot(single, tiny)", Float64(5.0)),
        ("cosine(half, single)", Float64(0.6)),
        ("cosine(single, zero)", Null),
        ("dot(broken, single)", Null),
        ("cosine(single, broken)", Null),
        ("broken is null", Bool(false)),
    ]);
}

#[test]
fn list_functions_count_from_zero() {
    check(&[
        ("length(tags)", Int64(4)),
        ("length(absent)", Null),
        ("element(tags, -2)", string("bc")),
        ("element(tags, 4)", Null),
        ("element(ids, -4)", Null),
        ("element(ids, 9223372036854775807)", Null),
        ("element(ids, -9223372036854775808)", Null),
        ("count_of(flags, true)", Int64(2)),
        ("count_of(empty, 1)", Int64(0)),
        ("count_of(empty, null)", Null),
        ("position(tags, '')", Int64(1)),
        ("7 in ids", Bool(true)),
        ("7 not in absent", Null),
        ("value_at(tags, ids, 'bc')", Int64(5)),
        ("value_at(tags, ids, 'd')", Null),
        ("overlap(ids, empty)", Int64(0)),
        ("median(ids)", Float64(5.0)),
        ("median(empty)", Null),
        ("median(huge)", Float64(f64::MAX)),
    ]);
}

#[test]
fn element_that_is_not_finite_keeps_its_place_and_equals_nothing() {
    check(&[
        ("length(floats)", Int64(6)),
        ("element(floats, 3)", Null),
        ("position(floats, 0)", Int64(1)),
        ("overlap(floats, floats)", Int64(3)),
        ("median(floats)", Float64(2.0)),
    ]);
}

#[test]
fn later_expressions_see_a_default_unless_the_caller_declines_defaults() {
    let mut compiler = create_compiler([("id", "int64")]);
    compiler.add("first", "id").unwrap();
    compiler.set_default(Int64(9));
    compiler.add("second", "first").unwrap();
    compiler.add("third", "id").unwrap();
    let program = compiler.finish();
    let ids = Column::Integers(vec![Some(1), None]);
    for (include_defaults, seen) in [(true, Some(9)), (false, None)] {
        let outputs = program.evaluate(vec![ids.clone()], Context { include_defaults, ..CONTEXT });
        assert_eq!(outputs, [ids.clone(), Column::Integers(vec![Some(1), seen]), ids.clone()]);
    }
}
