//! Keeps apart the names of Feast that are the same in Atoll, such as `Clicks` and `clicks`.
//!
//! The plugin and `atoll import feast` record an object's name in Feast, and all other names are then
//! refused. An object without a record accepts any of them, but only one in each request.

use super::error::FeastError;
use proto::name::Name;
use registry::catalog::{CatalogProject, CatalogView};
use std::{collections::BTreeMap, sync::Arc};

/// The start of the tag with which the plugin records a view's name.
const PLUGIN_TAG: &str = "feast:view=";
/// The start of the tag with which the import records the name of a view or a service.
const IMPORT_TAG: &str = "feast:name=";
/// A feature has no tags, so its description ends with this text, its name and a parenthesis.
const FEATURE_RECORD: &str = "(in Feast: ";

/// Finds a view by its name in Feast, which may have a version, as in `view@v2`.
pub fn find_foreign_view<'a>(
    project: &'a CatalogProject,
    reference: &str,
    not_found: impl FnOnce() -> FeastError,
) -> Result<&'a Arc<CatalogView>, FeastError> {
    let (name, found) = match reference.split_once('@') {
        None => (reference, project.view(Name::from_foreign(reference).as_str())),
        Some((name, version)) => {
            let version = version.strip_prefix('v').unwrap_or(version);
            (name, project.view(&format!("{}@{version}", Name::from_foreign(name))))
        }
    };
    let view = found.map_err(|_| not_found())?;
    let tags = &view.definition.settings.tags;
    let recorded = find_tag(tags, PLUGIN_TAG).or_else(|| find_tag(tags, IMPORT_TAG));
    check_record("feature view", name, recorded)?;
    Ok(view)
}

/// Refuses a name that leads to the service with these tags, but is that of another one.
pub fn check_service(name: &str, tags: &[String]) -> Result<(), FeastError> {
    check_record("feature service", name, find_tag(tags, IMPORT_TAG))
}

/// Refuses a name that leads to a feature of the view, but is that of another one.
pub fn check_feature(view: &CatalogView, name: &str) -> Result<(), FeastError> {
    let in_atoll = Name::from_foreign(name);
    let Some(id) = view.features.find(in_atoll.as_str()) else {
        return Ok(());
    };
    let description = &view.definition.features[usize::from(id.0)].description;
    let record = description.strip_suffix(')').and_then(|text| text.rsplit_once(FEATURE_RECORD));
    // A feature that was renamed in Atoll can have the record of its other name.
    let recorded = record
        .map(|(_, recorded)| recorded)
        .filter(|recorded| Name::from_foreign(recorded) == in_atoll);
    // Only names that change are recorded. But the import of release 0.3.0 has replaced the
    // descriptions in the plugin's views, and with them their records.
    let tags = &view.definition.settings.tags;
    let has_records = find_tag(tags, IMPORT_TAG).is_some()
        || (find_tag(tags, PLUGIN_TAG).is_some() && description.is_empty());
    check_record("feature", name, recorded.or_else(|| has_records.then_some(in_atoll.as_str())))
}

fn find_tag<'a>(tags: &'a [String], start: &str) -> Option<&'a str> {
    tags.iter().find_map(|tag| tag.strip_prefix(start))
}

fn check_record(kind: &str, name: &str, recorded: Option<&str>) -> Result<(), FeastError> {
    // The plugin replaces the end of a very long name by a digest.
    let is_same = |recorded: &str| {
        recorded == name
            || recorded.split_once('…').is_some_and(|(start, _)| name.starts_with(start))
    };
    match recorded {
        Some(recorded) if !is_same(recorded) => Err(FeastError::caller(format!(
            "{kind} {name:?} would be {} in Atoll, which contains the values of {kind} \
             {recorded:?}; use that name, or rename one of the two in Feast",
            Name::from_foreign(name)
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Refuses two names of a request that are the same in Atoll. `kind` says what they are, such as
/// "feature views".
pub fn check_distinct<'a>(
    kind: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<(), FeastError> {
    let mut seen = BTreeMap::new();
    for name in names {
        let other = *seen.entry(Name::from_foreign(name)).or_insert(name);
        if other != name {
            return Err(FeastError::caller(format!(
                "the {kind} {other:?} and {name:?} both have the name {} in Atoll; rename one of \
                 them in Feast",
                Name::from_foreign(name)
            )));
        }
    }
    Ok(())
}
