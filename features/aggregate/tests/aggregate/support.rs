//! A view, and the two rows of a key as a replica holds them.

use aggregate::{
    Aggregate, AggregateFunction, AggregateQuery, AggregateReader, AggregateSchema, Event,
    EventFilter, KeyRows, Layer, Operand, ReadError, TopicOffset, Update, UpdateContext,
    WindowAggregate, add_events,
};
use proto::{
    cell_list::CellList,
    hlc::Hlc,
    id::{FeatureId, RegionId, Revision, RowSetId, SchemaVersion},
    merge::merge,
    record::{RecordKind, RecordView, encode},
    row::{CellValue, EventWriter, Row},
    schema::RowSchema,
    time::EventTime,
    types::{FeatureType, ScalarType},
    value::TypedValue,
    version::CellVersion,
};
use std::{sync::Arc, time::Duration};

/// A time this many seconds after a midnight in 2026.
pub fn at(seconds: i64) -> EventTime {
    EventTime::from_micros((1_795_996_800 + seconds) * 1_000_000).unwrap()
}

pub fn version(time: EventTime, region: usize) -> CellVersion {
    CellVersion {
        event_time: time,
        write_time: Hlc(time.micros()),
        origin: RegionId(region as u16),
    }
}

/// A function of the field with this index, over this many minutes.
pub fn aggregate(function: AggregateFunction, field: Option<u16>, minutes: u64) -> WindowAggregate {
    WindowAggregate {
        function,
        operand: field.map(|index| Operand::Field(FeatureId(index))),
        filter: EventFilter::new(),
        window: function.window(Duration::from_mins(minutes)).unwrap(),
        n: None,
        p: None,
        half_life: None,
    }
}

pub fn last_n(field: u16, n: usize, minutes: u64) -> WindowAggregate {
    WindowAggregate { n: Some(n), ..aggregate(AggregateFunction::LastN, Some(field), minutes) }
}

#[derive(Debug, Clone)]
pub struct TestEvent {
    pub time: EventTime,
    pub fields: Vec<TypedValue>,
    pub offset: Option<TopicOffset>,
}

pub struct TestView {
    pub schema: Arc<AggregateSchema>,
    pub query: AggregateQuery,
    fields: Vec<ScalarType>,
    types: Vec<FeatureType>,
}

/// The base and the overlay of a key.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TestKey(pub [Row; 2]);

fn row_schema() -> RowSchema {
    RowSchema::for_aggregates(RowSetId(1), SchemaVersion(1))
}

impl TestKey {
    pub fn apply(&mut self, layer: Layer, row: &Row) {
        let stored = &mut self.0[layer as usize];
        *stored = merge(std::mem::take(stored), row.clone(), &row_schema());
    }

    pub fn apply_all(&mut self, other: &Self) {
        self.apply(Layer::Base, &other.0[0]);
        self.apply(Layer::Overlay, &other.0[1]);
    }

    pub fn record(&self, layer: Layer) -> Option<Vec<u8>> {
        encode(&self.0[layer as usize], RecordKind::Image, b"key", &row_schema())
            .ok()
            .map(|record| record.bytes)
    }
}

impl TestView {
    pub fn new(fields: &[ScalarType], features: impl IntoIterator<Item = Aggregate>) -> Self {
        Self::with_versions(fields, &[features.into_iter().collect()], EventTime::default())
    }

    /// A view to which each version has added these features.
    pub fn with_versions(
        fields: &[ScalarType],
        versions: &[Vec<Aggregate>],
        forgotten_before: EventTime,
    ) -> Self {
        let mut schema = AggregateSchema::new(fields.to_vec());
        schema.forgotten_before = forgotten_before;
        Self::from_empty_schema(schema, fields, versions)
    }

    pub fn from_empty_schema(
        mut schema: AggregateSchema,
        fields: &[ScalarType],
        versions: &[Vec<Aggregate>],
    ) -> Self {
        let mut types = Vec::new();
        for (version, features) in (1..).zip(versions) {
            schema.begin_version(SchemaVersion(version));
            types.extend(features.iter().map(|feature| schema.add_feature(feature).unwrap()));
        }
        let schema = Arc::new(schema);
        let query =
            AggregateQuery::new(Arc::clone(&schema), (0..types.len() as u16).map(FeatureId));
        Self { schema, query, fields: fields.to_vec(), types }
    }

    /// A context in which even a small base gets an overlay.
    pub fn context(&self, writer: EventWriter, now: EventTime) -> UpdateContext<'_> {
        UpdateContext {
            schema: &self.schema,
            writer,
            version: version(now, 1),
            now,
            expiry_watermark: EventTime::default(),
            small_partial_bytes: 0,
            era: Revision(0),
            settled: Revision(0),
        }
    }

    pub fn encode_fields(&self, values: &[TypedValue]) -> CellList {
        let encode = |(value, ty): (&TypedValue, &ScalarType)| match value {
            TypedValue::Null => CellValue::Null,
            value => CellValue::Value(value.encode(FeatureType::Scalar(*ty)).unwrap().into()),
        };
        (0..).map(FeatureId).zip(values.iter().zip(&self.fields).map(encode)).collect()
    }

    pub fn update(
        &self,
        key: &TestKey,
        events: &[TestEvent],
        context: &UpdateContext<'_>,
    ) -> Update {
        self.update_accepted_at(key, events, |index| events[index].time, context)
    }

    /// Like [`Self::update`], with the time at which the stream has accepted each event.
    pub fn update_accepted_at(
        &self,
        key: &TestKey,
        events: &[TestEvent],
        accepted_at: impl Fn(usize) -> EventTime,
        context: &UpdateContext<'_>,
    ) -> Update {
        let cells: Vec<_> = events.iter().map(|event| self.encode_fields(&event.fields)).collect();
        let events = events.iter().zip(&cells).enumerate().map(|(index, (event, cells))| {
            Event::from_stream(&self.schema, event.time, cells, event.offset)
                .accepted_at(accepted_at(index))
        });
        let [base, overlay] = &key.0;
        add_events(&events.collect::<Vec<_>>(), KeyRows { base, overlay }, context).unwrap()
    }

    /// Adds events to a key, and returns the update.
    pub fn add(
        &self,
        key: &mut TestKey,
        events: &[TestEvent],
        context: &UpdateContext<'_>,
    ) -> Update {
        let update = self.update(key, events, context);
        update.change.iter().for_each(|(layer, row)| key.apply(*layer, row));
        update
    }

    /// All features of a key; null for one without a value.
    pub fn read(&self, key: &TestKey, now: EventTime) -> Result<Vec<TypedValue>, ReadError> {
        let mut reader = AggregateReader::new(&self.query, 2, now);
        for layer in [Layer::Overlay, Layer::Base] {
            if let Some(record) = key.record(layer) {
                reader.add_record(1, layer, &RecordView::parse(&record).unwrap())?;
            }
        }
        let mut values = Vec::new();
        reader.finish_key(1, |index, bytes| {
            values.push(bytes.map_or(TypedValue::Null, |bytes| {
                TypedValue::decode(self.types[index], bytes).unwrap()
            }));
        })?;
        Ok(values)
    }
}
