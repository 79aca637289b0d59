//! Decodes the records of a source for all views that it feeds.

use super::{
    assignment::{FedView, SourceReadPlan},
    batch::{RecordChange, RecordRefusal, RecordResult, RefusalMap},
};
use crate::{
    record::{
        EventTimeField, IngestOutcome, KeyCheck, RecordDecoder, RecordExplanation, RecordRow,
        SchemaReference, SkipReason, SourceRecord, SourceSettings, ViewFields, ViewMapping,
        is_null_array_refusal,
        schema_registry::{RegisteredSchema, SchemaRegistryClient, SchemaRegistryError},
    },
    topic::TopicRecord,
    upsert_order::UpsertOrder,
};
use anyhow::bail;
use datapath::write::{
    checks::{Enforcement, Violations},
    event_ids::find_event_id,
    event_time_limits::check_event_time,
    primaries::rpc::shard_of,
    rows::{RoutedRow, measure_row},
    stream::{check_event, route_stream_row},
    writer::{EventOffset, EventWrite, RowChange, RowWrite, WriteContent, WriteRow},
};
use parking_lot::RwLock;
use proto::{
    cell_list::CellListBuilder,
    event_stream::{StreamPartition, StreamRowKey, StreamRowKind},
    hlc::Hlc,
    id::{RowSetId, SchemaVersion, SourcePartition},
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    schema::RowSchema,
    time::EventTime,
    version::{ChangelogPosition, OrderBy},
};
use raft::placement::source::SourceCheckpoint;
use registry::{
    Catalog,
    catalog::{CatalogView, ViewKind},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};
use xxhash_rust::xxh3::xxh3_64;

/// The number of cells of each record for which space is reserved.
const USUAL_CELLS: usize = 8;

/// The entry of [`SourceCheckpoint::key_checks`] that says that the topic has change events, whose tombstones
/// only repeat a deletion.
const CHANGE_EVENTS_CHECK: &str = "change_events";

/// Schemas that records name and that cannot be had, with the refusal of their records.
pub type MissingSchemas = BTreeMap<SchemaReference, RequestError>;

/// The decoders of a source. Its readers share them.
pub struct SourceDecoder {
    views: RwLock<Arc<[ViewDecoder]>>,
    /// The schema registry, or why there is none.
    registry: Result<SchemaRegistryClient, RequestError>,
    topic: String,
}

#[derive(Clone)]
struct ViewDecoder {
    view: RowSetId,
    /// The schema whose types the cells have. The view may have a newer one by now.
    schema: SchemaVersion,
    label: String,
    object_name: String,
    /// Identifies the view with the settings that decide whether the Kafka key is its join key.
    key_check_id: String,
    decoder: RecordDecoder,
    /// The first row with a Kafka key decides whether the topic has upserts whose order must be checked.
    upsert_order: Arc<OnceLock<Option<UpsertOrder>>>,
}

impl ViewDecoder {
    /// Returns whether the record is an upsert, unless it is known to be older than its predecessor.
    fn check_upsert_order(
        &self,
        outcome: &IngestOutcome,
        record: &SourceRecord<'_>,
        position: ChangelogPosition,
        catalog: &Catalog,
        now: EventTime,
    ) -> Result<bool, RequestError> {
        if let (IngestOutcome::Delete { key, .. }, Some(Some(order))) =
            (outcome, self.upsert_order.get())
        {
            order.record_deletion(key.as_bytes());
        }
        let IngestOutcome::Write(row) = outcome else {
            return Ok(false);
        };
        if record.key.is_none() {
            return Ok(false);
        }
        let order = self.upsert_order.get_or_init(|| {
            let order_by = catalog.view(self.view).map(|view| view.definition.order_by);
            let is_checked =
                order_by == Some(OrderBy::EventTime) && self.decoder.is_dated_upsert(record);
            is_checked.then(UpsertOrder::new)
        });
        // The shard may reject a row from the future, which then must not make later rows look old.
        let is_checked = row.event_time <= Some(now) && self.decoder.key_check() == KeyCheck::Same;
        let order = order.as_ref().filter(|_| is_checked);
        order.map_or(Ok(false), |order| order.check_row(row, position).map(|()| true))
    }
}

