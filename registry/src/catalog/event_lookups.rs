//! The reads that fill the lookup fields of live events.

use super::Catalog;
use crate::{
    reference::ViewReference,
    state::{JoinKey, Registry},
};
use proto::{
    id::{FeatureId, RowSetId},
    name::Name,
};
use std::collections::BTreeMap;

/// The lookup fields of a stream that read one view with the same keys.
#[derive(Debug, Clone)]
pub struct EventLookup {
    pub view: ViewReference,
    /// Each join key of the view, and the field that supplies it.
    pub keys: Vec<(JoinKey, FeatureId)>,
    /// Each field, and its feature as `view@version:feature`.
    pub fields: Vec<(FeatureId, String)>,
}

/// Has no entry for a stream without lookup fields.
pub(super) fn index_lookups(registry: &Registry) -> BTreeMap<RowSetId, Vec<EventLookup>> {
    let mut streams = BTreeMap::<_, Vec<EventLookup>>::new();
    for stream in registry.views.values() {
        let Some(state) = &stream.stream else { continue };
        for (id, field, lookup) in state.events.lookup_fields() {
            let find_key = |(key, source): (&Name, &Name)| {
                let (id, ty) = state.events.find_field(source.as_str()).ok()?;
                Some((JoinKey { name: key.clone(), ty }, id))
            };
            let keys: Vec<_> = field.keys.iter().filter_map(find_key).collect();
            let read = (id, lookup.to_string());
            let lookups = streams.entry(stream.id.first_generation()).or_default();
            match lookups.iter_mut().find(|known| known.view == lookup.view && known.keys == keys) {
                Some(known) => known.fields.push(read),
                None => lookups.push(EventLookup {
                    view: lookup.view.clone(),
                    keys,
                    fields: vec![read],
                }),
            }
        }
    }
    streams
}

impl Catalog {
    /// Empty unless the row set is that of a stream with lookup fields.
    pub fn lookups_of_stream(&self, stream: RowSetId) -> &[EventLookup] {
        self.event_lookups.get(&stream).map_or(&[], Vec::as_slice)
    }
}
