//! Converts on-demand feature views into the computed features of services.

use super::{Conversion, put_text, types::feature_type};
use crate::feast_import::{
    python::{Result, Untranslatable, unsupported},
    registry::{Field, OnDemandSpec, Projection, ServiceSpec},
    translate::{Kind, Mode, Term, translate},
};
use expression::{Compiler, Input};
use proto::{
    name::Name,
    types::{FeatureType, ScalarType},
};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// What users must know before they rely on a converted view.
pub const CAVEATS: [&str; 2] = [
    "computed features differ from Feast's results: NaN, infinity and division by zero give a \
     missing value; arithmetic is in float64, also for integers and float32; logarithms and powers \
     are rounded to float32, and are missing beyond its range, as exp(89) is; and the columns are \
     named computed:FEATURE and come last",
    "the computed features of a service cannot be changed or added later; if Feast keeps running \
     your on-demand feature views, import with --skip-on-demand",
];

pub struct TranslatedView {
    /// The expression of each feature, by its name in Feast.
    features: BTreeMap<String, Term>,
    /// The types of the columns that the expressions can read, by their names in Atoll.
    input_types: BTreeMap<String, FeatureType>,
}

impl Conversion {
    /// Translates a view. Returns a service for the clients that read the view directly, because
    /// only services can have computed features.
    pub(super) fn convert_on_demand_view(&mut self, view: OnDemandSpec) -> Option<ServiceSpec> {
        let object = format!("on-demand feature view {:?}", view.name);
        let whole = Projection {
            view: view.name.clone(),
            features: view.features.clone(),
            ..Projection::default()
        };
        let service = ServiceSpec {
            name: view.name.clone(),
            project: view.project.clone(),
            features: vec![whole],
            tags: view.tags.clone(),
            description: view.description.clone(),
            owner: view.owner.clone(),
        };
        let checked = self.translate_view(&view).and_then(|translated| {
            self.translated.insert(view.name.clone(), translated);
            self.convert_computed_features(&service)
        });
        if let Err(reason) = checked {
            self.translated.remove(&view.name);
            self.names.note(format!("{object} was not imported: {reason}"));
            return None;
        }
        self.names.note(format!("{object} was converted to computed features"));
        self.imported
            .insert(view.name, view.features.into_iter().map(|field| field.name).collect());
        Some(service)
    }

    fn translate_view(&self, view: &OnDemandSpec) -> Result<TranslatedView> {
        if view.write_to_online_store {
            return unsupported("`write_to_online_store`");
        }
        if !view.aggregations.is_empty() {
            return unsupported("`aggregations`");
        }
        let mode = match view.mode.as_str() {
            "pandas" | "" => Mode::Pandas,
            "python" if view.singleton => Mode::Singleton,
            "python" => Mode::Python,
            other => return unsupported(format!("the mode {other:?}")),
        };
        let function = view.transformation.as_ref().and_then(|outer| outer.function.as_ref());
        let Some(function) = function.filter(|function| !function.source.is_empty()) else {
            return Err(Untranslatable("Feast's registry does not contain its source code".into()));
        };
        let columns = self.list_source_columns(view)?;
        let mut inputs = BTreeMap::new();
        let mut input_types = BTreeMap::new();
        for column in &columns {
            let is_ambiguous = columns.iter().any(|other| {
                if other.in_atoll == column.in_atoll {
                    other.field != column.field
                } else {
                    other.in_python == column.in_python
                }
            });
            if !is_ambiguous && let Some((ty, kind)) = scalar_type(column.field) {
                inputs.insert(column.in_python.clone(), Term::input(&column.in_atoll, kind));
                input_types.insert(column.in_atoll.clone(), ty);
            }
        }
        let features = translate(&function.source, mode, inputs)?;
        for field in &view.features {
            let fits = features.get(&field.name).zip(scalar_type(field)).is_some_and(
                |(term, (_, declared))| term.kind.unify(declared).ok() == Some(declared),
            );
            if !fits {
                return Err(Untranslatable(format!(
                    "its function does not return {:?} as the type that its schema declares",
                    field.name
                )));
            }
        }
        Ok(TranslatedView { features, input_types })
    }

