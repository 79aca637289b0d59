//! The page of a service: its models and their drift, its columns and their lineage, the defaults
//! that it serves, and code that calls it.

mod drift;

use super::{
    lookup::{LookupInput, list_inputs},
    revisions::list_changes_of,
};
use crate::{
    Scheme,
    format::{Now, Number as _, Text as _, Time as _, format_value},
    page::{Page, PageResult, Pager, object_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use proto::types::{FeatureType, ScalarType};
use registry::definition::ServiceDefinition;
use std::sync::Arc;
use wire::v1;

/// A service can read hundreds of views. Those with most missing values are listed.
const LISTED_VIEWS: usize = 20;
const LISTED_INPUTS: usize = 100;

#[derive(Template)]
#[template(path = "service.html")]
struct ServicePage<'a> {
    object: &'a v1::RegistryObject,
    service: ServiceDefinition,
    registered: v1::ListModelsResponse,
    drift: Option<Result<drift::DriftTable, ApiError>>,
    inputs: &'a [LookupInput],
    lookups: u64,
    default_share: Option<f64>,
    views: Vec<ViewRow<'a>>,
    view_count: usize,
    columns: Vec<ColumnRow<'a>>,
    hidden_inputs: Vec<Link<'a>>,
    hidden_input_count: usize,
    derivations: Vec<Derivation<'a>>,
    pager: Pager,
    /// The name of each language, and its code.
    samples: [(&'static str, String); 3],
    changes: Vec<v1::HistoryEntry>,
    now: Now,
}

struct ViewRow<'a> {
    view: &'a v1::TrainingView,
    values: u64,
    missing_share: Option<f64>,
    default_share: Option<f64>,
}

struct ColumnRow<'a> {
    number: usize,
    column: &'a v1::TrainingColumn,
    /// The address of its feature; `None` for a request feature or a computed one.
    url: Option<String>,
    is_computed: bool,
    default: Option<String>,
}

/// A box of the lineage diagram.
struct Link<'a> {
    kind: &'static str,
    name: &'a str,
    url: Option<String>,
}

/// A row of the lineage diagram: a view whose key is a feature, or a computed feature.
struct Derivation<'a> {
    inputs: Vec<Link<'a>>,
    /// The join key, or the expression.
    step: Link<'a>,
    result: Link<'a>,
}

/// What a lookup of the service sends.
struct CodeSample<'a> {
    project: &'a str,
    service: &'a str,
    cluster: v1::ClusterIdentity,
    is_tls: bool,
    has_token: bool,
    shared: Vec<&'a LookupInput>,
    rows: Vec<&'a LookupInput>,
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    let project = request.get("project");
    let name = request.get("name");
    let (object, service) = request.get_object(project, "service", name).await?;
    let (described, stats, registered) = tokio::try_join!(
        request.client.call(v1::DescribeTrainingSetRequest {
            project: project.into(),
            service: name.into(),
            plan_version: wire::TRAINING_PLAN_VERSION,
            ..Default::default()
        }),
        request
            .client
            .call(v1::ServiceStatsRequest { project: project.into(), service: name.into() }),
        request
            .client
            .call(v1::ListModelsRequest { project: project.into(), service: name.into() }),
    )?;
    let share = |part: u64, values: u64| (values > 0).then(|| part as f64 / values as f64);
    let mut views: Vec<_> = described
        .views
        .iter()
        .map(|view| {
            let name = if view.role.is_empty() { &view.name } else { &view.role };
            let served =
                stats.views.iter().find(|view| view.name == *name).cloned().unwrap_or_default();
            ViewRow {
                view,
                values: served.values,
                missing_share: share(served.missing, served.values),
                default_share: share(served.defaults, served.values),
            }
        })
        .collect();
    views.sort_by(|one, other| {
        other.missing_share.unwrap_or(0.0).total_cmp(&one.missing_share.unwrap_or(0.0))
    });
    views.truncate(LISTED_VIEWS);
    let columns = described.columns.iter().chain(&described.request).chain(&described.computed);
    let (hidden, columns): (Vec<_>, Vec<_>) = columns.partition(|column| column.is_hidden);
    let pager = Pager::new(&request, columns.len())?;
    let columns = pager.rows.clone().map(|number| ColumnRow {
        number,
        column: columns[number],
        url: link_to_column(project, &described, columns[number]).url,
        is_computed: number + described.computed.len() >= columns.len(),
        default: columns[number].default_json.as_ref().map(|json| format_value(json, 40)),
    });
    let listed_inputs = hidden.iter().take(LISTED_INPUTS);
    let inputs = list_inputs(&described);
    // As in most models, the first view is about the user, and those with other keys are about the candidates.
    let is_of_first_view = |input: &LookupInput| {
        described
            .views
            .iter()
            .find(|view| view.keys.iter().all(|key| key.feature.is_empty()))
            .is_some_and(|view| view.keys.iter().any(|key| key.name == input.name))
    };
    let has_candidates = inputs.iter().any(|input| input.is_key && !is_of_first_view(input));
    let (shared, rows) =
        inputs.iter().partition(|input| !input.is_key || has_candidates && is_of_first_view(input));
    let sample = CodeSample {
        project,
        service: name,
        cluster: request.client.identity()?,
        is_tls: request.console.scheme == Scheme::Https,
        has_token: request.client.caller().token().is_some(),
        shared,
        rows,
    };
    let page = ServicePage {
        object: &object,
        service,
        drift: drift::compare(&request, &registered.models).await,
        registered,
        inputs: &inputs,
        lookups: stats.lookups,
        default_share: share(
            stats.views.iter().map(|view| view.defaults).sum(),
            stats.views.iter().map(|view| view.values).sum(),
        ),
        views,
        view_count: described.views.len(),
        columns: columns.collect(),
        hidden_inputs: listed_inputs
            .map(|input| link_to_column(project, &described, input))
            .collect(),
        hidden_input_count: hidden.len(),
        derivations: list_derivations(&object, &described),
        samples: [
            ("Python", sample.in_python()),
            ("Go", sample.in_go()),
            ("curl", sample.for_curl()),
        ],
        changes: list_changes_of(&request, &object).await?,
        pager,
        now: request.now(),
    };
    Ok(Page::new(name, &page))
}