/// The decoded records of a batch.
#[derive(Debug, Default)]
pub struct DecodedBatch {
    /// Each upsert among them counts as new, until the reader says otherwise.
    pub changes: Vec<RecordChange>,
    pub refusals: RefusalMap,
    /// The refused records that do not stop the source: they are written in part or to another view, or
    /// they have only an ambiguous null.
    pub partly_refused: BTreeSet<usize>,
    /// What becomes of each record if all its rows are written.
    pub results: Vec<RecordResult>,
    pub violations: Violations,
}

impl SourceDecoder {
    /// Fails if the definitions contradict themselves.
    pub fn new(
        plan: &SourceReadPlan,
        registry: Result<SchemaRegistryClient, RequestError>,
    ) -> Result<Self, RequestError> {
        let views = plan.views.iter().map(|view| {
            let decoder = new_record_decoder(plan, view)?;
            Ok(ViewDecoder {
                view: view.id,
                schema: view.schema,
                label: view.label.clone(),
                object_name: view.object_name.clone(),
                key_check_id: key_check_id(plan, view),
                decoder,
                upsert_order: Arc::default(),
            })
        });
        let views = views.collect::<Result<Vec<_>, RequestError>>()?;
        let topic = plan.source.settings.topic.clone();
        Ok(Self { views: RwLock::new(views.into()), registry, topic })
    }

    /// What the records so far have shown about the meaning of tombstones, for a checkpoint.
    pub fn key_checks(&self) -> BTreeMap<String, bool> {
        let views = self.views.read();
        let has_change_events = views.iter().any(|view| view.decoder.has_change_events());
        views
            .iter()
            .map(|view| (view, view.decoder.key_check()))
            .filter(|(_, check)| *check != KeyCheck::Unknown)
            .map(|(view, check)| (view.key_check_id.clone(), check == KeyCheck::Same))
            .chain(has_change_events.then(|| (CHANGE_EVENTS_CHECK.to_owned(), true)))
            .collect()
    }

    /// See [`SourceCheckpoint::whole_rows`].
    pub fn whole_rows(&self) -> BTreeSet<RowSetId> {
        self.views
            .read()
            .iter()
            .filter(|view| view.decoder.has_whole_rows())
            .map(|view| view.view)
            .collect()
    }

    /// What the records so far have shown about their Kafka keys, for one view.
    pub fn key_check(&self, view: RowSetId) -> KeyCheck {
        let views = self.views.read();
        let found = views.iter().find(|decoder| decoder.view == view);
        found.map_or(KeyCheck::Unknown, |found| found.decoder.key_check())
    }

    /// See [`SourceCheckpoint::seen_features`].
    pub fn seen_features(&self) -> BTreeMap<RowSetId, Vec<u64>> {
        let views = self.views.read();
        views
            .iter()
            .map(|view| (view.view, view.decoder.seen_features()))
            .filter(|(_, words)| words.iter().any(|word| *word != 0))
            .collect()
    }

    /// Adds what the records before a checkpoint have shown.
    pub fn record_checkpoint(&self, checkpoint: &SourceCheckpoint) {
        for view in self.views.read().iter() {
            if let Some(words) = checkpoint.seen_features.get(&view.view) {
                view.decoder.record_seen_features(words);
            }
            if checkpoint.whole_rows.contains(&view.view) {
                view.decoder.record_whole_rows();
            }
            if checkpoint.key_checks.contains_key(CHANGE_EVENTS_CHECK) {
                view.decoder.record_change_events();
            }
            match checkpoint.key_checks.get(&view.key_check_id) {
                Some(true) => view.decoder.record_key_check(KeyCheck::Same),
                Some(false) => view.decoder.record_key_check(KeyCheck::Different),
                None => {}
            }
        }
    }

