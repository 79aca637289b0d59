//! Decides which logged lookups an erasure removes although no row of theirs has the erased key.
//!
//! Such a lookup can still tell of the person: in a search query that the caller sent, or in a key
//! that the service took from a stream's erased field. Nothing says whose lookup it was, so all
//! earlier lookups of that service go.
//!
//! A service can change, so each lookup also records which erasures concern it by the definition
//! that it was made with.

use super::{files::archived_at, to_millis};
use crate::{
    ErasureFile,
    data_file::times,
    table::{ERASE_WITH, LOOKUP_TIME, REQUEST, REQUEST_ID, SERVICE},
};
use arrow_array::{Array as _, BooleanArray, RecordBatch, cast::AsArray as _};
use arrow_buffer::BooleanBuffer;
use proto::{
    erasure::ErasureKind,
    id::{ProjectId, RegionId},
    types::{FeatureType, ScalarType},
};
use registry::{
    Catalog,
    catalog::{CatalogColumn, CatalogView, FeatureKeys, FeatureSource},
    erasure_list::ErasureList,
};
use runtime::BlockingExecutor;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The times through which the lookups of one service are removed, in microseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Cutoffs {
    all: Option<u64>,
    /// For the lookups with request features or a request id.
    with_request: Option<u64>,
}

/// The same for the lookups that name one entity in [`ERASE_WITH`].
#[derive(Debug, Default)]
struct EntityCutoffs {
    with_request: u64,
    /// For the lookups that took a key from a view, by the id of that view.
    key_suppliers: BTreeMap<String, u64>,
}

/// The lookups of one project that some erasures remove.
#[derive(Debug, Default)]
pub(super) struct UnlinkedLookups {
    /// How long an erasure waits before maintenance looks for its key.
    wait: Duration,
    services: BTreeMap<String, Cutoffs>,
    /// Nobody knows any more what a removed service has read.
    of_removed_services: Cutoffs,
    entities: BTreeMap<String, EntityCutoffs>,
}

impl UnlinkedLookups {
    pub fn new(erase_within: Duration) -> Self {
        Self { wait: erase_within / 4, ..Self::default() }
    }

    /// Adds the erasures of one entity, the last of which this region got by a time.
    pub fn add(&mut self, list: &ErasureList, millis: u64, region: RegionId, catalog: &Catalog) {
        let erased_at = Some(millis * 1_000);
        self.of_removed_services.with_request =
            self.of_removed_services.with_request.max(erased_at);
        let projects = catalog.projects().filter(|project| project.id == list.entity.project);
        for (name, service) in projects.flat_map(|project| &project.services) {
            let cutoffs = self.services.entry(name.to_string()).or_default();
            let columns: Vec<_> = service.read_columns().collect();
            if has_unlinked_requests(&columns, list, region) {
                cutoffs.with_request = cutoffs.with_request.max(erased_at);
            }
            if let Some(history) = find_shorter_history(&columns, list) {
                let expired = millis.saturating_sub(to_millis(history.saturating_sub(self.wait)));
                cutoffs.with_request = cutoffs.with_request.max(Some(expired * 1_000));
            }
            for view in list_key_suppliers(&columns) {
                cutoffs.all = cutoffs.all.max(find_last_erased_value(view, list, millis, catalog));
            }
        }
        let cutoffs = self.entities.entry(list.entity.name.to_string()).or_default();
        cutoffs.with_request = cutoffs.with_request.max(millis * 1_000);
        for view in catalog.current_views() {
            if let Some(micros) = find_last_erased_value(view, list, millis, catalog) {
                let cutoff =
                    cutoffs.key_suppliers.entry(view.definition.id.to_string()).or_default();
                *cutoff = micros.max(*cutoff);
            }
        }
    }

    /// Whether a service still gets erased values as keys, so that its later lookups must go too.
    pub fn awaits_build(&self) -> bool {
        self.services.values().any(|cutoffs| cutoffs.all == Some(u64::MAX))
    }

