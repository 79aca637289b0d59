//! Compares the plan in a model's manifest with the plan of a service.
//!
//! Only names and meanings count. Ids, versions of views, revisions, regions and loads differ between
//! a laptop and production, although both compute the same.

use super::invalid;
use datapath::error::ApiError;
use registry::{
    duration::HumanDuration,
    plan::{shorten_around_difference, shorten_list},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};
use wire::v1::{
    self, DescribeTrainingSetResponse as Plan, EventComparison, TrainingColumn,
    expression_step::Literal,
};

/// How much of a list or a formula a message shows, in characters.
const SHOWN_CHARACTERS: usize = 160;

/// Describes each way in which the `served` columns differ from the `trained` ones.
pub(super) fn list_differences(trained: &Plan, served: &Plan) -> Result<Vec<String>, ApiError> {
    if let Some(difference) = compare_names(&list_returned(trained), &list_returned(served)) {
        return Ok(vec![difference]);
    }
    let damaged =
        || invalid("manifest", "the plan in the manifest is damaged; pass it unchanged".into());
    let trained = describe_columns(trained).ok_or_else(damaged)?;
    let served =
        describe_columns(served).expect("the server's own plan refers only to its own parts");
    let served: BTreeMap<_, _> = served.into_iter().collect();
    // If only one plan has a hidden column, the expression or the key that reads it differs.
    let pairs =
        trained.iter().filter_map(|(name, aspects)| Some((name, aspects, served.get(name)?)));
    Ok(pairs.filter_map(|(name, trained, served)| compare_aspects(name, trained, served)).collect())
}

fn list_all(plan: &Plan) -> impl Iterator<Item = &TrainingColumn> {
    plan.columns.iter().chain(&plan.request).chain(&plan.computed)
}

fn list_returned(plan: &Plan) -> Vec<&str> {
    list_all(plan).filter(|column| !column.is_hidden).map(|column| column.name.as_str()).collect()
}

fn compare_names(trained: &[&str], served: &[&str]) -> Option<String> {
    if trained == served {
        return None;
    }
    let list_others = |names: &[&str], known: &[&str]| {
        let known: BTreeSet<_> = known.iter().collect();
        let others: Vec<_> = names.iter().filter(|name| !known.contains(name)).copied().collect();
        (!others.is_empty()).then(|| shorten_list(&others.join(", ")))
    };
    Some(match (list_others(trained, served), list_others(served, trained)) {
        (Some(lacking), Some(added)) => format!("the service returns {added} instead of {lacking}"),
        (Some(lacking), None) => format!("the service does not return {lacking}"),
        (None, Some(added)) => format!("the service also returns {added}"),
        (None, None) => {
            let [trained, served] = shorten_around_difference(
                &trained.join(", "),
                &served.join(", "),
                SHOWN_CHARACTERS,
            );
            format!(
                "the order of the columns is [{trained}] in the manifest, but [{served}] in the service"
            )
        }
    })
}

/// Names the first difference of a column, since the later ones often follow from it.
fn compare_aspects(column: &str, trained: &[Aspect], served: &[Aspect]) -> Option<String> {
    let (name, trained, served) = trained.iter().find_map(|(name, trained)| {
        let (_, served) = served.iter().find(|(other, _)| other == name)?;
        (trained != served).then_some((name, trained, served))
    })?;
    let [trained, served] =
        shorten_around_difference(&trained.text, &served.text, SHOWN_CHARACTERS);
    Some(if trained == served {
        format!("{column} has another {name} in the manifest than in the service")
    } else {
        format!("{column} has the {name} {trained} in the manifest, but {served} in the service")
    })
}

