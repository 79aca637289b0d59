//! Converts plans and refusals of the registry to responses. A refusal names the line in the
//! definition file that it is about.

use datapath::error::ApiError;
use proto::{
    name::Name,
    reason::{ErrorReason, RequestError},
};
use registry::{
    DefinitionFile, ObjectPositions, Registry, RegistryChange, RegistryPlan,
    batch::is_query_file,
    parse_yaml_for,
    plan::DefinitionAction,
    source::{is_schema_file, is_schema_path, schema_file_name},
    state::HistoryEntry,
    yaml::strip_byte_order_mark,
};
use wire::v1;

/// Parses definition files. The text of a schema file or a query file replaces its path in the definition.
/// `project` is that of the request, or empty.
pub fn parse_files(
    files: &[v1::DefinitionFile],
    project: &str,
) -> Result<Vec<DefinitionFile>, ApiError> {
    let project = (!project.is_empty()).then(|| Name::new(project)).transpose();
    let project = project.map_err(|error| {
        ApiError::for_field(ErrorReason::InvalidRequest, "project", error.to_string())
    })?;
    let (named_files, definitions): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| is_schema_file(&file.name) || is_query_file(&file.name));
    let mut all = Vec::new();
    for file in definitions {
        let insert_text = |path: &mut String, object: String, field: &str| {
            let name = schema_file_name(&file.name, path);
            let named = named_files.iter().find(|named| named.name == name).ok_or_else(|| {
                let message = format!(
                    "{}: {object} file {path}, and the request does not have it; send it as {name}",
                    file.name
                );
                ApiError::for_field(ErrorReason::InvalidDefinition, field, message)
            })?;
            strip_byte_order_mark(&named.text).clone_into(path);
            Ok::<_, ApiError>(())
        };
        let mut parsed =
            parse_yaml_for(&file.name, &file.text, project.as_ref()).map_err(RequestError::from)?;
        for source in parsed.iter_mut().flat_map(|parsed| &mut parsed.sources) {
            let object = format!("source {} names the schema", source.name);
            for path in source.schemas_mut().filter(|schema| is_schema_path(schema)) {
                insert_text(path, object.clone(), "sources.schema")?;
            }
        }
        for (name, batch) in parsed.iter_mut().flat_map(DefinitionFile::batches_mut) {
            if batch.has_query_file() {
                insert_text(&mut batch.query, format!("{name} names the query"), "batch.query")?;
                // A checkout on Windows must not look like a change of the definition.
                batch.query = batch.query.replace("\r\n", "\n");
            }
        }
        all.extend(parsed);
    }
    Ok(all)
}

/// Converts a plan. Its errors name the line in `files`.
pub fn plan_response(
    plan: RegistryPlan,
    files: &[v1::DefinitionFile],
    registry: &Registry,
) -> v1::PlanResponse {
    let breaks_readers = plan.breaks_readers();
    let refused_change = |error: RequestError| v1::PlanError {
        reason: error.reason.to_string(),
        field: error.field,
        message: error.message,
    };
    let services = registry.affected_services(&plan.changes);
    let warnings = services.iter().filter_map(|service| {
        let models: Vec<_> = registry.models_of(service.id).map(|model| model.label()).collect();
        (!models.is_empty()).then(|| {
            format!("this affects the models of service {}: {}", service.name, models.join(", "))
        })
    });
    let affected = services.iter().map(|service| v1::AffectedService {
        project: registry.projects[&service.project].to_string(),
        name: service.name.to_string(),
        owner: service.info.owner.clone(),
    });
    v1::PlanResponse {
        affected_services: affected.collect(),
        base_revision: plan.base_revision.0,
        changes: plan.changes.iter().map(change_response).collect(),
        unlisted: plan.unlisted,
        errors: with_positions(plan.refusals, files).into_iter().map(refused_change).collect(),
        breaks_readers,
        mappings: Vec::new(),
        warnings: warnings.collect(),
    }
}

