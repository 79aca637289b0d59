//! Features of an existing view. A file can add, rename, reorder, widen and deprecate them, but not remove
//! them. New ones are stored at the end of the view, wherever the file lists them.

use super::{
    super::{
        checks::Checks,
        definition::{FeatureDefinition, ViewDefinition},
        literal::Literal,
        plan::{DefinitionAction, ORDER_FIELD, OmittedObjects, shorten_list},
        schema::MAX_FORMER_NAMES,
        state::{Feature, View, feature_id},
        validate,
    },
    draft::PlanDraft,
};
use proto::{
    id::{FeatureId, ProjectId, SchemaVersion},
    limits::FEATURES_PER_VIEW,
    name::Name,
    reason::ErrorReason,
    suggestion::suggest_names,
    types::FeatureType,
};
use std::collections::BTreeSet;

/// Why a definition cannot be matched with a feature that the view has.
#[derive(Debug, thiserror::Error)]
enum RenameError {
    #[error(
        "{one} and {other} are two features with values of their own, so both cannot become {name}; remove renamed_from"
    )]
    TwoFeatures { one: Name, other: Name, name: Name },
    #[error(
        "{name} already refers to the stored values of feature {existing}; to rename that \
         feature, add renamed_from: {existing}, or else choose another name"
    )]
    Undeclared { name: Name, existing: Name },
    #[error("{name} is renamed from {former}, which is not a feature of this view; {suggestion}")]
    UnknownFormerName { name: Name, former: Name, suggestion: String },
}

impl PlanDraft {
    pub(super) fn alter_features(
        &mut self,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        let Some(next_schema) = view.schema.0.checked_add(1).map(SchemaVersion) else {
            return self.require_new_version(
                view,
                object,
                "it has reached the limit of 65,535 schema versions".into(),
            );
        };
        let old_features = view.features.clone();
        let mut listed = Vec::with_capacity(definition.features.len());
        for feature in &definition.features {
            match self.find_feature(&old_features, definition, feature) {
                Ok(Some(index)) => {
                    listed.push(feature_id(index));
                    self.alter_feature(view, index, feature, next_schema, object);
                }
                Ok(None) => {
                    listed.push(feature_id(view.features.len()));
                    self.add_feature(view, feature, next_schema, object);
                }
                Err(reason) => self.refuse(
                    ErrorReason::InvalidDefinition,
                    object,
                    format!("{object}: {reason}"),
                ),
            }
        }
        // Two definitions of a refused file can claim the same feature.
        if self.registry.has_safe_defaults() && self.plan.is_possible() {
            self.order_features(view, &listed, old_features.len(), object);
        }
        self.deprecate_omitted_features(view, definition, object);
        if column_types(&old_features) != column_types(&view.features) {
            view.schema = next_schema;
        }
        let fixed = validate::fixed_bytes(
            view.features.iter().map(|feature| (feature.ty(), Some(feature.combine))),
        );
        if !validate::fits_in_row(fixed) || view.features.len() > FEATURES_PER_VIEW {
            let reason = if validate::fits_in_row(fixed) {
                format!("a view can have at most {FEATURES_PER_VIEW} features; split it")
            } else {
                validate::row_too_large_message(fixed)
            };
            self.refuse(ErrorReason::InvalidDefinition, object, reason);
        }
    }

    /// Gives the `listed` features the order of the file. Features that the file omits keep their
    /// places. The plan shows a change if any of the `old_count` earlier features swap places.
    fn order_features(
        &mut self,
        view: &mut View,
        listed: &[FeatureId],
        old_count: usize,
        object: &str,
    ) {
        let places: BTreeSet<_> = listed.iter().collect();
        let mut in_file_order = listed.iter().copied();
        let before: Vec<_> = view.listed_features().map(|(id, _)| id).collect();
        let mut after = before.clone();
        for id in after.iter_mut().filter(|id| places.contains(&**id)) {
            *id = in_file_order.next().expect("the file lists a feature for each of these places");
        }
        let describe = |order: &[FeatureId]| {
            let old = order.iter().map(|id| usize::from(id.0)).filter(|index| *index < old_count);
            old.map(|index| view.features[index].name.as_str()).collect::<Vec<_>>().join(", ")
        };
        self.add_setting_change(
            view.project,
            object,
            ORDER_FIELD,
            describe(&before),
            describe(&after),
        );
        if after != before {
            view.feature_order = if after.is_sorted() { Vec::new() } else { after };
        }
    }