    /// What the views miss of the records so far, although none of them was refused.
    pub fn warnings(&self) -> Vec<String> {
        let views = self.views.read();
        views
            .iter()
            .flat_map(|view| {
                view.decoder
                    .warnings()
                    .into_iter()
                    .map(|warning| format!("{}: {warning}", view.object_name))
            })
            .collect()
    }

    /// Decodes records of a partition, which `changelog` identifies among all topics.
    /// Fails with the first schema that a
    /// decoder needs and that is not in `missing`.
    pub fn decode(
        &self,
        records: &[TopicRecord],
        partition: SourcePartition,
        changelog: u64,
        catalog: &Catalog,
        now: EventTime,
        missing: &MissingSchemas,
    ) -> Result<DecodedBatch, SchemaReference> {
        let views = Arc::clone(&self.views.read());
        let key_checks = || views.iter().map(|view| view.decoder.key_check()).collect::<Vec<_>>();
        loop {
            let checks_before = key_checks();
            let mut batch = DecodedBatch {
                changes: Vec::with_capacity(records.len() * views.len()),
                results: Vec::with_capacity(records.len()),
                ..DecodedBatch::default()
            };
            let mut cells = CellListBuilder::new(records.len(), USUAL_CELLS);
            for record in records {
                let headers = borrow_headers(record);
                let source_record = to_source_record(record, &headers);
                let position = ChangelogPosition { changelog, offset: record.offset };
                let mut unrelated = None;
                batch.results.push(RecordResult::Skipped);
                for view in views.iter() {
                    match view.decoder.decode(&source_record, now, &mut cells) {
                        IngestOutcome::SchemaNeeded(schema) => {
                            batch.refuse(view, missing.get(&schema).ok_or(schema)?.clone());
                        }
                        IngestOutcome::Unrelated(error) => {
                            unrelated.get_or_insert((view, error));
                        }
                        outcome => {
                            let checked = view.check_upsert_order(
                                &outcome,
                                &source_record,
                                position,
                                catalog,
                                now,
                            );
                            // A late row is written all the same, because the history needs it.
                            let first_change = batch.changes.len();
                            let added =
                                batch.add_outcome(outcome, view, partition, position, catalog);
                            if let Some(change) = batch.changes.get_mut(first_change) {
                                change.set_new_upsert(checked == Ok(true));
                            }
                            if let Err(error) = added.and(checked) {
                                batch.refuse(view, error);
                            }
                        }
                    }
                }
                batch.finish_record(unrelated);
            }
            // A tombstone depends on what the records after it show too. A check changes at most twice.
            if key_checks() == checks_before || records.iter().all(|record| record.value.is_some())
            {
                return Ok(batch);
            }
        }
    }

    /// Explains what each view makes of each record, with the checks of the reader and of the shards,
    /// and fetches schemas for that. Fails if the schema registry does not answer.
    pub async fn explain(
        &self,
        records: &[&TopicRecord],
        catalog: &Catalog,
        now: EventTime,
    ) -> anyhow::Result<Vec<Vec<(String, RecordExplanation)>>> {
        let mut missing = MissingSchemas::new();
        loop {
            let checks_before = self.key_checks();
            let explain =
                |record: &&TopicRecord| self.explain_record(record, catalog, now, &missing);
            let explained: Result<Vec<_>, _> = records.iter().map(explain).collect();
            let schema = match explained {
                Ok(explanations) if self.key_checks() == checks_before => return Ok(explanations),
                Ok(_) => continue,
                Err(schema) => schema,
            };
            match self.fetch_schema(schema).await {
                Ok(()) => {}
                Err(
                    MissingSchemaError::Absent(refusal) | MissingSchemaError::NoRegistry(refusal),
                ) => drop(missing.insert(schema, refusal)),
                Err(MissingSchemaError::Unavailable(message)) => bail!(message),
            }
        }
    }

