//! Keeps apart the names of Feast that are the same in Atoll, such as `Clicks` and `clicks`.
//!
//! Each view, feature and service has exactly one name in Feast: the one that it records, and otherwise
//! its name in Atoll. Any other name may belong to another object of the caller's repository, which
//! Atoll cannot see. The plugin and `atoll import feast` write the records.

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
    check_record("feature view", name, recorded, || advise_tag(name))?;
    Ok(view)
}

/// Refuses a name that leads to the service with these tags, but is that of another one.
pub fn check_service(name: &str, tags: &[String]) -> Result<(), FeastError> {
    check_record("feature service", name, find_tag(tags, IMPORT_TAG), || advise_tag(name))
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
    check_record("feature", name, recorded, || {
        format!("end its description with `{FEATURE_RECORD}{name})`")
    })
}

fn advise_tag(name: &str) -> String {
    format!("give it the tag `{IMPORT_TAG}{name}`")
}

fn find_tag<'a>(tags: &'a [String], start: &str) -> Option<&'a str> {
    tags.iter().find_map(|tag| tag.strip_prefix(start))
}

/// `advise` says how to record the name by hand.
fn check_record(
    kind: &str,
    name: &str,
    recorded: Option<&str>,
    advise: impl FnOnce() -> String,
) -> Result<(), FeastError> {
    // The plugin replaces the end of a very long name by a digest.
    let is_same = |recorded: &str| {
        recorded == name
            || recorded.split_once('…').is_some_and(|(start, _)| name.starts_with(start))
    };
    let in_atoll = Name::from_foreign(name);
    if is_same(recorded.unwrap_or(in_atoll.as_str())) {
        return Ok(());
    }
    Err(FeastError::caller(match recorded {
        Some(recorded) => format!(
            "{kind} {name:?} would be {in_atoll} in Atoll, which contains the values of {kind} \
             {recorded:?}; use that name, or rename one of the two in Feast"
        ),
        None => format!(
            "{kind} {name:?} would be {in_atoll} in Atoll, which does not record that name and may be \
             another {kind}; if they are the same, run `atoll import feast` again and apply the \
             result, or {}",
            advise()
        ),
    }))
}

/// Refuses two join keys of a request that are the same in Atoll. Keys need no record, because the
/// requested views determine which key is meant.
pub fn check_distinct_keys<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), FeastError> {
    let mut seen = BTreeMap::new();
    for name in names {
        let other = *seen.entry(Name::from_foreign(name)).or_insert(name);
        if other != name {
            return Err(FeastError::caller(format!(
                "the join keys {other:?} and {name:?} both have the name {} in Atoll; rename one of \
                 them in Feast",
                Name::from_foreign(name)
            )));
        }
    }
    Ok(())
}
