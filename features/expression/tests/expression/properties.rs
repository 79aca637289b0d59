//! Compares the loops over many rows with plain definitions, and tries arbitrary texts and bytes.

use crate::{CONTEXT, create_compiler, evaluate};
use expression::Column;
use proptest::{collection::vec, prelude::*, sample::select};
use proto::value::TypedValue::{self, Bool, Float32Vector, Float64, Int64, List, Null};
use std::collections::BTreeSet;

/// Generates `count` columns with some nulls. Each is shared, or has the common number of rows.
fn columns<S: Strategy<Value: Clone> + Clone>(
    value: S,
    count: usize,
) -> impl Strategy<Value = Vec<Vec<Option<S::Value>>>> {
    (0..20_usize).prop_flat_map(move |rows| {
        let value = prop::option::weighted(0.9, value.clone());
        vec(prop_oneof![vec(value.clone(), 1), vec(value, rows)], count)
    })
}

fn to_values<T: Clone>(column: &[Option<T>], convert: impl Fn(T) -> TypedValue) -> Vec<TypedValue> {
    column.iter().map(|value| value.clone().map_or(Null, &convert)).collect()
}

/// The values of all columns, row by row.
fn to_rows<T: Clone>(columns: &[Vec<T>]) -> Vec<Vec<T>> {
    let count = columns.iter().map(Vec::len).find(|length| *length != 1).unwrap_or(1);
    (0..count)
        .map(|row| columns.iter().map(|column| column[row % column.len()].clone()).collect())
        .collect()
}

/// Checks an expression over the inputs `a` and `b` against its definition for one row.
fn check_pairs<T: Clone>(
    text: &str,
    (ty, convert): (&str, fn(T) -> TypedValue),
    columns: &[Vec<Option<T>>],
    define: impl Fn(T, T) -> Option<TypedValue>,
) {
    let inputs =
        [("a", ty, to_values(&columns[0], convert)), ("b", ty, to_values(&columns[1], convert))];
    let define_row = |row: &[Option<T>]| define(row[0].clone()?, row[1].clone()?);
    let expected: Vec<_> =
        to_rows(columns).iter().map(|row| define_row(row).unwrap_or(Null)).collect();
    assert_eq!(evaluate(text, &inputs), expected, "{text}");
}

fn dot(left: &[f32], right: &[f32]) -> f64 {
    left.iter()
        .zip(right)
        .fold(0.0, |sum, (left, right)| sum + f64::from(*left) * f64::from(*right))
}

/// Short lists, and a few long lists that several rows will have in common.
fn lists() -> impl Strategy<Value = Vec<i64>> + Clone {
    let long = (2..4_i64).prop_map(|period| (0..30).map(|index| index % period).collect());
    prop_oneof![vec(-2..3_i64, 0..6), long]
}

fn to_list(integers: Vec<i64>) -> TypedValue {
    List(integers.into_iter().map(Int64).collect())
}

const FRAGMENTS: &str = "a b a b ( ) ) [ ] , , + - < = in not is null and 1 -1 .5 ' \" é \n : if( \
                         least( element( dot( value_at( now()";
const TYPES: [&str; 8] = [
    "bool",
    "int32",
    "float64",
    "string",
    "list<string>",
    "list<float32>",
    "vector<float32, 1>",
    "vector<float16, 1>",
];
const CALLS: [&str; 7] =
    ["a < b", "a * b", "b in a", "element(a, -1)", "overlap(a, a)", "median(a)", "cosine(a, b)"];

proptest! {
    #[test]
    fn products_are_added_in_the_order_of_the_elements(
        (dimension, columns) in (1..12_usize)
            .prop_flat_map(|dimension| (Just(dimension), columns(vec(-9e3..9e3_f32, dimension), 2)))
    ) {
        let ty = format!("vector<float32, {dimension}>");
        check_pairs("dot(a, b)", (&ty, Float32Vector), &columns, |left, right| {
            Some(Float64(dot(&left, &right)))
        });
        check_pairs("cosine(a, b)", (&ty, Float32Vector), &columns, |left, right| {
            let norms = dot(&left, &left).sqrt() * dot(&right, &right).sqrt();
            (norms > 0.0).then(|| Float64(dot(&left, &right) / norms))
        });
    }

    #[test]
    fn list_functions_equal_nested_loops(columns in columns(lists(), 2)) {
        let ty = "list<int64>";
        check_pairs("count_of(a, element(b, 0))", (ty, to_list), &columns, |list, other| {
            let wanted = other.first()?;
            Some(Int64(list.iter().filter(|element| *element == wanted).count() as i64))
        });
        check_pairs("position(a, element(b, -1))", (ty, to_list), &columns, |list, other| {
            Some(Int64(list.iter().position(|element| Some(element) == other.last())? as i64))
        });
        check_pairs("overlap(a, b)", (ty, to_list), &columns, |list, other| {
            let common: BTreeSet<_> = list.iter().filter(|value| other.contains(value)).collect();
            Some(Int64(common.len() as i64))
        });
        check_pairs("median(a) + length(b)", (ty, to_list), &columns, |mut list, other| {
            list.sort_unstable();
            let middles = list.get(list.len() / 2)? + list[(list.len() - 1) / 2];
            Some(Float64(middles as f64 / 2.0 + other.len() as f64))
        });
    }

    #[test]
    fn row_has_the_same_result_alone_and_among_others(
        columns in columns(-2..3_i64, 3),
        text in select(&[
            "if(c, a, b)",
            "(a - b) / c",
            "coalesce(a, b) * c",
            "a < b or c",
            "distance_km(a, b, c, 0)",
        ][..]),
    ) {
        let run = |columns: &[Vec<Option<i64>>]| evaluate(text, &[
            ("a", "int64", to_values(&columns[0], Int64)),
            ("b", "int64", to_values(&columns[1], Int64)),
            ("c", "bool", to_values(&columns[2], |number| Bool(number > 0))),
        ]);
        let alone: Vec<_> = to_rows(&columns)
            .iter()
            .flat_map(|row| run(&[vec![row[0]], vec![row[1]], vec![row[2]]]))
            .collect();
        prop_assert_eq!(run(&columns), alone);
    }

    #[test]
    fn no_text_and_no_stored_bytes_cause_a_panic(
        texts in vec(vec(select(FRAGMENTS.split(' ').collect::<Vec<_>>()), 0..8), 20),
        types in [select(&TYPES[..]), select(&TYPES[..])],
        stored in vec(vec(select(&[0_u8, 0, 0, 1, 2, 255][..]), 0..14), 20),
    ) {
        let mut compiler = create_compiler(["a", "b"].into_iter().zip(types));
        let texts = texts.iter().map(|fragments| fragments.join(" "));
        for (index, text) in texts.chain(CALLS.map(String::from)).enumerate() {
            if let Err(error) = compiler.add(&format!("feature_{index}"), &text) {
                prop_assert_eq!(error.to_string().lines().count(), 3);
            }
        }
        let program = compiler.finish();
        let values = || stored.iter().map(|bytes| Some(bytes.as_slice()));
        let inputs = program.inputs().iter().map(|input| Column::from_stored(input.ty, values()));
        for column in program.evaluate(inputs.collect(), CONTEXT, &expression::Arena::default()) {
            prop_assert!([1, stored.len()].contains(&column.len()));
        }
    }
}
