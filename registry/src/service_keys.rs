//! The join keys of a service: those that the caller gives, and those that come from features.
//!
//! A lookup can read a role whose key is a feature only after it has read that feature. So it reads
//! its views in rounds, beginning with round 0 for the views whose keys the caller gives.

use super::{
    computed::ComputedFeature,
    definition::RequestFeature,
    reference::Role,
    state::{JoinKey, Registry, Service, ServiceColumn},
};
use expression::Program;
use proto::{
    name::Name,
    reason::{ErrorReason, RequestError},
    suggestion::suggest_names,
    types::{FeatureType, ScalarType},
};
use std::collections::{BTreeMap, BTreeSet};

/// Each round adds a round trip to the lookup, and takes a share of its deadline.
const MAX_ROUNDS: usize = 3;

/// For each role with keys from features: the views and roles that supply those keys.
type Suppliers<'a> = BTreeMap<&'a Name, BTreeSet<&'a Name>>;

/// The stored columns of a service with their types, by the names of the columns.
type ColumnsByName<'a> = BTreeMap<String, (&'a ServiceColumn, FeatureType)>;

impl Registry {
    /// The join keys that the caller gives for one column, under their names in lookups.
    pub(super) fn given_keys_of(&self, column: &ServiceColumn) -> Vec<JoinKey> {
        let rename = |key: &JoinKey| {
            let name = match &column.role {
                Some(role) => role.given_name(&key.name)?,
                None => &key.name,
            };
            Some(JoinKey { name: name.clone(), ty: key.ty })
        };
        self.entity_keys_of(column).iter().filter_map(rename).collect()
    }

    fn entity_keys_of(&self, column: &ServiceColumn) -> &[JoinKey] {
        &self.entities[&self.views[&column.view].entity].keys
    }

    /// All join keys that the caller gives. Fails if one name stands for keys of two types.
    pub(super) fn given_keys(
        &self,
        service: &Service,
    ) -> Result<BTreeMap<Name, ScalarType>, RequestError> {
        let mut keys = BTreeMap::new();
        for column in service.read_columns() {
            for JoinKey { name, ty } in self.given_keys_of(column) {
                let (first_type, first_column) = *keys.entry(name.clone()).or_insert((ty, column));
                if first_type != ty {
                    let problem = format!(
                        "the join key {name} is {} for {}, but {} for {}; give one of the keys \
                         another name, with `as` and `keys`",
                        first_type.as_str(),
                        self.column_prefix(first_column),
                        ty.as_str(),
                        self.column_prefix(column)
                    );
                    return Err(to_refusal(service, &problem));
                }
            }
        }
        Ok(keys.into_iter().map(|(name, (ty, _))| (name, ty)).collect())
    }

    /// Returns the round of each role with keys from features, and checks those features.
    pub(super) fn assign_rounds(
        &self,
        service: &Service,
    ) -> Result<BTreeMap<Name, usize>, RequestError> {
        let mut roles = service.read_columns().filter_map(|column| column.role.as_ref());
        if !roles.any(Role::has_feature_keys) {
            return Ok(BTreeMap::new());
        }
        let mut waiting = self.find_suppliers(service)?;
        let mut rounds = BTreeMap::new();
        for round in 1..MAX_ROUNDS {
            let unread: BTreeSet<&Name> = waiting.keys().copied().collect();
            waiting.retain(|role, suppliers| {
                let is_ready = suppliers.is_disjoint(&unread);
                if is_ready {
                    rounds.insert(Name::clone(role), round);
                }
                !is_ready
            });
        }
        match waiting.keys().next() {
            None => Ok(rounds),
            Some(role) => Err(to_refusal(service, &explain_unread_role(role, &waiting))),
        }
    }

