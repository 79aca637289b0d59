//! Prepares the events that followers send to aggregate views, the rows of patches, and the deletions of
//! keys. All adjacent events of a key become one change.

mod injected_bugs;
mod stored_key;

use super::{
    AdmittedRow, CurrentRows, IndexedRowKey, PreparedPart, SERVED, StoredRecord, ValidationContext,
    damaged, encode_row, find_view, new_version, stream, too_large, wrong_kind,
};
use crate::event_stream::{KEY_IS_BLOCKED, KEY_WAS_DELETED};
use aggregate::{Event, EventCounts, Layer, TopicOffset, UpdateContext, add_events, apply_patch};
use datapath::write::writer::{EventOrigin, WriteRow};
use proto::{
    event_stream::CHUNK_EVENTS,
    id::Revision,
    reason::{ErrorReason, RequestError},
    record::{RecordKind, RecordView},
    request::{RowRejection, RowSummary},
    row::{EventWriter, PartialAggregate, Row},
};
use registry::catalog::{AggregateView, CatalogView};
use replication::write::{EntryCapacity, PreparedRow, WriteOrder};
use smallvec::SmallVec;
use std::ops::ControlFlow;
use stored_key::StoredKey;

/// The most events of one key in one entry. The rejections of so many always fit it.
const MAX_EVENTS_PER_KEY: usize = CHUNK_EVENTS;
/// The size of the fields of these events, unless there is only one. The entry has them beside the key's rows.
const MAX_EVENT_BYTES_PER_KEY: usize = 64 << 10;
/// The stored rows of this many keys are read together.
const KEYS_PER_READ: usize = 32;

/// What adjacent events of one key do.
pub(super) struct KeyChange {
    pub row: PreparedRow,
    /// The ids of the events that a stream appends.
    pub ids: Option<PreparedRow>,
    outcome: RowSummary,
}

impl KeyChange {
    pub fn without_records(outcome: RowSummary) -> Self {
        Self {
            row: PreparedRow { records: SmallVec::new(), order: WriteOrder::WriteTime },
            ids: None,
            outcome,
        }
    }
}

/// Adjacent events of one key.
struct KeyEvents<'a> {
    writes: &'a [WriteRow],
    view: &'a CatalogView,
    aggregate: &'a AggregateView,
    writer: EventWriter,
    /// The events that some feature selects.
    selected: Vec<Event<'a>>,
    outcome: RowSummary,
}

/// Adds the events of the next few keys to `prepared`. Breaks if the entry must end.
pub(super) fn prepare_keys(
    rows: &[WriteRow],
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
    prepared: &mut PreparedPart,
    capacity: &mut EntryCapacity,
) -> ControlFlow<()> {
    let mut rest = &rows[prepared.row_count..];
    let row_set = rest[0].row_set;
    if let Some(stream) = context.catalog.view(row_set).filter(|view| view.is_stream()) {
        let rows = take_events_of_key(&mut rest);
        let following = rest.first();
        add_change(
            rows,
            stream::append(rows, following, stream, context, current_rows),
            prepared,
            capacity,
        )?;
        // Any further append must see the stream's new head.
        return ControlFlow::Break(());
    }

    let mut keys = Vec::with_capacity(KEYS_PER_READ.min(rest.len()));
    let mut has_split_key = false;
    while keys.len() < KEYS_PER_READ
        && !has_split_key
        && rest.first().is_some_and(|row| row.row_set == row_set && row.content.is_event())
    {
        let rows = take_events_of_key(&mut rest);
        keys.push((rows, KeyEvents::check(rows, context)));
        has_split_key = rest.first().is_some_and(|next| next.is_event_of_same_key(&rows[0]));
    }

    let needed = keys.iter().filter_map(|(_, events)| events.as_ref().ok()?.stored_rows());
    let mut records = current_rows.read_all(&needed.flatten().collect::<Vec<_>>()).into_iter();
    for (rows, events) in keys {
        let change = events.and_then(|events| {
            if events.selected.is_empty() {
                return Ok(KeyChange::without_records(events.outcome));
            }
            let stored = std::array::from_fn(|_| records.next().expect("both rows were read"));
            change_key(events, stored, context, current_rows)
        });
        add_change(rows, change, prepared, capacity)?;
    }
    // Further events of the last key must be added to the row that this entry writes.
    if has_split_key { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

fn era_of(row: &WriteRow) -> Revision {
    row.content.as_event().map_or_default(|event| event.era)
}

/// Splits off the first events that have the same key and era, as many as one entry can take.
fn take_events_of_key<'a>(rows: &mut &'a [WriteRow]) -> &'a [WriteRow] {
    let mut bytes = rows[0].content.value_bytes();
    let further = rows[1..].iter().take(MAX_EVENTS_PER_KEY - 1).take_while(|row| {
        bytes += row.content.value_bytes();
        row.is_event_of_same_key(&rows[0])
            && era_of(row) == era_of(&rows[0])
            && bytes <= MAX_EVENT_BYTES_PER_KEY
    });
    let last = further.count();
    rows.split_off(..=last).expect("the rows were counted")
}

