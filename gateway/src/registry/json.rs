//! The registry's responses as JSON. HTTP responses and the command line use the same form. It is
//! an interface: docs/reference/registry.md describes it, and fields are only added.

use proto::conversion::value_text::format_timestamp;
use serde_json::{Value, json};
use wire::v1;

/// Converts a plan.
pub fn plan(plan: &v1::PlanResponse) -> Value {
    let convert_error = |change: &v1::PlanError| json!({ "reason": change.reason, "field": change.field, "message": change.message });
    json!({
        "base_revision": plan.base_revision,
        "breaks_readers": plan.breaks_readers,
        "changes": changes(&plan.changes),
        "unlisted": plan.unlisted,
        "errors": plan.errors.iter().map(convert_error).collect::<Vec<_>>(),
        "mappings": plan.mappings.iter().map(mapping).collect::<Vec<_>>(),
        "warnings": plan.warnings,
    })
}

/// Converts the mapping of a source to a view.
fn mapping(mapping: &v1::SourceMapping) -> Value {
    let fields = mapping.fields.iter().map(|field| {
        json!({
            "name": field.name,
            "type": field.r#type,
            "field": field.field,
            "field_type": field.field_type,
            "problem": field.problem,
        })
    });
    json!({
        "project": mapping.project,
        "source": mapping.source,
        "view": mapping.view,
        "format": mapping.format,
        "fields": fields.collect::<Vec<_>>(),
        "warnings": mapping.warnings,
    })
}

/// Converts the result of an apply or a rollback.
pub fn apply_result(response: &v1::ApplyResponse) -> Value {
    json!({ "revision": response.revision, "changes": changes(&response.changes) })
}

/// Converts planned or applied changes.
pub fn changes(changes: &[v1::Change]) -> Value {
    let convert_change = |change: &v1::Change| {
        json!({
            "action": change.action().as_str_name().to_lowercase(),
            "project": change.project,
            "object": change.object,
            "field": change.field,
            "from": change.from,
            "to": change.to,
            "breaks_readers": change.breaks_readers,
            "read_by": change.read_by,
            "summary": change.summary,
        })
    };
    changes.iter().map(convert_change).collect()
}

/// Converts one object. Its definition is null if it is not JSON, which does not occur in a valid
/// registry.
pub fn object(object: &v1::RegistryObject) -> Value {
    let definition: Value = serde_json::from_str(&object.definition).unwrap_or(Value::Null);
    json!({
        "object": object.object,
        "project": object.project,
        "name": object.name,
        "revision": object.revision,
        "changed_revision": object.changed_revision,
        "summary": object.summary,
        "read_by": object.read_by,
        "columns": object.columns,
        "definition": definition,
    })
}

/// Converts one revision of the history.
pub fn history_entry(entry: &v1::HistoryEntry) -> Value {
    json!({
        "revision": entry.revision,
        "applied_at": format_timestamp(entry.applied_at_us),
        "author": entry.author,
        "changes": entry.changes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(actual, expected);
    }
}
