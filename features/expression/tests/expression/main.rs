//! Tests expressions from their text to their values. The Python client's tests check that the same
//! operators give equal results in lookups, training sets and plain Python.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod compiler;
mod events;
mod properties;
mod values;

use expression::{Arena, Column, Compiler, Context, Input};
use proto::value::TypedValue;

/// Thursday, 1 January 1970, at 02:00.
const CONTEXT: Context = Context { now_micros: 7_200_000_000, include_defaults: true };

/// An input's name, its type, and its values.
type InputColumn<'a> = (&'a str, &'a str, Vec<TypedValue>);

fn create_compiler<'a>(inputs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Compiler {
    let create_input =
        |(name, ty): (&str, &str)| Input { name: name.into(), ty: ty.parse().unwrap() };
    Compiler::new(inputs.into_iter().map(create_input).collect())
}

/// Evaluates one expression over stored values. Timestamps are returned as integers.
fn evaluate(text: &str, inputs: &[InputColumn<'_>]) -> Vec<TypedValue> {
    let mut compiler = create_compiler(inputs.iter().map(|(name, ty, _)| (*name, *ty)));
    compiler.add("result", text).unwrap_or_else(|error| panic!("{error}"));
    let program = compiler.finish();
    let encode = |input: &Input| -> Vec<Option<Vec<u8>>> {
        let (_, _, values) = inputs.iter().find(|(name, ..)| *name == input.name).unwrap();
        values
            .iter()
            .map(|value| (*value != TypedValue::Null).then(|| value.encode(input.ty).unwrap()))
            .collect()
    };
    let stored: Vec<_> = program.inputs().iter().map(encode).collect();
    let columns = program.inputs().iter().zip(&stored).map(|(input, values)| {
        // Equal values share their memory, like those of a key that repeats in a lookup.
        let find_first = |value| values.iter().find(|first| *first == value)?.as_deref();
        Column::from_stored(input.ty, values.iter().map(find_first))
    });
    let arena = Arena::default();
    let column = program.evaluate(columns.collect(), CONTEXT, &arena).remove(0);
    (0..column.len()).map(|row| read_value(&column, row).unwrap_or(TypedValue::Null)).collect()
}

fn read_value(column: &Column<'_>, row: usize) -> Option<TypedValue> {
    match column {
        Column::Bools(values) => values[row].map(TypedValue::Bool),
        Column::Integers(values) => values[row].map(TypedValue::Int64),
        Column::Floats(values) => (!values[row].is_nan()).then(|| TypedValue::Float64(values[row])),
        Column::Bytes(values) => values[row].map(|bytes| string(str::from_utf8(bytes).unwrap())),
    }
}

fn string(text: &str) -> TypedValue {
    TypedValue::String(text.to_owned())
}