    /// Finds the index of the feature that a definition is about; `None` for a new one.
    fn find_feature(
        &self,
        present: &[Feature],
        view: &ViewDefinition,
        definition: &FeatureDefinition,
    ) -> Result<Option<usize>, RenameError> {
        let name = &definition.name;
        let mut found =
            present.iter().enumerate().filter(|(_, feature)| defines(definition, feature));
        match (found.next(), found.next()) {
            (Some((_, one)), Some((_, other))) => Err(RenameError::TwoFeatures {
                one: one.name.clone(),
                other: other.name.clone(),
                name: name.clone(),
            }),
            (Some((index, feature)), None) => {
                let is_meant =
                    feature.name == *name || definition.renamed_from.contains(&feature.name);
                (is_meant || self.omitted_objects == OmittedObjects::Deprecate)
                    .then_some(Some(index))
                    .ok_or_else(|| RenameError::Undeclared {
                        name: name.clone(),
                        existing: feature.name.clone(),
                    })
            }
            (None, _) => {
                // Another project may never have had the former name. Then the file omits no feature.
                let mut omitted = present
                    .iter()
                    .filter(|feature| !feature.deprecated && !is_listed(view, feature))
                    .map(|feature| feature.name.as_str())
                    .peekable();
                match definition.renamed_from.first().filter(|_| omitted.peek().is_some()) {
                    Some(former) => Err(RenameError::UnknownFormerName {
                        name: name.clone(),
                        former: former.clone(),
                        suggestion: suggest_names(
                            former.as_str(),
                            omitted,
                            "features that the file omits",
                        ),
                    }),
                    None => Ok(None),
                }
            }
        }
    }

    fn rename_feature(
        &mut self,
        view: &View,
        feature: &mut Feature,
        definition: &FeatureDefinition,
        object: &str,
    ) {
        let label = feature_label(object, &feature.name);
        let former_names = |feature: &Feature| {
            feature.former_names().map(Name::as_str).collect::<Vec<_>>().join(", ")
        };
        let old_name = feature.name.to_string();
        let old_former_names = former_names(feature);
        for name in definition.renamed_from.iter().chain([&definition.name]) {
            if !feature.has_name(name) {
                if feature.names.is_empty() {
                    feature.names.push(feature.name.clone());
                }
                feature.names.push(name.clone());
            }
        }
        if feature.name == definition.name {
            self.add_setting_change(
                view.project,
                &label,
                "renamed_from",
                old_former_names,
                former_names(feature),
            );
        } else {
            let read_by = self.readers_of(view, feature);
            feature.name = definition.name.clone();
            let change = self.add_change(view.project, DefinitionAction::Alter, label);
            change.field = "name".to_owned();
            change.read_by = read_by;
            change.from = Some(old_name);
            change.to = Some(feature.name.to_string());
        }
        if feature.former_names().count() > MAX_FORMER_NAMES {
            self.require_new_version(
                view,
                object,
                format!("{} has more than {MAX_FORMER_NAMES} former names", feature.name),
            );
        }
    }

    fn add_feature(
        &mut self,
        view: &mut View,
        feature: &FeatureDefinition,
        next_schema: SchemaVersion,
        object: &str,
    ) {
        let added_feature = new_feature(feature, next_schema);
        let default = added_feature
            .default
            .as_ref()
            .map_or(String::new(), |default| format!(", default {default}"));
        let computation = added_feature
            .computation
            .as_ref()
            .map_or(String::new(), |computation| format!(", {computation}"));
        let summary = format!("{}{computation}{default}", added_feature.ty());
        let label = feature_label(object, &added_feature.name);
        self.add_change(view.project, DefinitionAction::Create, label).to = Some(summary);
        view.features.push(added_feature);
    }

