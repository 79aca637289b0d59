//! Follows the features of a stream's view to the fields from which they are derived.

use crate::commands::context::CommandContext;
use client::definition::{fetch_object, load_entity_keys};
use registry::{
    definition::ViewDefinition,
    stream::{StreamDefinition, lineage::DerivedField},
};

/// Returns the derived fields behind those features of a view whose names pass `is_explained`.
pub(super) async fn trace(
    context: &CommandContext,
    project: &str,
    view: &str,
    is_explained: impl Fn(&str) -> bool,
) -> anyhow::Result<Vec<DerivedField>> {
    let gateways = &context.gateways;
    let view = fetch_object(gateways, project, "view", view).await?;
    let view: ViewDefinition = serde_json::from_str(&view.definition)?;
    let Some(stream) = &view.stream else { return Ok(Vec::new()) };
    let stream = fetch_object(gateways, project, "stream", stream.as_str()).await?;
    let stream: StreamDefinition = serde_json::from_str(&stream.definition)?;
    let keys = match &view.entity {
        Some(entity) => load_entity_keys(gateways, project, entity.as_str()).await?,
        None => Vec::new(),
    };
    let features = view.features.iter().filter(|feature| is_explained(feature.name.as_str()));
    Ok(stream.trace_fields(&view, keys.iter().map(|key| key.name.as_str()), features))
}

/// Begins with a line break, unless there is no field.
pub(super) fn to_text(fields: &[DerivedField]) -> String {
    fields.iter().flat_map(|field| ["\nIn each event, ".to_owned(), field.to_string()]).collect()
}