fn link_to_column<'a>(
    project: &str,
    described: &v1::DescribeTrainingSetResponse,
    column: &'a v1::TrainingColumn,
) -> Link<'a> {
    // Only stored features have steps.
    let url = (!column.steps.is_empty()).then(|| {
        let view = &described.views[column.view as usize].name;
        object_url(project, "feature", &format!("{view}:{}", column.feature))
    });
    Link { kind: if column.is_hidden { "hidden input" } else { "column" }, name: &column.name, url }
}

fn list_derivations<'a>(
    object: &'a v1::RegistryObject,
    described: &'a v1::DescribeTrainingSetResponse,
) -> Vec<Derivation<'a>> {
    let link_to_input = |name: &'a str| {
        let mut columns = described.columns.iter().chain(&described.request);
        match columns.find(|column| column.name == name) {
            Some(column) => link_to_column(&object.project, described, column),
            None if name.contains(':') => Link { kind: "column", name, url: None },
            None => Link { kind: "join key", name, url: None },
        }
    };
    let mut derivations = Vec::new();
    for view in &described.views {
        let keys = view.keys.iter().filter(|key| !key.feature.is_empty());
        derivations.extend(keys.map(|key| Derivation {
            inputs: vec![link_to_input(&key.feature)],
            step: Link { kind: "join key", name: &key.table_column, url: None },
            result: Link {
                kind: "view",
                name: &view.name,
                url: Some(object_url(&object.project, "view", &view.name)),
            },
        }));
    }
    derivations.extend(object.computed.iter().map(|column| Derivation {
        inputs: column.inputs.iter().map(String::as_str).map(link_to_input).collect(),
        step: Link { kind: "expression", name: &column.expression, url: None },
        result: Link { kind: "computed feature", name: &column.name, url: None },
    }));
    derivations
}