    fn alter_feature(
        &mut self,
        view: &mut View,
        index: usize,
        definition: &FeatureDefinition,
        next_schema: SchemaVersion,
        object: &str,
    ) {
        let mut feature = view.features[index].clone();
        self.rename_feature(view, &mut feature, definition, object);
        let label = feature_label(object, &feature.name);
        let combine = self.resolve_fixed_setting(
            definition.combine.as_ref(),
            &feature.combine,
            Default::default(),
        );
        if combine != feature.combine {
            self.require_new_version(
                view,
                object,
                format!("the combine setting of {} cannot change", feature.name),
            );
        }
        let ty = type_of(definition);
        if ty != feature.ty() {
            if self.omitted_objects == OmittedObjects::Deprecate && ty.widens_to(feature.ty()) {
                let reason = format!(
                    "{} was widened from {} to {} since then, and rows may hold values that do not fit the old type",
                    feature.name,
                    ty,
                    feature.ty()
                );
                return self.require_new_version(view, object, reason);
            }
            if !feature.ty().widens_to(ty) {
                let reason =
                    format!("{} is {} and cannot become {}", feature.name, feature.ty(), ty);
                return self.require_new_version(view, object, reason);
            }
            self.add_setting_change(
                view.project,
                &label,
                "type",
                feature.ty().to_string(),
                ty.to_string(),
            );
            feature.types.push((next_schema, ty));
        }
        self.alter_default(view.project, &mut feature, definition, &label);
        self.alter_categories(view, &mut feature, definition, object);
        let checks =
            self.resolve_setting(definition.checks.as_ref(), &feature.checks, Checks::default());
        let [from, to] = [&feature.checks, &checks].map(Checks::to_string);
        self.add_setting_change(view.project, &label, "checks", from, to);
        feature.checks = checks;
        let description = self.resolve_setting(
            definition.description.as_ref(),
            &feature.description,
            String::new(),
        );
        self.add_setting_change(
            view.project,
            &label,
            "description",
            feature.description.clone(),
            description.clone(),
        );
        feature.description = description;
        let was_requested = feature.deprecated && !feature.is_omitted;
        let deprecated =
            self.resolve_setting(definition.deprecated.as_ref(), &was_requested, false);
        feature.is_omitted &= deprecated;
        self.deprecate(view, &mut feature, deprecated, label);
        view.features[index] = feature;
    }

    fn alter_default(
        &mut self,
        project: ProjectId,
        feature: &mut Feature,
        definition: &FeatureDefinition,
        label: &str,
    ) {
        let present = feature.default.clone().unwrap_or(Literal::Null);
        let default = self.resolve_setting(definition.default.as_ref(), &present, Literal::Null);
        if encode_default(&present, feature.ty()) != encode_default(&default, feature.ty())
            || (present == Literal::Null) != (default == Literal::Null)
        {
            self.add_setting_change(
                project,
                label,
                "default",
                present.to_json(),
                default.to_json(),
            );
            feature.default = (default != Literal::Null).then_some(default);
        }
        let present = feature.default_for_null;
        feature.default_for_null =
            self.resolve_setting(definition.default_for_null.as_ref(), &present, false);
        let from = present.to_string();
        let to = feature.default_for_null.to_string();
        self.add_setting_change(project, label, "default_for_null", from, to);
    }

    /// Models know a category by its index, so categories are only added, and at the end. A rollback keeps them.
    fn alter_categories(
        &mut self,
        view: &View,
        feature: &mut Feature,
        definition: &FeatureDefinition,
        object: &str,
    ) {
        let Some(categories) = definition.categories.as_ref().filter(|categories| {
            **categories != feature.categories && self.omitted_objects != OmittedObjects::Deprecate
        }) else {
            return;
        };
        let Some(added) = categories.strip_prefix(&feature.categories[..]) else {
            let reason = format!(
                "models identify the categories of {} by their positions, so new categories can \
                 only be added at the end",
                feature.name
            );
            return self.require_new_version(view, object, reason);
        };
        let read_by = self.readers_of(view, feature);
        let field = if read_by.is_empty() {
            "new categories"
        } else {
            "new categories, which only new services get"
        };
        let change = self.add_change(
            view.project,
            DefinitionAction::Alter,
            feature_label(object, &feature.name),
        );
        change.field = field.to_owned();
        change.to = Some(shorten_list(&added.join(", ")));
        change.read_by = read_by;
        feature.categories.clone_from(categories);
    }

