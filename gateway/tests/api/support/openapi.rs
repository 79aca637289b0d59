//! Checks requests and responses against `/openapi.json`: every field must be documented.

use serde_json::{Value, json};
use std::sync::OnceLock;

/// The API description, with additional properties forbidden in every object. Clients must accept
/// new fields, but a test must fail on an undocumented one.
fn document() -> &'static Value {
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    DOCUMENT.get_or_init(|| {
        let mut document = gateway::http::document();
        forbid_additional_properties(&mut document);
        document
    })
}

fn forbid_additional_properties(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if map.get("properties").is_some_and(Value::is_object)
                && !map.contains_key("additionalProperties")
            {
                map.insert("additionalProperties".into(), json!(false));
            }
            map.values_mut().for_each(forbid_additional_properties);
        }
        Value::Array(items) => items.iter_mut().for_each(forbid_additional_properties),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns the violations of a schema of the API description.
pub fn violations(schema: &Value, value: &Value) -> Vec<String> {
    let root = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "allOf": [schema],
        "components": document()["components"],
    });
    let validator = jsonschema::validator_for(&root).expect("the document has valid schemas");
    let errors = validator.iter_errors(value);
    errors.map(|error| format!("{error} at {}", error.instance_path())).collect()
}

/// Finds the operation for a path.
pub fn operation(method: &str, path: &str) -> Option<&'static Value> {
    let path = path.split('?').next().unwrap_or(path);
    let paths = document()["paths"].as_object().expect("paths");
    let matches_path = |template: &str| {
        let template = template.split('/');
        let actual = path.split('/');
        template.clone().count() == actual.clone().count()
            && template.zip(actual).all(|(part, segment)| {
                part == segment || part.starts_with('{') && !segment.is_empty()
            })
    };
    let exact = paths.get(path);
    let path_item = exact.or_else(|| {
        paths.iter().find(|(template, _)| matches_path(template)).map(|(_, item)| item)
    });
    path_item?.get(method.to_lowercase())
}

/// Fails the test if a request or response does not match the API description. For an unknown path
/// or method, the response must be the general error body.
pub fn check(method: &str, path: &str, request: &str, status: u16, response: &str) {
    let exchange = || format!("{method} {path}: {status} {}", &response[..response.len().min(600)]);
    let Some(operation) = operation(method, path) else {
        assert!(matches!(status, 404 | 405), "not in /openapi.json: {}", exchange());
        let error = json!({ "$ref": "#/components/schemas/Error" });
        let response = serde_json::from_str(response).expect("an error body");
        assert_eq!(violations(&error, &response), Vec::<String>::new(), "{}", exchange());
        return;
    };
    let documented_response = &operation["responses"][status.to_string()];
    assert!(!documented_response.is_null(), "the status is not in /openapi.json: {}", exchange());
    if status < 400
        && let Some(schema) = operation.pointer("/requestBody/content/application~1json/schema")
    {
        let sent: Value = serde_json::from_str(request).expect("an accepted request is JSON");
        assert_eq!(
            violations(schema, &sent),
            Vec::<String>::new(),
            "request of {}: {sent}",
            exchange()
        );
    }
    if let Some(schema) = documented_response.pointer("/content/application~1json/schema") {
        let response = serde_json::from_str(response).expect("the response is JSON");
        assert_eq!(
            violations(schema, &response),
            Vec::<String>::new(),
            "response of {}",
            exchange()
        );
    }
}
