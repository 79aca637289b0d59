//! Decodes the records of a source for all views that it feeds.

use super::{
    assignment::{FedView, SourceReadPlan},
    batch::{RecordChange, RecordRefusal, RecordResult, RefusalMap},
};
use crate::write::rpc::shard_of;
use gateway::write::{
    rows::{RoutedRow, measure_row},
    writer::{RowChange, WriteRow},
};
use ingest::{
    EventTimeField, IngestOutcome, RecordDecoder, RecordExplanation, RecordRow, SchemaReference,
    SourceRecord, SourceSettings, ViewFields, ViewMapping,
    registry::{RegisteredSchema, SchemaRegistryClient, SchemaRegistryError},
};
use parking_lot::RwLock;
use proto::{
    cell_list::CellListBuilder,
    id::{SchemaVersion, ViewId},
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    schema::RowSchema,
    time::EventTime,
};
use raft::registry::{Catalog, catalog::CatalogView, source::ViewSourceDefinition};
use std::{collections::BTreeMap, sync::Arc};
use transport::source_topic::TopicRecord;

/// The number of cells of each record for which space is reserved.
const USUAL_CELLS: usize = 8;

/// Schemas that records name and that cannot be had, with the refusal of their records.
pub type MissingSchemas = BTreeMap<SchemaReference, RequestError>;

/// The decoders of a source. Its readers share them.
pub struct SourceDecoder {
    views: RwLock<Arc<[ViewDecoder]>>,
    /// The schema registry, or why there is none.
    registry: Result<SchemaRegistryClient, RequestError>,
}

#[derive(Clone)]
struct ViewDecoder {
    view: ViewId,
    /// The schema whose types the cells have. The view may have a newer one by now.
    schema: SchemaVersion,
    label: String,
    decoder: RecordDecoder,
}

/// The decoded records of a batch.
#[derive(Debug, Default)]
pub struct DecodedBatch {
    pub changes: Vec<RecordChange>,
    pub refusals: RefusalMap,
    /// What becomes of each record if all its rows are written.
    pub results: Vec<RecordResult>,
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
                decoder,
            })
        });
        let views = views.collect::<Result<Vec<_>, RequestError>>()?;
        Ok(Self {
            views: RwLock::new(views.into()),
            registry,
        })
    }

    /// Decodes records. Fails with the first schema that a decoder needs and that is not in `missing`.
    pub fn decode(
        &self,
        records: &[TopicRecord],
        catalog: &Catalog,
        now: EventTime,
        missing: &MissingSchemas,
    ) -> Result<DecodedBatch, SchemaReference> {
        let views = Arc::clone(&self.views.read());
        let mut batch = DecodedBatch {
            changes: Vec::with_capacity(records.len() * views.len()),
            refusals: RefusalMap::new(),
            results: Vec::with_capacity(records.len()),
        };
        let mut cells = CellListBuilder::new(records.len(), USUAL_CELLS);
        for (index, record) in records.iter().enumerate() {
            let headers = borrow_headers(record);
            let source_record = to_source_record(record, &headers);
            let mut result = RecordResult::Skipped;
            for view in views.iter() {
                let refuse = |error| RecordRefusal {
                    view: view.view,
                    error,
                };
                let outcome = match view.decoder.decode(&source_record, now, &mut cells) {
                    IngestOutcome::SchemaNeeded(schema) => match missing.get(&schema) {
                        Some(refusal) => IngestOutcome::Refuse(refusal.clone()),
                        None => return Err(schema),
                    },
                    outcome => outcome,
                };
                match route_outcome(outcome, view, catalog) {
                    Ok(Some(row)) => {
                        result = result.max(match row.row.change {
                            RowChange::Delete | RowChange::Erase => RecordResult::Deleted,
                            RowChange::Set(_) | RowChange::Restore(_) => RecordResult::Written,
                        });
                        batch.changes.push(RecordChange {
                            record: index,
                            order: catalog
                                .view(view.view)
                                .map_or_else(Default::default, |view| view.view.order_by),
                            row,
                        });
                    }
                    Ok(None) => {}
                    Err(error) => {
                        batch.refusals.entry(index).or_insert_with(|| refuse(error));
                    }
                }
            }
            batch.results.push(result);
        }
        Ok(batch)
    }

    /// Explains what each view makes of a record, and fetches its schemas for that. Fails if the
    /// schema registry does not answer.
    pub async fn explain(
        &self,
        record: &TopicRecord,
        now: EventTime,
    ) -> Result<Vec<(String, RecordExplanation)>, String> {
        let mut missing = MissingSchemas::new();
        loop {
            let schema = match self.explain_with_known_schemas(record, now, &missing) {
                Ok(explanations) => return Ok(explanations),
                Err(schema) => schema,
            };
            match self.fetch_schema(schema).await {
                Ok(()) => {}
                Err(
                    MissingSchemaError::Absent(refusal) | MissingSchemaError::NoRegistry(refusal),
                ) => drop(missing.insert(schema, refusal)),
                Err(MissingSchemaError::Unavailable(message)) => return Err(message),
            }
        }
    }

    /// Fails with the first schema that a decoder needs and that is not in `missing`.
    fn explain_with_known_schemas(
        &self,
        record: &TopicRecord,
        now: EventTime,
        missing: &MissingSchemas,
    ) -> Result<Vec<(String, RecordExplanation)>, SchemaReference> {
        let views = Arc::clone(&self.views.read());
        let headers = borrow_headers(record);
        let source_record = to_source_record(record, &headers);
        let explain = |view: &ViewDecoder| {
            let mut explanation = view.decoder.explain(&source_record, now);
            if let IngestOutcome::SchemaNeeded(schema) = explanation.outcome {
                let refusal = missing.get(&schema).ok_or(schema)?;
                explanation.result = serde_json::json!({ "refuse": refusal });
                explanation.outcome = IngestOutcome::Refuse(refusal.clone());
            }
            Ok((view.label.clone(), explanation))
        };
        views.iter().map(explain).collect()
    }

    /// Fetches a schema and gives it to the decoders.
    pub async fn fetch_schema(&self, reference: SchemaReference) -> Result<(), MissingSchemaError> {
        let registry = self.registry.as_ref();
        let registry = registry.map_err(|error| match error.reason {
            // The settings of this node are wrong, and nothing is wrong with the record.
            ErrorReason::NotReady => MissingSchemaError::Unavailable(error.message.clone()),
            _ => MissingSchemaError::NoRegistry(error.clone()),
        })?;
        match registry.fetch(reference).await {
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
    };
    let fields = ViewFields {
        view: view.label.clone(),
        keys: view.keys.clone(),
        features: view.features.clone(),
    };
    RecordDecoder::new(&settings, fields, &view_mapping(&view.mapping))
}