    /// Fails with the first schema that a decoder needs and that is not in `missing`.
    fn explain_record(
        &self,
        record: &TopicRecord,
        catalog: &Catalog,
        now: EventTime,
        missing: &MissingSchemas,
    ) -> Result<Vec<(String, RecordExplanation)>, SchemaReference> {
        let views = Arc::clone(&self.views.read());
        let headers = borrow_headers(record);
        let source_record = to_source_record(record, &headers);
        let mut explanations: Vec<_> = views
            .iter()
            .map(|view| (view.label.clone(), view.decoder.explain(&source_record, now)))
            .collect();
        let is_taken = explanations.iter().any(|(_, explanation)| {
            matches!(explanation.outcome, IngestOutcome::Write(_) | IngestOutcome::Delete { .. })
        });
        for (view, (_, explanation)) in views.iter().zip(&mut explanations) {
            match explanation.outcome.clone() {
                IngestOutcome::SchemaNeeded(schema) => {
                    explanation.refuse(missing.get(&schema).ok_or(schema)?.clone());
                }
                IngestOutcome::Unrelated(_) if is_taken => explanation.skip(SkipReason::OtherView),
                IngestOutcome::Unrelated(error) => explanation.refuse(error),
                IngestOutcome::Write(row) => match check_row(row, view, catalog, now) {
                    Ok(()) => {}
                    Err(error) if error.reason == ErrorReason::EventTimeTooOld => {
                        explanation.skip(SkipReason::TooLate);
                    }
                    Err(error) => explanation.refuse(error),
                },
                IngestOutcome::Delete { .. }
                | IngestOutcome::Skip(_)
                | IngestOutcome::Refuse(_) => {}
            }
        }
        Ok(explanations)
    }

    /// Fetches a schema and gives it to the decoders.
    pub async fn fetch_schema(&self, reference: SchemaReference) -> Result<(), MissingSchemaError> {
        let registry = self.registry.as_ref();
        let registry = registry.map_err(|error| match error.reason {
            // The settings of this node are wrong, and nothing is wrong with the record.
            ErrorReason::NotReady => MissingSchemaError::Unavailable(error.message.clone()),
            _ => MissingSchemaError::NoRegistry(error.clone()),
        })?;
        match registry.fetch(reference, &self.topic).await {
            Ok(schema) => {
                self.add_schema(reference, &schema);
                Ok(())
            }
            Err(error @ SchemaRegistryError::NotFound(..)) => {
                Err(MissingSchemaError::Absent(error.refusal()))
            }
            Err(error @ SchemaRegistryError::Unavailable(..)) => {
                Err(MissingSchemaError::Unavailable(error.refusal().message))
            }
        }
    }

    fn add_schema(&self, reference: SchemaReference, schema: &RegisteredSchema) {
        let mut views = self.views.write();
        let mut next = views.to_vec();
        for view in &mut next {
            view.decoder.add_schema(reference, schema);
        }
        *views = next.into();
    }
}

/// A schema cannot be had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MissingSchemaError {
    /// The source has no registry. Contains the refusal of the schema's records.
    NoRegistry(RequestError),
    /// The registry does not have it. Contains the refusal of its records.
    Absent(RequestError),
    /// The registry does not answer.
    Unavailable(String),
}

/// Creates the decoder of one view. An error names the field of the definition.
pub fn new_record_decoder(
    plan: &SourceReadPlan,
    view: &FedView,
) -> Result<RecordDecoder, RequestError> {
    let options = &plan.source.settings;
    let settings = SourceSettings {
        topic: options.topic.clone(),
        format: options.format,
        schema: options.schema.clone(),
        key_format: options.key_format,
        key_schema: options.key_schema.clone(),
        time_zone: plan.source.time_zone().map(str::to_owned),
        has_registry: options.registry.is_some(),
    };
    let fields = ViewFields {
        view: view.label.clone(),
        keys: view.keys.clone(),
        features: view.features.clone(),
    };
    RecordDecoder::new(&settings, fields, &view_mapping(view))
}

