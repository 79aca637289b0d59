//! An event whose fields were checked.

use crate::{
    filter::EventFilter,
    function::Operand,
    limits::{LIST_STRING_BYTES, PARTITIONS},
    list::List,
    number::{is_float, to_float, to_ordered},
    schema::AggregateSchema,
};
use proto::{
    cell_list::CellList,
    id::{FeatureId, SourcePartition},
    time::EventTime,
    types::ScalarType,
};
use smallvec::{SmallVec, smallvec};

/// The place of an event in a Kafka topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicOffset {
    /// A hash of the topic's id. A topic that is created again has another one, and other offsets.
    pub topic: u32,
    pub partition: SourcePartition,
    pub offset: u64,
}

impl TopicOffset {
    /// What the first one of a sequence is encoded as a difference from.
    pub(crate) const FIRST: Self = Self { topic: 0, partition: SourcePartition(0), offset: 0 };
}

/// An event that fits its view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event<'a> {
    pub(crate) time: EventTime,
    pub(crate) offset: Option<TopicOffset>,
    /// The stored bytes of each field; `None` if it is null or missing.
    pub(crate) fields: SmallVec<[Option<&'a [u8]>; 6]>,
}

/// Why an event does not fit its view. The text follows the name of [the field](Self::field).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    #[error("does not have the type that the view defines; refresh the definitions")]
    WrongType(FeatureId),
    #[error("is NaN or infinite, which would spoil the whole window; send null instead")]
    NotFinite(FeatureId),
    #[error("has more than the {LIST_STRING_BYTES} bytes that a list keeps; send a shorter id")]
    TooLong(FeatureId),
    #[error("an aggregate view reads topics with at most {PARTITIONS} partitions")]
    TooManyPartitions,
}

impl EventError {
    /// The field at fault.
    pub const fn field(self) -> Option<FeatureId> {
        match self {
            Self::WrongType(field) | Self::NotFinite(field) | Self::TooLong(field) => Some(field),
            Self::TooManyPartitions => None,
        }
    }
}

impl<'a> Event<'a> {
    /// Checks an event for a view without a stream. The ids of its cells are the indexes of the
    /// schema's fields. An event with an offset counts once, however often it is added.
    pub fn new(
        schema: &AggregateSchema,
        time: EventTime,
        cells: &'a CellList,
        offset: Option<TopicOffset>,
    ) -> Result<Self, EventError> {
        if offset.is_some_and(|offset| offset.partition.0 as usize >= PARTITIONS) {
            return Err(EventError::TooManyPartitions);
        }
        let mut fields = smallvec![None; schema.fields.len()];
        for (field, value) in cells.iter().filter_map(|(field, value)| Some((field, value?))) {
            let ty = schema.fields.get(usize::from(field.0));
            if ty.is_none_or(|ty| ty.width().is_some_and(|width| width != value.len())) {
                return Err(EventError::WrongType(field));
            }
            fields[usize::from(field.0)] = Some(value);
        }
        let mut event = Self { time, offset, fields };
        for (field, ty) in (0..).map(FeatureId).zip(&schema.fields) {
            event.check_value(schema, field, *ty)?;
        }
        Ok(event)
    }

    /// Refuses a value that would harm a feature, but only if some feature reads it from this event.
    fn check_value(
        &mut self,
        schema: &AggregateSchema,
        field: FeatureId,
        ty: ScalarType,
    ) -> Result<(), EventError> {
        let Some(value) = self.field(field) else {
            return Ok(());
        };
        let mut lists = schema.lists.iter().filter(|list| self.is_read_by_list(list, field));
        if value.len() > LIST_STRING_BYTES && lists.any(|list| !list.kind.is_sketch()) {
            return Err(EventError::TooLong(field));
        }
        if is_float(ty) && !to_float(ty, to_ordered(ty, value)).is_finite() {
            if self.is_read_by_total(schema, field) || lists.next().is_some() {
                return Err(EventError::NotFinite(field));
            }
            // A feature that is added later will read this field from the history.
            self.fields[usize::from(field.0)] = None;
        }
        Ok(())
    }

    fn is_read_by_total(&self, schema: &AggregateSchema, field: FeatureId) -> bool {
        let mut totals = schema.totals.iter();
        totals.any(|total| total.operand == Operand::Field(field) && self.matches(&total.filter))
    }

    fn is_read_by_list(&self, list: &List, field: FeatureId) -> bool {
        list.columns.iter().any(|(operand, _)| *operand == Operand::Field(field))
            && list.selects(self)
    }

    /// An event that an earlier version of the view has added, with the stored bytes of each field.
    pub fn archived(time: EventTime, fields: impl IntoIterator<Item = Option<&'a [u8]>>) -> Self {
        Self { time, offset: None, fields: fields.into_iter().collect() }
    }

    /// An event that its stream has accepted, and that no view may refuse. Fields that are newer than
    /// the schema are left out, because no feature of the schema reads them.
    pub fn from_stream(
        schema: &AggregateSchema,
        time: EventTime,
        cells: &'a CellList,
        offset: Option<TopicOffset>,
    ) -> Self {
        let mut fields: SmallVec<_> = smallvec![None; schema.fields.len()];
        for (field, value) in cells.iter() {
            if let Some(slot) = fields.get_mut(usize::from(field.0)) {
                *slot = value;
            }
        }
        Self { time, offset, fields }
    }

    /// Keeps only the first `count` fields, in order to archive the event in an older layout.
    pub fn truncate_fields(&mut self, count: usize) {
        self.fields.truncate(count);
    }

    pub const fn time(&self) -> EventTime {
        self.time
    }

    pub const fn offset(&self) -> Option<TopicOffset> {
        self.offset
    }

    /// The stored bytes of each field; `None` if it is null or missing.
    pub fn fields(&self) -> &[Option<&'a [u8]>] {
        &self.fields
    }

    /// Whether the `where` of any feature selects it.
    pub fn is_selected(&self, schema: &AggregateSchema) -> bool {
        schema.filters().any(|filter| self.matches(filter))
    }

    /// Whether any feature takes a value from it.
    pub fn is_counted(&self, schema: &AggregateSchema) -> bool {
        let mut totals = schema.totals.iter();
        let mut lists = schema.lists.iter();
        totals.any(|total| self.has_value(total.operand) && self.matches(&total.filter))
            || lists.any(|list| list.selects(self) && list.find_long_text(self).is_none())
    }

    /// A field whose text is so long that a list leaves the event out.
    pub fn find_long_text(&self, schema: &AggregateSchema) -> Option<FeatureId> {
        schema.lists.iter().find_map(|list| list.find_long_text(self))
    }

    pub(crate) fn field(&self, field: FeatureId) -> Option<&'a [u8]> {
        self.fields[usize::from(field.0)]
    }

    /// A value of fixed width, as an [ordered](to_ordered) integer.
    pub(crate) fn number(&self, operand: Operand, ty: ScalarType) -> Option<i64> {
        match operand {
            Operand::EventTime => Some(self.time.micros().cast_signed()),
            Operand::Field(field) => self.field(field).map(|bytes| to_ordered(ty, bytes)),
        }
    }

    pub(crate) fn has_value(&self, operand: Operand) -> bool {
        match operand {
            Operand::EventTime => true,
            Operand::Field(field) => self.field(field).is_some(),
        }
    }

    pub(crate) fn matches(&self, filter: &EventFilter) -> bool {
        filter.iter().all(|(field, condition)| condition.accepts(self.field(*field)))
    }
}
