//! An event whose fields were checked.

use crate::{
    filter::EventFilter, function::Operand, limits::PARTITIONS, number::to_ordered,
    schema::AggregateSchema,
};
use proto::{
    cell_list::CellList,
    id::{FeatureId, SourcePartition},
    time::EventTime,
    types::ScalarType,
};
use smallvec::SmallVec;
use std::iter::repeat_n;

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
    /// See [`Self::existed_since`].
    existed_since: EventTime,
    pub(crate) offset: Option<TopicOffset>,
    /// See [`Self::retracted`].
    pub(crate) is_retraction: bool,
    /// The stored bytes of each field; `None` if it is null or missing.
    pub(crate) fields: SmallVec<Option<&'a [u8]>, 6>,
}

/// Why an event does not fit its view. The text follows the name of [the field](Self::field).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    #[error("does not have the type that the view defines; refresh the definitions")]
    WrongType(FeatureId),
    #[error("is NaN or infinite, which would spoil the whole window; send null instead")]
    NotFinite(FeatureId),
    #[error("an aggregate view reads topics with at most {PARTITIONS} partitions")]
    TooManyPartitions,
}

impl EventError {
    /// The field at fault.
    pub const fn field(self) -> Option<FeatureId> {
        match self {
            Self::WrongType(field) | Self::NotFinite(field) => Some(field),
            Self::TooManyPartitions => None,
        }
    }
}

impl<'a> Event<'a> {
    /// An event from the history, with the stored bytes of each field.
    #[inline]
    pub fn archived(time: EventTime, fields: impl IntoIterator<Item = Option<&'a [u8]>>) -> Self {
        let fields = fields.into_iter().collect();
        Self { time, existed_since: time, offset: None, is_retraction: false, fields }
    }

    /// An event that its stream has accepted, and that no view may refuse. Fields that are newer than
    /// the schema are left out, because no feature of the schema reads them. An event with an offset
    /// counts once, however often it is added.
    pub fn from_stream(
        schema: &AggregateSchema,
        time: EventTime,
        cells: &'a CellList,
        offset: Option<TopicOffset>,
    ) -> Self {
        let mut fields: SmallVec<_, _> = repeat_n(None, schema.fields.len()).collect();
        for (field, value) in cells.iter() {
            if let Some(slot) = fields.get_mut(usize::from(field.0)) {
                *slot = value;
            }
        }
        Self { time, existed_since: time, offset, is_retraction: false, fields }
    }

    /// Adds the time at which the stream accepted the event, which may precede its event time.
    #[must_use]
    pub fn accepted_at(self, time: EventTime) -> Self {
        Self { existed_since: self.time.min(time), ..self }
    }

    /// Takes back an event that the same writer has added, because another writer has a copy of it.
    /// What has no [inverse](AggregateSchema::has_inverse) keeps the event, so the result is exact
    /// only if the two copies are equal.
    #[must_use]
    pub fn retracted(self) -> Self {
        Self { is_retraction: true, ..self }
    }

    /// The time by which a deletion judges the event: the earlier of its event time and its acceptance.
    pub const fn existed_since(&self) -> EventTime {
        self.existed_since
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

    /// Like [`Self::find_long_text`], for one feature.
    pub fn find_long_text_of(
        &self,
        schema: &AggregateSchema,
        feature: FeatureId,
    ) -> Option<FeatureId> {
        schema.list_of(feature)?.find_long_text(self)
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

    /// Whether it passes a `where`.
    #[inline]
    pub fn matches(&self, filter: &EventFilter) -> bool {
        filter.iter().all(|(field, condition)| condition.accepts(self.field(*field)))
    }
}