    pub fn find_remaining(&self, batch: &RecordBatch) -> BooleanArray {
        let services = batch[SERVICE].as_string::<i32>();
        let causes = batch[ERASE_WITH].as_string::<i32>();
        let times = times(batch, LOOKUP_TIME).expect("a table of lookups has it");
        let remains = |row: usize| {
            let cutoffs = self.services.get(services.value(row));
            let cutoffs = cutoffs.unwrap_or(&self.of_removed_services);
            let time = Some(times[row].cast_unsigned());
            let has_request = batch[REQUEST].is_valid(row) || batch[REQUEST_ID].is_valid(row);
            let removes = |cause| self.removes(cause, times[row].cast_unsigned(), has_request);
            time > cutoffs.all
                && (time > cutoffs.with_request || !has_request)
                && (causes.is_null(row) || !causes.value(row).split(' ').any(removes))
        };
        BooleanBuffer::collect_bool(batch.num_rows(), remains).into()
    }

    /// Whether one word of [`list_causes`] removes a lookup of this time.
    fn removes(&self, cause: &str, micros: u64, has_request: bool) -> bool {
        let Some((entity, view)) = cause.split_once(':') else {
            let cutoffs = self.entities.get(cause);
            return has_request && cutoffs.is_some_and(|cutoffs| micros <= cutoffs.with_request);
        };
        // Nobody knows any more until when a removed view has returned erased values.
        self.entities.get(entity).is_some_and(|cutoffs| {
            cutoffs.key_suppliers.get(view).is_none_or(|cutoff| micros <= *cutoff)
        })
    }
}

/// The value of [`ERASE_WITH`] for a lookup that has read these columns. It has the word `ENTITY` if
/// the request may tell of that entity, and `ENTITY:VIEW_ID` if a key from that view may.
pub(crate) fn list_causes(
    columns: &[&CatalogColumn],
    project: ProjectId,
    region: RegionId,
    catalog: &Catalog,
) -> Option<String> {
    let registry = catalog.registry();
    let mut causes = BTreeSet::new();
    for list in registry.entity_lists().filter(|list| list.entity.project == project) {
        if has_unlinked_requests(columns, list, region) {
            causes.insert(list.entity.name.to_string());
        }
    }
    for view in list_key_suppliers(columns) {
        for rule in registry.erasure_rules_needing_build(&view.definition) {
            causes.insert(format!("{}:{}", rule.list.entity.name, view.definition.id));
        }
    }
    let causes: Vec<_> = causes.into_iter().collect();
    (!causes.is_empty()).then(|| causes.join(" "))
}

/// The scope in which a table records its progress with these lookups, given that of its own keys.
pub(super) fn name_scope(of_keys: &str) -> String {
    format!("{of_keys}/unlinked")
}

/// When the last erasure in these files was archived. Lifts remove no lookups. Neither do the erasures
/// of earlier formats, so that an upgrade deletes nothing.
pub(super) async fn find_last_block(
    mut files: Vec<ErasureFile>,
    blocking: BlockingExecutor,
) -> anyhow::Result<Option<u64>> {
    files.sort_by_key(|entries| archived_at(&entries.file));
    for entries in files.iter().rev() {
        let erasures = entries.read(blocking).await?;
        if erasures.iter().any(|(_, erasure)| erasure.kind == ErasureKind::Blocking) {
            return Ok(Some(archived_at(&entries.file)));
        }
    }
    Ok(None)
}

/// Whether the requests of a service may tell of a key of the list which its log lacks.
fn has_unlinked_requests(columns: &[&CatalogColumn], list: &ErasureList, region: RegionId) -> bool {
    let mut is_logged_by_role = BTreeMap::new();
    for column in columns {
        if let FeatureSource::View { view, role, .. } = &column.source
            && is_keyed_by(view, list)
        {
            *is_logged_by_role.entry(role).or_insert(false) |=
                view.definition.history().is_some() && view.regions.contains(&region);
        }
    }
    if is_logged_by_role.is_empty() {
        return columns.iter().any(|column| may_identify(column, list));
    }
    is_logged_by_role.values().any(|is_logged| !is_logged)
}

/// The age at which a service's log loses the keys of the list, if other views keep the requests longer.
fn find_shorter_history(columns: &[&CatalogColumn], list: &ErasureList) -> Option<Duration> {
    let mut longest = None;
    let mut longest_by_role = BTreeMap::new();
    for column in columns {
        let FeatureSource::View { view, role, .. } = &column.source else { continue };
        longest = longest.max(view.definition.history());
        if is_keyed_by(view, list) {
            let of_role = longest_by_role.entry(role).or_insert(None);
            *of_role = view.definition.history().max(*of_role);
        }
    }
    longest_by_role.into_values().flatten().min().filter(|history| Some(*history) < longest)
}

