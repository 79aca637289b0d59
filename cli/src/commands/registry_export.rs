//! `atoll registry export`: prints the registry as definition files, one YAML document for each
//! project, and several for a very large one. `atoll apply` accepts them and finds no change.

use super::context::CommandContext;
use anyhow::Context as _;
use client::calls::COMMAND_DEADLINE;
use registry::validate::OBJECTS_PER_FILE;
use serde::Serialize;
use serde_json::{Map, Value as Json};
use wire::v1::{ListRequest, RegistryObject};

/// Definitions of one project.
#[derive(Debug, Serialize)]
struct ProjectDefinitions {
    project: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entities: Vec<Json>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sources: Vec<Json>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    streams: Vec<Json>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    views: Vec<Json>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    services: Vec<Json>,
}

/// Prints the definitions of one project or of all, as of a revision or now.
pub async fn run(
    context: &CommandContext,
    project: Option<String>,
    at_revision: Option<u64>,
) -> anyhow::Result<()> {
    let projects = match project {
        Some(project) => vec![project],
        None => {
            let response = context.gateways.list(ListRequest::default(), COMMAND_DEADLINE).await?;
            response
                .objects
                .into_iter()
                .filter(|object| object.object == "project")
                .map(|object| object.name)
                .collect()
        }
    };
    let mut documents = Vec::new();
    for project in projects {
        let request = ListRequest {
            project: project.clone(),
            object: String::new(),
            at_revision,
            include_streams: true,
        };
        let response = context.gateways.list(request, COMMAND_DEADLINE).await?;
        documents.extend(collect_definitions(&project, &response.objects)?);
    }
    let yaml: Vec<String> = documents.iter().map(to_yaml).collect::<anyhow::Result<_>>()?;
    context.output.print_records(
        || yaml.join("---\n").trim_end().to_owned(),
        documents.iter().map(|document| serde_json::to_value(document).unwrap_or(Json::Null)),
    )?;
    Ok(())
}

/// Returns the documents for one project, none of which has too many objects.
fn collect_definitions(
    project: &str,
    objects: &[RegistryObject],
) -> anyhow::Result<Vec<ProjectDefinitions>> {
    let parse_definitions = |kind: &str| {
        objects
            .iter()
            .filter(|object| object.object == kind)
            .map(|object| {
                let definition: Result<Json, _> = serde_json::from_str(&object.definition);
                definition.with_context(|| {
                    format!("the definition of {} {} is not JSON", object.object, object.name)
                })
            })
            .collect::<anyhow::Result<Vec<Json>>>()
    };
    let kinds = [
        parse_definitions("entity")?,
        parse_definitions("source")?,
        parse_definitions("stream")?,
        parse_definitions("view")?,
        parse_definitions("service")?,
    ];
    let most_objects = kinds.iter().map(Vec::len).max().unwrap_or_default();
    let document = |index: usize| {
        let [entities, sources, streams, views, services] = kinds.each_ref().map(|definitions| {
            let mut parts = definitions.chunks(OBJECTS_PER_FILE);
            parts.nth(index).unwrap_or_default().to_vec()
        });
        ProjectDefinitions {
            project: project.to_owned(),
            entities,
            sources,
            streams,
            views,
            services,
        }
    };
    let count = most_objects.div_ceil(OBJECTS_PER_FILE).max(1);
    Ok((0..count).map(document).collect())
}

fn to_yaml<T: Serialize>(value: &T) -> anyhow::Result<String> {
    serde_saphyr::to_string(value).context("cannot write the definitions as YAML")
}

/// Converts a definition from JSON, the form in which responses carry it, to YAML, the form that
/// people write.
pub fn json_to_yaml(json: &str) -> Option<String> {
    let value: Map<String, Json> = serde_json::from_str(json).ok()?;
    serde_saphyr::to_string(&value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_project_becomes_several_documents() {
        let object = |kind: &str, index: usize| RegistryObject {
            object: kind.to_owned(),
            definition: format!("{{\"name\": \"{kind}_{index}\"}}"),
            ..Default::default()
        };
        let mut objects: Vec<RegistryObject> =
            (0..=OBJECTS_PER_FILE).map(|index| object("view", index)).collect();
        objects.push(object("entity", 0));
        let documents = collect_definitions("shop", &objects).unwrap();
        let counts =
            documents.iter().map(|document| (document.entities.len(), document.views.len()));
        assert!(counts.eq([(1, OBJECTS_PER_FILE), (0, 1)]));
        assert_eq!(collect_definitions("empty", &[]).unwrap().len(), 1);
    }
}