/// Adds what some events do to the entry. Breaks without adding it if the entry is full.
fn add_change(
    rows: &[WriteRow],
    change: Result<KeyChange, RequestError>,
    prepared: &mut PreparedPart,
    capacity: &mut EntryCapacity,
) -> ControlFlow<()> {
    let mut change = change.unwrap_or_else(|error| reject_all(rows, &error));
    if !reserve(&change, capacity) {
        if prepared.row_count > 0 {
            return ControlFlow::Break(());
        }
        change = reject_all(rows, &too_large(&change.row));
        reserve(&change, capacity);
    }
    prepared.row_count += rows.len();
    prepared.outcome.add(change.outcome);
    let rows = [change.row].into_iter().chain(change.ids);
    prepared.rows.extend(rows.filter(|row| !row.records.is_empty()));
    ControlFlow::Continue(())
}

/// Reserves the space for all of a change, or nothing.
fn reserve(change: &KeyChange, capacity: &mut EntryCapacity) -> bool {
    let mut rest = *capacity;
    let fits = rest.reserve_row(&change.row)
        && change.ids.iter().all(|ids| rest.reserve_row(ids))
        && change.outcome.rejected.iter().all(|rejection| rest.reserve_rejection(rejection));
    if fits {
        *capacity = rest;
    }
    fits
}

pub(super) fn reject(row: &WriteRow, error: RequestError) -> RowRejection {
    RowRejection { write: row.write, row: row.row, error }
}

fn reject_all(rows: &[WriteRow], error: &RequestError) -> KeyChange {
    let rejected = rows.iter().map(|row| reject(row, error.clone())).collect();
    KeyChange::without_records(RowSummary { rejected, ..RowSummary::default() })
}

impl<'a> KeyEvents<'a> {
    fn check(rows: &'a [WriteRow], context: &ValidationContext<'a>) -> Result<Self, RequestError> {
        let view = find_view(rows[0].row_set, context.catalog)?;
        let aggregate =
            view.as_aggregate().ok_or_else(|| wrong_kind(view, "rows, and no events"))?;
        let Some(EventOrigin::Topic { topic, .. }) = context.event_origin() else {
            return Err(wrong_kind(view, "events only from its stream"));
        };
        let events = rows.iter().filter_map(|row| select_event(row, aggregate, context));
        let outcome = RowSummary { accepted: rows.len() as u32, ..RowSummary::default() };
        let writer = topic.writer;
        Ok(Self { writes: rows, view, aggregate, writer, selected: events.collect(), outcome })
    }

    /// The key's base and overlay, unless there is nothing to add to them.
    fn stored_rows(&self) -> Option<[IndexedRowKey<'a>; 2]> {
        let row_sets = [self.view.row_set, self.aggregate.stored.overlay];
        (!self.selected.is_empty())
            .then(|| row_sets.map(|row_set| IndexedRowKey::in_row_set(&self.writes[0], row_set)))
    }
}

