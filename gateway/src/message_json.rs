//! Embeds messages of the API in the JSON documents of HTTP and of the command line.
//!
//! These documents are stable. A part of a document has a struct of its own only if it differs from
//! the API's message, for example because it has null where the message has an empty text.

use prost::Name;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Serialize, Serializer};
use std::borrow::Cow;

/// A message with the JSON and the schema that it has in administrative calls. The OpenAPI document
/// contains only the messages that some administrative call uses.
#[derive(Debug)]
pub(crate) struct MessageJson<M>(M);

impl<M: Clone> MessageJson<M> {
    pub(crate) fn list(messages: &[M]) -> Vec<Self> {
        messages.iter().cloned().map(Self).collect()
    }
}

impl<M: Name> Serialize for MessageJson<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        wire::admin::to_json(&self.0).serialize(serializer)
    }
}

impl<M: Name> JsonSchema for MessageJson<M> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        M::full_name().into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        Schema::new_ref(format!("#/components/schemas/{}", M::full_name()))
    }
}
