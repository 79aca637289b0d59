//! `atoll explain --service`: how a lookup of one row arrives at its values.
//!
//! A response does not contain the service's hidden inputs. So the command looks up the service
//! first, and then reads those inputs view by view, in the order of the rounds.

use super::fields;
use crate::{
    commands::{
        context::CommandContext,
        key_values::{KeyArgument, LookupInputs, single_value_column},
    },
    output::{format_table, lookup_output},
};
use anyhow::{Context as _, bail};
use client::{
    calls::COMMAND_DEADLINE, definition, key_column::KeyColumnBuilder, table_text, value_json,
};
use proto::{key::EntityKey, types::FeatureType, value::TypedValue};
use registry::stream::lineage::DerivedField;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use wire::v1::{self, lookup_request::Select};

const PRESENT: &str = "PRESENT";
const UNAVAILABLE: &str = "UNAVAILABLE";

#[derive(Serialize)]
struct ServiceExplanation {
    service: String,
    reads: Vec<ExplainedRead>,
    computed: Vec<ExplainedExpression>,
}

/// The row of one view that the lookup reads.
#[derive(Serialize)]
struct ExplainedRead {
    /// Counts from 1.
    round: usize,
    view: String,
    role: Option<String>,
    /// For each join key of the view, the argument or feature that supplies it.
    keys: BTreeMap<String, ExplainedValue>,
    features: Vec<ExplainedValue>,
    /// The expression fields and lookup fields on which these features depend.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    derived_fields: Vec<DerivedField>,
    /// Why no row could be read with these keys.
    reason: Option<String>,
}

#[derive(Serialize)]
struct ExplainedExpression {
    #[serde(flatten)]
    result: ExplainedValue,
    expression: String,
    /// Includes the inputs of other computed features that the expression reads.
    inputs: Vec<ExplainedValue>,
    /// Why the expression has no result.
    reason: Option<String>,
}

/// A feature or a join key. If it has a value although it is not present, that is its default.
#[derive(Clone, Serialize)]
struct ExplainedValue {
    name: String,
    #[serde(serialize_with = "serialize_value")]
    value: TypedValue,
    status: &'static str,
    #[serde(rename = "hidden")]
    is_hidden: bool,
}

/// Collects the values that a lookup of a service uses, by their names in expressions.
struct ServiceExplainer<'a> {
    context: &'a CommandContext,
    project: &'a str,
    plan: &'a v1::DescribeTrainingSetResponse,
    values: BTreeMap<String, ExplainedValue>,
}

pub(super) async fn run(
    context: &CommandContext,
    project: &str,
    service: &str,
    arguments: &[KeyArgument],
) -> anyhow::Result<()> {
    let object = definition::fetch_object(&context.gateways, project, "service", service).await?;
    let request = v1::DescribeTrainingSetRequest {
        project: project.to_owned(),
        service: service.to_owned(),
        plan_version: wire::TRAINING_PLAN_VERSION,
        ..Default::default()
    };
    let plan = context.gateways.describe_training_set(request, COMMAND_DEADLINE).await?;
    let mut explainer = ServiceExplainer { context, project, plan: &plan, values: BTreeMap::new() };
    explainer.look_up_service(service, arguments).await?;

    let mut rounds: Vec<_> = (0..plan.views.len())
        .map(|view| (find_round(&plan, &object.computed, view), view))
        .collect();
    rounds.sort_unstable();
    let mut reads = Vec::new();
    for (round, view) in rounds {
        reads.push(explainer.explain_read(round, view).await?);
    }
    let computed = object.computed.into_iter().map(|column| explainer.explain_expression(column));
    let computed = computed.collect::<Result<_, _>>()?;
    let explanation = ServiceExplanation { service: object.name, reads, computed };
    Ok(context.output.print_result(|| explanation.to_text(), || &explanation)?)
}

/// The recursion ends because the registry refuses cycles of keys.
fn find_round(
    plan: &v1::DescribeTrainingSetResponse,
    computed: &[v1::ComputedColumn],
    view: usize,
) -> usize {
    let features = plan.views[view].keys.iter().map(|key| &key.feature);
    let mut names: Vec<_> = features.filter(|name| !name.is_empty()).collect();
    if names.is_empty() {
        return 1;
    }
    for column in computed {
        if names.contains(&&format!("computed:{}", column.name)) {
            names.extend(&column.inputs);
        }
    }
    let suppliers = plan.columns.iter().filter(|column| names.contains(&&column.name));
    1 + suppliers.map(|column| find_round(plan, computed, column.view as usize)).max().unwrap_or(1)
}

