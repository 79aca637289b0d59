//! The results of each operator, for values that a person can check.

use crate::{CONTEXT, create_compiler, evaluate, string};
use expression::{Arena, Column, Context};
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
        let arena = Arena::default();
        let context = Context { include_defaults, ..CONTEXT };
        let outputs = program.evaluate(vec![ids.clone()], context, &arena);
        assert_eq!(outputs, [ids.clone(), Column::Integers(vec![Some(1), seen]), ids.clone()]);
    }
}

#[test]
fn summaries_of_lists_skip_what_is_not_finite() {
    check(&[
        ("sum(floats)", Float64(7.0)),
        ("mean(floats)", Float64(1.75)),
        ("min(floats)", Float64(0.0)),
        ("max(floats)", Float64(3.0)),
        ("count_distinct(floats)", Int64(3)),
        ("sum(ids)", Float64(17.0)),
        ("max(ids)", Int64(7)),
        ("sum(huge)", Null),
        ("sum(empty)", Float64(0.0)),
        ("count_distinct(empty)", Int64(0)),
        ("mean(empty)", Null),
        ("min(empty)", Null),
        ("sum(absent)", Null),
    ]);
}

#[test]
fn earlier_value_wins_among_equally_frequent_ones() {
    check(&[
        ("frequent(ids, 0)", Int64(5)),
        ("frequent(ids, 1)", Int64(7)),
        ("frequent(ids, 2)", Null),
        ("frequent(ids, -1)", Null),
        ("frequent(split('z a b b a', ' '), 0)", string("a")),
        ("frequent(split('z b a b a', ' '), 0)", string("b")),
        ("frequent(split('z b a b a', ' '), 2)", string("z")),
    ]);
}

#[test]
fn functions_of_texts_count_code_points() {
    check(&[
        ("length('Köln')", Int64(4)),
        ("lower('KÖLN')", string("köln")),
        ("substring('Köln', 1, 2)", string("öl")),
        ("substring('Köln', -3)", string("öln")),
        ("substring('Köln', -9, 2)", string("Kö")),
        ("substring('Köln', 9)", string("")),
        ("substring('Köln', 0, -1)", Null),
        ("contains('Köln', 'öl')", Bool(true)),
        ("contains('Köln', 'k')", Bool(false)),
        ("starts_with('Köln', 'Kö')", Bool(true)),
        ("starts_with('Köln', null)", Null),
        ("length(split('a,,b,', ','))", Int64(4)),
        ("element(split('a, b', ', '), -1)", string("b")),
        ("length(split('ab', ''))", Null),
        ("overlap(split('d a x', ' '), tags)", Int64(2)),
        ("concat('card', ':', small)", string("card:-7")),
        ("concat('card', null)", Null),
    ]);
}

#[test]
fn text_that_concat_makes_too_long_is_null() {
    let half = string(&"x".repeat(expression::limits::CONCAT_BYTES / 2));
    let inputs = [("half", "string", vec![half])];
    assert_eq!(evaluate("length(concat(half, half))", &inputs), [Int64(4_096)]);
    assert_eq!(evaluate("concat(half, half, 'x')", &inputs), [Null]);
}

#[test]
fn arena_reports_results_that_did_not_fit() {
    let mut compiler = create_compiler([]);
    compiler.add("text", "lower('ABCD')").unwrap();
    let program = compiler.finish();
    for (limit, is_exhausted) in [(4, false), (3, true)] {
        let arena = Arena::with_limit(limit);
        program.evaluate(Vec::new(), CONTEXT, &arena);
        assert_eq!(arena.is_exhausted(), is_exhausted);
    }
}

#[test]
fn int_drops_the_fraction_and_keeps_large_integers_exact() {
    check(&[
        ("int(-1.9)", Int64(-1)),
        ("int(true)", Int64(1)),
        ("int(9007199254740993)", Int64(9_007_199_254_740_993)),
        ("int(9223372036854775808.0)", Null),
        ("int(infinite)", Null),
        ("element(ids, int(3 / 2))", Int64(7)),
        ("sin(0) + cos(0)", Float64(1.0)),
    ]);
}

#[test]
fn functions_of_time_follow_the_zone_and_its_summer_time() {
    // These are 23:30 UTC on 31 December 2026, and 22:30 UTC on 30 June 2027.
    let times = [1_798_759_800_000_000, 1_814_394_600_000_000].map(Timestamp);
    let zones = ["Asia/Kolkata", "Mars/Olympus"].map(string);
    let inputs = [("time", "timestamp", times.into()), ("zone", "string", zones.into())];
    for (text, expected) in [
        ("hour(time)", [23, 22]),
        ("hour(time, 'Europe/Berlin')", [0, 0]),
        ("weekday(time, 'Europe/Berlin')", [4, 3]),
        ("day(time)", [31, 30]),
        ("day(time, 'Europe/Berlin')", [1, 1]),
        ("month(time)", [12, 6]),
        ("month(time, 'Europe/Berlin')", [1, 7]),
        ("week(time, 'Europe/Berlin')", [53, 26]),
    ] {
        assert_eq!(evaluate(text, &inputs), expected.map(Int64), "{text}");
    }
    assert_eq!(evaluate("hour(time, zone)", &inputs), [Int64(5), Null]);
    check(&[("month(before_epoch)", Int64(12)), ("day(latest)", Null)]);
}