/// One thing that decides the values of a column, such as its window.
type Aspect = (&'static str, Meaning);

#[derive(Clone, PartialEq)]
struct Meaning {
    text: String,
    /// For a formula, whose text is cut short: a hash of all of it.
    digest: u64,
}

impl Meaning {
    const fn new(text: String) -> Self {
        Self { text, digest: 0 }
    }

    /// Steps share operands, so the complete text of a formula could grow exponentially.
    fn of_step(name: &str, ty: &str, operands: &[u32], earlier: &[Self]) -> Option<Self> {
        let operands: Vec<_> =
            operands.iter().map(|index| earlier.get(*index as usize)).collect::<Option<_>>()?;
        let mut hasher = DefaultHasher::new();
        (name, ty).hash(&mut hasher);
        operands.iter().for_each(|operand| operand.digest.hash(&mut hasher));
        let shown = operands.iter().take(SHOWN_CHARACTERS).map(|operand| operand.text.as_str());
        let shown = shown.collect::<Vec<_>>().join(", ");
        let text = if operands.is_empty() { name.to_owned() } else { format!("{name}({shown})") };
        Some(Self {
            text: text.chars().take(2 * SHOWN_CHARACTERS).collect(),
            digest: hasher.finish(),
        })
    }
}

/// Describes the columns that a model gets, and the hidden ones from which they are derived. Returns
/// `None` if the plan refers to a view or a step that it lacks.
fn describe_columns(plan: &Plan) -> Option<Vec<(&str, Vec<Aspect>)>> {
    let keys = plan.views.iter().flat_map(|view| &view.keys).map(|key| &key.feature);
    let read: BTreeSet<_> =
        plan.expression_steps.iter().map(|step| &step.input).chain(keys).collect();
    let is_used = |column: &&TrainingColumn| !column.is_hidden || read.contains(&column.name);
    let expressions = describe_expressions(&plan.expression_steps)?;
    let mut columns = Vec::new();
    for column in plan.columns.iter().filter(is_used) {
        let mut aspects = describe_computation(column)?;
        let view = plan.views.get(column.view as usize)?;
        aspects.extend(describe_rows(view));
        aspects.push(("expression fields", describe_expression_fields(column, view)));
        columns.push((column, aspects));
    }
    columns.extend(plan.request.iter().filter(is_used).map(|column| (column, Vec::new())));
    for column in &plan.computed {
        let expression = expressions.get(column.expression_step as usize)?;
        columns.push((column, vec![("expression", expression.clone())]));
    }
    let complete = columns.into_iter().map(|(column, mut aspects)| {
        aspects.extend(describe_values(column));
        (column.name.as_str(), aspects)
    });
    Some(complete.collect())
}

fn describe_values(column: &TrainingColumn) -> [Aspect; 3] {
    let default = match &column.default_json {
        Some(json) if column.default_for_null => format!("{json} (also for nulls)"),
        Some(json) => json.clone(),
        None => "none".to_owned(),
    };
    [
        ("type", Meaning::new(column.r#type.clone())),
        ("default", Meaning::new(default)),
        ("categories", Meaning::new(format!("{:?}", column.categories))),
    ]
}

/// Which rows or events a column reads.
fn describe_rows(view: &v1::TrainingView) -> Vec<Aspect> {
    let describe_key = |key: &v1::TrainingKey| {
        let source = if key.feature.is_empty() { &key.name } else { &key.feature };
        let origin =
            if *source == key.table_column { String::new() } else { format!(" from {source}") };
        let field = match key.event_field.as_str() {
            "" => String::new(),
            field => format!(" in the field {field}"),
        };
        format!("{} ({}){field}{origin}", key.table_column, key.r#type)
    };
    let name = view.name.split_once('@').map_or(view.name.as_str(), |(name, _)| name);
    let mut aspects = vec![
        ("view", Meaning::new(name.to_owned())),
        ("keys", Meaning::new(describe_set(view.keys.iter().map(describe_key)))),
        ("ttl", Meaning::new(describe_duration(view.ttl_us.unwrap_or(0)))),
    ];
    // A stream with the name of its view adds nothing to that name.
    if let Some(stream) = view.stream.as_ref().filter(|stream| stream.name != name) {
        aspects.push(("stream", Meaning::new(stream.name.clone())));
    }
    aspects
}

/// The expression fields that a column or its keys read, also indirectly.
fn describe_expression_fields(column: &TrainingColumn, view: &v1::TrainingView) -> Meaning {
    let keys = view.keys.iter();
    let mut unread: Vec<&String> = keys
        .map(|key| if key.event_field.is_empty() { &key.table_column } else { &key.event_field })
        .collect();
    for events in column.steps.iter().filter_map(|step| step.events.as_ref()) {
        unread.push(&events.field);
        unread.extend(&events.list_fields);
        unread.extend(events.conditions.iter().map(|condition| &condition.field));
    }
    let mut texts = BTreeMap::new();
    while let Some(name) = unread.pop() {
        if let Some(expression) =
            view.events.as_ref().and_then(|events| events.expressions.get(name))
            && texts.insert(name, &expression.text).is_none()
        {
            unread.extend(&expression.inputs);
        }
    }
    Meaning::new(describe_set(texts.iter().map(|(name, text)| format!("{name} = {text}"))))
}

fn describe_computation(column: &TrainingColumn) -> Option<Vec<Aspect>> {
    let mut formulas = Vec::new();
    for step in &column.steps {
        let name =
            step.operation().as_str_name().trim_start_matches("PLAN_OPERATION_").to_lowercase();
        formulas.push(Meaning::of_step(&name, "", &step.operands, &formulas)?);
    }
    // An average reads one window twice, and a ratio reads two windows.
    let describe = |setting: fn(&v1::WindowEvents) -> String| {
        let windows = column.steps.iter().filter_map(|step| step.events.as_ref());
        let mut texts: Vec<_> = windows.map(setting).collect();
        if texts.iter().all(|text| *text == texts[0]) {
            texts.truncate(1);
        }
        Meaning::new(texts.join(" / "))
    };
    Some(vec![
        ("function", formulas.pop()?),
        ("field", describe(|events| events.field.clone())),
        ("window", describe(|events| describe_duration(events.window_us))),
        ("hop", describe(|events| describe_duration(events.hop_us))),
        (
            "filter",
            describe(|events| describe_set(events.conditions.iter().map(describe_condition))),
        ),
        ("limit n", describe(|events| events.n.to_string())),
        ("percentile p", describe(|events| events.p.to_string())),
        ("half_life", describe(|events| describe_duration(events.half_life_us))),
        (
            "lined-up list fields",
            describe(|events| describe_set(events.list_fields.iter().cloned())),
        ),
    ])
}

fn describe_condition(condition: &v1::EventCondition) -> String {
    let strings = condition.strings.iter().map(|text| format!("{text:?}"));
    let integers = condition.integers.iter().map(ToString::to_string);
    let values = describe_set(
        strings.chain(integers).chain(condition.floats.iter().map(ToString::to_string)),
    );
    let test = match condition.comparison() {
        EventComparison::Unspecified => format!("in {values}"),
        EventComparison::NoneOf => format!("not in {values}"),
        EventComparison::Less => format!("< {values}"),
        EventComparison::LessOrEqual => format!("<= {values}"),
        EventComparison::Greater => format!("> {values}"),
        EventComparison::GreaterOrEqual => format!(">= {values}"),
        EventComparison::IsNull => "is null".to_owned(),
        EventComparison::IsNotNull => "is not null".to_owned(),
    };
    format!("{} {test}", condition.field)
}

/// Returns the formula of each step.
fn describe_expressions(steps: &[v1::ExpressionStep]) -> Option<Vec<Meaning>> {
    let mut formulas = Vec::new();
    for step in steps {
        let name = match &step.literal {
            Some(Literal::BoolValue(flag)) => flag.to_string(),
            Some(Literal::IntegerValue(number) | Literal::TimestampUs(number)) => {
                number.to_string()
            }
            Some(Literal::FloatValue(number)) => format!("{number:?}"),
            Some(Literal::StringValue(text)) => format!("{text:?}"),
            Some(Literal::BytesValue(bytes)) => format!("{bytes:?}"),
            None if step.input.is_empty() => step.operator.clone(),
            None => step.input.clone(),
        };
        formulas.push(Meaning::of_step(&name, &step.r#type, &step.operands, &formulas)?);
    }
    Some(formulas)
}

/// Lists items whose order has no meaning.
fn describe_set(items: impl Iterator<Item = String>) -> String {
    let sorted: BTreeSet<_> = items.collect();
    format!("[{}]", sorted.into_iter().collect::<Vec<_>>().join(", "))
}

fn describe_duration(micros: u64) -> String {
    if micros == 0 {
        "none".to_owned()
    } else {
        HumanDuration::from_millis(micros / 1_000).to_string()
    }
}
