//! Computes a service's computed features with the crate `expression`.

use crate::{
    error::{Error, Result},
    output::parse_default,
    spec::{self, ReasonPlace},
    table::Table,
};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{Field, Schema, SchemaRef};
use columns::{ColumnBuilder, data_type};
use expression::{Arena, Column, Context, Input, PlannedStep, Program};
use proto::{
    conversion::value_text::decode_bytes,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use serde::Deserialize;
use std::{collections::BTreeMap, sync::Arc};

/// With more rows at a time, the steps' columns would not stay in the processor's caches.
const ROWS_PER_PASS: usize = 4_096;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Spec {
    steps: Vec<StepSpec>,
    outputs: Vec<OutputSpec>,
    /// The reasons of the inputs that can be unavailable, by the names of their columns.
    reasons: BTreeMap<String, ReasonPlace>,
    include_defaults: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum StepSpec {
    /// The name of a column, and its type. Each example has its own `now()`, so that is an input too.
    Input(String, FeatureType),
    Call(String, Vec<usize>),
    Null(ScalarType),
    Bool(bool),
    Int64(i64),
    Timestamp(i64),
    /// The bits, because JSON has no infinity.
    Float64(u64),
    String(String),
    /// In base64.
    Bytes(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OutputSpec {
    name: String,
    step: usize,
    #[serde(rename = "type")]
    ty: ScalarType,
    default_json: Option<String>,
}

#[derive(Debug)]
pub struct Expressions {
    program: Program,
    context: Context,
    schema: SchemaRef,
    defaults: Vec<Option<Vec<u8>>>,
    /// For each output, the reasons of the inputs that it depends on.
    reasons: Vec<Vec<ReasonPlace>>,
}

impl Expressions {
    pub fn new(json: &str) -> Result<Self> {
        let Spec { steps, outputs, reasons, include_defaults } = spec::parse(json)?;
        let steps = steps.into_iter().map(plan_step).collect::<Result<_>>()?;
        let results: Vec<_> =
            outputs.iter().map(|output| (output.name.as_str(), output.step)).collect();
        let program = Program::from_plan(steps, &results).map_err(|error| Error::Plan(error.0))?;
        let mut fields = Vec::new();
        let mut defaults = Vec::new();
        for (spec, output) in outputs.into_iter().zip(program.outputs()) {
            let ty = FeatureType::Scalar(output.ty);
            if spec.ty != output.ty {
                return Err(Error::plan(format!("{ty} is read as {}", spec.ty.as_str())));
            }
            fields.push(Field::new(spec.name, data_type(ty), true));
            let default = parse_default(spec.default_json, ty)?;
            defaults.push(if include_defaults { default } else { None });
        }
        let reasons = program.outputs().iter().map(|output| {
            let names = output.inputs.iter().map(|input| &program.inputs()[*input].name);
            names.filter_map(|name| reasons.get(name).cloned()).collect()
        });
        Ok(Self {
            reasons: reasons.collect(),
            program,
            context: Context { now_micros: 0, include_defaults },
            schema: Arc::new(Schema::new(fields)),
            defaults,
        })
    }

    /// A feature is null, and gets no default, where one of its inputs is unavailable.
    pub fn evaluate(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let table = Table(batch);
        let inputs = self.program.inputs();
        let readers = inputs.iter().map(|input| table.values(&input.name, input.ty));
        let readers = readers.collect::<Result<Vec<_>>>()?;
        let unavailable = self.reasons.iter().map(|places| table.find_unavailable(places));
        let unavailable = unavailable.collect::<Result<Vec<_>>>()?;
        let types = self.program.outputs().iter().map(|output| FeatureType::Scalar(output.ty));
        let mut builders: Vec<_> = types.map(ColumnBuilder::new).collect();
        for start in (0..table.row_count()).step_by(ROWS_PER_PASS) {
            let rows = start..table.row_count().min(start + ROWS_PER_PASS);
            let columns = inputs.iter().zip(&readers).map(|(input, reader)| {
                Column::from_stored(input.ty, rows.clone().map(|row| reader.value(row)))
            });
            let arena = Arena::default();
            let results = self.program.evaluate(columns.collect(), self.context, &arena);
            for (output, (result, builder)) in results.iter().zip(&mut builders).enumerate() {
                let default = self.defaults[output].as_deref();
                for row in rows.clone() {
                    if unavailable[output][row] {
                        builder.push_null();
                    } else {
                        push_value(result, (row - start).min(result.len() - 1), default, builder)?;
                    }
                }
            }
        }
        let arrays = builders.iter_mut().map(|builder| builder.take(&data_type(builder.ty)));
        let arrays = arrays.collect::<std::result::Result<Vec<ArrayRef>, _>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), arrays)?)
    }
}

fn push_value(
    column: &Column<'_>,
    index: usize,
    default: Option<&[u8]>,
    builder: &mut ColumnBuilder,
) -> Result {
    let mut push = |value: Option<&[u8]>| builder.push_optional(value.or(default));
    Ok(match column {
        Column::Bools(values) => {
            push(values[index].map(|value| [value.into()]).as_ref().map(|bytes| &bytes[..]))
        }
        Column::Integers(values) => {
            push(values[index].map(i64::to_le_bytes).as_ref().map(|bytes| &bytes[..]))
        }
        Column::Floats(values) => {
            let value = values[index];
            if value.is_nan() { push(None) } else { push(Some(&value.to_le_bytes())) }
        }
        Column::Bytes(values) => push(values[index]),
    }?)
}

fn plan_step(spec: StepSpec) -> Result<PlannedStep> {
    let literal = PlannedStep::Literal;
    Ok(match spec {
        StepSpec::Input(name, ty) => PlannedStep::Input(Input { name, ty }),
        StepSpec::Call(operator, operands) => PlannedStep::Call(operator, operands),
        StepSpec::Null(ty) => literal(TypedValue::Null, ty),
        StepSpec::Bool(flag) => literal(TypedValue::Bool(flag), ScalarType::Bool),
        StepSpec::Int64(number) => literal(TypedValue::Int64(number), ScalarType::Int64),
        StepSpec::Timestamp(time) => literal(TypedValue::Timestamp(time), ScalarType::Timestamp),
        StepSpec::Float64(bits) => {
            literal(TypedValue::Float64(f64::from_bits(bits)), ScalarType::Float64)
        }
        StepSpec::String(text) => literal(TypedValue::String(text), ScalarType::String),
        StepSpec::Bytes(text) => {
            literal(TypedValue::Bytes(decode_bytes(&text).map_err(Error::plan)?), ScalarType::Bytes)
        }
    })
}
