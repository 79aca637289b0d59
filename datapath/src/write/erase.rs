//! An erasure: tombstones in all views of the entity and notices in its streams, and then
//! entries in its erasure list.
//!
//! The tombstones hide the keys at once, also in training sets. The entries make that last, and each region then
//! removes the tombstones, because those contain the keys. `docs/internals/history.md` has the whole design.

use super::{
    WriteContext, WriteExecutor, parse_request_id,
    primaries::rpc::shard_of,
    rows::{ParsedRows, ROWS_PER_TURN, RoutedRow, count_rows, measure_row, parse_keys_of},
    stream::route_stream_row,
    writer::{AckLevel, RowChange, WriteRow},
};
use crate::{deadline::Deadline, error::ApiError};
use bytes::Bytes;
use proto::{
    erasure::KeyDigest,
    event_stream::{StreamPartition, StreamRowKey, StreamRowKind},
    format::ClusterFormat,
    id::{ResidencyId, Revision, RowSetId},
    key::EntityKey,
    limits::{KEY_BYTES, KEYS_PER_ERASURE},
    reason::ErrorReason,
    request::RequestId,
    shard::Sharding,
};
use registry::{
    Catalog,
    aggregation::EventsDefinition,
    catalog::{CatalogProject, CatalogView},
    state::{ALL_REGIONS, Entity},
    stream::ErasureRule,
};
use std::collections::BTreeSet;
use wire::packed;

/// The result of an erasure.
pub struct CompletedErasure {
    pub id: RequestId,
    /// The revision of the definitions that it used.
    pub revision: Revision,
    /// The number of different keys.
    pub key_count: usize,
    /// The number of views in which the keys were erased.
    pub view_count: usize,
    /// See [`ErasedKeys::find_entities_not_erased`].
    pub entities_not_erased: Vec<String>,
    /// The views of streams that keep values of these keys until their next build.
    pub views_awaiting_build: Vec<String>,
    /// The residencies of these views.
    pub residencies: BTreeSet<ResidencyId>,
    /// The regions that are known to have the erasure.
    pub confirmed: Vec<String>,
    pub entries: ListEntries,
}

/// Some keys as they appear in the erasure list of their entity.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct ListEntries {
    pub list: RowSetId,
    pub digests: Vec<KeyDigest>,
}

/// The keys that a request names, each once.
pub struct ErasedKeys<'a> {
    catalog: &'a Catalog,
    project: &'a CatalogProject,
    entity: &'a Entity,
    /// The entity's erasure list.
    list: RowSetId,
    keys: BTreeSet<EntityKey>,
}

impl<'a> ErasedKeys<'a> {
    /// Refuses the whole request if one key is invalid, so that a receipt always covers all keys.
    pub async fn parse(
        catalog: &'a Catalog,
        request: &packed::EraseRequest,
    ) -> Result<Self, ApiError> {
        let project = catalog.project(&request.project)?;
        let entity = project.entity(&request.entity)?;
        let list = catalog.registry().erasure_list(entity);
        let list = list.expect("each declared entity has an erasure list").row_set();
        let count = count_rows(&request.keys)?;
        check_key_count(count)?;
        let columns = parse_keys_of(entity, "entity", &entity.name, &request.keys)?;
        let mut keys = BTreeSet::new();
        for row in 0..count {
            yield_between_turns(row).await;
            let mut key = EntityKey::new();
            for column in &columns {
                column.append_to_key(row, &mut key)?;
            }
            keys.insert(key);
        }
        Ok(Self { catalog, project, entity, list, keys })
    }

    pub async fn to_entries(&self) -> Result<ListEntries, ApiError> {
        let mut digests = Vec::with_capacity(self.keys.len());
        for (row, key) in self.keys.iter().enumerate() {
            yield_between_turns(row).await;
            digests.push(self.entity.digest(key.as_bytes(), self.catalog.sharding()?));
        }
        Ok(ListEntries { list: self.list, digests })
    }

    /// The other entities that have all these join keys, and say nothing about their owner. Their rows stay.
    pub fn find_entities_not_erased(&self) -> Vec<String> {
        self.project
            .entities
            .values()
            .filter(|other| other.name != self.entity.name && !other.declares_owner())
            .filter(|other| other.has_keys_of(self.entity))
            .map(|other| other.name.to_string())
            .collect()
    }

    /// Refuses to guess whether the rows of another entity belong to the erased keys. Before the
    /// format that knows `part_of: none`, not every entity could answer that question.
    fn check_owners_are_declared(&self) -> Result<(), ApiError> {
        let entities = self.project.entities.values();
        let undeclared: Vec<_> = entities
            .filter(|other| other.could_be_part_of(self.entity) && !other.declares_owner())
            .map(|other| other.name.as_str())
            .collect();
        if undeclared.is_empty() || self.catalog.registry().format < ClusterFormat::SAFE_DEFAULTS {
            return Ok(());
        }
        let name = &self.entity.name;
        let message = format!(
            "nothing was erased, because the rows of entity {} contain the key of {name} and may \
             belong to it; add `part_of: OWNER` to that definition so that its rows are erased with \
             their owner, or `part_of: none` to keep them, and then erase again",
            undeclared.join(" and of entity ")
        );
        Err(ApiError::for_field(ErrorReason::InvalidRequest, "entity", message))
    }