/// The lookups that read the owner of an erased pair belong to that owner.
fn is_keyed_by(view: &CatalogView, list: &ErasureList) -> bool {
    let mut lists = view.lists_of_keys().chain(view.list_of_owners());
    lists.any(|other| other == list.row_set() || Some(other) == list.owner)
}

/// Whether a column is a request feature that can identify somebody. A category cannot, and neither
/// can a number such as the hour of the day, unless it is a join key.
fn may_identify(column: &CatalogColumn, list: &ErasureList) -> bool {
    let FeatureSource::Request(table) = &column.source else { return false };
    let feature = &table[column.feature];
    let is_free_form = match column.ty {
        FeatureType::Scalar(ScalarType::String) => feature.categories.is_empty(),
        FeatureType::Scalar(ScalarType::Bytes) | FeatureType::List(_) | FeatureType::Vector(..) => {
            true
        }
        FeatureType::Scalar(_) => false,
    };
    is_free_form || list.entity.keys.iter().any(|key| key.name == feature.name)
}

/// The views with a feature that a service uses as the key of another view. A computed key can
/// tell of any view.
fn list_key_suppliers<'a>(columns: &[&'a CatalogColumn]) -> Vec<&'a CatalogView> {
    let keys = columns.iter().filter_map(|column| column.source.feature_keys());
    let has_computed_key = keys.clone().any(FeatureKeys::has_computed_key);
    let labels: Vec<_> = keys.flat_map(|keys| keys.labels.iter().flatten()).collect();
    let columns = columns
        .iter()
        .copied()
        .filter(|column| has_computed_key || labels.contains(&&column.label));
    columns.filter_map(|column| column.source.view()).map(|view| &**view).collect()
}