fn view_mapping(view: &FedView) -> ViewMapping {
    let definition = &view.mapping;
    let fields = |fields: &BTreeMap<proto::name::Name, String>| {
        fields.iter().map(|(name, field)| (name.to_string(), field.clone())).collect()
    };
    ViewMapping {
        event_time: definition
            .event_time
            .as_ref()
            .map(|time| EventTimeField { field: time.field.clone(), unit: time.unit }),
        keys: fields(&definition.keys),
        features: fields(&definition.features),
        filters: definition.filters.clone(),
        missing: definition.missing,
        nulls: definition.nulls,
        tombstones: definition.tombstones,
        events_since: view.events_since,
    }
}

fn borrow_headers(record: &TopicRecord) -> Vec<(&str, Option<&[u8]>)> {
    record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect()
}

fn to_source_record<'a>(
    record: &'a TopicRecord,
    headers: &'a [(&'a str, Option<&'a [u8]>)],
) -> SourceRecord<'a> {
    SourceRecord {
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers,
        timestamp_ms: record.timestamp_millis,
    }
}

/// What records have shown about their keys is forgotten if one of these settings changes.
fn key_check_id(plan: &SourceReadPlan, view: &FedView) -> String {
    let source = &plan.source.settings;
    let mapping = &view.mapping;
    let settings = (
        view.id,
        &mapping.keys,
        &mapping.filters,
        source.key_format,
        &source.key_schema,
        &source.registry,
    );
    let settings = serde_json::to_vec(&settings).expect("settings are plain data");
    format!("{:016x}", xxh3_64(&settings))
}

impl DecodedBatch {
    /// Lets a view refuse the last record.
    fn refuse(&mut self, view: &ViewDecoder, error: RequestError) {
        let refusal = RecordRefusal { view: view.view, error };
        self.refusals.entry(self.results.len() - 1).or_insert(refusal);
    }

    /// Adds what the last record does in a view.
    fn add_outcome(
        &mut self,
        outcome: IngestOutcome,
        decoder: &ViewDecoder,
        partition: SourcePartition,
        position: ChangelogPosition,
        catalog: &Catalog,
    ) -> Result<(), RequestError> {
        // A removed view needs no rows.
        let Some(view) = catalog.view(decoder.view) else {
            return Ok(());
        };
        let schema = view.schema(decoder.schema);
        let schema = schema.expect("a view keeps all its schemas");
        let record = self.results.len() - 1;
        let to_row = |change| {
            WriteContent::Row(RowWrite { change, position: Some(position), is_new_upsert: false })
        };
        let mut add = |key, event_time, content, result| {
            apply_checks(view, schema, &content, &mut self.violations)?;
            let row = route_row(view, schema, catalog, key, event_time, content)?;
            let order = view.definition.order_by;
            self.changes.push(RecordChange { record, order, row });
            self.results[record] = self.results[record].max(result);
            Ok(())
        };
        match outcome {
            IngestOutcome::Write(row) => {
                let content = match view.kind {
                    ViewKind::Rows => to_row(RowChange::Set(row.cells)),
                    ViewKind::Aggregate(_) | ViewKind::Stream(_) => {
                        WriteContent::Event(EventWrite {
                            fields: row.cells,
                            offset: Some(EventOffset { partition, offset: position.offset }),
                            accepted_at: None,
                            era: Default::default(),
                            blanking: None,
                        })
                    }
                };
                add(row.key, row.event_time, content, RecordResult::Written)?;
                if let Some(key) = row.previous_key {
                    add(*key, row.event_time, to_row(RowChange::Delete), RecordResult::Deleted)?;
                }
                row.refusal.map_or(Ok(()), |error| Err(*error))
            }
            IngestOutcome::Delete { key, event_time } => {
                add(key, event_time, to_row(RowChange::Delete), RecordResult::Deleted)
            }
            IngestOutcome::Skip(_) | IngestOutcome::SchemaNeeded(_) => Ok(()),
            IngestOutcome::Refuse(error) | IngestOutcome::Unrelated(error) => Err(error),
        }
    }