fn view_mapping(definition: &ViewSourceDefinition) -> ViewMapping {
    let fields = |fields: &BTreeMap<proto::name::Name, String>| {
        let fields = fields.iter();
        fields
            .map(|(name, field)| (name.to_string(), field.clone()))
            .collect()
    };
    ViewMapping {
        event_time: definition.event_time.as_ref().map(|time| EventTimeField {
            field: time.field.clone(),
            unit: time.unit,
        }),
        keys: fields(&definition.keys),
        features: fields(&definition.features),
        nulls: definition.nulls,
        tombstones: definition.tombstones,
    }
}

fn borrow_headers(record: &TopicRecord) -> Vec<(&str, Option<&[u8]>)> {
    let headers = record.headers.iter();
    headers
        .map(|(name, value)| (name.as_str(), value.as_deref()))
        .collect()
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

/// Finds the shard of the row that a record changes. `None` if it changes none.
fn route_outcome(
    outcome: IngestOutcome,
    decoder: &ViewDecoder,
    catalog: &Catalog,
) -> Result<Option<RoutedRow>, RequestError> {
    let (key, event_time, change) = match outcome {
        IngestOutcome::Write(RecordRow {
            key,
            event_time,
            cells,
        }) => (key, event_time, RowChange::Set(cells)),
        IngestOutcome::Delete { key, event_time } => (key, event_time, RowChange::Delete),
        IngestOutcome::Skip(_) | IngestOutcome::SchemaNeeded(_) => return Ok(None),
        IngestOutcome::Refuse(error) => return Err(error),
    };
    // A removed view needs no rows.
    let Some(view) = catalog.view(decoder.view) else {
        return Ok(None);
    };
    let schema = view.schema(decoder.schema);
    let schema = schema.expect("a view keeps all its schemas");
    route_row(view, schema, catalog, key, event_time, change).map(Some)
}

fn route_row(
    view: &CatalogView,
    schema: &RowSchema,
    catalog: &Catalog,
    key: EntityKey,
    event_time: Option<EventTime>,
    change: RowChange,
) -> Result<RoutedRow, RequestError> {
    let cluster = catalog.cluster_settings();
    let (project, entity) = (view.view.project, &view.entity);
    let shard_by = entity.shard_by.iter().map(|index| usize::from(*index));
    let is_sharded_by_whole_key = shard_by.eq(0..entity.keys.len());
    let shard = cluster.and_then(|cluster| match is_sharded_by_whole_key {
        true => Some(
            cluster
                .sharding
                .shard_of(project, &key, entity.distribution),
        ),
        false => shard_of(view, &key, &cluster.sharding),
    });
    let shard = shard.ok_or_else(|| {
        let message = "the key does not match the types of the view's join keys";
        RequestError::new(ErrorReason::WrongType, message)
    })?;
    Ok(RoutedRow {
        shard,
        residency: view.view.residency,
        entry_bytes: measure_row(key.as_bytes().len(), &change, schema)?,
        row: WriteRow {
            write: 0,
            row: 0,
            view: view.view.id,
            schema: schema.version(),
            hash: key.hash(project, view.view.entity),
            key,
            event_time,
            change,
        },
    })
}