    /// The services that read a feature before the plan.
    fn readers_of(&self, view: &View, feature: &Feature) -> Vec<String> {
        let found = view.feature(&feature.name);
        found
            .map_or_else(Vec::new, |(id, _)| self.original_registry.readers_of_feature(view.id, id))
    }

    fn deprecate(&mut self, view: &View, feature: &mut Feature, deprecated: bool, label: String) {
        match (feature.deprecated, deprecated) {
            (false, true) => {
                let read_by = self.readers_of(view, feature);
                self.add_change(view.project, DefinitionAction::Deprecate, label).read_by = read_by;
            }
            (true, false) => self.add_setting_change(
                view.project,
                &label,
                "deprecated",
                "true".into(),
                "false".into(),
            ),
            (true, true) | (false, false) => {}
        }
        feature.deprecated = deprecated;
    }

    /// Features are never removed, because rows and services contain them by position.
    fn deprecate_omitted_features(
        &mut self,
        view: &mut View,
        definition: &ViewDefinition,
        object: &str,
    ) {
        for index in 0..view.features.len() {
            let mut feature = view.features[index].clone();
            if is_listed(definition, &feature) {
                continue;
            }
            let label = feature_label(object, &feature.name);
            if self.omitted_objects != OmittedObjects::Keep {
                feature.is_omitted |= !feature.deprecated;
                self.deprecate(view, &mut feature, true, label);
                view.features[index] = feature;
            } else if !feature.deprecated {
                self.omitted_features.insert((view.id, feature_id(index)));
                let readers = self.readers_of(view, &feature).join(", ");
                self.plan.unlisted.push(if readers.is_empty() {
                    label
                } else {
                    format!("{label} (read by {readers})")
                });
            }
        }
    }
}

/// Creates a feature from its definition.
pub(super) fn new_feature(definition: &FeatureDefinition, schema: SchemaVersion) -> Feature {
    let mut names = definition.renamed_from.clone();
    if !names.is_empty() {
        names.push(definition.name.clone());
    }
    Feature {
        name: definition.name.clone(),
        names,
        types: vec![(schema, type_of(definition))],
        computation: definition.computation().expect("the file was validated"),
        combine: definition.combine.unwrap_or_default(),
        default: definition.default.clone().filter(|default| *default != Literal::Null),
        default_for_null: definition.default_for_null.unwrap_or_default(),
        categories: definition.categories.clone().unwrap_or_default(),
        checks: definition.checks.clone().unwrap_or_default(),
        deprecated: definition.deprecated.unwrap_or_default(),
        is_omitted: false,
        description: definition.description.clone().unwrap_or_default(),
    }
}

fn type_of(definition: &FeatureDefinition) -> FeatureType {
    definition.ty.expect("the file was validated, and the types of computed features were added")
}

/// Whether a definition has one of a feature's names.
fn defines(definition: &FeatureDefinition, feature: &Feature) -> bool {
    feature.has_name(&definition.name)
        || definition.renamed_from.iter().any(|name| feature.has_name(name))
}

fn is_listed(view: &ViewDefinition, feature: &Feature) -> bool {
    view.features.iter().any(|definition| defines(definition, feature))
}

fn feature_label(view_object: &str, name: &Name) -> String {
    format!("feature {}:{name}", view_object.trim_start_matches("view "))
}

fn column_types(features: &[Feature]) -> Vec<FeatureType> {
    features.iter().map(Feature::ty).collect()
}

/// Encodes a default as it would be served, so that `0` and `0.0` are the same float.
fn encode_default(default: &Literal, ty: FeatureType) -> Option<Vec<u8>> {
    default.value(ty).ok()?.encode(ty).ok()
}
