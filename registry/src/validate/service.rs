//! Validates the definition of one service. Its expressions and its keys from features depend on
//! the types in views, so the planner checks those.

use super::{DEFAULT_BYTES, DefinitionValidator};
use crate::{
    computed::ComputedFeature,
    definition::{RequestFeature, ServiceDefinition},
    reference::FeatureReference,
};
use proto::{
    limits::{FEATURES_PER_LOOKUP, FEATURES_PER_VIEW},
    suggestion::suggest_names,
    types::{FeatureType, ScalarType},
};

/// A lookup handles each vector in its request like a further view.
const MAX_REQUEST_VECTORS: usize = 64;

impl DefinitionValidator {
    pub(super) fn validate_service(&mut self, service: &ServiceDefinition) {
        self.validate_request(&service.request);
        if service.features.is_empty() && service.computed.is_empty() {
            let message = "a service must return at least one feature; add features or computed";
            self.add_error_at("features", message);
        }
        if service.features.len() > FEATURES_PER_LOOKUP {
            self.add_error_at(
                "features",
                format!("a lookup returns at most {FEATURES_PER_LOOKUP} features"),
            );
        }
        self.check_unique("features", "feature", service.features.iter().map(ToString::to_string));
        self.validate_list("inputs", &service.inputs, FEATURES_PER_LOOKUP, |validator, input| {
            validator.validate_input(input, &service.request);
        });
        self.check_unique("inputs", "input", service.inputs.iter().map(ToString::to_string));
        let computed = &service.computed;
        self.validate_list("computed", computed, FEATURES_PER_LOOKUP, Self::validate_computed);
        let names = computed.iter().map(|feature| feature.name.to_string());
        self.check_unique("computed", "computed feature", names);
        self.validate_object_info(&service.owner, &service.description, &service.tags);
        if let Some(columns) = &service.columns {
            self.validate_columns("columns", columns, "features", &service.features);
        }
        if let Some(columns) = &service.input_columns {
            self.validate_columns("input_columns", columns, "inputs", &service.inputs);
        }
    }

    fn validate_request(&mut self, request: &[RequestFeature]) {
        self.validate_list("request", request, FEATURES_PER_VIEW, |validator, feature| {
            if matches!(feature.ty, FeatureType::List(_)) {
                let message = "a request feature cannot be a list; use a single value or a vector";
                validator.add_error_at("type", message);
            }
            validator.validate_categories(feature.categories.as_deref(), feature.ty);
        });
        let names = request.iter().map(|feature| feature.name.to_string());
        self.check_unique("request", "request feature", names);
        if request.iter().filter(|feature| !feature.is_scalar()).count() > MAX_REQUEST_VECTORS {
            let message = format!("at most {MAX_REQUEST_VECTORS} request features can be vectors");
            self.add_error_at("request", message);
        }
    }

    fn validate_input(&mut self, input: &FeatureReference, request: &[RequestFeature]) {
        if input.is_of_request(request)
            && let Some(name) = &input.feature
            && request.iter().all(|feature| feature.name != *name)
        {
            let names = request.iter().map(|feature| feature.name.as_str());
            let hint = suggest_names(name.as_str(), names, "its request features");
            self.add_error(format!("the service has no request feature {name}; {hint}"));
        }
    }

    fn validate_computed(&mut self, feature: &ComputedFeature) {
        self.validate_description(&feature.description);
        // The planner checks that the expression gives a string.
        let string = FeatureType::Scalar(ScalarType::String);
        self.validate_categories(feature.categories.as_deref(), string);
        if feature.default.as_ref().is_some_and(|default| default.to_json().len() > DEFAULT_BYTES) {
            let message = format!("a default can have at most {DEFAULT_BYTES} bytes");
            self.add_error_at("default", message);
        }
    }

    /// Checks the columns that an export has recorded for a list of references.
    fn validate_columns(
        &mut self,
        field: &'static str,
        columns: &[FeatureReference],
        list: &str,
        references: &[FeatureReference],
    ) {
        self.validate_list(field, columns, FEATURES_PER_LOOKUP, |validator, column| {
            if column.view.version.is_none() || column.feature.is_none() {
                validator.add_error(format!(
                    "{column} is not a column; write view@version:feature, or omit {field}"
                ));
            }
        });
        if columns.iter().any(|column| !can_select(references, column)) {
            let message =
                format!("a column matches no reference in {list}; remove it, or omit {field}");
            self.add_error_at(field, message);
        }
    }
}

/// Whether one of the references can select a column.
fn can_select(references: &[FeatureReference], column: &FeatureReference) -> bool {
    references.iter().any(|reference| {
        let view = &reference.view;
        let column_view = &column.view;
        (&view.name, &reference.role) == (&column_view.name, &column.role)
            && (view.version.is_none() || view.version == column_view.version)
            && (reference.feature.is_none() || reference.feature == column.feature)
    })
}