/// Until when a view may return values of a key that was erased by a time, in microseconds since
/// 1970. `None` if it loses them at once.
fn find_last_erased_value(
    view: &CatalogView,
    list: &ErasureList,
    erased_at_millis: u64,
    catalog: &Catalog,
) -> Option<u64> {
    let rules = catalog.registry().erasure_rules_needing_build(&view.definition);
    rules.iter().find(|rule| rule.list.row_set() == list.row_set())?;
    if view.feed()?.build.began_at_millis <= erased_at_millis {
        return Some(u64::MAX);
    }
    let switched_millis = view.generations.as_ref()?.current.at_millis;
    Some((switched_millis + 2 * to_millis(catalog.max_offset())) * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{delta::json_arrow, table::TableDefinition};
    use proto::format::ClusterFormat;
    use serde_json::json;

    const SHOP: &str = r#"
project: shop
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
  - { name: mailbox, keys: [{ name: address, type: int64 }] }
streams:
  - name: sales
    fields:
      - { name: item_id, type: int64 }
      - { name: user_id, type: int64 }
      - { name: mailbox_id, type: int64, erase_with: user }
views:
  - { name: profile, entity: user, features: [{ name: age, type: int64 }] }
  - { name: session, entity: user, history: none, features: [{ name: step, type: int64 }] }
  - { name: cart, entity: user, history: 3d, features: [{ name: size, type: int64 }] }
  - { name: stock, entity: item, features: [{ name: units, type: int64 }] }
  - { name: inbox, entity: mailbox, features: [{ name: unread, type: int64 }] }
  - name: sold
    entity: item
    stream: sales
    features: [{ name: buyer, aggregate: max, of: mailbox_id, window: 7d }]
services:
  - { name: linked, features: ["profile:*", "session:*"], request: [{ name: query, type: string }] }
  - { name: brief, features: ["cart:*", "stock:*"], request: [{ name: query, type: string }] }
  - { name: search, features: ["stock:*"], request: [{ name: query, type: string }] }
  - { name: by_id, features: ["stock:*"], request: [{ name: user_id, type: int64 }] }
  - { name: hourly, features: ["stock:*"], request: [{ name: hour, type: int32 }] }
  - { name: unlogged, features: ["session:*", "stock:*"] }
  - name: chained
    features: [{ features: "inbox:*", as: last, keys: { address: "sold:buyer" } }]
    inputs: ["sold:buyer"]
"#;
    const ERASED_AT_MILLIS: u64 = 5_000_000_000_000;

    #[test]
    fn erasure_removes_only_the_lookups_that_may_tell_of_the_person_without_the_key() {
        let catalog =
            registry::testing::catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], SHOP);
        let stock = catalog.project("shop").unwrap().view("stock").unwrap();
        let schema = TableDefinition::for_lookups(stock, &catalog).schema;
        let columns = [SERVICE, REQUEST, REQUEST_ID, LOOKUP_TIME, ERASE_WITH];
        let indexes = columns.map(|name| schema.index_of(name).unwrap());
        let schema = std::sync::Arc::new(schema.project(&indexes).unwrap());
        let mut lists = catalog.registry().entity_lists();
        let users = lists.find(|list| list.entity.name.as_str() == "user").unwrap();
        let mut unlinked = UnlinkedLookups::new(Duration::from_hours(4 * 24));
        unlinked.add(users, ERASED_AT_MILLIS, RegionId(1), &catalog);
        assert!(unlinked.awaits_build());
        let two_days: i64 = 2 * 86_400_000_000;

        for (service, request, micros_after, remains) in [
            ("linked", Some("{}"), 0, true),
            ("linked", Some("{}"), -1_000 * two_days, true),
            ("brief", Some("{}"), 1 - two_days, true),
            ("brief", Some("{}"), -two_days, false),
            ("brief", None, -two_days, true),
            ("search", Some("{}"), 0, false),
            ("search", Some("{}"), 1, true),
            ("by_id", Some("{}"), 0, false),
            ("hourly", Some("{}"), 0, true),
            ("unlogged", Some("{}"), 0, false),
            ("unlogged", None, 0, true),
            ("removed", Some("{}"), 0, false),
            ("removed", None, 0, true),
            ("chained", None, 1, false),
        ] {
            let time = (ERASED_AT_MILLIS * 1_000).strict_add_signed(micros_after);
            let row = json!({ "_service": service, "_request": request, "_lookup_time": time });
            let batch = json_arrow::to_batch(&schema, &[row]).unwrap();
            assert_eq!(unlinked.find_remaining(&batch).value(0), remains, "{service} {request:?}");
        }
    }

    #[test]
    fn lookup_is_also_judged_by_the_definition_that_it_was_made_with() {
        let catalog =
            registry::testing::catalog_in_format(ClusterFormat::SAFE_DEFAULTS, &["eu"], SHOP);
        let shop = catalog.project("shop").unwrap();
        let schema = TableDefinition::for_lookups(shop.view("stock").unwrap(), &catalog).schema;
        let columns = [SERVICE, REQUEST, REQUEST_ID, LOOKUP_TIME, ERASE_WITH];
        let indexes = columns.map(|name| schema.index_of(name).unwrap());
        let schema = std::sync::Arc::new(schema.project(&indexes).unwrap());
        let mut lists = catalog.registry().entity_lists();
        let users = lists.find(|list| list.entity.name.as_str() == "user").unwrap();
        let mut unlinked = UnlinkedLookups::default();
        unlinked.add(users, ERASED_AT_MILLIS, RegionId(1), &catalog);
        let causes_of = |service: &str| {
            let columns: Vec<_> = shop.service(service).unwrap().read_columns().collect();
            list_causes(&columns, shop.id, RegionId(1), &catalog)
        };

        for (causes, request, micros_after, remains) in [
            (causes_of("linked"), Some("{}"), 0, true),
            (causes_of("hourly"), Some("{}"), 0, true),
            (causes_of("search"), Some("{}"), 0, false),
            (causes_of("search"), Some("{}"), 1, true),
            (causes_of("unlogged"), Some("{}"), 0, false),
            (causes_of("unlogged"), None, 0, true),
            (causes_of("chained"), None, 1, false),
            (Some("user:999".into()), None, 1, false),
            (Some("item:999".into()), None, 0, true),
        ] {
            let time = ERASED_AT_MILLIS * 1_000 + micros_after;
            let row = json!({
                "_service": "linked", "_request": request, "_lookup_time": time, "_erase_with": causes,
            });
            let batch = json_arrow::to_batch(&schema, &[row]).unwrap();
            assert_eq!(unlinked.find_remaining(&batch).value(0), remains, "{causes:?} {request:?}");
        }
    }
}
