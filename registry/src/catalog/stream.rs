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
    let field_count = feed.stream.events().map_or(0, |events| events.stored_fields().count());
    let lists: Vec<_> = view.lists_of_keys().chain(view.list_of_owners()).collect();
    let mut rules = registry.erasure_rules(&feed.stream);
    rules.retain(|rule| lists.contains(&rule.list.row_set()));
    // A view without keys would count an event without fields.
    !feed.key_fields.is_empty()
        && view.definition.key_sources().is_empty()
        && rules.iter().all(|rule| rule.blanked_fields.len() == field_count)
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
        view.definition.check_is_converted()?;
        let name = &view.definition.name;
        let problem = if view.is_stream() {
            format!("{name} is a stream, whose events cannot be deleted by key")
        } else if let Some(feed) = view.feed()
            && !self.takes_deletions(view)
        {
            let stream = &feed.stream.name;
            if self.views_of_stream(feed.stream.id).len() > 1 {
                format!(
                    "view {name} shares stream {stream} with other views, so its events cannot be deleted by key"
                )
            } else if !view.definition.key_sources().is_empty() {
                format!(
                    "view {name} takes its key from a renamed or computed field of stream {stream}, so its events cannot be deleted by key"
                )
            } else if self.registry.has_safe_defaults() {
                format!("the events of view {name} in stream {stream} cannot be deleted by key")
            } else {
                format!(
                    "keys can be deleted from stream {stream} only after `atoll upgrade finalize`"
                )
            }
        } else {
            return view.check_not_being_replaced();
        };
        let message = format!(
            "{problem}; load their period again without them, or use `atoll erase` to remove a person"
        );
        Err(RequestError::for_field(ErrorReason::InvalidRequest, "view", message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RegistryCommand, RegistryRequest, parse_yaml, testing::catalog_in_format};
    use proto::format::ClusterFormat;

    const SHOP: &str = "
project: shop
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
streams: [{ name: sales, fields: [{ name: user_id, type: int64 }, { name: item_id, type: int64 }] }]
views:
  - { name: buyer, entity: user, stream: sales, features: [{ name: n, aggregate: count, window: 1d }] }
";
    const MORE_VIEWS: &str = "
  - { name: regular, entity: user, stream: sales, features: [{ name: n, aggregate: count, window: 7d }] }
  - { name: sold, entity: item, stream: sales, features: [{ name: ids, aggregate: last_n, of: user_id, n: 2, window: 1d }] }
";

    fn new_catalog(definitions: &str) -> Catalog {
        catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], definitions)
    }

    fn find<'a>(catalog: &'a Catalog, name: &str) -> &'a CatalogView {
        catalog.project("shop").unwrap().view(name).unwrap()
    }

    #[test]
    fn only_view_of_a_stream_takes_deletions_once_all_nodes_know_its_list() {
        let catalog = new_catalog(SHOP);
        assert_eq!(catalog.check_can_delete(find(&catalog, "buyer")), Ok(()));
        assert!(catalog.check_can_delete(find(&catalog, "sales")).is_err());
        let catalog = catalog_in_format(ClusterFormat::EVENT_STREAMS, &["eu"], SHOP);
        assert!(catalog.check_can_delete(find(&catalog, "buyer")).is_err());
    }

    #[test]
    fn later_views_end_the_deletions_of_a_stream_and_obey_its_earlier_ones() {
        let first = new_catalog(SHOP);
        let mut registry = first.registry().clone();
        let request = RegistryRequest::Apply {
            definitions: parse_yaml("shop.yaml", &format!("{SHOP}{MORE_VIEWS}")).unwrap(),
            prune: false,
            expect_revision: None,
            breaking_changes: Default::default(),
            keeps_removed_rows: true,
        };
        let author = "test".into();
        registry.apply(RegistryCommand { idempotency_key: None, author, at_millis: 2, request });
        let catalog = Catalog::from_registry(&registry, &first);
        assert!(catalog.check_can_delete(find(&catalog, "buyer")).is_err());

        let list = find(&first, "buyer").deletion_lists[0];
        for (name, loses_rows) in [("buyer", true), ("regular", true), ("sold", false)] {
            let view = find(&catalog, name);
            assert_eq!(view.deletion_lists.contains(&list), loses_rows, "{name}");
            let rules = registry.erasure_rules_needing_build(&view.definition);
            let needs_build = rules.iter().any(|rule| rule.list.row_set() == list);
            assert_eq!(needs_build, !loses_rows, "{name}");
        }
    }

    #[test]
    fn events_are_erased_whole_only_if_no_field_would_remain() {
        let erases_whole_events = |definitions: &str| {
            let catalog = new_catalog(definitions);
            catalog.view_with_whole_events(find(&catalog, "sales").definition.id).is_some()
        };
        assert!(!erases_whole_events(SHOP));
        let personal = SHOP.replace("int64 }] }]", "int64, erase_with: user }] }]");
        assert!(erases_whole_events(&personal));
        assert!(!erases_whole_events(&format!("{personal}{MORE_VIEWS}")));
    }
}
