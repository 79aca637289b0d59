//! Calls schema registries with the interface of Confluent's, which Apicurio, Karapace, Redpanda and
//! Hopsworks have too.

use crate::record::{RecordPart, SchemaId, SchemaReference, SchemaRules, invalid};
use proto::reason::RequestError;
use reqwest::{Client, StatusCode, Url};
use serde::Deserialize;
use std::{collections::BTreeSet, fmt};

/// The maximum size of a response. The largest schemas in use have a few hundred kilobytes.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// The number of schemas to which one schema can refer, with those that they need.
const MAX_IMPORTS: usize = 256;

/// The language of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaKind {
    #[default]
    Avro,
    Protobuf,
    Json,
}

/// A schema from a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredSchema {
    pub kind: SchemaKind,
    pub text: String,
    /// The schemas to which it refers, each after those that it needs itself.
    pub imports: Vec<SchemaImport>,
    pub rules: SchemaRules,
    /// What the schema is called, for people.
    pub label: String,
}

/// A schema to which another one refers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaImport {
    /// The name of the type, or of the file in Protobuf.
    pub name: String,
    pub text: String,
}

/// A schema cannot be fetched. Contains the schema's label and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchemaRegistryError {
    /// The registry has no such schema. It may follow within seconds, because registries replicate.
    #[error(
        "the schema registry does not have {0}: {1}; check that the source names the registry of the topic"
    )]
    NotFound(String, String),
    /// The registry does not answer, or not as it should.
    #[error("cannot fetch {0} from the schema registry: {1}")]
    Unavailable(String, String),
}

/// Calls a schema registry. It stores no schemas.
#[derive(Debug, Clone)]
pub struct SchemaRegistryClient {
    url: String,
    http: Client,
}

/// The response for a schema.
#[derive(Debug, Deserialize)]
struct SchemaResponse {
    schema: String,
    #[serde(rename = "schemaType", default)]
    kind: SchemaKind,
    #[serde(default)]
    references: Vec<ReferenceResponse>,
    #[serde(flatten)]
    rules: SchemaRules,
    /// It begins with its context, as in `:.eu:clicks-value`, unless that is the default one.
    subject: Option<String>,
    id: Option<u32>,
    version: Option<u32>,
}

#[derive(Debug, Deserialize)]
struct ReferenceResponse {
    name: String,
    subject: String,
    /// -1 means the newest one.
    version: i32,
}

impl SchemaResponse {
    /// Takes the references. A subject that names no context is in that of this schema.
    fn take_references(&mut self) -> Vec<ReferenceResponse> {
        let mut references = std::mem::take(&mut self.references);
        let qualified = self.subject.as_deref().and_then(|subject| subject.strip_prefix(":."));
        if let Some((context, _)) = qualified.and_then(|subject| subject.split_once(':')) {
            for reference in &mut references {
                if !reference.subject.starts_with(":.") {
                    reference.subject = format!(":.{context}:{}", reference.subject);
                }
            }
        }
        references
    }
}

#[derive(Debug, Deserialize)]
struct ErrorResponse {
    error_code: u32,
}

impl fmt::Display for RegisteredSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            SchemaKind::Avro => "Avro",
            SchemaKind::Protobuf => "Protobuf",
            SchemaKind::Json => "JSON",
        };
        write!(f, "{kind}, {}", self.label)
    }
}

impl SchemaRegistryError {
    /// The refusal of a record whose schema is not found.
    pub fn refusal(&self) -> RequestError {
        invalid(self.to_string())
    }
}

impl SchemaRegistryClient {
    /// Creates a client for the registry at `url`. `http` has the timeout, the certificates, and the
    /// header `Authorization` if the registry needs it.
    pub fn new(url: &str, http: Client) -> Self {
        Self { url: url.trim_end_matches('/').to_owned(), http }
    }

    /// Fetches the schema that a record of `topic` names.
    pub async fn fetch(
        &self,
        reference: SchemaReference,
        topic: &str,
    ) -> Result<RegisteredSchema, SchemaRegistryError> {
        let label = reference.to_string();
        let response = match reference.id {
            SchemaId::Number(number) => {
                // A number is unique only within a context, which the registry finds by the subject.
                let subject = match reference.part {
                    RecordPart::Key => format!("{topic}-key"),
                    RecordPart::Value => format!("{topic}-value"),
                };
                let number = number.to_string();
                let path = ["schemas", "ids", &number];
                match self.get(&path, Some(("subject", &subject)), &label).await {
                    // A producer may name its subjects after its record types instead.
                    Err(SchemaRegistryError::NotFound(..)) => self.get(&path, None, &label).await,
                    response => response,
                }
            }
            SchemaId::Guid(guid) => {
                self.get(&["schemas", "guids", &guid.to_string()], None, &label).await
            }
        };
        self.complete(response?, label).await
    }

