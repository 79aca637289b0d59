//! What a schema says about a field, to find out before the first record whether its values can be
//! used.

use crate::record::{
    convert::{ConversionRules, convert},
    field_value::FieldValue,
};
use proto::types::{FeatureType, ScalarType};
use std::borrow::Cow;

/// A field in a schema.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldShape {
    /// The name of its type, for people.
    pub ty: String,
    /// Values that differ in whether a feature can take them.
    pub samples: Vec<FieldValue<'static>>,
}

/// Why values of a field will be refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FieldProblem {
    /// No value can be used.
    Refused(String),
    /// Some values may be refused, such as fractions for an integer.
    Partial(String),
}

impl FieldShape {
    pub(crate) fn text_samples() -> Vec<FieldValue<'static>> {
        let texts = ["text", "1", "2026-11-20T10:00:00Z", ""];
        texts.map(|text| FieldValue::Text(Cow::Borrowed(text))).into()
    }

    pub(crate) fn bytes_samples() -> Vec<FieldValue<'static>> {
        let values: [&'static [u8]; 2] = [b"text", &[0xff]];
        values.map(|bytes| FieldValue::Bytes(Cow::Borrowed(bytes))).into()
    }

    pub(crate) fn decimal_samples(scale: i64) -> Vec<FieldValue<'static>> {
        let digits: &[&str] = if scale > 0 { &["1.0", "0.5"] } else { &["1"] };
        let digits = digits.iter();
        digits.map(|digits| FieldValue::Decimal((*digits).to_owned())).collect()
    }

    pub(crate) fn list_samples(items: Vec<FieldValue<'static>>) -> Vec<FieldValue<'static>> {
        items.into_iter().map(|item| FieldValue::List(vec![item])).collect()
    }

    /// Compares the field with the type of a feature.
    pub fn find_problem(&self, ty: FeatureType, rules: &ConversionRules) -> Option<FieldProblem> {
        // A field for times has no integers of the largest size.
        let is_time = ty == FeatureType::Scalar(ScalarType::Timestamp);
        let results = self
            .samples
            .iter()
            .filter(|sample| !is_time || **sample != FieldValue::Integer(i64::MAX))
            .map(|sample| match (sample, ty) {
                // The length of a list is not in its schema.
                (FieldValue::List(items), FeatureType::Vector(_, dimension))
                    if items.len() == 1 =>
                {
                    let items = vec![items[0].clone(); dimension as usize];
                    convert(&FieldValue::List(items), ty, rules)
                }
                (sample, ty) => convert(sample, ty, rules),
            });
        let (accepted, refused): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
        let error = refused.into_iter().find_map(Result::err)?;
        Some(if accepted.is_empty() {
            FieldProblem::Refused(error.to_string())
        } else {
            FieldProblem::Partial(format!("some values are refused, for example: {error}"))
        })
    }
}
