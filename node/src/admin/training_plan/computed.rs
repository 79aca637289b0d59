//! The computed features in the plan of a training set. A client gets the typed steps that lookups
//! evaluate, and never the text of an expression. The client passes the steps to the crate `training`,
//! which runs them with the same evaluator as lookups.

use expression::{Operator, Program, Step};
use proto::{conversion::value_json, value::TypedValue};
use registry::computed::ComputedFeature;
use wire::v1::{self, expression_step::Literal};

pub(super) fn describe_columns(
    features: &[ComputedFeature],
    program: &Program,
) -> Vec<v1::TrainingColumn> {
    features
        .iter()
        .zip(program.outputs())
        .map(|(feature, output)| v1::TrainingColumn {
            name: feature.label(),
            feature: feature.name.to_string(),
            r#type: output.ty.as_str().to_owned(),
            stored_type: output.ty.as_str().to_owned(),
            default_json: feature
                .default_value(output.ty)
                .map(|value| value_json::render(&value).to_string()),
            categories: feature.categories().to_vec(),
            expression_step: output.step as u32,
            ..Default::default()
        })
        .collect()
}

pub(super) fn describe_steps(program: &Program) -> Vec<v1::ExpressionStep> {
    let describe = |step: &Step| {
        let mut described = v1::ExpressionStep {
            operator: step.operator.name().to_owned(),
            r#type: step.ty.to_string(),
            operands: step.operands.iter().map(|operand| *operand as u32).collect(),
            ..Default::default()
        };
        if let Operator::Input(index) = &step.operator {
            described.input.clone_from(&program.inputs()[*index].name);
        }
        if let Operator::Literal(value) = &step.operator {
            described.literal = describe_literal(value);
        }
        described
    };
    program.steps().iter().map(describe).collect()
}

fn describe_literal(value: &TypedValue) -> Option<Literal> {
    match value {
        TypedValue::Null => None,
        TypedValue::Bool(flag) => Some(Literal::BoolValue(*flag)),
        TypedValue::Int64(number) => Some(Literal::IntegerValue(*number)),
        TypedValue::Float64(number) => Some(Literal::FloatValue(*number)),
        TypedValue::String(text) => Some(Literal::StringValue(text.clone())),
        TypedValue::Bytes(bytes) => Some(Literal::BytesValue(bytes.clone().into())),
        TypedValue::Timestamp(micros) => Some(Literal::TimestampUs(*micros)),
        TypedValue::Int32(_)
        | TypedValue::Float32(_)
        | TypedValue::List(_)
        | TypedValue::Float32Vector(_)
        | TypedValue::Float16Vector(_)
        | TypedValue::Int8Vector(_) => {
            unreachable!("the literals of a program are widened scalars")
        }
    }
}
