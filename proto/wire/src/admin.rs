//! The administrative calls, as `proto/atoll/v1/admin.proto` defines them. The servers, the OpenAPI document, the
//! Rust client and the JSON of commands are derived from this description.
//!
//! JSON follows protobuf's mapping, with the field names of the schema. Integers are numbers, and all fields are
//! present: an optional field or a message without a value is null.

use crate::{DESCRIPTORS, v1};
use bytes::Bytes;
use prost::{Message, Name};
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::Value;
use std::sync::LazyLock;

/// One method of `AdminService`.
#[derive(Debug, PartialEq, Eq)]
pub struct AdminMethod {
    pub name: &'static str,
    pub grpc_path: &'static str,
    pub http_path: &'static str,
    /// Its comment in the schema.
    pub summary: &'static str,
    /// Whether it has any number of responses, instead of one.
    pub is_streaming: bool,
}

/// The request of an administrative call.
pub trait AdminCall: Message + Default + Clone + 'static {
    const METHOD: &AdminMethod;
    type Response: Message + Default + 'static;

    /// The field that makes a change safe to repeat, if the request has one.
    fn request_id(&mut self) -> Option<&mut Bytes>;
}

include!(concat!(env!("OUT_DIR"), "/admin.rs"));

static SCHEMA: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the compiled schema is valid"));

impl AdminMethod {
    pub fn descriptor(&self) -> MethodDescriptor {
        SCHEMA
            .get_service_by_name("atoll.v1.AdminService")
            .and_then(|service| service.methods().find(|method| method.name() == self.name))
            .expect("the method comes from the schema")
    }

    /// Converts a request from JSON to protobuf. Unknown fields are an error.
    pub fn request_from_json(&self, json: &[u8]) -> serde_json::Result<Bytes> {
        let mut deserializer = serde_json::Deserializer::from_slice(json);
        let request = DynamicMessage::deserialize(self.descriptor().input(), &mut deserializer)?;
        deserializer.end()?;
        Ok(request.encode_to_vec().into())
    }

    /// Converts an encoded response to JSON.
    ///
    /// # Panics
    /// If the bytes are no response of this method.
    pub fn response_to_json(&self, response: &[u8]) -> Value {
        encoded_to_json(self.descriptor().output(), response)
    }
}

/// The JSON of a response or of a part of one, as HTTP returns it.
pub fn to_json<M: Name>(message: &M) -> Value {
    let descriptor = SCHEMA.get_message_by_name(&M::full_name());
    encoded_to_json(descriptor.expect("the type comes from the schema"), &message.encode_to_vec())
}

fn encoded_to_json(descriptor: MessageDescriptor, message: &[u8]) -> Value {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false)
        .skip_default_fields(false);
    let mut json = DynamicMessage::decode(descriptor.clone(), message)
        .expect("the message was encoded from its type")
        .serialize_with_options(serde_json::value::Serializer, &options)
        .expect("the schema has only types that JSON can express");
    add_absent_fields(&mut json, &descriptor);
    json
}

/// Adds null for each absent field of a message, or of a list of messages.
fn add_absent_fields(json: &mut Value, descriptor: &MessageDescriptor) {
    match json {
        Value::Array(items) => {
            items.iter_mut().for_each(|item| add_absent_fields(item, descriptor));
        }
        Value::Object(object) => {
            for field in descriptor.fields() {
                let value = object.entry(field.name()).or_insert(Value::Null);
                if let Some(message) = field.kind().as_message() {
                    add_absent_fields(value, message);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn json_has_the_names_of_the_schema_and_exact_numbers() {
        let worker = v1::WorkerStatus { errors: u64::MAX, ..Default::default() };
        let response = v1::ListWorkersResponse { workers: vec![worker], ..Default::default() };
        let worker = json!({ "node": "", "name": "", "state": "", "restarts": 0, "errors": u64::MAX, "last_error": "", "last_error_age_seconds": null });
        assert_eq!(to_json(&response), json!({ "workers": [worker], "unreachable_nodes": [] }));
    }

    #[test]
    fn request_with_a_misspelled_field_is_refused() {
        let parse = |json: &str| v1::DrainNodeRequest::METHOD.request_from_json(json.as_bytes());
        let request =
            v1::DrainNodeRequest::decode(parse(r#"{"node": "eu-1", "dry_run": true}"#).unwrap())
                .unwrap();
        assert_eq!((request.node.as_str(), request.dry_run), ("eu-1", true));
        assert!(
            parse(r#"{"node": "eu-1", "dryrun": true}"#)
                .unwrap_err()
                .to_string()
                .contains("dryrun")
        );
        assert!(parse("{} {}").is_err());
    }
}
