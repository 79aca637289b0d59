//! Expressions, one on each line, and after the first zero byte the stored values of their inputs.
#![no_main]

use expression::{Arena, Column, Compiler, Context, Input};
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut parts = bytes.splitn(2, |byte| *byte == 0);
    let texts = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let mut stored = parts.next().unwrap_or_default();

    let mut compiler = Compiler::new(create_inputs());
    for (index, text) in texts.lines().enumerate() {
        match compiler.add(&format!("x{index}"), text) {
            Ok(ScalarType::Float64) => compiler.set_default(TypedValue::Float64(0.5)),
            Ok(_) => {}
            Err(error) => assert!(error.to_string().ends_with('^')),
        }
    }
    let program = compiler.finish();

    let rows = usize::from(take_byte(&mut stored) % 20);
    let context = Context { now_micros: -1, include_defaults: take_byte(&mut stored) < 128 };
    let inputs = program.inputs().iter().map(|input| {
        let count = if take_byte(&mut stored) < 128 { rows } else { 1 };
        Column::from_stored(input.ty, (0..count).map(|_| take_value(&mut stored, input.ty)))
    });
    for column in program.evaluate(inputs.collect(), context, &Arena::default()) {
        assert!([1, rows].contains(&column.len()));
        if let Column::Floats(values) = column {
            let is_negative_zero = |value: f64| value == 0.0 && value.is_sign_negative();
            assert!(!values.iter().any(|value| value.is_infinite() || is_negative_zero(*value)));
        }
    }
});

/// Scalars from `a` to `h`, lists from `i` to `p` and vectors from `q` to `s`. With such short
/// names, the fuzzer can change a type by changing one byte.
fn create_inputs() -> Vec<Input> {
    let scalars = ScalarType::ALL.map(FeatureType::Scalar);
    let lists = ScalarType::ALL.map(FeatureType::List);
    let vectors = [ElementType::Float32, ElementType::Float16, ElementType::Int8]
        .map(|element| FeatureType::Vector(element, 5));
    let types = scalars.into_iter().chain(lists).chain(vectors);
    types.zip('a'..).map(|(ty, name)| Input { name: format!("request:{name}"), ty }).collect()
}

fn take_byte(stored: &mut &[u8]) -> u8 {
    stored.split_off_first().copied().unwrap_or_default()
}

/// A null, a value of any length, or most often a value of the type's length.
fn take_value<'a>(stored: &mut &'a [u8], ty: FeatureType) -> Option<&'a [u8]> {
    let length = match usize::from(take_byte(stored)) {
        224.. => return None,
        choice @ 192.. => choice % 32,
        choice => ty.width().unwrap_or(choice % 32),
    };
    stored.split_off(..length)
}
