//! The registry's responses as JSON. HTTP responses and the command line use the same form. It is
//! an interface: docs/reference/definitions.md describes it, and fields are only added.

use crate::message_json::MessageJson;
use proto::conversion::value_text::format_timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use wire::v1;

/// What applying some definitions would change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PlanJson {
    base_revision: u64,
    breaks_readers: bool,
    changes: Vec<ChangeJson>,
    unlisted: Vec<String>,
    errors: Vec<MessageJson<v1::PlanError>>,
    mappings: Vec<MessageJson<v1::SourceMapping>>,
    warnings: Vec<String>,
}

/// The result of an apply or a rollback.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ApplyResultJson {
    revision: u64,
    changes: Vec<ChangeJson>,
}

/// A planned or applied change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ChangeJson {
    #[schemars(extend("enum" = ["create", "alter", "deprecate", "remove"]))]
    action: String,
    project: String,
    object: String,
    field: String,
    from: Option<String>,
    to: Option<String>,
    breaks_readers: bool,
    read_by: Vec<String>,
    summary: String,
}

/// A load that has replaced a period of a stream. Times are in microseconds since 1970.
#[derive(Debug, Serialize, JsonSchema)]
struct CompletedLoadJson {
    revision: u64,
    start_us: i64,
    end_us: i64,
    events: u64,
    known_after_us: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_known_times: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    known_at_us: Option<i64>,
    state: String,
}

impl CompletedLoadJson {
    fn new(load: &v1::CompletedLoad) -> Self {
        let v1::CompletedLoad {
            revision,
            start_us,
            end_us,
            events,
            known_after_us,
            has_known_times,
            known_at_us,
            state,
        } = load.clone();
        Self {
            revision,
            start_us,
            end_us,
            events,
            known_after_us,
            has_known_times,
            known_at_us,
            state,
        }
    }
}

/// A backfill of a view. Only the period of a batch source has a start and an end.
#[derive(Debug, Serialize, JsonSchema)]
struct CompletedBackfillJson {
    id: u64,
    revision: u64,
    start_us: Option<i64>,
    end_us: Option<i64>,
    is_undone: bool,
}

impl CompletedBackfillJson {
    const fn new(backfill: &v1::CompletedBackfill) -> Self {
        let v1::CompletedBackfill { id, revision, start_us, end_us, is_undone } = *backfill;
        Self { id, revision, start_us, end_us, is_undone }
    }
}

/// A feature that a service computes, with the columns and join keys that it depends on.
#[derive(Debug, Serialize, JsonSchema)]
struct ComputedColumnJson {
    name: String,
    #[serde(rename = "type")]
    ty: String,
    expression: String,
    inputs: Vec<String>,
}

impl ComputedColumnJson {
    fn new(column: &v1::ComputedColumn) -> Self {
        let v1::ComputedColumn { name, r#type: ty, expression, inputs } = column.clone();
        Self { name, ty, expression, inputs }
    }
}

/// One object of the registry.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RegistryObjectJson {
    /// The kind of the object, such as "project", "entity", "stream", "view" or "service".
    object: String,
    project: String,
    name: String,
    revision: u64,
    changed_revision: u64,
    summary: String,
    read_by: Vec<String>,
    columns: Vec<String>,
    inputs: Vec<String>,
    computed: Vec<ComputedColumnJson>,
    views: Vec<String>,
    loads: Vec<CompletedLoadJson>,
    /// For views: the last backfills, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    backfills: Vec<CompletedBackfillJson>,
    definition: Option<Map<String, Value>>,
}

/// One revision of the registry.
#[derive(Debug, Serialize, JsonSchema)]
pub struct HistoryEntryJson {
    revision: u64,
    applied_at: Option<String>,
    author: String,
    changes: Vec<String>,
}

/// Converts a plan.
pub fn plan(plan: &v1::PlanResponse) -> PlanJson {
    PlanJson {
        base_revision: plan.base_revision,
        breaks_readers: plan.breaks_readers,
        changes: plan.changes.iter().map(change).collect(),
        unlisted: plan.unlisted.clone(),
        errors: MessageJson::list(&plan.errors),
        mappings: MessageJson::list(&plan.mappings),
        warnings: plan.warnings.clone(),
    }
}

/// Converts the result of an apply or a rollback.
pub fn apply_result(response: &v1::ApplyResponse) -> ApplyResultJson {
    ApplyResultJson {
        revision: response.revision,
        changes: response.changes.iter().map(change).collect(),
    }
}

fn change(change: &v1::Change) -> ChangeJson {
    let action = change.action().as_str_name().to_lowercase();
    let v1::Change { project, object, field, from, to, breaks_readers, read_by, summary, .. } =
        change.clone();
    ChangeJson { action, project, object, field, from, to, breaks_readers, read_by, summary }
}

/// Converts one object. Its definition is null if it is not JSON, which does not occur in a valid
/// registry.
pub fn object(object: &v1::RegistryObject) -> RegistryObjectJson {
    RegistryObjectJson {
        object: object.object.clone(),
        project: object.project.clone(),
        name: object.name.clone(),
        revision: object.revision,
        changed_revision: object.changed_revision,
        summary: object.summary.clone(),
        read_by: object.read_by.clone(),
        columns: object.columns.clone(),
        inputs: object.inputs.clone(),
        computed: object.computed.iter().map(ComputedColumnJson::new).collect(),
        views: object.views.clone(),
        loads: object.loads.iter().map(CompletedLoadJson::new).collect(),
        backfills: object.backfills.iter().map(CompletedBackfillJson::new).collect(),
        definition: serde_json::from_str(&object.definition).ok(),
    }
}

/// Converts one revision of the history.
pub fn history_entry(entry: &v1::HistoryEntry) -> HistoryEntryJson {
    HistoryEntryJson {
        revision: entry.revision,
        applied_at: format_timestamp(entry.applied_at_us),
        author: entry.author.clone(),
        changes: entry.changes.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn plan_has_its_documented_fields() {
        let change = v1::Change {
            action: v1::ChangeAction::Remove.into(),
            project: "shop".into(),
            object: "view old@1".into(),
            breaks_readers: true,
            read_by: vec!["ranking_v1".into()],
            summary: "remove view old@1".into(),
            ..Default::default()
        };
        let refused_change = v1::PlanError {
            reason: "INCOMPATIBLE_CHANGE".into(),
            field: "view old@1".into(),
            message: "no".into(),
        };
        let actual = plan(&v1::PlanResponse {
            base_revision: 41,
            changes: vec![change],
            unlisted: vec!["view kept@1".into()],
            errors: vec![refused_change],
            breaks_readers: true,
            ..Default::default()
        });
        let expected = json!({
            "base_revision": 41,
            "breaks_readers": true,
            "changes": [{
                "action": "remove", "project": "shop", "object": "view old@1", "field": "",
                "from": null, "to": null, "breaks_readers": true, "read_by": ["ranking_v1"],
                "summary": "remove view old@1",
            }],
            "unlisted": ["view kept@1"],
            "errors": [{ "reason": "INCOMPATIBLE_CHANGE", "field": "view old@1", "message": "no" }],
            "mappings": [],
            "warnings": [],
        });
        assert_eq!(json!(actual), expected);
    }
}
