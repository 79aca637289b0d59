//! The definitions of entities and views, as far as a client needs them.
//!
//! They have only the parts that decide how values are read and sent. The registry has the complete
//! model.

use super::{
    calls::COMMAND_DEADLINE,
    gateway_client::{ClientError, GatewayClient},
};
use proto::{
    name::{Name, one_or_many},
    plural::counted,
    schema::Combine,
    types::{FeatureType, ScalarType},
    version::OrderBy,
};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use wire::v1;

/// An entity with its join keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClientEntity {
    pub name: String,
    /// Join keys, in order.
    pub keys: Vec<ClientJoinKey>,
}

/// One join key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClientJoinKey {
    pub name: String,
    #[serde(rename = "type")]
    pub ty: ScalarType,
}

/// One version of a feature view, or a stream, which is written like a view without join keys.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClientView {
    pub name: String,
    #[serde(default = "first_version")]
    pub version: u16,
    /// The entity that its rows describe. Without one, it has one row.
    pub entity: Option<String>,
    /// Decides which of two writes wins.
    #[serde(default)]
    pub order_by: OrderBy,
    pub features: Vec<ClientFeature>,
    /// Set if writes are events: for a stream, and for an aggregate view that has no stream.
    #[serde(default)]
    pub events: Option<ClientEvents>,
    /// The stream from which the view is computed.
    pub stream: Option<String>,
    #[serde(skip)]
    pub is_stream: bool,
}

/// The events of a stream or of an aggregate view.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "DefinedEvents")]
pub struct ClientEvents {
    /// In RFC 3339.
    pub since: Option<String>,
    /// The field by which a stream recognizes duplicates.
    pub event_id: Option<String>,
    /// The fields that writers send.
    pub fields: Vec<ClientFeature>,
    /// The fields that only loads send, because Atoll looks them up for live events.
    pub lookup_fields: Vec<ClientFeature>,
    pub expression_fields: Vec<ClientFeature>,
}

#[derive(Deserialize)]
struct DefinedEvents {
    since: Option<String>,
    event_id: Option<String>,
    #[serde(default)]
    fields: Vec<DefinedField>,
}

#[derive(Deserialize)]
struct DefinedField {
    expression: Option<String>,
    lookup: Option<String>,
    #[serde(flatten)]
    column: ClientFeature,
}

impl From<DefinedEvents> for ClientEvents {
    fn from(DefinedEvents { since, event_id, fields: defined }: DefinedEvents) -> Self {
        let [mut fields, mut lookup_fields, mut expression_fields] = Default::default();
        for field in defined {
            let list: &mut Vec<_> = match (field.expression, field.lookup) {
                (Some(_), _) => &mut expression_fields,
                (None, Some(_)) => &mut lookup_fields,
                (None, None) => &mut fields,
            };
            list.push(field.column);
        }
        Self { since, event_id, fields, lookup_fields, expression_fields }
    }
}

impl ClientView {
    /// Whether it is an aggregate view. Its rows are dated by their last update, and not by an event.
    pub const fn has_totals(&self) -> bool {
        !self.is_stream && (self.events.is_some() || self.stream.is_some())
    }

    /// Whether a row that is written under a new request id, or in another region, counts again.
    pub fn counts_repeats(&self) -> bool {
        self.events.as_ref().is_some_and(|events| events.event_id.is_none())
    }

    /// The columns of a write, besides the join keys and the event time.
    pub fn written_columns(&self) -> &[ClientFeature] {
        self.events.as_ref().map_or(&self.features, |events| &events.fields)
    }
}

/// One feature.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClientFeature {
    pub name: String,
    /// Its former names, which still lead to it.
    #[serde(default, with = "one_or_many")]
    pub renamed_from: Vec<Name>,
    #[serde(rename = "type")]
    pub ty: FeatureType,
    #[serde(default)]
    pub deprecated: bool,
    #[serde(default)]
    pub combine: Combine,
}

/// A view with the join keys of its entity. Together they define the columns of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewSchema {
    pub project: String,
    /// The revision that created the view. A view that is removed and created again has another
    /// one.
    pub created_revision: u64,
    pub view: ClientView,
    /// The join keys of the view's entity.
    pub keys: Vec<ClientJoinKey>,
}

