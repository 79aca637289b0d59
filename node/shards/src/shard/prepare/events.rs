//! Prepares the events and deletions of aggregate views. All adjacent events of a key become one change.

mod injected_bugs;

use super::{
    AdmittedRow, CurrentRows, IndexedRowKey, KnownRowState, PreparedPart, SERVED, StoredRecord,
    ValidationContext, damaged, decode_stored_row, encode_row, find_view, new_version, stream,
    too_large, without_erased, wrong_kind,
};
use crate::event_stream::KEY_WAS_DELETED;
use aggregate::{
    Event, EventCounts, KeyRows, Layer, TopicOffset, UpdateContext, add_events, encode_events,
    limits::SMALL_PARTIAL_BYTES,
};
use datapath::write::{
    event_time_limits::check_event_time,
    writer::{EventOrigin, WriteRow},
};
use proto::{
    injected_bug::InjectedBug,
    merge::merge,
    reason::{ErrorReason, RequestError},
    record::{RecordKind, RecordView},
    request::{RowRejection, RowSummary},
    row::{EventWriter, PartialAggregate, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::catalog::{AggregateView, CatalogView};
use replication::write::{EntryCapacity, PreparedRow, WriteOrder};
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// The most events of one key in one entry. The rejections of so many always fit it.
const MAX_EVENTS_PER_KEY: usize = 1_024;
/// The size of the fields of these events, unless there is only one. The entry has them beside the key's rows.
const MAX_EVENT_BYTES_PER_KEY: usize = 64 << 10;
/// The stored rows of this many keys are read together.
const KEYS_PER_READ: usize = 32;

/// What adjacent events of one key do.
pub(super) struct KeyChange {
    pub row: PreparedRow,
    outcome: RowSummary,
}

impl KeyChange {
    pub fn without_records(outcome: RowSummary) -> Self {
        Self {
            row: PreparedRow { records: SmallVec::new(), order: WriteOrder::WriteTime },
            outcome,
        }
    }
}

/// Adjacent events of one key, after their fields were checked.
struct KeyEvents<'a> {
    writes: &'a [WriteRow],
    view: &'a CatalogView,
    aggregate: &'a AggregateView,
    /// The valid events that some feature selects.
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
        add_change(rows, stream::append(rows, stream, context, current_rows), prepared, capacity)?;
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

/// Splits off the first events that have the same key, as many as one entry can take.
fn take_events_of_key<'a>(rows: &mut &'a [WriteRow]) -> &'a [WriteRow] {
    let mut bytes = rows[0].content.value_bytes();
    let further = rows[1..].iter().take(MAX_EVENTS_PER_KEY - 1).take_while(|row| {
        bytes += row.content.value_bytes();
        row.is_event_of_same_key(&rows[0]) && bytes <= MAX_EVENT_BYTES_PER_KEY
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
    if !change.row.records.is_empty() {
        prepared.rows.push(change.row);
    }
    ControlFlow::Continue(())
}

/// Reserves the space for all of a change, or nothing.
fn reserve(change: &KeyChange, capacity: &mut EntryCapacity) -> bool {
    let mut rest = *capacity;
    let fits = rest.reserve_row(&change.row)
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
        if context.events.is_none() && !context.injected_bug.has(InjectedBug::ImportBeforeClose) {
            check_not_closed(view, aggregate)?;
        }
        let mut selected = Vec::with_capacity(rows.len());
        let mut outcome = RowSummary::default();
        for row in rows {
            match check_event(row, view, aggregate, context) {
                Ok(event) if event.is_selected(&aggregate.stored.schema) => selected.push(event),
                Ok(_) => {}
                Err(error) => outcome.rejected.push(reject(row, error)),
            }
        }
        outcome.accepted = (rows.len() - outcome.rejected.len()) as u32;
        Ok(Self { writes: rows, view, aggregate, selected, outcome })
    }

    /// The key's base and overlay, unless there is nothing to add to them.
    fn stored_rows(&self) -> Option<[IndexedRowKey<'a>; 2]> {
        let row_sets = [self.view.row_set, self.aggregate.stored.overlay];
        (!self.selected.is_empty())
            .then(|| row_sets.map(|row_set| IndexedRowKey::in_row_set(&self.writes[0], row_set)))
    }
}

/// Rejects direct events once a converted view's old table is complete. The rejection is committed
/// to the log, so it proves that no earlier attempt has written the events, even to another primary.
fn check_not_closed(view: &CatalogView, aggregate: &AggregateView) -> Result<(), RequestError> {
    let conversion = aggregate.definition.conversion.as_ref();
    if conversion.is_none_or(|conversion| conversion.closed_at_millis.is_none()) {
        return Ok(());
    }
    let message = format!(
        "the request id is older than the upgrade of view {}; send the rejected events with a \
         new id, and check the writer's clock",
        view.definition.label()
    );
    Err(RequestError::for_field(ErrorReason::RequestIdExpired, "request_id", message))
}

/// Whether a stream has accepted the events, and has therefore checked and archived them.
fn is_from_follower(aggregate: &AggregateView, context: &ValidationContext<'_>) -> bool {
    aggregate.feed.is_some() && matches!(context.event_origin(), Some(EventOrigin::Topic { .. }))
}

fn change_key(
    events: KeyEvents<'_>,
    [base, overlay]: [StoredRecord; 2],
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<KeyChange, RequestError> {
    let KeyEvents { writes, view, aggregate, selected: mut events, outcome } = events;
    let first = &writes[0];
    let mut change = KeyChange::without_records(outcome);
    let overlay_view = find_view(aggregate.stored.overlay, context.catalog)?;
    let erasure = context.find_erasure(view, first.key.as_bytes(), current_rows)?;
    let decode = |record: StoredRecord, view: &CatalogView| {
        let Some(bytes) = record? else { return Ok(Row::default()) };
        let row = decode_stored_row(&bytes, view)?;
        let row = row.and_then(|row| without_erased(row, erasure, view.newest_schema()));
        Ok::<_, RequestError>(row.unwrap_or_default())
    };
    let mut base = decode(base, view)?;
    let overlay = decode(overlay, overlay_view)?;
    let erased_through = erasure.map(|erasure| erasure.through);
    let earlier_deletion = find_earlier_deletion(first, aggregate, context, current_rows)?
        .filter(|deletion| Some(deletion.event_time) > erased_through);
    let hidden_through = earlier_deletion.map(|deletion| deletion.event_time).or(erased_through);
    let selected = events.len();
    events.retain(|event| Some(event.time()) > hidden_through);
    let erased = (selected - events.len()) as u32;
    // What this version has counted already was not deleted, and a tombstone would hide it.
    let inherited = earlier_deletion.filter(|_| base.is_empty());
    base.deletion = base.deletion.max(inherited);
    let update_context = UpdateContext {
        schema: &aggregate.stored.schema,
        writer: context
            .event_origin()
            .map_or(EventWriter::Region(context.region), EventOrigin::writer),
        version: new_version(first, WriteOrder::WriteTime, context),
        // The write time is no earlier than this, even if the clock of an earlier primary was ahead.
        now: context.min_write_time.event_time().minus(context.catalog.max_offset()),
        // Only the old layout has deletions to forget. Other windows may reach below the watermark.
        expiry_watermark: match &aggregate.feed {
            Some(feed) if !feed.build.has_old_layout => EventTime::default(),
            Some(_) | None => view.expiry_watermark,
        },
        small_partial_bytes: SMALL_PARTIAL_BYTES,
    };
    // New totals must record that they began after the erasure, as they would after a tombstone.
    let erased_base =
        erasure.filter(|erasure| !erasure.is_inherited || base.is_empty()).map(|erasure| {
            let deletion = CellVersion { event_time: erasure.through, ..update_context.version };
            Row { deletion: base.deletion.max(Some(deletion)), ..base.clone() }
        });
    let rows = KeyRows { base: erased_base.as_ref().unwrap_or(&base), overlay: &overlay };
    let update = injected_bugs::add_events(&events, rows, &update_context, context)
        .unwrap_or_else(|| add_events(&events, rows, &update_context))
        .map_err(damaged)?;
    let records = &mut change.row.records;
    // The earlier version may be gone when these events are read again.
    let inherited = inherited.filter(|deletion| deletion.event_time >= view.expiry_watermark);
    if let Some((layer, mut sent)) = update.change {
        sent.deletion = inherited;
        if view.history().is_some() && !is_from_follower(aggregate, context) {
            let bytes = encode_for_old_table(events, &update.added, aggregate).into();
            let added = Row::from_partial(PartialAggregate { bytes, ..sent.partials()[0] });
            records.push(encode_row(
                &added,
                RecordKind::Events,
                first.key.as_bytes(),
                view.newest_schema(),
            )?);
        }
        let (schema, current) = match layer {
            Layer::Base => (view.newest_schema(), base),
            Layer::Overlay => (overlay_view.newest_schema(), overlay),
        };
        let to_record = |row: &Row, kind| encode_row(row, kind, first.key.as_bytes(), schema);
        let merged = merge(current, sent.clone(), schema);
        if merged == sent {
            records.push(to_record(&sent, RecordKind::ImageAndDelta)?);
        } else {
            records.extend([
                to_record(&sent, RecordKind::Delta)?,
                to_record(&merged, RecordKind::Image)?,
            ]);
        }
    } else if let Some(deletion) = inherited {
        let tombstone = Row::deleted(deletion);
        let key = first.key.as_bytes();
        records.push(encode_row(&tombstone, RecordKind::Tombstone, key, view.newest_schema())?);
    }
    let EventCounts { repeated, deleted, expired } = update.skipped;
    change.outcome.superseded = repeated + deleted + erased;
    change.outcome.expired = expired;
    if deleted + erased > 0 {
        name_deleted_events(writes, deleted + erased + expired, view, context, &mut change.outcome);
    }
    Ok(change)
}

/// Encodes the added events without the fields that the view has got with its private stream.
fn encode_for_old_table(
    mut events: Vec<Event<'_>>,
    added: &[usize],
    aggregate: &AggregateView,
) -> Vec<u8> {
    let stream = aggregate.feed.as_ref().and_then(|feed| feed.stream.stream.as_ref());
    if let Some(inherited) = stream.and_then(|stream| stream.inherited.as_ref()) {
        for event in &mut events {
            event.truncate_fields(inherited.field_count);
        }
    }
    encode_events(added.iter().map(|index| &events[*index]))
}

/// Tells the follower of a private stream which events a deletion hides, so that their writers get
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
    if view.definition.private_stream_id().is_none()
        || writer != Some(EventWriter::Region(context.region))
        || context.catalog.registry().current_generation(view.definition.id) != view.row_set
    {
        return;
    }
    let is_selected = |row: &&WriteRow| {
        check_event(row, view, aggregate, context)
            .is_ok_and(|event| event.is_selected(&aggregate.stored.schema))
    };
    let mut hidden: Vec<_> = rows.iter().filter(is_selected).collect();
    hidden.sort_by_key(|row| row.event_time);
    hidden.truncate(skipped_count as usize);
    // The stream has already reported the expired events.
    let expired_before = aggregate.expired_before(context.min_write_time.event_time());
    hidden.retain(|row| row.event_time >= Some(expired_before));
    let error = RequestError::new(KEY_WAS_DELETED, "the key was deleted");
    outcome.accepted -= hidden.len() as u32;
    outcome.superseded = outcome.superseded.saturating_sub(hidden.len() as u32);
    outcome.rejected.extend(hidden.into_iter().map(|row| reject(row, error.clone())));
}

/// A new version of a view reads the same topics and files, which may still have the events of a deleted key.
fn find_earlier_deletion(
    row: &WriteRow,
    aggregate: &AggregateView,
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<Option<CellVersion>, RequestError> {
    let mut earlier =
        aggregate.earlier_versions.iter().filter_map(|id| context.catalog.current_view(*id));
    earlier.try_fold(None, |latest, earlier| {
        let key = IndexedRowKey::in_row_set(row, earlier.row_set);
        if !matches!(current_rows.known_state(key), KnownRowState::Other) {
            return Ok(latest);
        }
        let Some(bytes) = current_rows.read(key)? else {
            return Ok(latest);
        };
        let record = RecordView::parse(&bytes).map_err(damaged)?;
        let hides_events = earlier.as_aggregate().is_some()
            || context.catalog.unlisted_erasure(earlier, &record).is_some();
        Ok(latest.max(record.deletion().filter(|_| hides_events)))
    })
}

pub(super) fn check_time(
    row: &WriteRow,
    view: &CatalogView,
    context: &ValidationContext<'_>,
) -> Result<EventTime, RequestError> {
    let time = row.event_time.ok_or_else(|| {
        let message = "an event needs an event_time, which decides the windows that it counts in";
        RequestError::for_field(ErrorReason::InvalidRequest, "event_time", message)
    })?;
    check_event_time(time, view, context.catalog, context.min_write_time)?;
    Ok(time)
}

fn check_event<'a>(
    row: &'a WriteRow,
    view: &CatalogView,
    aggregate: &AggregateView,
    context: &ValidationContext<'_>,
) -> Result<Event<'a>, RequestError> {
    let event = row.content.as_event().expect("only events are prepared key by key");
    let offset = context.event_origin().zip(event.offset).map(|(origin, place)| TopicOffset {
        topic: origin.sequence_id(),
        partition: place.partition,
        offset: place.offset,
    });
    if is_from_follower(aggregate, context)
        && let Some(time) = row.event_time
    {
        return Ok(Event::from_stream(&aggregate.stored.schema, time, &event.fields, offset));
    }
    let time = check_time(row, view, context)?;
    let is_load = matches!(context.event_origin(), Some(EventOrigin::Load { .. }));
    let since = aggregate.definition.events.since;
    if is_load != since.is_some_and(|since| time < since.event_time()) {
        let message = if is_load {
            "the event is not older than the view's events.since, so it is counted when it \
             arrives from a source or a write; the backfill does not need it, so keep the files \
             as they are"
        } else {
            "the event is older than the view's events.since; add it to the backfill of `atoll load`"
        };
        return Err(RequestError::for_field(ErrorReason::InvalidRequest, "event_time", message));
    }
    Event::new(&aggregate.stored.schema, time, &event.fields, offset)
        .map_err(|error| view.definition.describe_event_error(error))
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
    let order = WriteOrder::AfterWriteTime(context.catalog.erasure_lead());
    let deletion = Row::deleted(new_version(row, order, context));
    let records =
        [view, find_view(aggregate.stored.overlay, context.catalog)?].into_iter().map(|view| {
            encode_row(&deletion, RecordKind::Tombstone, row.key.as_bytes(), view.newest_schema())
        });
    let mut row = PreparedRow { records: records.collect::<Result<_, _>>()?, order };
    row.records[0].flag_as_erasure();
    Ok(AdmittedRow { row, effect: SERVED, max_write_time: None })
}
