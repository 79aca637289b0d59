//! Validates Feast request bodies in the same way as Feast's server, with the same error details.

use super::error::FeastError;
use crate::{Gateway, http::read_body};
use axum::body::Body;
use datapath::{admission::PendingRequest, error::guard};
use serde_json::{Map, Value, json};

/// The memory that a value needs in addition to its text. Feast's error details repeat the input, so
/// the body is parsed as a whole.
const VALUE_BYTES: usize = 100;

/// A body that is being validated. Errors are collected in `details`.
pub struct BodyValidator {
    body: Map<String, Value>,
    details: Vec<Value>,
}

impl BodyValidator {
    /// Reads a body and parses its JSON. The body counts as pending until the second value is
    /// dropped.
    pub async fn read(
        gateway: &Gateway,
        mut body: Body,
    ) -> Result<(Self, PendingRequest), FeastError> {
        let mut pending = gateway.admission().pending_requests().start();
        let bytes = read_body::read_body(&mut body, &mut pending).await?;
        let value_count = bytes.iter().filter(|byte| **byte == b',').count();
        pending.add_bytes(value_count * VALUE_BYTES)?;
        guard(|| Self::parse(&bytes)).map(|validator| (validator, pending))
    }

    fn parse(bytes: &[u8]) -> Result<Self, FeastError> {
        if bytes.is_empty() {
            let detail = detail("missing", json!(["body"]), "Field required", &Value::Null);
            return Err(FeastError::Body(vec![detail]));
        }
        let value: Value = serde_json::from_slice(bytes).map_err(|error| {
            let mut fault = detail(
                "json_invalid",
                json!(["body", error.column().saturating_sub(1)]),
                "JSON decode error",
                &json!({}),
            );
            fault["ctx"] = json!({ "error": error.to_string() });
            FeastError::Body(vec![fault])
        })?;
        match value {
            Value::Object(body) => Ok(Self { body, details: Vec::new() }),
            other => {
                let message = "Input should be a valid dictionary or object to extract fields from";
                let kind = "model_attributes_type";
                Err(FeastError::Body(vec![detail(kind, json!(["body"]), message, &other)]))
            }
        }
    }

    fn add_error(&mut self, kind: &str, path: &[Value], message: &str, input: &Value) {
        let mut location = vec![json!("body")];
        location.extend_from_slice(path);
        self.details.push(detail(kind, location.into(), message, input));
    }

    /// Returns a required field.
    fn required(&mut self, name: &str) -> Option<Value> {
        let value = self.body.get(name).cloned();
        if value.is_none() {
            self.add_missing(name);
        }
        value
    }

    fn add_missing(&mut self, name: &str) {
        let body = Value::Object(self.body.clone());
        self.add_error("missing", &[json!(name)], "Field required", &body);
    }

    fn as_text(&mut self, path: &[Value], value: &Value) -> String {
        if let Some(text) = value.as_str() {
            return text.to_owned();
        }
        self.add_error("string_type", path, "Input should be a valid string", value);
        String::new()
    }

    /// Returns a required string.
    pub fn text(&mut self, name: &str) -> String {
        self.required(name).map_or_else(String::new, |value| self.as_text(&[json!(name)], &value))
    }

    /// Returns a string with a default.
    pub fn text_or(&mut self, name: &str, default: &str) -> String {
        match self.body.get(name).cloned() {
            None => default.to_owned(),
            Some(value) => self.as_text(&[json!(name)], &value),
        }
    }

    /// Returns a string that may be null or missing.
    pub fn optional_text(&mut self, name: &str) -> Option<String> {
        match self.body.get(name).cloned() {
            None | Some(Value::Null) => None,
            Some(value) => Some(self.as_text(&[json!(name)], &value)),
        }
    }

    /// Returns a list of strings; empty if the field is missing.
    pub fn texts(&mut self, name: &str) -> Vec<String> {
        match self.body.get(name).cloned() {
            None => Vec::new(),
            Some(Value::Array(items)) => (0..)
                .zip(&items)
                .map(|(index, item): (usize, _)| self.as_text(&[json!(name), json!(index)], item))
                .collect(),
            Some(other) => {
                self.add_error("list_type", &[json!(name)], "Input should be a valid list", &other);
                Vec::new()
            }
        }
    }

    /// Returns a flag, in any form that Feast's server accepts.
    pub fn flag(&mut self, name: &str, default: Flag) -> Flag {
        let Some(value) = self.body.get(name).cloned() else {
            return default;
        };
        let text = match &value {
            Value::Bool(flag) => return Flag::from(*flag),
            Value::Number(number) => number.to_string(),
            Value::String(text) => text.to_lowercase(),
            Value::Null | Value::Array(_) | Value::Object(_) => {
                self.add_error(
                    "bool_type",
                    &[json!(name)],
                    "Input should be a valid boolean",
                    &value,
                );
                return default;
            }
        };
        match text.as_str() {
            "1" | "1.0" | "true" | "t" | "yes" | "y" | "on" => Flag::Yes,
            "0" | "0.0" | "false" | "f" | "no" | "n" | "off" => Flag::No,
            _ => {
                let message = "Input should be a valid boolean, unable to interpret input";
                self.add_error("bool_parsing", &[json!(name)], message, &value);
                default
            }
        }
    }

    /// Takes a required object with any values out of the body. It can be large, so it is not
    /// copied. Errors about fields that are missing repeat the body, so read these fields first.
    pub fn object(&mut self, name: &str) -> Map<String, Value> {
        match self.body.remove(name) {
            Some(Value::Object(object)) => object,
            Some(other) => {
                self.add_error(
                    "dict_type",
                    &[json!(name)],
                    "Input should be a valid dictionary",
                    &other,
                );
                Map::new()
            }
            None => {
                self.add_missing(name);
                Map::new()
            }
        }
    }

    /// Takes a required object whose values are lists.
    pub fn lists(&mut self, name: &str) -> Vec<(String, Vec<Value>)> {
        let object = self.object(name);
        let mut lists = Vec::with_capacity(object.len());
        for (key, value) in object {
            match value {
                Value::Array(items) => lists.push((key, items)),
                other => {
                    let path = [json!(name), json!(key)];
                    self.add_error("list_type", &path, "Input should be a valid list", &other);
                }
            }
        }
        lists
    }

    /// Fails if there was any error.
    pub fn check(self) -> Result<(), FeastError> {
        if self.details.is_empty() { Ok(()) } else { Err(FeastError::Body(self.details)) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    Yes,
    No,
}

impl From<bool> for Flag {
    fn from(flag: bool) -> Self {
        if flag { Self::Yes } else { Self::No }
    }
}

fn detail(kind: &str, location: Value, message: &str, input: &Value) -> Value {
    json!({ "type": kind, "loc": location, "msg": message, "input": input })
}