    /// Ends the last record. `unrelated` is a view for which it has nothing, with the reason.
    fn finish_record(&mut self, unrelated: Option<(&ViewDecoder, RequestError)>) {
        let record = self.results.len() - 1;
        let is_partly_used = self.results[record] != RecordResult::Skipped;
        if let Some((view, error)) = unrelated.filter(|_| !is_partly_used) {
            self.refuse(view, error);
        }
        // One bulk update of a table can have many ambiguous nulls and no other feature.
        let refusal = self.refusals.get(&record);
        if refusal.is_some_and(|refusal| is_partly_used || is_null_array_refusal(&refusal.error)) {
            self.partly_refused.insert(record);
        }
    }
}

/// Applies the checks that a row passes on its way to its shard, and there.
fn check_row(
    row: RecordRow,
    decoder: &ViewDecoder,
    catalog: &Catalog,
    now: EventTime,
) -> Result<(), RequestError> {
    let Some(view) = catalog.view(decoder.view) else {
        return Ok(());
    };
    let schema = view.schema(decoder.schema);
    let schema = schema.expect("a view keeps all its schemas");
    let content = match &view.kind {
        ViewKind::Rows => RowChange::Set(row.cells).into(),
        ViewKind::Aggregate(_) | ViewKind::Stream(_) => WriteContent::Event(EventWrite {
            fields: row.cells,
            offset: None,
            accepted_at: None,
            era: Default::default(),
            blanking: None,
        }),
    };
    let uses_event_time = content.is_event() || view.definition.order_by == OrderBy::EventTime;
    apply_checks(view, schema, &content, &mut Violations::default())?;
    route_row(view, schema, catalog, row.key, row.event_time, content)?;
    match row.event_time.filter(|_| uses_event_time) {
        Some(time) => {
            check_event_time(time, view, catalog, Hlc::from_millis(now.micros() / 1_000)).map(drop)
        }
        None => Ok(()),
    }
}

/// Counts the checks that a record fails, and refuses the record if one of them says so.
fn apply_checks(
    view: &CatalogView,
    schema: &RowSchema,
    content: &WriteContent,
    violations: &mut Violations,
) -> Result<(), RequestError> {
    let cells = content.cells().filter(|_| view.written_columns().has_checks);
    cells.map_or(Ok(()), |cells| violations.check_row(view, schema, cells, Enforcement::AsDeclared))
}

/// Validates an event, and sends it to the partition of the stream that takes its id or its Kafka partition.
fn route_stream_event(
    stream: &CatalogView,
    catalog: &Catalog,
    event_time: Option<EventTime>,
    event: EventWrite,
) -> Result<RoutedRow, RequestError> {
    if event_time.is_none() {
        let message = format!(
            "the record has no timestamp; name a field in the event_time of {}",
            stream.definition.object_name()
        );
        return Err(RequestError::for_field(ErrorReason::InvalidRequest, "event_time", message));
    }
    check_event(stream, &event.fields)?;
    // Only a record that is explained, and never written, has no offset.
    let partition = event.offset.map_or(SourcePartition(0), |offset| offset.partition);
    let key = match stream.definition.event_ids() {
        Some(ids) => StreamRowKey {
            partition: find_event_id(stream, ids, &event.fields)?.partition(),
            kind: StreamRowKind::IdentifiedEvent,
        },
        None => StreamRowKey {
            partition: StreamPartition::for_kafka(partition),
            kind: StreamRowKind::LiveEvent,
        },
    };
    let mut routed =
        route_stream_row(stream, &key, WriteContent::Event(event), catalog.sharding()?);
    routed.row.event_time = event_time;
    Ok(routed)
}

