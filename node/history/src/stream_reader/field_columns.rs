//! Reads the fields of archived events, and computes their expression fields.

use crate::data_file::times;
use arrow_array::RecordBatch;
use columns::ColumnReader;
use expression::{Arena, ComputedFields, EventProgram};
use proto::{
    id::FeatureId,
    key::EntityKey,
    name::{EVENT_TIME, Name},
    types::ScalarType,
};
use registry::{aggregation::EventsDefinition, stream::fields::FieldExpressions};
use std::{collections::BTreeSet, sync::Arc};

/// The columns and the program that give the values of some fields.
#[derive(Default)]
pub(crate) struct FieldReader {
    /// For each field of the stream, its column if that is read.
    columns: Vec<Option<Name>>,
    stored: BTreeSet<FeatureId>,
    program: Option<Arc<EventProgram>>,
}

impl FieldReader {
    pub fn new(
        events: &EventsDefinition,
        wanted: BTreeSet<FeatureId>,
        expressions: &FieldExpressions,
    ) -> Self {
        let used = events.with_inputs(wanted, expressions);
        let mut expressions = expressions.clone();
        expressions.retain(|field, _| used.contains(field));
        let stored = events.list_stored_inputs(used, &expressions);
        let fields = (0..).map(FeatureId).zip(&events.fields);
        Self {
            columns: fields
                .map(|(id, field)| stored.get(&id).map(|_| field.name.clone()))
                .collect(),
            stored,
            program: events.compile(&expressions).expect("the planner has checked them"),
        }
    }

    pub const fn stored_fields(&self) -> &BTreeSet<FeatureId> {
        &self.stored
    }

    /// What a batch must have besides the event time.
    pub fn list_columns(&self) -> impl Iterator<Item = String> {
        self.columns.iter().flatten().map(ToString::to_string)
    }

    /// Passes the values of a batch to `visit`. The erased fields must be blanked already.
    pub fn read<T>(&self, batch: &RecordBatch, visit: impl FnOnce(&FieldValues<'_>) -> T) -> T {
        let open = |name: &Name| ColumnReader::new(&batch[name.as_str()]);
        let stored: Vec<_> = self.columns.iter().map(|name| name.as_ref().map(open)).collect();
        let arena = Arena::default();
        let computed = self.program.as_ref().map_or_default(|program| {
            let times = times(batch, EVENT_TIME).expect("the table of a stream has it");
            let value_of =
                |field: FeatureId, row| stored[usize::from(field.0)].as_ref()?.value(row);
            program.evaluate(batch.num_rows(), |row| times[row], value_of, &arena)
        });
        visit(&FieldValues { stored: &stored, computed })
    }
}

pub(crate) struct FieldValues<'a> {
    stored: &'a [Option<ColumnReader>],
    computed: ComputedFields<'a>,
}

impl<'a> FieldValues<'a> {
    /// A field that is not read is null.
    #[inline]
    pub fn value(&self, field: FeatureId, row: usize) -> Option<&'a [u8]> {
        match &self.stored[usize::from(field.0)] {
            Some(column) => column.value(row),
            None => self.computed.value(field, row),
        }
    }

    /// Returns `false` if one of the fields is null, or if no key can be that long.
    #[inline]
    pub fn fill_key(
        &self,
        key: &mut EntityKey,
        fields: &[(FeatureId, ScalarType)],
        row: usize,
    ) -> bool {
        key.clear();
        fields.iter().all(|(field, ty)| {
            self.value(*field, row).is_some_and(|bytes| key.push_stored(*ty, bytes).is_ok())
        })
    }

    /// All fields of an event, in the order of their ids.
    pub fn list_row(&self, row: usize) -> impl Iterator<Item = Option<&'a [u8]>> {
        (0..).map(FeatureId).take(self.stored.len()).map(move |field| self.value(field, row))
    }
}
