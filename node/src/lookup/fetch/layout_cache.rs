//! Caches the row layouts that other gateways request, for one revision of the definitions.
//!
//! Most requests use the same few layouts. To build a layout, a schema is copied and its columns
//! are planned.

use gateway::lookup::layout::RowLayout;
use parking_lot::{Mutex, RwLock};
use proto::{
    id::{FeatureId, SchemaVersion, ViewId},
    schema::SchemaProvider,
};
use raft::registry::Catalog;
use std::{collections::BTreeMap, sync::Arc};

/// The maximum number of cached layouts. Further layouts are built for each request.
const MAX_LAYOUTS: usize = 1_024;

/// A view's columns as a request names them; the features are in ascending order.
pub type LayoutKey = (ViewId, SchemaVersion, Vec<FeatureId>);

/// The layouts for one revision of the definitions.
#[derive(Debug)]
pub struct LayoutCache<S> {
    schemas: Arc<S>,
    layouts: RwLock<BTreeMap<LayoutKey, Arc<RowLayout>>>,
}

/// The named schema does not have the requested feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownFeatureError;

impl<S: SchemaProvider> LayoutCache<S> {
    /// An empty cache for these definitions.
    #[must_use]
    pub fn new(schemas: Arc<S>) -> Self {
        Self {
            schemas,
            layouts: RwLock::default(),
        }
    }

    /// Returns the layout for a key, or `None` if this node does not know the schema.
    pub fn get(&self, key: LayoutKey) -> Result<Option<Arc<RowLayout>>, UnknownFeatureError> {
        if let Some(layout) = self.layouts.read().get(&key) {
            return Ok(Some(Arc::clone(layout)));
        }
        let (view, version, features) = &key;
        let Some(schema) = self.schemas.schema(*view, *version) else {
            return Ok(None);
        };
        if features
            .iter()
            .any(|feature| schema.column(*feature).is_none())
        {
            return Err(UnknownFeatureError);
        }
        let columns = features.iter().copied();
        let layout = Arc::new(RowLayout::new(Arc::new(schema.clone()), columns));
        let mut layouts = self.layouts.write();
        if layouts.len() < MAX_LAYOUTS {
            layouts.insert(key, Arc::clone(&layout));
        }
        Ok(Some(layout))
    }
}

/// The layouts for the newest definitions.
#[derive(Debug)]
pub struct CurrentLayoutCache(Mutex<Arc<LayoutCache<Catalog>>>);

impl CurrentLayoutCache {
    /// Starts with the layouts of `catalog`.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>) -> Self {
        Self(Mutex::new(Arc::new(LayoutCache::new(catalog))))
    }

    /// Returns the layouts for `catalog`. If its definitions changed, the cache is empty again.
    #[must_use]
    pub fn for_catalog(&self, catalog: Arc<Catalog>) -> Arc<LayoutCache<Catalog>> {
        let mut cache = self.0.lock();
        if cache.schemas.definitions_revision() != catalog.definitions_revision() {
            *cache = Arc::new(LayoutCache::new(catalog));
        }
        Arc::clone(&cache)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::schema::{Column, RowSchema, SchemaMap};

    fn layouts() -> LayoutCache<SchemaMap> {
        let mut schemas = SchemaMap::default();
        let columns = ["int64", "string"].map(|ty| Column::new(ty.parse().unwrap()));
        schemas.insert(RowSchema::new(
            ViewId(1),
            SchemaVersion(3),
            columns.to_vec(),
        ));
        LayoutCache::new(Arc::new(schemas))
    }

    fn key(view: u32, features: &[u16]) -> LayoutKey {
        let features = features.iter().copied().map(FeatureId).collect();
        (ViewId(view), SchemaVersion(3), features)
    }

    #[test]
    fn equal_keys_share_one_layout() {
        let layouts = layouts();
        let get = |features: &[u16]| layouts.get(key(1, features)).unwrap().unwrap();
        let (first, second, other) = (get(&[0, 1]), get(&[0, 1]), get(&[1]));
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!((first.columns().len(), other.columns().len()), (2, 1));
    }

    #[test]
    fn unknown_schema_or_feature_has_no_layout() {
        let layouts = layouts();
        assert!(layouts.get(key(2, &[0])).unwrap().is_none());
        assert_eq!(layouts.get(key(1, &[2])).err(), Some(UnknownFeatureError));
    }
}