fn route_row(
    view: &CatalogView,
    schema: &RowSchema,
    catalog: &Catalog,
    key: EntityKey,
    event_time: Option<EventTime>,
    content: WriteContent,
) -> Result<RoutedRow, RequestError> {
    let content = match content {
        WriteContent::Event(event) if view.is_stream() => {
            return route_stream_event(view, catalog, event_time, event);
        }
        other => other,
    };
    let cluster = catalog.cluster_settings();
    let project = view.definition.project;
    let entity = &view.entity;
    let shard = cluster.and_then(|cluster| {
        if entity.is_sharded_by_whole_key() {
            Some(cluster.sharding.shard_of(project, &key, entity.distribution))
        } else {
            shard_of(view, &key, &cluster.sharding)
        }
    });
    let shard = shard.ok_or_else(|| {
        let message = "the key does not match the types of the view's join keys";
        RequestError::new(ErrorReason::WrongType, message)
    })?;
    Ok(RoutedRow {
        shard,
        residency: view.definition.residency,
        entry_bytes: measure_row(key.as_bytes().len(), &content, schema)?,
        row: WriteRow {
            write: 0,
            row: 0,
            row_set: view.row_set,
            schema: schema.version(),
            hash: key.hash(),
            key,
            event_time,
            content,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::plan_source;
    use datapath::write::stream::find_key;
    use registry::testing::catalog_with;

    const DEFINITIONS: &str = "
project: lab
entities:
  - { name: user, keys: [{ name: user_id, type: int32 }] }
  - { name: page, keys: [{ name: path, type: string }] }
sources: [{ name: feed, topic: taps }]
views:
  - name: by_user
    entity: user
    events: { sources: [feed], keys: { user_id: user.id }, fields: [{ name: n, type: int64 }] }
    features: [{ name: sum_1d, aggregate: sum, of: n, window: 1d }]
  - name: by_page
    entity: page
    events: { sources: [feed] }
    features: [{ name: all_1d, aggregate: count, window: 1d }]
";

    #[test]
    fn record_reaches_each_stream_unless_a_required_key_is_null() {
        let catalog = catalog_with(&["eu"], DEFINITIONS);
        let plan = plan_source(&catalog, catalog.registry().sources.values().next().unwrap());
        let no_registry = RequestError::new(ErrorReason::InvalidRequest, "there is no registry");
        let decoder = SourceDecoder::new(&plan, Err(no_registry)).unwrap();
        let records = [
            r#"{ "user": { "id": -7 }, "path": null, "n": 3 }"#,
            r#"{ "user": { "id": null }, "path": "/home" }"#,
        ]
        .map(|value| TopicRecord {
            timestamp_millis: Some(1_800_000_000_000),
            value: Some(value.into()),
            ..TopicRecord::default()
        });
        let now = EventTime::saturating(1_800_000_000_000_000);
        let missing = MissingSchemas::new();
        let batch =
            decoder.decode(&records, SourcePartition(0), 0, &catalog, now, &missing).unwrap();
        assert_eq!(batch.refusals, RefusalMap::new());

        let find_counted_key = |change: &RecordChange| {
            let row = &change.row.row;
            let stream = catalog.view(row.row_set)?.definition.id;
            find_key(&catalog.views_of_stream(stream)[0], &row.content.as_event()?.fields).unwrap()
        };
        let keys: Vec<_> = batch.changes.iter().map(find_counted_key).collect();
        let mut user = EntityKey::new();
        user.push_number(-7).unwrap();
        let mut page = EntityKey::new();
        page.push_string("/home").unwrap();
        assert_eq!(keys, [Some(user), Some(page)]);
    }

    const ROWS: &str = "
project: lab
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
sources: [{ name: feed, topic: items }]
views:
  - name: items
    entity: item
    from: { source: feed, event_time: { field: at, unit: s } }
    features: [{ name: n, type: int64 }, { name: weights, type: list<float64> }]
";

    fn new_decoder(catalog: &Catalog) -> SourceDecoder {
        let plan = plan_source(catalog, catalog.registry().sources.values().next().unwrap());
        let no_registry = RequestError::new(ErrorReason::InvalidRequest, "there is no registry");
        SourceDecoder::new(&plan, Err(no_registry)).unwrap()
    }

    /// Decodes records with one Kafka key. An empty value stands for a tombstone.
    fn decode(
        decoder: &SourceDecoder,
        catalog: &Catalog,
        key: &str,
        values: &[&str],
    ) -> DecodedBatch {
        let to_record = |(offset, value): (u64, &&str)| TopicRecord {
            offset,
            timestamp_millis: Some(1_800_000_000_000),
            key: Some(key.to_owned().into()),
            value: (!value.is_empty()).then(|| (*value).to_owned().into()),
            ..TopicRecord::default()
        };
        let records: Vec<_> = (0..).zip(values).map(to_record).collect();
        let now = EventTime::saturating(1_800_000_000_000_000);
        decoder
            .decode(&records, SourcePartition(0), 0, catalog, now, &MissingSchemas::new())
            .unwrap()
    }

    #[test]
    fn older_upsert_with_a_plain_key_is_refused_without_stopping_the_source_unless_it_is_a_window()
    {
        let catalog = catalog_with(&["eu"], ROWS);
        let newer = r#"{ "id": 1, "at": 1799999999, "n": 1 }"#;
        let older = r#"{ "id": 1, "at": 1799999998, "n": 2 }"#;
        let batch = decode(&new_decoder(&catalog), &catalog, "1", &[newer, older]);
        assert_eq!(batch.refusals[&1].error.field, "from.event_time");
        assert_eq!(batch.partly_refused, BTreeSet::from([1]));
        assert_eq!(batch.changes.len(), 2, "the history gets the older row too");

        let window = r#"{ "id": 1, "at": 1799999999, "window_end": 1799999999, "n": 1 }"#;
        let batch = decode(&new_decoder(&catalog), &catalog, "1", &[window, older]);
        assert_eq!(batch.refusals, RefusalMap::new());
    }

    #[test]
    fn update_with_an_ambiguous_null_is_written_and_refused_without_stopping_the_source() {
        let catalog = catalog_with(&["eu"], ROWS);
        let update = r#"{ "id": 1, "at": 1799999999, "n": 1, "weights": null, "__op": "u" }"#;
        let batch = decode(&new_decoder(&catalog), &catalog, "1", &[update]);
        assert_eq!(batch.changes[0].row.row.content.cells().unwrap().count(), 1);
        assert_eq!(batch.refusals[&0].error.field, "weights");
        assert_eq!(batch.partly_refused, BTreeSet::from([0]));

        let only_null = r#"{ "id": 1, "at": 1799999999, "weights": null, "__op": "u" }"#;
        let batch = decode(&new_decoder(&catalog), &catalog, "1", &[only_null]);
        assert_eq!(batch.partly_refused, BTreeSet::from([0]));
    }

    #[test]
    fn tombstone_after_a_change_event_is_skipped_after_a_restart_too() {
        let catalog = catalog_with(&["eu"], ROWS);
        let key = r#"{ "id": 1 }"#;
        let first = new_decoder(&catalog);
        decode(&first, &catalog, key, &[r#"{ "op": "d", "before": { "id": 1 }, "after": null }"#]);
        let checkpoint = serde_json::json!({
            "topic": { "name": "items", "id": "1" }, "next_offset": 1, "known_partitions": 1,
            "key_checks": first.key_checks(),
        });
        let restarted = new_decoder(&catalog);
        restarted.record_checkpoint(&serde_json::from_value(checkpoint).unwrap());
        let batch = decode(&restarted, &catalog, key, &[""]);
        assert_eq!(batch.results, [RecordResult::Skipped]);
        assert_eq!(batch.refusals, RefusalMap::new());

        let flattened = r#"{ "id": 1, "at": 1799999999, "n": 1 }"#;
        decode(&restarted, &catalog, key, &[flattened]);
        assert_eq!(decode(&restarted, &catalog, key, &[""]).results, [RecordResult::Deleted]);
        assert!(!restarted.key_checks().contains_key(CHANGE_EVENTS_CHECK));
    }
}
