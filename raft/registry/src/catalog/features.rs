//! The named and typed columns of lookups and writes, and where a lookup gets their values.

use super::CatalogView;
use crate::{
    aggregation::EventField,
    definition::RequestFeature,
    reference::Role,
    state::{Entity, Feature, JoinKey, View, feature_id},
};
use proto::{
    id::{FeatureId, RowSetId, SchemaVersion},
    name::Name,
    reason::{ErrorReason, RequestError},
    schema::{Column, RowSchema},
    suggestion::suggest_names,
    types::FeatureType,
};
use std::{collections::BTreeMap, ops::Index, sync::Arc};

/// The features of a view, the fields of its events, or the request features of a service.
#[derive(Debug)]
pub struct FeatureTable {
    /// The name of the view, or `request`.
    pub owner: Name,
    /// What messages call one of the columns, such as "event field".
    pub noun: &'static str,
    /// The newest types.
    pub schema: Arc<RowSchema>,
    pub ids_by_name: BTreeMap<Name, FeatureId>,
    /// The ids of renamed features, by the names that they had.
    pub ids_by_former_name: BTreeMap<Name, FeatureId>,
    is_of_stream: bool,
    features: Vec<CatalogFeature>,
}

/// One column of a [`FeatureTable`].
#[derive(Debug)]
pub struct CatalogFeature {
    pub name: Name,
    /// The value that is served if nothing is stored, encoded in the feature's newest type.
    pub default: Option<Vec<u8>>,
    /// Whether the default replaces a null too.
    pub has_default_for_null: bool,
    /// Whether `*` omits the feature.
    pub is_deprecated: bool,
    /// The expected values of a string, in order.
    pub categories: Vec<String>,
}

/// Where a lookup gets the values of some of its columns.
#[derive(Debug, Clone)]
pub enum FeatureSource {
    /// The lookup reads the current generation of a view.
    View {
        view: Arc<CatalogView>,
        /// Another name under which a service reads the view, such as `buyer`.
        role: Option<Name>,
        /// The view's entity. In a role, its join keys have the names that lookups give.
        entity: Arc<Entity>,
    },
    /// The caller sends the values with the lookup.
    Request(Arc<FeatureTable>),
}

/// One column of a lookup's response.
#[derive(Debug, Clone)]
pub struct CatalogColumn {
    pub source: FeatureSource,
    pub feature: FeatureId,
    /// The name in responses, such as `view:feature`.
    pub label: Arc<str>,
    /// The type in responses. A service keeps it when the feature gets a wider one.
    pub ty: FeatureType,
    /// How many of the feature's categories the column knows. A service ignores those that are added later.
    pub category_count: usize,
}

impl FeatureTable {
    pub(super) fn for_view(view: &View, schema: RowSchema) -> Self {
        let features = view.features.iter().map(CatalogFeature::from_definition).collect();
        let mut table = Self::new(view.name.clone(), "feature", schema, features);
        for (index, feature) in view.features.iter().enumerate() {
            for name in feature.former_names() {
                table.ids_by_former_name.insert(name.clone(), feature_id(index));
            }
        }
        table
    }

    pub(super) fn for_events(view: &View, fields: &[EventField]) -> Self {
        let columns = fields.iter().map(|field| Column::new(FeatureType::Scalar(field.ty)));
        let schema = RowSchema::new(RowSetId::NONE, view.schema, columns.collect());
        let features = fields.iter().map(|field| CatalogFeature::new(&field.name, &[])).collect();
        let table = Self::new(view.name.clone(), "event field", schema, features);
        Self { is_of_stream: view.stream.is_some() && view.owner_id().is_none(), ..table }
    }

    /// Makes it impossible to name these join keys as fields. They keep their ids.
    pub(super) fn hide_names_of(&mut self, keys: &[JoinKey]) {
        for key in keys {
            self.ids_by_name.remove(&key.name);
        }
    }

    pub(super) fn for_request(features: &[RequestFeature]) -> Self {
        let owner = Name::new(RequestFeature::PREFIX).expect("it is a valid name");
        let columns = features.iter().map(|feature| Column::new(FeatureType::Scalar(feature.ty)));
        let schema = RowSchema::new(RowSetId::NONE, SchemaVersion(1), columns.collect());
        let features = features
            .iter()
            .map(|feature| CatalogFeature::new(&feature.name, feature.categories()))
            .collect();
        Self::new(owner, "feature", schema, features)
    }

    fn new(
        owner: Name,
        noun: &'static str,
        schema: RowSchema,
        features: Vec<CatalogFeature>,
    ) -> Self {
        let ids_by_name = features
            .iter()
            .enumerate()
            .map(|(index, feature)| (feature.name.clone(), feature_id(index)))
            .collect();
        Self {
            owner,
            noun,
            is_of_stream: false,
            schema: Arc::new(schema),
            ids_by_name,
            ids_by_former_name: BTreeMap::new(),
            features,
        }
    }