    /// A stream can have the key's fields with other types. They may hold the same person's id, but
    /// only an entity with those types can erase them, and the receipt then names that entity.
    fn check_streams_can_be_erased(&self) -> Result<(), ApiError> {
        let Entity { name, keys, project, .. } = self.entity;
        let lacks_entity = |events: &EventsDefinition| {
            let mut namesakes = self.project.entities.values();
            keys.iter().all(|key| events.fields.iter().any(|field| field.name == key.name))
                && !namesakes.any(|other| {
                    other.keys.len() == keys.len()
                        && other.has_keys_of(self.entity)
                        && events.find_key_fields(other).is_some()
                })
        };
        let views = self.catalog.registry().views.values();
        let mut streams = views.filter(|view| {
            view.project == *project
                && view.stream.as_ref().is_some_and(|stream| stream.owner_entity.is_none())
        });
        let Some(stream) = streams.find(|stream| stream.events().is_some_and(lacks_entity)) else {
            return Ok(());
        };
        let message = format!(
            "nothing was erased, because stream {} has the key of {name} with another type, so its \
             events would stay; define an entity whose join keys have the stream's types, and then \
             erase the person in both entities",
            stream.name
        );
        Err(ApiError::for_field(ErrorReason::InvalidRequest, "entity", message))
    }

    fn find_views_awaiting_build(&self) -> Vec<String> {
        let registry = self.catalog.registry();
        let views = registry.views.values();
        views
            .filter(|view| self.has_own_rule(&registry.erasure_rules_needing_build(view)))
            .map(|view| view.label())
            .collect()
    }

    /// The streams whose events contain the entity's join keys, including removed ones.
    fn find_streams(&self) -> Vec<&'a CatalogView> {
        let registry = self.catalog.registry();
        let streams = self.catalog.views().map(|view| &**view).filter(|view| view.is_stream());
        streams
            .filter(|stream| self.has_own_rule(&registry.erasure_rules(&stream.definition)))
            .collect()
    }

    fn has_own_rule(&self, rules: &[ErasureRule]) -> bool {
        rules.iter().any(|rule| rule.list.row_set() == self.list)
    }

    /// The row sets of the entity and of its parts. Those of removed views count, because a rollback can bring
    /// them back, also after their entity was removed and defined again.
    fn find_row_sets(&self) -> impl Iterator<Item = &'a CatalogView> {
        self.catalog.views().map(|view| &**view).filter(move |view| {
            let is_part = view.list_of_owners() == Some(self.list);
            // The primary erases an overlay together with the view's other row set.
            (is_part || view.entity.has_name_and_keys_of(self.entity))
                && !view.is_overlay()
                && !self.catalog.is_deletion_list(view)
        })
    }

    async fn to_rows(&self, row_sets: &[&CatalogView]) -> Result<ParsedRows, ApiError> {
        let sharding = self.catalog.sharding()?;
        let mut parsed = ParsedRows::default();
        for (write, view) in (0..).zip(row_sets) {
            for (row, key) in (0..).zip(&self.keys) {
                yield_between_turns(parsed.rows.len()).await;
                if view.is_stream() {
                    if let Some(mut notice) =
                        route_notice(view, self.list, key, sharding, self.catalog.registry().format)
                    {
                        notice.row.write = write;
                        notice.row.row = row;
                        parsed.rows.push(notice);
                    }
                    continue;
                }
                let key = if view.is_erasure_list() {
                    view.entity.digest(key.as_bytes(), sharding).to_key()
                } else {
                    key.clone()
                };
                let content = RowChange::Erase.into();
                parsed.rows.push(RoutedRow {
                    shard: shard_of(view, &key, sharding).expect("the key has the entity's types"),
                    residency: view.definition.residency,
                    entry_bytes: measure_row(key.as_bytes().len(), &content, view.newest_schema())?,
                    row: WriteRow {
                        write,
                        row,
                        row_set: view.row_set,
                        schema: view.definition.schema,
                        hash: key.hash(),
                        key,
                        event_time: None,
                        content,
                    },
                });
            }
        }
        Ok(parsed)
    }
}

/// Returns `None` if nodes of an earlier release would refuse so long a key. Then only the list
/// erases its events.
pub(super) fn route_notice(
    stream: &CatalogView,
    list: RowSetId,
    key: &EntityKey,
    sharding: &Sharding,
    format: ClusterFormat,
) -> Option<RoutedRow> {
    let notice = StreamRowKey {
        partition: StreamPartition::for_number(key.hash().0),
        kind: StreamRowKind::Erasure { list, key: key.clone() },
    };
    (format >= ClusterFormat::SAFE_DEFAULTS || notice.encode().as_bytes().len() <= KEY_BYTES)
        .then(|| route_stream_row(stream, &notice, RowChange::Erase.into(), sharding))
}

