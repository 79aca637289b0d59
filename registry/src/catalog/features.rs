//! The named and typed columns of lookups and writes, and where a lookup gets their values.

use super::CatalogView;
use crate::{
    aggregation::EventField,
    checks::CompiledChecks,
    computed::ComputedFeature,
    definition::RequestFeature,
    reference::Role,
    state::{Entity, Feature, JoinKey, View, feature_id},
};
use expression::Program;
use proto::{
    id::{FeatureId, RowSetId, SchemaVersion},
    name::Name,
    reason::{ErrorReason, RequestError},
    schema::{Column, RowSchema},
    suggestion::suggest_names,
    types::FeatureType,
};
use std::{collections::BTreeMap, ops::Index, sync::Arc};

/// The features of a view, the fields of its events, or the request or computed features of a
/// service.
#[derive(Debug)]
pub struct FeatureTable {
    /// The name of the view, `request` or `computed`.
    pub owner: Name,
    /// What messages call one of the columns, such as "event field".
    pub noun: &'static str,
    /// The newest types.
    pub schema: Arc<RowSchema>,
    pub ids_by_name: BTreeMap<Name, FeatureId>,
    /// The ids of renamed features, by the names that they had.
    pub ids_by_former_name: BTreeMap<Name, FeatureId>,
    /// Whether any column has checks, so that writes need not look at each.
    pub has_checks: bool,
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
    /// Whether it is an expression field, which writers cannot name.
    pub is_computed: bool,
    /// Whether it is a lookup field, which only loads can name.
    pub is_looked_up: bool,
    /// The expected values of a string, in order.
    pub categories: Vec<String>,
    pub checks: Option<Box<CompiledChecks>>,
}

/// Where a lookup gets the values of some of its columns.
#[derive(Debug, Clone)]
pub enum FeatureSource {
    /// The lookup reads the current generation of a view.
    View {
        view: Arc<CatalogView>,
        /// Another name under which a service reads the view, such as `buyer`.
        role: Option<Name>,
        /// The view's entity. In a role, its join keys have the names that lookups give. A key from
        /// a feature keeps its own name, which a given key can have too.
        entity: Arc<Entity>,
        /// Set if some of the join keys come from features.
        feature_keys: Option<Arc<FeatureKeys>>,
    },
    /// The caller sends the values with the lookup. All scalars share one table, and each vector
    /// has its own.
    Request(Arc<FeatureTable>),
    /// The service's program computes the values. The id of a feature is the index of its output.
    Computed(Arc<FeatureTable>),
}