/// Converts the changes of an entry that the request asks for. `None` if it has none of the project or the object.
pub fn history_entry(
    entry: &HistoryEntry,
    request: &v1::HistoryRequest,
) -> Option<v1::HistoryEntry> {
    let is_selected = |change: &&RegistryChange| {
        request.project.is_empty()
            || change.project.as_str() == request.project
                && (request.object.is_empty() || change.belongs_to(&request.object))
    };
    let selected: Vec<_> =
        entry.plan.iter().flat_map(|plan| &plan.changes).filter(is_selected).collect();
    let offset = request.change_offset as usize;
    let limit = if request.change_limit == 0 { usize::MAX } else { request.change_limit as usize };
    let page = || selected.iter().skip(offset).take(limit);
    let (change_count, changes) = if request.project.is_empty() {
        let stored = entry.changes.iter().skip(offset).take(limit);
        (
            entry.changes.len(),
            stored.map(|change| registry::plan::correct_plurals(change)).collect(),
        )
    } else if entry.plan.is_none() {
        let changes: Vec<_> =
            entry.changes.iter().filter(|change| is_about(change, request)).collect();
        (changes.len(), changes.into_iter().skip(offset).take(limit).cloned().collect())
    } else {
        (selected.len(), page().map(|change| change.for_display().to_string()).collect())
    };
    (change_count > 0).then(|| v1::HistoryEntry {
        revision: entry.revision.0,
        applied_at_us: to_micros(entry.at_millis),
        author: entry.author.clone(),
        changes,
        change_count: change_count as u32,
        diff: page().take_while(|_| request.diff).map(|change| change_response(change)).collect(),
    })
}

/// Whether the text of a change names the requested object, or else any object of the requested
/// project, as in "replace the rows of view shop/item@1". Replacements, builds, loads, undos and
/// models have no plan that would say so.
fn is_about(change: &str, request: &v1::HistoryRequest) -> bool {
    let is_requested = |(kind, qualified_name): (&str, &str)| {
        let Some((project, name)) = qualified_name.split_once('/') else { return false };
        let is_object = match request.object.split_once(' ') {
            Some(object) => object == (kind, name),
            None => request.object.is_empty() && ["view", "stream", "service"].contains(&kind),
        };
        project == request.project && is_object
    };
    // The system repeats these changes all the time, and they would hide the others.
    let is_routine = change.starts_with("drop the expired rows");
    let words = change.split(' ');
    !is_routine && words.clone().zip(words.skip(1)).any(is_requested)
}

pub fn to_micros(millis: u64) -> i64 {
    i64::try_from(millis.saturating_mul(1_000)).unwrap_or(i64::MAX)
}

/// Combines several refusals into one error. The first one decides the reason; the message has all
/// of them.
pub fn refusals_to_error(refusals: Vec<RequestError>, files: &[v1::DefinitionFile]) -> ApiError {
    let refusals = with_positions(refusals, files);
    let Some(first) = refusals.first() else {
        return ApiError::internal("the registry refused without a reason");
    };
    let messages: Vec<&str> = refusals.iter().map(|error| error.message.as_str()).collect();
    let mut failure = ApiError::new(first.reason, messages.join("; "));
    failure.fields = refusals.into_iter().filter(|error| !error.field.is_empty()).collect();
    failure
}

/// Adds the file, line and column of each refused object to its message, if a file defines it.
fn with_positions(
    mut refusals: Vec<RequestError>,
    files: &[v1::DefinitionFile],
) -> Vec<RequestError> {
    if refusals.is_empty() {
        return refusals;
    }
    let positions =
        ObjectPositions::new(files.iter().map(|file| (file.name.as_str(), file.text.as_str())));
    for error in &mut refusals {
        if let Some(position) = positions.find(&error.field) {
            error.message = format!("{position}: {}", error.message);
        }
    }
    refusals
}

/// Converts one change.
pub fn change_response(change: &RegistryChange) -> v1::Change {
    let change = change.for_display();
    let action = match change.action {
        DefinitionAction::Create => v1::ChangeAction::Create,
        DefinitionAction::Alter => v1::ChangeAction::Alter,
        DefinitionAction::Deprecate => v1::ChangeAction::Deprecate,
        DefinitionAction::Remove => v1::ChangeAction::Remove,
    };
    v1::Change {
        action: action.into(),
        project: change.project.to_string(),
        object: change.object.clone(),
        field: change.field.clone(),
        from: change.from.clone(),
        to: change.to.clone(),
        breaks_readers: change.breaks_readers,
        read_by: change.read_by.clone(),
        summary: change.to_string(),
    }
}
