//! The steps for a view of a stream.

mod duplicates;
mod erasures;
mod features;
mod fields;
mod select;
mod sweep;

use crate::{
    error::Result,
    spec::{EventsEpoch, EventsSpec},
    survey::Survey,
    table::Table,
    view::{Common, check_column_count},
};
use aggregate::Event;
use arrow_array::{ArrayRef, BooleanArray};
use duplicates::Ids;
use erasures::ErasureRule;
use expression::Arena;
use features::Features;
use fields::Fields;
use proto::time::EventTime;
use std::sync::Arc;
pub(crate) use sweep::EventSweep;

/// The kind of a change that adds an event: its epoch | its age | each field that a feature reads.
const EVENT: u8 = 1;
/// The kind of a change that has no payload, and says that an event has happened before any write arrived.
const WRITTEN: u8 = 2;

#[derive(Debug)]
pub(crate) struct EventHistory {
    fields: Fields,
    /// The index of the field with each join key.
    key_fields: Vec<usize>,
    features: Features,
    reach: i64,
    pub epochs: Vec<EventsEpoch>,
    erasure_rules: Vec<ErasureRule>,
    /// See [`EventsSpec::erasure_expressions`].
    erasure_fields: Option<Fields>,
    copied: Option<(i64, i64)>,
    inherited_load: u64,
    ids: Option<Ids>,
}

impl EventHistory {
    pub fn new(common: &Common, spec: EventsSpec, notices: Option<Table<'_>>) -> Result<Self> {
        check_column_count(common, spec.features.len())?;
        let erasure_fields =
            spec.erasure_expressions.map(|texts| Fields::new(spec.fields.clone(), &texts));
        let fields = Fields::new(spec.fields, &spec.expressions)?;
        let key_fields = common.keys.iter().map(|key| fields.find(&key.column));
        let key_fields = key_fields.collect::<Result<Vec<_>>>()?;
        let mut erasure_rules = Vec::new();
        for rule in &spec.erasure_rules {
            if let Some(notices) = notices {
                erasure_rules.extend(ErasureRule::new(rule, &fields, &key_fields, notices)?);
            }
        }
        Ok(Self {
            key_fields,
            features: Features::new(&spec.features, &fields, &common.columns)?,
            reach: spec.reach,
            epochs: spec.epochs,
            erasure_rules,
            erasure_fields: erasure_fields.transpose()?,
            copied: spec.copied,
            inherited_load: spec.inherited_load,
            ids: spec.ids.map(|ids| Ids::new(&ids, &fields)).transpose()?,
            fields,
        })
    }

    pub const fn needs_merge(&self) -> bool {
        self.copied.is_some() || self.ids.is_some()
    }

    pub fn new_survey(&self) -> Survey {
        Survey::new(self.fields.count(), self.features.list_filtered_steps())
    }

    pub fn read_field(&self, name: &str, table: Table<'_>) -> Result<ArrayRef> {
        self.fields.read_column(name, table)
    }

    pub fn find_read_events(
        &self,
        column: usize,
        step: usize,
        table: Table<'_>,
    ) -> Result<ArrayRef> {
        let schema = self.features.schema_of_step(column, step)?;
        let (stored, arena) = (self.fields.open(table)?, Arena::default());
        let values = self.fields.read(table, &stored, &arena)?;
        let flags = (0..table.row_count()).map(|row| {
            let fields = (0..stored.len()).map(|field| values.value(field, row));
            Some(Event::archived(EventTime::default(), fields).is_counted(&schema))
        });
        Ok(Arc::new(flags.collect::<BooleanArray>()))
    }
}

/// Examples can be older or newer than any event.
#[inline]
fn to_event_time(micros: i64) -> EventTime {
    EventTime::saturating(micros.max(0).cast_unsigned())
}