/// The join keys of a role that takes some of them from features.
#[derive(Debug, PartialEq, Eq)]
pub struct FeatureKeys {
    /// For each join key of the entity: the column that supplies it, unless the caller gives it.
    pub labels: Vec<Option<Arc<str>>>,
    /// The join keys that the caller gives.
    pub given: Vec<JoinKey>,
    /// The round in which a lookup reads the role: 1 or 2. It reads all other views in round 0.
    pub round: usize,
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
        let features = fields.iter().map(|field| CatalogFeature {
            checks: field.checks.as_ref().and_then(CompiledChecks::new).map(Box::new),
            is_computed: field.expression.is_some(),
            is_looked_up: field.lookup.is_some(),
            ..CatalogFeature::new(&field.name, &[])
        });
        let table = Self::new(view.name.clone(), "event field", schema, features.collect());
        Self { is_of_stream: view.kind_name() == "stream", ..table }
    }

    /// Makes it impossible to name these join keys as fields. They keep their ids.
    pub(super) fn hide_names_of(&mut self, keys: &[JoinKey]) {
        for key in keys {
            self.ids_by_name.remove(&key.name);
        }
    }

    pub(super) fn for_request(features: &[&RequestFeature]) -> Self {
        let owner = Name::new(RequestFeature::PREFIX).expect("it is a valid name");
        let columns = features.iter().map(|feature| Column::new(feature.ty));
        let schema = RowSchema::new(RowSetId::NONE, SchemaVersion(1), columns.collect());
        let features = features
            .iter()
            .map(|feature| CatalogFeature::new(&feature.name, feature.categories()))
            .collect();
        Self::new(owner, "feature", schema, features)
    }

    pub(super) fn for_computed(features: &[ComputedFeature], program: &Program) -> Self {
        let owner = Name::new(ComputedFeature::PREFIX).expect("it is a valid name");
        let outputs = program.outputs();
        let columns = outputs.iter().map(|output| Column::new(FeatureType::Scalar(output.ty)));
        let schema = RowSchema::new(RowSetId::NONE, SchemaVersion(1), columns.collect());
        let features = features.iter().zip(outputs).map(|(feature, output)| CatalogFeature {
            default: feature.encode_default(output.ty),
            ..CatalogFeature::new(&feature.name, feature.categories())
        });
        Self::new(owner, "feature", schema, features.collect())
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
            .filter(|(_, feature)| !feature.is_computed)
            .map(|(index, feature)| (feature.name.clone(), feature_id(index)))
            .collect();
        Self {
            owner,
            noun,
            has_checks: features.iter().any(|feature| feature.checks.is_some()),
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

    /// Explains why a write cannot set a field, if it is an expression field.
    pub fn refuse_computed(&self, name: &str) -> Option<RequestError> {
        self.features.iter().find(|field| field.is_computed && field.name.as_str() == name)?;
        let message = format!(
            "stream {} computes the field {name} with an expression; leave it out of the events",
            self.owner
        );
        Some(RequestError::for_field(ErrorReason::InvalidRequest, name, message))
    }

    /// Like [`Self::find`], with an error that suggests names.
    pub fn require(&self, name: &str) -> Result<FeatureId, RequestError> {
        self.find(name).ok_or_else(|| {
            if let Some(error) = self.refuse_computed(name) {
                return error;
            }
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
            is_computed: false,
            is_looked_up: false,
            categories: categories.to_vec(),
            checks: None,
        }
    }

    fn from_definition(feature: &Feature) -> Self {
        let ty = feature.ty();
        let default = feature.default.as_ref().and_then(|literal| literal.value(ty).ok());
        Self {
            default: default.and_then(|value| value.encode(ty).ok()),
            has_default_for_null: feature.default_for_null,
            is_deprecated: feature.deprecated,
            checks: CompiledChecks::new(&feature.checks).map(Box::new),
            ..Self::new(&feature.name, &feature.categories)
        }
    }
}

impl FeatureKeys {
    pub fn has_computed_key(&self) -> bool {
        self.labels.iter().flatten().any(|label| ComputedFeature::strip_prefix(label).is_some())
    }
}

impl FeatureSource {
    /// Reads a view under its own name, with its own join keys.
    pub fn for_view(view: &Arc<CatalogView>) -> Self {
        Self::View {
            view: Arc::clone(view),
            role: None,
            entity: Arc::clone(&view.entity),
            feature_keys: None,
        }
    }

    /// `round` is set if the role has keys from features.
    pub(super) fn for_role(view: &Arc<CatalogView>, role: &Role, round: Option<usize>) -> Self {
        let mut entity = Entity::clone(&view.entity);
        let mut labels = Vec::new();
        let mut given = Vec::new();
        for key in &mut entity.keys {
            labels.push(role.key_feature(&key.name).map(Arc::from));
            if let Some(name) = role.given_name(&key.name).cloned() {
                key.name = name;
                given.push(key.clone());
            }
        }
        Self::View {
            view: Arc::clone(view),
            role: Some(role.name.clone()),
            entity: Arc::new(entity),
            feature_keys: round.map(|round| Arc::new(FeatureKeys { labels, given, round })),
        }
    }

    #[inline]
    pub fn features(&self) -> &FeatureTable {
        match self {
            Self::View { view, .. } => &view.features,
            Self::Request(features) | Self::Computed(features) => features,
        }
    }

    /// The name of the view, `request` or `computed`.
    pub fn name(&self) -> &Name {
        &self.features().owner
    }

    /// The view, if the values are stored.
    pub const fn view(&self) -> Option<&Arc<CatalogView>> {
        match self {
            Self::View { view, .. } => Some(view),
            Self::Request(_) | Self::Computed(_) => None,
        }
    }

    pub const fn role(&self) -> Option<&Name> {
        match self {
            Self::View { role, .. } => role.as_ref(),
            Self::Request(_) | Self::Computed(_) => None,
        }
    }

    /// The join keys that a lookup must give.
    pub fn keys(&self) -> &[JoinKey] {
        match self {
            Self::View { feature_keys: Some(keys), .. } => &keys.given,
            Self::View { entity, .. } => &entity.keys,
            Self::Request(_) | Self::Computed(_) => &[],
        }
    }

    /// Returns `None` if no join key comes from a feature.
    pub fn feature_keys(&self) -> Option<&FeatureKeys> {
        match self {
            Self::View { feature_keys, .. } => feature_keys.as_deref(),
            Self::Request(_) | Self::Computed(_) => None,
        }
    }

    pub const fn is_computed(&self) -> bool {
        matches!(self, Self::Computed(_))
    }

    pub const fn is_request(&self) -> bool {
        matches!(self, Self::Request(_))
    }

    /// Whether a lookup gets the values of both from the same rows.
    pub fn is_same_read(&self, other: &Self) -> bool {
        match self.view().zip(other.view()) {
            Some((view, other_view)) => {
                view.row_set == other_view.row_set && self.role() == other.role()
            }
            None => std::ptr::eq(self.features(), other.features()),
        }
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
