//! What other crates need to know about a stream and its views.
//!
//! These facts hold for any stream, whether a file declares it or a view's inline `events` stand for
//! it. So no code outside the registry has to tell the two apart.

use super::{Catalog, CatalogView, project::ViewsByRowSet};
use crate::state::{JoinKey, Registry, View};
use proto::{
    id::ViewId,
    name::Name,
    reason::{ErrorReason, RequestError},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

impl View {
    /// What messages call this object: `view` or `stream`.
    pub fn kind_name(&self) -> &'static str {
        if self.stream.is_some() && self.owner_id().is_none() { "stream" } else { "view" }
    }

    /// How a request names exactly this object, such as `popularity@1` or `activity`.
    pub fn reference(&self) -> String {
        if self.kind_name() == "stream" { self.name.to_string() } else { self.label() }
    }

    /// The fields without which this stream takes no event. Most streams have none.
    pub fn required_keys(&self) -> &[JoinKey] {
        let entity = self.stream.as_ref().and_then(|stream| stream.owner_entity.as_ref());
        entity.map_or(&[], |entity| &entity.keys)
    }

    /// The view or stream that takes the writes and loads which name this one.
    pub fn write_target(&self) -> ViewId {
        self.private_stream_id().unwrap_or(self.id)
    }
}

impl Registry {
    /// The setting `stream` in the definition of a view.
    pub fn stream_setting(&self, view: &View) -> Option<&Name> {
        let stream = self.stored_view(view.stream_id()?)?;
        stream.owner_id().is_none().then_some(&stream.name)
    }

    /// How far back training sets can read the table of a view or a stream. A stream may keep its
    /// events for longer, because builds need them.
    pub fn training_history(&self, view: &View) -> Option<Duration> {
        self.owner_of(view).map_or(view, |owner| owner).history()
    }
}

/// The views of one stream, prepared for the write path.
#[derive(Debug, Clone, Default)]
pub(super) struct StreamViews {
    /// The served generation of each view.
    views: Vec<Arc<CatalogView>>,
    /// See [`Catalog::view_with_whole_events`].
    erases_whole_events: bool,
}

/// A removed view counts only if its stream was removed too.
pub(super) fn index_streams(
    registry: &Registry,
    views: &ViewsByRowSet,
) -> BTreeMap<ViewId, StreamViews> {
    let mut streams = BTreeMap::<ViewId, StreamViews>::new();
    for view in views.values() {
        let id = view.definition.id;
        if let Some(stream) = view.definition.stream_id()
            && view.row_set == registry.current_generation(id)
            && registry.views.contains_key(&id) == registry.views.contains_key(&stream)
        {
            streams.entry(stream).or_default().views.push(Arc::clone(view));
        }
    }
    for stream in streams.values_mut() {
        if let [view] = &stream.views[..] {
            stream.erases_whole_events = erases_whole_events(view, registry);
        }
    }
    streams
}

fn erases_whole_events(view: &CatalogView, registry: &Registry) -> bool {
    let Some(feed) = view.feed() else { return false };
    let field_count = feed.stream.events().map_or(0, |events| events.fields.len());
    let lists: Vec<_> = view.lists_of_keys().chain(view.list_of_owners()).collect();
    let mut rules = registry.erasure_rules(&feed.stream);
    rules.retain(|rule| lists.contains(&rule.list.row_set()));
    // A view without keys would count an event without fields.
    !feed.key_fields.is_empty() && rules.iter().all(|rule| rule.blanked_fields.len() == field_count)
}

impl Catalog {
    /// The served generation of each view of a stream.
    pub fn views_of_stream(&self, stream: ViewId) -> &[Arc<CatalogView>] {
        self.streams.get(&stream).map_or(&[], |stream| &stream.views)
    }

    /// The only view of a stream, if an erasure of one of its keys leaves no field of the key's events.
    pub fn view_with_whole_events(&self, stream: ViewId) -> Option<&Arc<CatalogView>> {
        let stream = self.streams.get(&stream)?;
        if stream.erases_whole_events { stream.views.first() } else { None }
    }

    /// Whether keys can be deleted from an aggregate view. A deletion takes the key out of the
    /// stream's events, so it would change any other view of that stream too.
    pub fn takes_deletions(&self, view: &CatalogView) -> bool {
        let Some(stream) = view.definition.stream_id() else { return false };
        !view.deletion_lists.is_empty()
            && matches!(self.views_of_stream(stream), [only] if only.definition.id == view.definition.id)
    }

    /// Refuses a deletion in a stream, or in a view whose next generation would undo it.
    pub fn check_can_delete(&self, view: &CatalogView) -> Result<(), RequestError> {
        let name = &view.definition.name;
        let problem = if view.is_stream() {
            format!("{name} is a stream, whose events cannot be deleted by key")
        } else if let Some(feed) = view.feed()
            && !self.takes_deletions(view)
        {
            format!(
                "view {name} is computed from stream {}, whose events can be deleted by key only \
                 if it has a single view, and after `atoll upgrade finalize`",
                feed.stream.name
            )
        } else {
            return view.check_not_being_replaced();
        };
        let message = format!(
            "{problem}; load their period again without them, or use `atoll erase` to remove a person"
        );
        Err(RequestError::for_field(ErrorReason::InvalidRequest, "view", message))
    }
}
