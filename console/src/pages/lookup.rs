//! Looks up one row of a service or a view, and shows each value with its status, age and origin.

use crate::{
    format::{Now, Number as _, Text as _, Time as _, format_value},
    page::{Page, PageResult, Pager, to_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use futures::future::join_all;
use gateway::local_client::new_key_column;
use prost::Message as _;
use proto::{
    conversion::{input::Rules, table_text, value_text::parse_micros},
    duration,
    reason::ErrorReason,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::{
    packed::{self, lookup_request::Select},
    v1,
};

/// How many services, and how many views, the first step offers.
const CHOICES: u32 = 24;
const VALUE_CHARACTERS: usize = 300;

#[derive(Template)]
#[template(path = "lookup_choice.html")]
struct ChoicePage<'a> {
    query: &'a str,
    /// Each with its heading.
    groups: [(&'static str, v1::SearchResponse); 2],
}

#[derive(Template)]
#[template(path = "lookup.html")]
struct LookupPage<'a> {
    request: &'a PageRequest,
    project: &'a str,
    /// "service" or "view".
    kind: &'static str,
    name: &'a str,
    inputs: &'a [LookupInput],
    has_hidden_inputs: bool,
    result: Option<Result<LookupResult, ApiError>>,
    now: Now,
}

/// A join key or a request feature.
pub struct LookupInput {
    pub name: String,
    pub ty: FeatureType,
    pub is_key: bool,
    /// A valid example, for a request feature with categories.
    pub first_category: Option<String>,
}

struct LookupResult {
    region: String,
    /// In seconds, by the region that accepted the writes.
    staleness: Vec<(String, Option<f64>)>,
    values: Vec<ValueRow>,
    pager: Pager,
}

struct ValueRow {
    name: String,
    ty: String,
    /// `None` if there is neither a value nor a default.
    value: Option<String>,
    status: String,
    is_default: bool,
    event_time_micros: Option<i64>,
    /// An aggregate has the time of the lookup, which says nothing about its events.
    is_aggregate: bool,
    origin: String,
    explain_url: Option<String>,
}

/// What the page shows of the response of `POST /v1/lookup`.
#[derive(Deserialize)]
struct LookupJson<'a> {
    #[serde(borrow)]
    features: Vec<FeatureJson<'a>>,
    region: String,
    staleness: StalenessJson,
}

#[derive(Deserialize)]
struct FeatureJson<'a> {
    name: String,
    #[serde(rename = "type")]
    ty: String,
    #[serde(borrow)]
    values: [&'a RawValue; 1],
    statuses: [String; 1],
    #[serde(default)]
    defaulted: Vec<usize>,
    #[serde(default)]
    event_times: [Option<String>; 1],
}

#[derive(Deserialize)]
struct StalenessJson {
    origins: BTreeMap<String, Option<String>>,
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    let project = request.get("project");
    let mut description = v1::DescribeTrainingSetRequest {
        project: project.into(),
        plan_version: wire::TRAINING_PLAN_VERSION,
        ..Default::default()
    };
    let (kind, name, select) = match (request.get("service"), request.get("view")) {
        ("", "") => return offer_choices(&request).await,
        ("", view) => {
            description.features = vec![format!("{view}:*")];
            (
                "view",
                view,
                Select::Features(packed::Features { names: description.features.clone() }),
            )
        }
        (service, _) => {
            description.service = service.into();
            ("service", service, Select::Service(service.into()))
        }
    };
    let described = request.client.call(description).await?;
    let inputs = list_inputs(&described);
    let is_submitted =
        inputs.is_empty() || request.parameters.iter().any(|(name, _)| name.starts_with("key."));
    let result = if is_submitted {
        Some(look_up(&request, select, &described, &inputs).await)
    } else {
        None
    };
    let page = LookupPage {
        request: &request,
        project,
        kind,
        name,
        inputs: &inputs,
        has_hidden_inputs: described.columns.iter().any(|column| column.is_hidden),
        result,
        now: request.now(),
    };
    let error = page.result.as_ref().and_then(|result| result.as_ref().err());
    Ok(Page::form(format!("Look up {name}"), &page, error))
}

/// What a lookup of these columns sends: each join key once, and then the request features.
pub fn list_inputs(described: &v1::DescribeTrainingSetResponse) -> Vec<LookupInput> {
    let keys = described
        .views
        .iter()
        .flat_map(|view| &view.keys)
        .filter(|key| key.feature.is_empty())
        .map(|key| (&key.name, &key.r#type, true, None));
    let request = described
        .request
        .iter()
        .map(|column| (&column.table_column, &column.r#type, false, column.categories.first()));
    let mut names = BTreeSet::new();
    let inputs = keys.chain(request).filter(|(name, ..)| names.insert(*name));
    let inputs = inputs.filter_map(|(name, ty, is_key, category)| {
        Some(LookupInput {
            name: name.clone(),
            ty: ty.parse().ok()?,
            is_key,
            first_category: category.cloned(),
        })
    });
    inputs.collect()
}

impl LookupInput {
    /// The text of its field in the form.
    pub fn text<'a>(&self, request: &'a PageRequest) -> &'a str {
        request.get(&format!("key.{}", self.name))
    }

    /// A hint for its empty field.
    const fn placeholder(&self) -> Option<&'static str> {
        match self.ty {
            FeatureType::Scalar(ScalarType::Timestamp) => Some("2026-01-31T12:00:00Z"),
            FeatureType::Scalar(ScalarType::Bytes) => Some("base64"),
            FeatureType::Scalar(ScalarType::Bool) => Some("true or false"),
            FeatureType::Vector(..) | FeatureType::List(_) => Some("[1, 0, …]"),
            FeatureType::Scalar(_) => None,
        }
    }

    pub fn to_column(&self, request: &PageRequest) -> Result<packed::KeyColumn, ApiError> {
        parse_column(&self.name, self.ty, self.text(request))
    }
}

/// Parses a text as `atoll get` does. An empty one is null.
fn parse_column(name: &str, ty: FeatureType, text: &str) -> Result<packed::KeyColumn, ApiError> {
    let value = if text.is_empty() {
        Ok(TypedValue::Null)
    } else {
        table_text::parse(ty, text, &Rules::REQUEST)
    };
    let value = value.map_err(|error| {
        ApiError::for_field(ErrorReason::WrongType, name, format!("{name} is {ty}: {error}"))
    })?;
    Ok(new_key_column(name, ty, &value))
}

/// Both kinds of columns have the same encoding.
pub fn to_public_column(column: &packed::KeyColumn) -> v1::KeyColumn {
    v1::KeyColumn::decode(&*column.encode_to_vec()).expect("a parsed value is valid")
}

async fn offer_choices(request: &PageRequest) -> PageResult {
    let query = request.get("q");
    let search = |kind: &str| {
        request.client.call(v1::SearchRequest {
            query: query.into(),
            object: kind.into(),
            limit: CHOICES,
            ..Default::default()
        })
    };
    let groups = [("Services", search("service").await?), ("Views", search("view").await?)];
    Ok(Page::new("Lookup", &ChoicePage { query, groups }))
}

async fn look_up(
    request: &PageRequest,
    select: Select,
    described: &v1::DescribeTrainingSetResponse,
    inputs: &[LookupInput],
) -> Result<LookupResult, ApiError> {
    let lookup = packed::LookupRequest {
        project: request.get("project").into(),
        select: Some(select),
        shared: inputs.iter().map(|input| input.to_column(request)).collect::<Result<_, _>>()?,
        event_times: true,
        on_unavailable: packed::OnUnavailable::Serve.into(),
        ..Default::default()
    };
    let json = request.client.lookup(&lookup).await?;
    let response: LookupJson<'_> = serde_json::from_slice(&json)
        .map_err(|error| ApiError::internal(format!("the response cannot be read: {error}")))?;
    let pager = Pager::new(request, response.features.len())?;
    let features = pager.select(&response.features);
    let columns =
        || described.columns.iter().filter(|column| !column.is_hidden).skip(pager.rows.start);
    let find_row = |view: u32| ViewRow::find(request, &described.views[view as usize], &response);

    // A lookup does not say which region wrote a value. The replicas that it has read do.
    let with_values =
        features.iter().zip(columns()).filter(|(feature, _)| feature.event_times[0].is_some());
    let views: BTreeSet<_> = with_values.map(|(_, column)| column.view).collect();
    let mut calls = Vec::new();
    for index in views {
        let explain = find_row(index).and_then(|row| row.to_explain_request(&response.region));
        if let Some(explain) = explain {
            let call = request.client.call(explain);
            calls.push(async move { (index, call.await.unwrap_or_default()) });
        }
    }
    let explanations: BTreeMap<_, _> = join_all(calls).await.into_iter().collect();

    let values = features.iter().zip(columns().map(Some).chain(std::iter::repeat(None))).map(
        |(feature, column)| {
            let event_time_micros =
                feature.event_times[0].as_ref().and_then(|time| parse_micros(time).ok());
            let is_default = !feature.defaulted.is_empty();
            let origin = column.and_then(|column| {
                find_origin(explanations.get(&column.view)?, column, event_time_micros?)
            });
            ValueRow {
                name: feature.name.clone(),
                ty: feature.ty.clone(),
                value: (is_default || feature.statuses[0] == "PRESENT")
                    .then(|| format_value(feature.values[0].get(), VALUE_CHARACTERS)),
                status: feature.statuses[0].clone(),
                is_default,
                event_time_micros,
                is_aggregate: column
                    .is_some_and(|column| described.views[column.view as usize].events.is_some()),
                origin: origin.unwrap_or_default(),
                explain_url: column
                    .and_then(|column| Some(find_row(column.view)?.explain_url(&column.feature))),
            }
        },
    );
    let to_seconds = |text: Option<String>| Some(duration::parse(&text?)?.as_secs_f64());
    Ok(LookupResult {
        values: values.collect(),
        region: response.region,
        staleness: response
            .staleness
            .origins
            .into_iter()
            .map(|(origin, age)| (origin, to_seconds(age)))
            .collect(),
        pager,
    })
}

/// The regions whose writes make up a value. `None` if it has changed since the lookup.
fn find_origin(
    explanation: &v1::ExplainResponse,
    column: &v1::TrainingColumn,
    event_time_micros: i64,
) -> Option<String> {
    explanation.replicas.iter().find_map(|replica| {
        let cells = replica.cells.iter().filter(|cell| cell.feature == column.feature);
        let versions = cells
            .filter(|cell| cell.value_region.is_empty() || cell.status == "PRESENT")
            .filter_map(|cell| cell.version.as_ref());
        let origins: BTreeSet<_> =
            versions.clone().map(|version| version.origin.as_str()).collect();
        { versions }
            .any(|version| version.event_time_us == event_time_micros)
            .then(|| origins.into_iter().collect::<Vec<_>>().join(", "))
    })
}

/// The row of a view that a lookup has read.
struct ViewRow<'a> {
    project: &'a str,
    view: &'a v1::TrainingView,
    key_texts: Vec<String>,
}

impl<'a> ViewRow<'a> {
    /// `None` if a key is null, or comes from a feature that the service does not return.
    fn find(
        request: &'a PageRequest,
        view: &'a v1::TrainingView,
        response: &LookupJson<'_>,
    ) -> Option<Self> {
        let find_text = |key: &v1::TrainingKey| -> Option<String> {
            if key.feature.is_empty() {
                return Some(request.get(&format!("key.{}", key.name)).to_owned());
            }
            let supplier = response.features.iter().find(|feature| feature.name == key.feature)?;
            let json = supplier.values[0].get();
            serde_json::from_str(json).unwrap_or_else(|_| Some(json.to_owned()))
        };
        let texts = view.keys.iter().map(|key| find_text(key).filter(|text| !text.is_empty()));
        let key_texts = texts.collect::<Option<_>>()?;
        Some(Self { project: request.get("project"), view, key_texts })
    }

    fn to_explain_request(&self, region: &str) -> Option<v1::ExplainRequest> {
        let keys = self.view.keys.iter().zip(&self.key_texts).map(|(key, text)| {
            let column = parse_column(&key.table_column, key.r#type.parse().ok()?, text).ok()?;
            Some(to_public_column(&column))
        });
        let holder = self.view.regions.iter().find(|holder| *holder == region);
        Some(v1::ExplainRequest {
            project: self.project.to_owned(),
            view: self.view.name.clone(),
            keys: keys.collect::<Option<_>>()?,
            region: holder.cloned().unwrap_or_default(),
        })
    }

    fn explain_url(&self, feature: &str) -> String {
        let names: Vec<_> =
            self.view.keys.iter().map(|key| format!("key.{}", key.table_column)).collect();
        let keys = names.iter().map(String::as_str).zip(self.key_texts.iter().map(String::as_str));
        let row = [("project", self.project), ("view", &self.view.name), ("feature", feature)];
        format!("{}#f-{feature}", to_url("/console/explain", row.into_iter().chain(keys)))
    }
}