fn change_key(
    events: KeyEvents<'_>,
    records: [StoredRecord; 2],
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<KeyChange, RequestError> {
    let KeyEvents { writes, view, aggregate, writer, selected: mut events, outcome } = events;
    let first = &writes[0];
    let mut change = KeyChange::without_records(outcome);
    let Some(key) = StoredKey::decode(first, view, aggregate, records, context, current_rows)?
    else {
        // This tells the follower which events to report to their writers as erased.
        return Ok(reject_all(writes, &RequestError::new(KEY_IS_BLOCKED, "the key is erased")));
    };
    let selected = events.len();
    events.retain(|event| Some(event.existed_since()) > key.erased_through);
    let erased = (selected - events.len()) as u32;
    let update_context =
        UpdateContext { era: era_of(first), ..key.update_context(writer, context) };
    let update = injected_bugs::add_events(&events, key.rows(), &update_context, context)
        .unwrap_or_else(|| add_events(&events, key.rows(), &update_context))
        .map_err(damaged)?;
    if let Some((layer, sent)) = update.change {
        change.row = key.encode_change(layer, &sent)?;
    }
    let EventCounts { repeated, deleted, expired } = update.skipped;
    change.outcome.superseded = repeated + deleted + erased;
    change.outcome.expired = expired;
    if deleted + erased > 0 {
        name_deleted_events(writes, deleted + erased + expired, view, context, &mut change.outcome);
    }
    Ok(change)
}

/// Tells the follower which events a deletion hides, so that their writers get
/// them reported as superseded. The key has skipped its oldest `skipped_count` events.
fn name_deleted_events(
    rows: &[WriteRow],
    skipped_count: u32,
    view: &CatalogView,
    context: &ValidationContext<'_>,
    outcome: &mut RowSummary,
) {
    let Some(aggregate) = view.as_aggregate() else { return };
    let writer = context.event_origin().map(EventOrigin::writer);
    if !context.catalog.takes_deletions(view)
        || writer != Some(EventWriter::Region(context.region))
        || context.catalog.registry().current_generation(view.definition.id) != view.row_set
    {
        return;
    }
    let existed_since =
        |row: &WriteRow| Some(select_event(row, aggregate, context)?.existed_since());
    let mut hidden: Vec<_> = rows.iter().filter(|row| existed_since(row).is_some()).collect();
    hidden.sort_by_cached_key(|row| existed_since(row));
    hidden.truncate(skipped_count as usize);
    // The stream has already reported the expired events.
    let expired_before = aggregate.expired_before(context.min_write_time.event_time());
    hidden.retain(|row| row.event_time >= Some(expired_before));
    let error = RequestError::new(KEY_WAS_DELETED, "the key was deleted");
    outcome.accepted -= hidden.len() as u32;
    outcome.superseded = outcome.superseded.saturating_sub(hidden.len() as u32);
    outcome.rejected.extend(hidden.into_iter().map(|row| reject(row, error.clone())));
}

/// Returns the event of a row if some feature selects it. The stream has already checked the event.
fn select_event<'a>(
    row: &'a WriteRow,
    aggregate: &AggregateView,
    context: &ValidationContext<'_>,
) -> Option<Event<'a>> {
    let written = row.content.as_event()?;
    let origin = context.event_origin().zip(written.offset);
    let offset = origin.map(|(origin, place)| TopicOffset {
        topic: origin.sequence_id(),
        partition: place.partition,
        offset: place.offset,
    });
    let schema = &aggregate.stored.schema;
    let time = row.event_time?;
    let has_ids = || aggregate.feed.as_ref().is_some_and(|feed| feed.stream.event_ids().is_some());
    let mut event = Event::from_stream(schema, time, &written.fields, offset)
        .accepted_at(written.accepted_at.unwrap_or(time));
    if origin.is_some_and(|(origin, place)| place.is_retraction(origin.writer())) && has_ids() {
        event = event.retracted();
    }
    event.is_selected(schema).then_some(event)
}

/// Returns what a patch has computed, if the record comes from one.
pub(super) fn find_patch(
    record: &[u8],
    context: &ValidationContext<'_>,
) -> Result<Option<PartialAggregate>, RequestError> {
    // The rows of a backup can have such totals too, and are stored as they are.
    if context.events.is_none() {
        return Ok(None);
    }
    let record = RecordView::parse(record).map_err(damaged)?;
    let partials = record.partials().map_err(damaged)?;
    let patch =
        partials.into_iter().find(|partial| matches!(partial.writer, EventWriter::Patch(_)));
    Ok(patch.map(|PartialAggregate { writer, version, deleted_through, bytes }| PartialAggregate {
        writer,
        version,
        deleted_through,
        bytes: bytes.to_vec().into(),
    }))
}

pub(super) fn admit_patch(
    row: &WriteRow,
    patch: &PartialAggregate,
    view: &CatalogView,
    aggregate: &AggregateView,
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<AdmittedRow, RequestError> {
    let records = [view.row_set, aggregate.stored.overlay].map(|row_set| {
        Ok(current_rows.read(IndexedRowKey::in_row_set(row, row_set))?.map(Into::into))
    });
    let mut prepared = PreparedRow { records: SmallVec::new(), order: WriteOrder::WriteTime };
    if let Some(key) = StoredKey::decode(row, view, aggregate, records, context, current_rows)?
        && let update_context = key.update_context(patch.writer, context)
        && let Some(sent) = apply_patch(patch, key.rows(), &update_context).map_err(damaged)?
    {
        prepared = key.encode_change(Layer::Base, &sent)?;
    }
    Ok(AdmittedRow { row: prepared, effect: SERVED, max_write_time: None })
}

/// Deletes both rows of a key. Every deletion is an erasure, because no event can be taken out
/// of a total, not even one from the near future.
pub(super) fn admit_deletion(
    row: &WriteRow,
    view: &CatalogView,
    aggregate: &AggregateView,
    context: &ValidationContext<'_>,
) -> Result<AdmittedRow, RequestError> {
    if row.event_time.is_some() {
        let message = format!(
            "view {} can only delete all events of a key; leave out the event time",
            view.definition.label()
        );
        return Err(RequestError::for_field(ErrorReason::InvalidRequest, "event_time", message));
    }
    let order = WriteOrder::AfterWriteTime(context.catalog.deletion_lead());
    let deletion = Row::deleted(new_version(row, order, context));
    let records =
        [view, find_view(aggregate.stored.overlay, context.catalog)?].into_iter().map(|view| {
            encode_row(&deletion, RecordKind::Tombstone, row.key.as_bytes(), view.newest_schema())
        });
    let mut row = PreparedRow { records: records.collect::<Result<_, _>>()?, order };
    row.records[0].flag_as_erasure();
    Ok(AdmittedRow { row, effect: SERVED, max_write_time: None })
}