/// Checks the number of keys in a request.
pub fn check_key_count(count: usize) -> Result<(), ApiError> {
    let reason = match count {
        0 => ErrorReason::InvalidRequest,
        1..=KEYS_PER_ERASURE => return Ok(()),
        _ => ErrorReason::TooManyRows,
    };
    let message = format!("an erasure needs 1 to {KEYS_PER_ERASURE} keys, and {count} are given");
    Err(ApiError::for_field(reason, "keys", message))
}

pub(super) async fn yield_between_turns(row: usize) {
    if row > 0 && row.is_multiple_of(ROWS_PER_TURN) {
        tokio::task::yield_now().await;
    }
}

/// The batches of one erasure, each of which follows the previous one.
struct ErasureWrites<'a> {
    executor: &'a WriteExecutor,
    keys: &'a ErasedKeys<'a>,
    id: RequestId,
    batch_count: u16,
    token: Bytes,
}

impl ErasureWrites<'_> {
    /// Erases the keys in these row sets. Returns the regions that have all of it, or `None` if an outcome is
    /// unknown.
    async fn send(
        &mut self,
        row_sets: &[&CatalogView],
        ack: AckLevel,
        deadline: Deadline,
    ) -> Result<Option<Vec<String>>, ApiError> {
        let ErasedKeys { catalog, project, keys, .. } = self.keys;
        let mut confirmed: Option<Vec<String>> = None;
        for row_sets in row_sets.chunks(KEYS_PER_ERASURE / keys.len()) {
            let context = WriteContext {
                // The pieces of a batch count up from 0, so the batches count down.
                id: self.id.for_piece(self.batch_count.wrapping_neg()),
                ack,
                token: self.token.clone(),
                value_region: self.executor.value_region(catalog, "")?,
                deadline,
                trace: None,
                row_counts: vec![keys.len(); row_sets.len()],
            };
            self.batch_count += 1;
            let rows = self.keys.to_rows(row_sets).await?;
            let response = self.executor.execute(catalog, project, rows, context).await?.response;
            self.token = response.token;
            if let Some(rejected) = response.rejected.first() {
                let reason = ErrorReason::from_name(&rejected.reason);
                let message = format!(
                    "rows of a view were not erased: {}; repeat the request",
                    rejected.message
                );
                return Err(ApiError::new(reason.unwrap_or(ErrorReason::Internal), message));
            }
            if !response.unknown.is_empty() {
                return Ok(None);
            }
            let so_far = confirmed.get_or_insert_with(|| response.confirmed.clone());
            so_far.retain(|region| response.confirmed.contains(region));
        }
        Ok(Some(confirmed.unwrap_or_default()))
    }
}

impl WriteExecutor {
    /// Erases keys of an entity in all views, and waits until all regions have that. It leaves a quarter of the
    /// time to the caller, who then waits for the rows to be removed.
    pub async fn erase(
        &self,
        catalog: &Catalog,
        request: &packed::EraseRequest,
        deadline: Deadline,
    ) -> Result<CompletedErasure, ApiError> {
        let id = parse_request_id(&request.request_id, &*self.clock, &*self.entropy)?;
        let keys = ErasedKeys::parse(catalog, request).await?;
        keys.check_owners_are_declared()?;
        keys.check_streams_can_be_erased()?;
        let (lists, mut views): (Vec<_>, Vec<_>) =
            keys.find_row_sets().partition(|view| view.is_erasure_list());
        let view_ids: BTreeSet<_> = views.iter().map(|view| view.definition.id).collect();
        views.extend(keys.find_streams());
        // A repeated request must erase again, because a region that missed the first one may have
        // accepted more rows since. So its writes must not be recognized as duplicates.
        let write_id = parse_request_id(&[], &*self.clock, &*self.entropy)?;
        let mut writes = ErasureWrites {
            executor: self,
            keys: &keys,
            id: write_id,
            batch_count: 0,
            token: Bytes::new(),
        };
        let start = self.clock.now().monotonic_micros();
        let quarter = deadline.0.saturating_sub(start) / 4;
        let tombstones = writes.send(&views, AckLevel::Region, Deadline(start + 2 * quarter)).await;
        // The list erases the keys also in a region that cannot be reached now.
        let entries = writes.send(&lists, AckLevel::All, Deadline(start + 3 * quarter)).await;
        let confirmed = tombstones?.and(entries?);
        let residencies = views.iter().map(|view| view.definition.residency);
        Ok(CompletedErasure {
            id,
            revision: catalog.definitions_revision(),
            key_count: keys.keys.len(),
            entities_not_erased: keys.find_entities_not_erased(),
            views_awaiting_build: keys.find_views_awaiting_build(),
            view_count: catalog.registry().views.keys().filter(|id| view_ids.contains(id)).count(),
            residencies: residencies.chain(views.is_empty().then_some(ALL_REGIONS)).collect(),
            confirmed: confirmed.unwrap_or_default(),
            entries: keys.to_entries().await?,
        })
    }
}