    fn list_source_columns<'a>(&self, view: &'a OnDemandSpec) -> Result<Vec<SourceColumn<'a>>> {
        let mut columns = Vec::new();
        for (name, source) in &view.sources {
            if let Some(request) = &source.request {
                let fields = request.options.iter().flat_map(|options| &options.schema);
                columns.extend(fields.map(|field| SourceColumn::new("request", "", field)));
                continue;
            }
            let is_stored = |part: &&Projection| {
                self.imported.contains_key(&part.view) && !self.translated.contains_key(&part.view)
            };
            let Some(part) = source.projection.as_ref().filter(is_stored) else {
                return Err(Untranslatable(format!(
                    "its source {name:?} is not an imported feature view"
                )));
            };
            if has_role(part) {
                return unsupported(format!("an alias or a join key map for its source {name:?}"));
            }
            let imported = &self.imported[&part.view];
            for field in part.features.iter().filter(|field| imported.contains(&field.name)) {
                columns.push(SourceColumn::new(&part.view, "", field));
                columns.push(SourceColumn::new(&part.view, &format!("{}__", part.view), field));
            }
        }
        Ok(columns)
    }

    /// Returns a service's `computed`, `inputs` and `request`, without those that would be empty.
    pub(super) fn convert_computed_features(
        &self,
        service: &ServiceSpec,
    ) -> Result<Map<String, Value>> {
        let mut features = Vec::new();
        let mut inputs = BTreeMap::new();
        for part in &service.features {
            let Some(view) = self.translated.get(&part.view) else { continue };
            if !part.join_key_map.is_empty() {
                return unsupported(format!("a join key map for {:?}", part.view));
            }
            for field in &part.features {
                let term = &view.features[&field.name];
                features.push((part, field, term));
                for name in &term.inputs {
                    let ty = view.input_types[name];
                    self.check_input(service, name, ty)?;
                    if inputs.insert(name.clone(), ty).is_some_and(|earlier| earlier != ty) {
                        return unsupported(format!("{name} with two different types"));
                    }
                }
            }
        }
        // An expression that the registry refuses would keep the whole file from being applied.
        let available = inputs.iter().map(|(name, ty)| Input { name: name.clone(), ty: *ty });
        let mut compiler = Compiler::new(available.collect());
        let mut names = BTreeSet::new();
        let mut computed = Vec::new();
        for (part, field, term) in &features {
            let namesakes = features.iter().filter(|(_, other, _)| other.name == field.name);
            let name = if namesakes.count() > 1 {
                Name::from_foreign(&format!("{}__{}", part.view, field.name))
            } else {
                Name::from_foreign(&field.name)
            };
            if !names.insert(name.clone()) {
                return unsupported(format!("two features that are both named {name} in Atoll"));
            }
            compiler.add(name.as_str(), &term.text).map_err(|error| {
                Untranslatable(format!("the expression for {:?} is refused: {error}", field.name))
            })?;
            let mut feature = Map::new();
            put_text(&mut feature, "name", name.as_str());
            put_text(&mut feature, "expression", &term.text);
            put_text(&mut feature, "description", &field.description);
            computed.push(Value::from(feature));
        }
        let request = inputs.iter().filter_map(|(name, ty)| {
            Some(json!({ "name": name.strip_prefix("request:")?, "type": ty.to_string() }))
        });
        let lists = [
            ("request", request.collect()),
            ("inputs", inputs.keys().map(|name| json!(name)).collect()),
            ("computed", computed),
        ];
        let lists = lists.into_iter().filter(|(_, list)| !list.is_empty());
        Ok(lists.map(|(key, list)| (key.to_owned(), list.into())).collect())
    }

    /// Refuses an input whose name could also mean something else in the service.
    fn check_input(&self, service: &ServiceSpec, input: &str, ty: FeatureType) -> Result<()> {
        let (owner, feature) = input.split_once(':').expect("an input has an owner");
        let is_owner = |name: &str| !name.is_empty() && Name::from_foreign(name).as_str() == owner;
        let mut roles = service.features.iter().filter(|part| has_role(part));
        if roles.any(|part| is_owner(&part.view) || is_owner(&part.alias)) {
            return unsupported(format!("an alias or a join key map for the source of {input}"));
        }
        let mut keys = self.entities.values().flat_map(|entity| &entity.keys);
        let conflicts = |(key, key_type): &(String, &str)| {
            Name::from_foreign(key).as_str() == feature && *key_type != ty.to_string()
        };
        if owner == "request" && keys.any(conflicts) {
            return unsupported(format!("{input} with another type than the join key {feature}"));
        }
        Ok(())
    }
}

/// A column that Feast passes to a function.
struct SourceColumn<'a> {
    in_python: String,
    in_atoll: String,
    field: &'a Field,
}

impl<'a> SourceColumn<'a> {
    fn new(owner: &str, prefix: &str, field: &'a Field) -> Self {
        let in_atoll = format!("{}:{}", Name::from_foreign(owner), Name::from_foreign(&field.name));
        Self { in_python: format!("{prefix}{}", field.name), in_atoll, field }
    }
}

fn has_role(part: &Projection) -> bool {
    !part.join_key_map.is_empty() || !(part.alias.is_empty() || part.alias == part.view)
}

/// Returns the type of a field in Atoll and in Python, if a translated function can use it.
fn scalar_type(field: &Field) -> Option<(FeatureType, Kind)> {
    let ty = feature_type(field)?.parse().ok()?;
    let FeatureType::Scalar(scalar) = ty else { return None };
    let kind = match scalar {
        ScalarType::Bool => Kind::Bool,
        ScalarType::Int32 | ScalarType::Int64 => Kind::Integer,
        ScalarType::Float32 | ScalarType::Float64 => Kind::Float,
        ScalarType::String => Kind::Text,
        ScalarType::Bytes | ScalarType::Timestamp => return None,
    };
    Some((ty, kind))
}