impl ServiceExplainer<'_> {
    /// Records the values of the arguments, and those that the service returns for them.
    async fn look_up_service(
        &mut self,
        service: &str,
        arguments: &[KeyArgument],
    ) -> anyhow::Result<()> {
        let plan = self.plan;
        let keys = plan.views.iter().flat_map(|view| &view.keys);
        let keys = keys.filter(|key| key.feature.is_empty()).map(|key| (&key.name, &key.r#type));
        let request = plan.request.iter().map(|column| (&column.table_column, &column.r#type));
        let mut inputs = LookupInputs::default();
        let mut types = BTreeMap::new();
        for (name, ty) in keys.chain(request) {
            let ty: FeatureType = ty.parse()?;
            inputs.add(name.clone(), ty);
            types.entry(name.clone()).or_insert(ty);
        }
        let zone = &self.context.time_zone;
        let shared = inputs.to_columns(arguments, zone, single_value_column)?;
        let returned = self.look_up(Select::Service(service.to_owned()), shared).await?;
        for argument @ KeyArgument { name, text } in arguments {
            let value = match types[name] {
                FeatureType::Scalar(_) if inputs.is_null(argument) => TypedValue::Null,
                ty @ FeatureType::Scalar(_) => table_text::parse(ty, text, &zone.argument_rules())?,
                ty @ (FeatureType::Vector(..) | FeatureType::List(_)) => {
                    value_json::parse(ty, text, &zone.argument_rules())?
                }
            };
            let status = if value == TypedValue::Null { "NULL_VALUE" } else { PRESENT };
            let given = ExplainedValue { name: name.clone(), value, status, is_hidden: false };
            // The response replaces this entry if the service returns the request feature.
            let name = format!("request:{name}");
            self.record(ExplainedValue { name, is_hidden: true, ..given.clone() });
            self.record(given);
        }
        for value in returned {
            self.record(value);
        }
        Ok(())
    }

    /// Reads the hidden inputs of a view. The views of earlier rounds must have been explained.
    async fn explain_read(&mut self, round: usize, index: usize) -> anyhow::Result<ExplainedRead> {
        let plan = self.plan;
        let view = &plan.views[index];
        let columns = || plan.columns.iter().filter(move |column| column.view as usize == index);
        let suppliers = view
            .keys
            .iter()
            .map(|key| if key.feature.is_empty() { &key.name } else { &key.feature });
        let keys = self.find_all(suppliers)?;
        let reason = explain_unusable_keys(&keys);

        let hidden: Vec<_> = columns().filter(|column| column.is_hidden).collect();
        if !hidden.is_empty() {
            let shared = view.keys.iter().zip(&keys).map(|(key, supplier)| {
                to_key_column(key, reason.is_none().then_some(&supplier.value))
            });
            let shared = shared.collect::<Result<_, _>>()?;
            let names = hidden.iter().map(|column| format!("{}:{}", view.name, column.feature));
            let select = Select::Features(v1::Features { names: names.collect() });
            let values = self.look_up(select, shared).await?;
            let has_unavailable_key = keys.iter().any(|key| key.status == UNAVAILABLE);
            for (column, found) in hidden.into_iter().zip(values) {
                let served = narrow(found.value, &column.r#type).filter(|_| !has_unavailable_key);
                self.record(ExplainedValue {
                    name: column.name.clone(),
                    status: if served.is_some() { found.status } else { UNAVAILABLE },
                    value: served.unwrap_or(TypedValue::Null),
                    is_hidden: true,
                });
            }
        }
        let is_read = |name: &str| columns().any(|column| column.feature == name);
        Ok(ExplainedRead {
            derived_fields: fields::trace(self.context, self.project, &view.name, is_read).await?,
            round,
            view: view.name.clone(),
            role: (!view.role.is_empty()).then(|| view.role.clone()),
            keys: view.keys.iter().map(|key| key.table_column.clone()).zip(keys).collect(),
            features: self.find_all(columns().map(|column| &column.name))?,
            reason,
        })
    }

    fn explain_expression(
        &self,
        column: v1::ComputedColumn,
    ) -> anyhow::Result<ExplainedExpression> {
        let result = self.find(&format!("computed:{}", column.name))?;
        let inputs = self.find_all(column.inputs.iter())?;
        let reason = match result.status {
            PRESENT => None,
            UNAVAILABLE => Some("an input was unavailable, so no default applies".to_owned()),
            _ => Some(describe_missing(&inputs).unwrap_or_else(|| {
                "all inputs have values, but the expression gives null for them, for example \
                 because of a NaN or a division by zero"
                    .to_owned()
            })),
        };
        Ok(ExplainedExpression { result, expression: column.expression, inputs, reason })
    }

    async fn look_up(
        &self,
        select: Select,
        shared: Vec<v1::KeyColumn>,
    ) -> anyhow::Result<Vec<ExplainedValue>> {
        let request = v1::LookupRequest {
            project: self.project.to_owned(),
            select: Some(select),
            shared,
            on_unavailable: v1::OnUnavailable::Serve.into(),
            ..Default::default()
        };
        let response = self.context.gateways.lookup(request, COMMAND_DEADLINE).await?;
        let values = response.columns.iter().map(|column| {
            let (value, status) = lookup_output::first_value(&response, column);
            ExplainedValue { name: column.feature.clone(), value, status, is_hidden: false }
        });
        Ok(values.collect())
    }

    fn record(&mut self, value: ExplainedValue) {
        self.values.insert(value.name.clone(), value);
    }

    fn find(&self, name: &str) -> anyhow::Result<ExplainedValue> {
        self.values.get(name).cloned().with_context(|| {
            format!("the lookup has no {name}; the service may have just changed, so try again")
        })
    }

    fn find_all<'n>(
        &self,
        names: impl Iterator<Item = &'n String>,
    ) -> anyhow::Result<Vec<ExplainedValue>> {
        names.map(|name| self.find(name)).collect()
    }
}

/// Without a value, the key is null, so the lookup returns the defaults.
fn to_key_column(
    key: &v1::TrainingKey,
    value: Option<&TypedValue>,
) -> anyhow::Result<v1::KeyColumn> {
    let name = key.table_column.clone();
    let Some(value) = value else {
        return Ok(v1::KeyColumn { name, nulls: vec![1].into(), ..Default::default() });
    };
    let FeatureType::Scalar(ty) = key.r#type.parse::<FeatureType>()? else {
        bail!("join key {name} has the type {}; install a newer version of atoll", key.r#type);
    };
    let mut builder = KeyColumnBuilder::new(&name, ty);
    builder.push(value)?;
    Ok(builder.finish())
}

/// A service keeps a feature's type when the feature is widened. `None` if the value does not fit.
fn narrow(value: TypedValue, served_type: &str) -> Option<TypedValue> {
    match (value, served_type) {
        (TypedValue::Int64(wide), "int32") => i32::try_from(wide).ok().map(TypedValue::Int32),
        (TypedValue::Float64(wide), "float32") => {
            let bytes = proto::value::narrow(served_type.parse().ok()?, wide.to_le_bytes())?;
            Some(TypedValue::Float32(f32::from_le_bytes(bytes)))
        }
        (value, _) => Some(value),
    }
}

fn explain_unusable_keys(keys: &[ExplainedValue]) -> Option<String> {
    let mut encoded = EntityKey::new();
    let fits = keys.iter().all(|key| match &key.value {
        TypedValue::String(text) => encoded.push_string(text).is_ok(),
        TypedValue::Bytes(bytes) => encoded.push_bytes(bytes).is_ok(),
        _ => encoded.push_number(0).is_ok(),
    });
    describe_missing(keys).or_else(|| (!fits).then(|| "the key is too long".to_owned()))
}

/// Names the values that are missing, if there are any.
fn describe_missing(values: &[ExplainedValue]) -> Option<String> {
    let missing = values.iter().filter(|input| input.value == TypedValue::Null);
    let texts: Vec<_> =
        missing.map(|input| format!("{} is {}", input.name, input.status)).collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}

fn serialize_value<S: Serializer>(value: &TypedValue, serializer: S) -> Result<S::Ok, S::Error> {
    value_json::render(value).serialize(serializer)
}

impl ServiceExplanation {
    fn to_text(&self) -> String {
        let mut parts: Vec<_> = self.reads.iter().map(ExplainedRead::to_text).collect();
        parts.extend(self.computed.iter().map(ExplainedExpression::to_text));
        if self.reads.iter().flat_map(|read| &read.features).any(|feature| feature.is_hidden) {
            parts.push(
                "Hidden inputs were read just after the lookup, so they may include newer writes."
                    .to_owned(),
            );
        }
        parts.push("To see how replicas store a row, use `atoll explain --view`.".to_owned());
        parts.join("\n\n")
    }
}

impl ExplainedRead {
    fn to_text(&self) -> String {
        let mut text = format!("Round {}: {}", self.round, self.view);
        if let Some(role) = &self.role {
            text += &format!(" as {role}");
        }
        for (name, supplier) in &self.keys {
            text += &format!(", {name}={}", table_text::format(&supplier.value));
            if *name != supplier.name {
                text += &format!(" from {}", supplier.name);
            }
        }
        if let Some(reason) = &self.reason {
            text += &format!("\nNo row was read: {reason}.");
        }
        format!(
            "{text}\n{}{}",
            format_values(self.features.iter()),
            fields::to_text(&self.derived_fields)
        )
    }
}

impl ExplainedExpression {
    fn to_text(&self) -> String {
        let mut text = format!("{} = {}", self.result.name, self.expression.trim());
        if let Some(reason) = &self.reason {
            text += &format!("\nThere is no result: {reason}.");
        }
        format!("{text}\n{}", format_values(self.inputs.iter().chain([&self.result])))
    }
}

fn format_values<'a>(values: impl Iterator<Item = &'a ExplainedValue>) -> String {
    let rows = values.map(|ExplainedValue { name, value, status, is_hidden }| {
        let has_value = *value != TypedValue::Null;
        [
            if *is_hidden { format!("{name} (hidden)") } else { name.clone() },
            if has_value { table_text::format_short(value) } else { "-".to_owned() },
            format!("{status}{}", if has_value && *status != PRESENT { ", default" } else { "" }),
        ]
    });
    format_table(["feature", "value", "status"], rows)
}
