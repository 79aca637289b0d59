//! The computed features of services. The registry stores their expressions as text, and compiles
//! them for plans and for the catalog.

use super::{
    literal::Literal,
    schema,
    state::{Registry, Service},
};
use expression::{Compiler, Input, Program};
use proto::{
    name::Name,
    reason::{ErrorReason, RequestError},
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A feature that a service computes in each lookup and for each example of a training set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ComputedFeature {
    /// The name of the feature. Its column is `computed:NAME`.
    #[schemars(schema_with = "schema::name")]
    pub name: Name,
    /// How the value is computed, such as `cosine(profile:embedding, content:embedding)`.
    pub expression: String,
    /// The value that is served if the result is null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Literal>,
    /// The expected values of a string, as for the feature of a view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::categories")]
    pub categories: Option<Vec<String>>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

impl ComputedFeature {
    /// What precedes the colon in the names of their columns.
    pub const PREFIX: &str = "computed";

    /// The name of its column.
    pub fn label(&self) -> String {
        format!("{}:{}", Self::PREFIX, self.name)
    }

    /// Returns the name of the computed feature that a column's name stands for, if it does.
    pub fn strip_prefix(label: &str) -> Option<&str> {
        label.strip_prefix(Self::PREFIX)?.strip_prefix(':')
    }

    pub fn categories(&self) -> &[String] {
        self.categories.as_deref().unwrap_or_default()
    }

    /// The default as a value of `ty`, which is the type of the expression.
    pub fn default_value(&self, ty: ScalarType) -> Option<TypedValue> {
        self.default.as_ref()?.value(FeatureType::Scalar(ty)).ok()
    }

    /// The default in its stored form, in which `0` and `0.0` are the same float.
    pub(super) fn encode_default(&self, ty: ScalarType) -> Option<Vec<u8>> {
        self.default_value(ty)?.encode(FeatureType::Scalar(ty)).ok()
    }

    /// How a refusal names the feature, so that its line in the file can be found.
    pub(super) fn object_name(&self, service: &Name) -> String {
        format!("{} of service {service}", self.label())
    }

    fn compile(&self, compiler: &mut Compiler, service: &Name) -> Result<(), RequestError> {
        let refuse = |problem: String| {
            let object = self.object_name(service);
            let message = format!("{object}: {problem}");
            RequestError::for_field(ErrorReason::InvalidDefinition, object, message)
        };
        let ty = compiler
            .add(self.name.as_str(), &self.expression)
            .map(FeatureType::Scalar)
            .map_err(|error| refuse(error.to_string()))?;
        if self.categories.is_some() && ty != FeatureType::Scalar(ScalarType::String) {
            return Err(refuse(format!(
                "only a string feature can have categories, but the expression gives {ty}; remove \
                 the categories"
            )));
        }
        if let Some(default) = &self.default {
            let value = default.value(ty).map_err(|error| {
                let problem = default.explain_error(ty, &error);
                refuse(format!("the default must have the expression's type, {ty}: {problem}"))
            })?;
            if matches!(value, TypedValue::Float64(number) if !number.is_finite()) {
                return Err(refuse(
                    "the default must be finite, because expressions treat NaN and infinities as \
                     null; choose a large number, or remove the default"
                        .to_owned(),
                ));
            }
            compiler.set_default(value);
        }
        Ok(())
    }
}

impl Registry {
    /// Compiles the expressions of a service. Returns `None` if it has no computed features.
    pub fn compile_service(&self, service: &Service) -> Result<Option<Program>, RequestError> {
        if service.computed.is_empty() {
            return Ok(None);
        }
        let stored = service
            .typed_columns()
            .map(|(column, ty)| Input { name: self.column_name(column), ty });
        let request =
            service.request.iter().map(|feature| Input { name: feature.label(), ty: feature.ty });
        let keys = self
            .given_keys(service)?
            .into_iter()
            .map(|(name, ty)| Input { name: name.to_string(), ty: FeatureType::Scalar(ty) });
        let mut compiler = Compiler::new(stored.chain(request).chain(keys).collect());
        for feature in &service.computed {
            feature.compile(&mut compiler, &service.name)?;
        }
        Ok(Some(compiler.finish()))
    }

    /// Checks the join keys and the expressions of a service, and returns its program.
    pub(super) fn check_service(&self, service: &Service) -> Result<Option<Program>, RequestError> {
        // Raft logs contain plain services that were accepted without these checks.
        if service.extension().is_some() {
            self.given_keys(service)?;
            self.assign_rounds(service)?;
        }
        let program = self.compile_service(service)?;
        let is_known = program.iter().all(Program::is_known_to_old_release);
        if !self.has_safe_defaults() && (!is_known || service.has_computed_key()) {
            let object = format!("service {}", service.name);
            let message = format!(
                "{object}: its expressions, or its keys from them, need cluster format 7; \
                 upgrade all nodes, and run `atoll upgrade finalize`"
            );
            return Err(RequestError::for_field(ErrorReason::IncompatibleChange, object, message));
        }
        Ok(program)
    }
}