impl CodeSample<'_> {
    fn in_python(&self) -> String {
        let Self { project, service, .. } = self;
        let example = |ty| match ty {
            ScalarType::Bool => "True",
            ScalarType::Bytes => "b\"a\"",
            ScalarType::Timestamp => "datetime.now(timezone.utc)",
            _ => json_example(ty),
        };
        let vector = |length| format!("[1] * {length}");
        let mut code = String::new();
        if self
            .shared
            .iter()
            .chain(&self.rows)
            .any(|input| input.ty == FeatureType::Scalar(ScalarType::Timestamp))
        {
            code += "from datetime import datetime, timezone\n\n";
        }
        let address =
            format!("{}{}", if self.is_tls { "https://" } else { "" }, self.cluster.grpc_address);
        let comment = if self.has_token { "  # reads ATOLL_TOKEN" } else { "" };
        code += &format!(
            "import atoll\n\nclient = atoll.Client(\"{address}\", project=\"{project}\"){comment}\n"
        );
        code += &format!("features = client.lookup(\n    \"{service}\",\n");
        code +=
            &format_inputs("    shared={", &self.shared, "},\n", vector, |ty| example(ty).into());
        code += &format_inputs("    rows={", &self.rows, "},\n", vector, |ty| {
            format!("[{}]", example(ty))
        });
        code + ")\nprint(features.to_dict())"
    }

    fn in_go(&self) -> String {
        let Self { project, service, .. } = self;
        let example = |ty| match ty {
            ScalarType::Bytes => "[]byte(\"a\")",
            ScalarType::Timestamp => "time.Now()",
            _ => json_example(ty),
        };
        let vector = |length| format!("make([]float32, {length})");
        let type_name = |ty: ScalarType| match ty {
            ScalarType::Bytes => "[]byte",
            ScalarType::Timestamp => "time.Time",
            _ => ty.as_str(),
        };
        let mut code = format!(
            "client, err := atoll.NewClient(\"{}\", \"{project}\"",
            self.cluster.grpc_address
        );
        if self.has_token {
            code += ",\n\tatoll.WithToken(os.Getenv(\"ATOLL_TOKEN\"))";
        }
        if self.is_tls {
            code += ",\n\tatoll.WithTLS(&tls.Config{})";
        }
        code += ")\nif err != nil {\n\treturn err\n}\ndefer client.Close()\n";
        code += &format!(
            "result, err := client.Lookup(ctx, atoll.LookupRequest{{\n\tService: \"{service}\",\n"
        );
        code += &format_inputs("\tShared:  atoll.Row{", &self.shared, "},\n", vector, |ty| {
            example(ty).into()
        });
        code += &format_inputs("\tRows:    atoll.Columns{", &self.rows, "},\n", vector, |ty| {
            format!("[]{}{{{}}}", type_name(ty), example(ty))
        });
        code + "})"
    }

    fn for_curl(&self) -> String {
        let Self { project, service, .. } = self;
        let mut code = format!(
            "curl {}://{}/v1/lookup",
            if self.is_tls { "https" } else { "http" },
            self.cluster.http_address
        );
        if self.has_token {
            code += " -H \"authorization: Bearer $ATOLL_TOKEN\"";
        }
        let vector = |length| format!("[{}]", vec!["1"; length].join(","));
        let mut body = format!("{{\n  \"project\": \"{project}\",\n  \"service\": \"{service}\"");
        body += &format_inputs(",\n  \"shared\": {", &self.shared, "}", vector, |ty| {
            json_example(ty).into()
        });
        body += &format_inputs(",\n  \"rows\": {", &self.rows, "}", vector, |ty| {
            format!("[{}]", json_example(ty))
        });
        body += "\n}";
        // An apostrophe in a category would end the shell's quotes.
        format!("{code} -d '{}'", body.replace('\'', r"'\''"))
    }
}

const fn json_example(ty: ScalarType) -> &'static str {
    match ty {
        ScalarType::Bool => "true",
        ScalarType::Int32 | ScalarType::Int64 => "1",
        ScalarType::Float32 | ScalarType::Float64 => "0.5",
        ScalarType::String => "\"a\"",
        ScalarType::Bytes => "\"YQ==\"",
        ScalarType::Timestamp => "\"2026-01-01T00:00:00Z\"",
    }
}

/// A map from names to examples, which all three languages write alike. Empty without inputs.
fn format_inputs(
    start: &str,
    inputs: &[&LookupInput],
    end: &str,
    vector_example: impl Fn(usize) -> String,
    scalar_example: impl Fn(ScalarType) -> String,
) -> String {
    let example = |ty| match ty {
        FeatureType::Scalar(scalar) | FeatureType::List(scalar) => scalar_example(scalar),
        FeatureType::Vector(_, dimension) => vector_example(dimension as usize),
    };
    let format_input = |input: &&LookupInput| match &input.first_category {
        Some(category) => format!("\"{}\": {}", input.name, serde_json::json!(category)),
        None => format!("\"{}\": {}", input.name, example(input.ty)),
    };
    let pairs: Vec<_> = inputs.iter().map(format_input).collect();
    if pairs.is_empty() { String::new() } else { format!("{start}{}{end}", pairs.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn shell_passes_a_category_to_curl_unchanged() {
        let category = "men's \"$HOME\" `id` \\";
        let department = LookupInput {
            name: "department".into(),
            ty: FeatureType::Scalar(ScalarType::String),
            is_key: false,
            first_category: Some(category.into()),
        };
        let sample = CodeSample {
            project: "shop",
            service: "ranker",
            cluster: v1::ClusterIdentity::default(),
            is_tls: false,
            has_token: false,
            shared: vec![&department],
            rows: Vec::new(),
        };
        let script = format!("curl() {{ printf %s \"$3\"; }}\n{}", sample.for_curl());
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        let body: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(body["shared"]["department"], category);
    }
}