    /// Fetches the newest schema of a topic's values. `None` if the topic has none.
    pub async fn newest(
        &self,
        topic: &str,
    ) -> Result<Option<RegisteredSchema>, SchemaRegistryError> {
        let subject = format!("{topic}-value");
        let path = ["subjects", &subject, "versions", "latest"];
        let response = match self.get(&path, None, &format!("the newest schema of {subject}")).await
        {
            Err(SchemaRegistryError::NotFound(..)) => return Ok(None),
            response => response?,
        };
        let number =
            |number: Option<u32>| number.map_or("?".to_owned(), |number| number.to_string());
        let id = number(response.id);
        let version = number(response.version);
        let label = format!("schema {id}, version {version} of {subject}");
        self.complete(response, label).await.map(Some)
    }

    /// Fetches the schemas to which a schema refers.
    async fn complete(
        &self,
        mut response: SchemaResponse,
        label: String,
    ) -> Result<RegisteredSchema, SchemaRegistryError> {
        // Depth first: a schema is added when all that it refers to are.
        let mut imports: Vec<SchemaImport> = Vec::new();
        let mut seen = BTreeSet::new();
        let mut stack = vec![(None, response.take_references())];
        while let Some((import, references)) = stack.last_mut() {
            let Some(reference) = references.pop() else {
                imports.extend(import.take());
                stack.pop();
                continue;
            };
            if !seen.insert(reference.name.clone()) {
                continue;
            }
            if seen.len() > MAX_IMPORTS {
                let reason = format!("it refers to more than {MAX_IMPORTS} schemas");
                return Err(SchemaRegistryError::Unavailable(label, reason));
            }
            let version = reference.version.to_string();
            let path = ["subjects", &reference.subject, "versions", &version];
            // Old records still need the schemas that somebody has deleted since.
            let mut imported = self.get(&path, Some(("deleted", "true")), &label).await?;
            let references = imported.take_references();
            let import = SchemaImport { name: reference.name, text: imported.schema };
            stack.push((Some(import), references));
        }
        let SchemaResponse { kind, schema: text, rules, .. } = response;
        Ok(RegisteredSchema { kind, text, imports, rules, label })
    }

    async fn get(
        &self,
        path: &[&str],
        query: Option<(&str, &str)>,
        label: &str,
    ) -> Result<SchemaResponse, SchemaRegistryError> {
        let unavailable =
            |reason: String| SchemaRegistryError::Unavailable(label.to_owned(), reason);
        let mut url = Url::parse(&self.url).map_err(|error| unavailable(error.to_string()))?;
        url.path_segments_mut()
            .map_err(|()| unavailable(format!("{:?} is not a URL", self.url)))?
            .extend(path);
        if let Some((name, value)) = query {
            url.query_pairs_mut().append_pair(name, value);
        }
        let failed = |error: reqwest::Error| unavailable(describe_error(&error));
        let mut response = self.http.get(url).send().await.map_err(failed)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(unavailable("the response is too large".to_owned()));
            }
        }
        let status = response.status();
        if status != StatusCode::OK {
            let text: String = String::from_utf8_lossy(&body).chars().take(200).collect();
            let reason = format!("{status} {text}");
            // A wrong URL gives 404 too, but without the interface's own code of an object.
            let error: Option<ErrorResponse> = serde_json::from_slice(&body).ok();
            let is_missing =
                error.is_some_and(|error| (40_401..40_500).contains(&error.error_code));
            return Err(if is_missing {
                SchemaRegistryError::NotFound(label.to_owned(), reason)
            } else {
                unavailable(reason)
            });
        }
        serde_json::from_slice(&body)
            .map_err(|error| unavailable(format!("the response is not a schema: {error}")))
    }
}

/// The error with its causes. The first one only says which URL it was.
fn describe_error(error: &reqwest::Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        text.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    text
}