    /// All columns in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (FeatureId, &CatalogFeature)> + Clone {
        self.features.iter().enumerate().map(|(index, feature)| (feature_id(index), feature))
    }

    pub const fn count(&self) -> usize {
        self.features.len()
    }

    pub fn type_of(&self, feature: FeatureId) -> FeatureType {
        self.schema.columns()[usize::from(feature.0)].ty
    }

    /// Finds a column by its present name or a former one.
    pub fn find(&self, name: &str) -> Option<FeatureId> {
        self.ids_by_name.get(name).or_else(|| self.ids_by_former_name.get(name)).copied()
    }

    /// Like [`Self::find`], with an error that suggests names.
    pub fn require(&self, name: &str) -> Result<FeatureId, RequestError> {
        self.find(name).ok_or_else(|| {
            let Self { owner, noun, .. } = self;
            let names = self.ids_by_name.keys().map(Name::as_str);
            let object = if self.is_of_stream { "stream" } else { "view" };
            let hint = suggest_names(name, names, &format!("{noun}s of the {object}"));
            let message = format!("{object} {owner} has no {noun} {name:?}; {hint}");
            RequestError::for_field(ErrorReason::UnknownFeature, format!("{owner}:{name}"), message)
        })
    }
}

impl Index<FeatureId> for FeatureTable {
    type Output = CatalogFeature;

    #[inline]
    fn index(&self, feature: FeatureId) -> &CatalogFeature {
        &self.features[usize::from(feature.0)]
    }
}

impl CatalogFeature {
    fn new(name: &Name, categories: &[String]) -> Self {
        Self {
            name: name.clone(),
            default: None,
            has_default_for_null: false,
            is_deprecated: false,
            categories: categories.to_vec(),
        }
    }

    fn from_definition(feature: &Feature) -> Self {
        let ty = feature.ty();
        let default = feature.default.as_ref().and_then(|literal| literal.value(ty).ok());
        Self {
            default: default.and_then(|value| value.encode(ty).ok()),
            has_default_for_null: feature.default_for_null,
            is_deprecated: feature.deprecated,
            ..Self::new(&feature.name, &feature.categories)
        }
    }
}

impl FeatureSource {
    /// Reads a view under its own name, with its own join keys.
    pub fn for_view(view: &Arc<CatalogView>) -> Self {
        Self::View { view: Arc::clone(view), role: None, entity: Arc::clone(&view.entity) }
    }

    pub(super) fn for_role(view: &Arc<CatalogView>, role: &Role) -> Self {
        let mut entity = Entity::clone(&view.entity);
        for key in &mut entity.keys {
            key.name = role.key_name(&key.name).clone();
        }
        Self::View {
            view: Arc::clone(view),
            role: Some(role.name.clone()),
            entity: Arc::new(entity),
        }
    }

    #[inline]
    pub fn features(&self) -> &FeatureTable {
        match self {
            Self::View { view, .. } => &view.features,
            Self::Request(features) => features,
        }
    }

    /// The name of the view, or `request`.
    pub fn name(&self) -> &Name {
        &self.features().owner
    }

    /// The view, if the values are stored.
    pub const fn view(&self) -> Option<&Arc<CatalogView>> {
        match self {
            Self::View { view, .. } => Some(view),
            Self::Request(_) => None,
        }
    }

    pub const fn role(&self) -> Option<&Name> {
        match self {
            Self::View { role, .. } => role.as_ref(),
            Self::Request(_) => None,
        }
    }

    /// The join keys that a lookup must give.
    pub fn keys(&self) -> &[JoinKey] {
        match self {
            Self::View { entity, .. } => &entity.keys,
            Self::Request(_) => &[],
        }
    }

    pub const fn is_request(&self) -> bool {
        matches!(self, Self::Request(_))
    }

    /// Whether a lookup gets the values of both from the same rows.
    pub fn is_same_read(&self, other: &Self) -> bool {
        let row_set = |source: &Self| source.view().map(|view| view.row_set);
        row_set(self) == row_set(other) && self.role() == other.role()
    }
}

impl CatalogColumn {
    /// Creates a column with the present type and categories of a feature.
    pub fn new(source: FeatureSource, feature: FeatureId, label: Arc<str>) -> Self {
        let ty = source.features().type_of(feature);
        let category_count = source.features()[feature].categories.len();
        Self { source, feature, label, ty, category_count }
    }

    /// The categories of the column, in the order of their codes.
    pub fn categories(&self) -> &[String] {
        &self.source.features()[self.feature].categories[..self.category_count]
    }
}