    fn find_suppliers<'a>(&'a self, service: &'a Service) -> Result<Suppliers<'a>, RequestError> {
        let columns: ColumnsByName<'a> = service
            .typed_columns()
            .map(|(column, ty)| (self.column_name(column), (column, ty)))
            .collect();
        let program = self.compile_service(service)?;
        let mut suppliers = Suppliers::new();
        for column in service.read_columns() {
            let Some(role) = &column.role else { continue };
            for key in self.entity_keys_of(column) {
                let Some(label) = role.key_feature(&key.name) else { continue };
                let found = match program.as_ref().zip(ComputedFeature::strip_prefix(label)) {
                    Some((program, name)) => find_inputs(program, name, key, &columns),
                    None => match columns.get(label) {
                        Some(&(supplier, ty)) if ty == FeatureType::Scalar(key.ty) => {
                            Ok(vec![supplier])
                        }
                        Some(_) | None => Err(explain_unfit_feature(label, key, &columns)),
                    },
                };
                let found = found.map_err(|cause| {
                    let Role { name, .. } = role;
                    let problem =
                        format!("role {name} takes its key {} from {label}, but {cause}", key.name);
                    to_refusal(service, &problem)
                })?;
                let prefixes = found.into_iter().map(|supplier| self.column_prefix(supplier));
                suppliers.entry(&role.name).or_default().extend(prefixes);
            }
        }
        Ok(suppliers)
    }
}

impl Service {
    pub(super) fn has_computed_key(&self) -> bool {
        let roles = self.read_columns().filter_map(|column| column.role.as_ref());
        let mut sources = roles.flat_map(|role| role.keys.values());
        !self.computed.is_empty()
            && sources.any(|source| ComputedFeature::strip_prefix(source.as_str()).is_some())
    }
}

/// Returns the stored columns from which the computed feature with this name gives a key.
fn find_inputs<'a>(
    program: &Program,
    name: &str,
    key: &JoinKey,
    columns: &ColumnsByName<'a>,
) -> Result<Vec<&'a ServiceColumn>, String> {
    let outputs = program.outputs();
    let Some(output) = outputs.iter().find(|output| output.name == name) else {
        let names = outputs.iter().map(|output| output.name.as_str());
        let hint = suggest_names(name, names, "its computed features");
        return Err(format!("the service does not compute that feature; {hint}"));
    };
    if output.ty != key.ty {
        return Err(format!(
            "that feature is {} and the key is {}; an expression gives int64 with `int`, and a \
             string with `concat`, but never int32",
            output.ty.as_str(),
            key.ty.as_str()
        ));
    }
    let names = output.inputs.iter().map(|input| &program.inputs()[*input].name);
    Ok(names.filter_map(|name| Some(columns.get(name)?.0)).collect())
}

fn explain_unfit_feature(label: &str, key: &JoinKey, columns: &ColumnsByName<'_>) -> String {
    let key_type = key.ty.as_str();
    match (columns.get(label), label.split_once(':')) {
        (Some((_, FeatureType::List(_))), _) => format!(
            "a list cannot be a key; choose a feature of type {key_type}, or send the elements as \
             the rows of a second lookup"
        ),
        (Some((_, ty)), _) => format!(
            "that feature is {ty} and the key is {key_type}; choose a feature of type {key_type}"
        ),
        (None, Some((RequestFeature::PREFIX, name))) => format!(
            "a key that the caller sends has no prefix; write keys: {{ {}: {name} }}",
            key.name
        ),
        (None, Some((ComputedFeature::PREFIX, _))) => {
            "the service has no computed features; define it in `computed`".to_owned()
        }
        (None, _) => {
            let hint = suggest_names(label, columns.keys().map(String::as_str), "its columns");
            format!("the service does not read that feature; add it to inputs ({hint})")
        }
    }
}

/// Explains why a role still waits for its keys after the last round.
fn explain_unread_role(first: &Name, waiting: &Suppliers<'_>) -> String {
    let mut path = vec![first.as_str()];
    let mut role = first;
    while let Some(&next) = waiting[role].iter().find(|supplier| waiting.contains_key(**supplier)) {
        if let Some(start) = path.iter().position(|earlier| *earlier == next.as_str()) {
            return format!(
                "roles take their keys from each other in a cycle ({} → {next}); let the caller \
                 send one of these keys",
                path[start..].join(" → ")
            );
        }
        path.push(next.as_str());
        role = next;
    }
    format!(
        "role {role} ends a chain of more than {MAX_ROUNDS} views that must be read one after \
         another; store its key in an earlier view of the chain, or let the caller send the key"
    )
}

fn to_refusal(service: &Service, problem: &str) -> RequestError {
    let object = format!("service {}", service.name);
    let message = format!("{object}: {problem}");
    RequestError::for_field(ErrorReason::InvalidDefinition, object, message)
}