/// A definition cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadDefinitionError {
    /// The registry refused the request, or it could not be reached.
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error(
        "{0} is a stream, which has events but no rows or features; name one of its views, which \
         `atoll registry show {0}` lists"
    )]
    IsStream(String),
    #[error(
        "view {view} is computed from stream {stream}; write or load the events with --stream \
         {stream} instead"
    )]
    FedByStream { view: String, stream: String },
    /// This version cannot read the definition.
    #[error(
        "the registry's definition of {object} {name} cannot be read ({cause}); install the atoll version that the cluster runs"
    )]
    Unreadable {
        /// "entity", "stream", "view" or "service".
        object: String,
        name: String,
        /// The error of the JSON parser.
        cause: String,
    },
}

const fn first_version() -> u16 {
    1
}

/// Loads a view and the join keys of its entity. `view` may include a version, as in `name@2`.
pub async fn load_view_schema(
    gateways: &GatewayClient,
    project: &str,
    view: &str,
) -> Result<ViewSchema, LoadDefinitionError> {
    let schema = load_view_or_stream(gateways, project, view).await?;
    if schema.view.is_stream {
        return Err(LoadDefinitionError::IsStream(schema.view.name));
    }
    Ok(schema)
}

/// Loads what a write can name: a stream, or a view that is not computed from a stream.
pub async fn load_write_schema(
    gateways: &GatewayClient,
    project: &str,
    name: &str,
) -> Result<ViewSchema, LoadDefinitionError> {
    let schema = load_view_or_stream(gateways, project, name).await?;
    if let Some(stream) = schema.view.stream {
        return Err(LoadDefinitionError::FedByStream { view: schema.view.name, stream });
    }
    Ok(schema)
}

/// Like [`load_view_schema`], but also accepts the name of a stream.
pub async fn load_view_or_stream(
    gateways: &GatewayClient,
    project: &str,
    name: &str,
) -> Result<ViewSchema, LoadDefinitionError> {
    let object = fetch_object(gateways, project, "view", name).await?;
    let created_revision = object.revision;
    let view = if object.object == "stream" {
        ClientView {
            name: object.name.clone(),
            version: first_version(),
            entity: None,
            order_by: OrderBy::EventTime,
            features: Vec::new(),
            events: Some(parse_definition(&object)?),
            stream: None,
            is_stream: true,
        }
    } else {
        parse_definition(&object)?
    };
    let keys = match &view.entity {
        Some(entity) => load_entity_keys(gateways, project, entity).await?,
        None => Vec::new(),
    };
    Ok(ViewSchema { project: project.to_owned(), created_revision, view, keys })
}

/// Loads the join keys of an entity.
pub async fn load_entity_keys(
    gateways: &GatewayClient,
    project: &str,
    entity: &str,
) -> Result<Vec<ClientJoinKey>, LoadDefinitionError> {
    let entity: ClientEntity = load_definition(gateways, project, "entity", entity).await?;
    Ok(entity.keys)
}

/// A view that a lookup reads, and the names that the lookup gives to some of its join keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ViewRead {
    /// `view`, or `view@version`.
    pub view: String,
    pub key_names: BTreeMap<String, String>,
}

impl ViewRead {
    /// Takes the view from a reference such as `view@2:feature`.
    pub fn new(reference: &str, key_names: BTreeMap<String, String>) -> Self {
        Self {
            view: reference.split_once(':').map_or(reference, |(view, _)| view).to_owned(),
            key_names,
        }
    }
}

/// Loads the views that a service reads, and its request features, which a lookup sends as it sends join keys.
pub async fn load_service_views(
    gateways: &GatewayClient,
    project: &str,
    name: &str,
) -> Result<(BTreeSet<ViewRead>, Vec<ClientFeature>), LoadDefinitionError> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Reference {
        Plain(String),
        Role {
            features: String,
            #[serde(default)]
            keys: BTreeMap<String, String>,
        },
    }
    #[derive(Deserialize)]
    struct Service {
        features: Vec<Reference>,
        /// Present if `features` would select other versions or columns by now.
        columns: Option<Vec<Reference>>,
        #[serde(default)]
        inputs: Vec<Reference>,
        input_columns: Option<Vec<Reference>>,
        #[serde(default)]
        request: Vec<ClientFeature>,
    }
    let service: Service = load_definition(gateways, project, "service", name).await?;
    let to_read = |reference| match reference {
        Reference::Plain(features) => ViewRead::new(&features, BTreeMap::new()),
        Reference::Role { features, keys } => ViewRead::new(&features, keys),
    };
    let mut inputs = service.input_columns.unwrap_or(service.inputs);
    if !service.request.is_empty() {
        inputs.retain(
            |input| !matches!(input, Reference::Plain(name) if name.starts_with("request:")),
        );
    }
    let views = service.columns.unwrap_or(service.features).into_iter().chain(inputs).map(to_read);
    Ok((views.collect(), service.request))
}

/// Says how many rows are stored but too old to be served; `None` if there are none.
pub async fn describe_expired_rows(
    gateways: &GatewayClient,
    project: &str,
    view: &str,
    count: u64,
) -> Option<String> {
    #[derive(Deserialize)]
    struct ViewTtl {
        ttl: Option<String>,
        events: Option<ClientEvents>,
    }
    if count == 0 {
        return None;
    }
    // The rows are written, so the message must appear even if the registry does not answer.
    let loaded = load_definition::<ViewTtl>(gateways, project, "view", view).await;
    let view = loaded.ok();
    if view.as_ref().is_some_and(|view| view.events.is_some()) {
        return Some(format!(
            "{} older than all windows of the view will not be served. Training sets still \
             include such events, as far as the view's history reaches",
            counted(count, "event")
        ));
    }
    let ttl = view.and_then(|view| view.ttl);
    let ttl = ttl.map_or_else(String::new, |ttl| format!(" of {ttl}"));
    Some(format!("{} older than the view's ttl{ttl} will not be served", counted(count, "row")))
}

async fn load_definition<T: for<'a> Deserialize<'a>>(
    gateways: &GatewayClient,
    project: &str,
    object: &'static str,
    name: &str,
) -> Result<T, LoadDefinitionError> {
    parse_definition(&fetch_object(gateways, project, object, name).await?)
}

/// Fetches what the registry says about an object. The kind "view" includes streams.
pub async fn fetch_object(
    gateways: &GatewayClient,
    project: &str,
    object: &str,
    name: &str,
) -> Result<v1::RegistryObject, ClientError> {
    let request = v1::GetRequest {
        project: project.to_owned(),
        object: object.to_owned(),
        name: name.to_owned(),
        include_streams: true,
        in_file_order: false,
    };
    gateways.get(request, COMMAND_DEADLINE).await
}

fn parse_definition<T: for<'a> Deserialize<'a>>(
    object: &v1::RegistryObject,
) -> Result<T, LoadDefinitionError> {
    serde_json::from_str(&object.definition).map_err(|error| LoadDefinitionError::Unreadable {
        object: object.object.clone(),
        name: object.name.clone(),
        cause: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_of_definitions_are_ignored() {
        let text = r#"{"name": "customer_activity", "version": 2, "entity": "customer", "ttl": "30d",
            "order_by": "write_time", "tags": ["core"],
            "features": [{"name": "embedding", "type": "vector<float32, 8>", "deprecated": true},
                         {"name": "orders_30d", "type": "int64", "default": 0}]}"#;
        let view: ClientView = serde_json::from_str(text).unwrap();
        assert_eq!((view.version, view.order_by), (2, OrderBy::WriteTime));
        assert_eq!(view.features[0].ty, "vector<float32, 8>".parse().unwrap());

        let text = r#"{"name": "customer", "keys": [{"name": "customer_id", "type": "int64"}], "copies": "sharded"}"#;
        let entity: ClientEntity = serde_json::from_str(text).unwrap();
        assert_eq!(entity.keys[0].ty, ScalarType::Int64);
    }

    #[test]
    fn version_and_order_have_the_registrys_defaults() {
        let text = r#"{"name": "v", "entity": "e", "features": []}"#;
        let view: ClientView = serde_json::from_str(text).unwrap();
        assert_eq!((view.version, view.order_by), (1, OrderBy::EventTime));
    }
}
