//! Prepares the events that followers send to aggregate views, and the deletions of keys. All adjacent
//! events of a key become one change.

mod injected_bugs;

use super::{
    AdmittedRow, CurrentRows, IndexedRowKey, PreparedPart, SERVED, StoredRecord, ValidationContext,
    damaged, decode_stored_row, encode_row, find_view, new_version, stream, too_large,
    without_erased, wrong_kind,
};
use crate::event_stream::{KEY_IS_BLOCKED, KEY_WAS_DELETED};
use aggregate::{
    Event, EventCounts, KeyRows, Layer, TopicOffset, UpdateContext, add_events,
    limits::SMALL_PARTIAL_BYTES,
};
use datapath::write::writer::{EventOrigin, WriteRow};
use proto::{
    erasure::Erasure,
    event_stream::CHUNK_EVENTS,
    merge::merge,
    reason::{ErrorReason, RequestError},
    record::RecordKind,
    request::{RowRejection, RowSummary},
    row::{EventWriter, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::catalog::{AggregateView, CatalogView};
use replication::write::{EntryCapacity, PreparedRow, WriteOrder};
use smallvec::SmallVec;
use std::ops::ControlFlow;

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
    [base, overlay]: [StoredRecord; 2],
    context: &ValidationContext<'_>,
    current_rows: &impl CurrentRows,
) -> Result<KeyChange, RequestError> {
    let KeyEvents { writes, view, aggregate, writer, selected: mut events, outcome } = events;
    let first = &writes[0];
    let mut change = KeyChange::without_records(outcome);
    let overlay_view = find_view(aggregate.stored.overlay, context.catalog)?;
    let erasure = context.find_erasure(view, first.key.as_bytes(), current_rows)?;
    if erasure.is_some_and(Erasure::blocks_writes) {
        // This tells the follower which events to report to their writers as erased.
        return Ok(reject_all(writes, &RequestError::new(KEY_IS_BLOCKED, "the key is erased")));
    }
    let decode = |record: StoredRecord, view: &CatalogView| {
        let Some(bytes) = record? else { return Ok(Row::default()) };
        let row = decode_stored_row(&bytes, view)?;
        let row = row.and_then(|row| without_erased(row, erasure, view.newest_schema()));
        Ok::<_, RequestError>(row.unwrap_or_default())
    };
    let base = decode(base, view)?;
    let overlay = decode(overlay, overlay_view)?;
    let erased_through = erasure.map(|erasure| erasure.through);
    let selected = events.len();
    events.retain(|event| Some(event.existed_since()) > erased_through);
    let erased = (selected - events.len()) as u32;
    let update_context = UpdateContext {
        schema: &aggregate.stored.schema,
        writer,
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
        erasure.filter(|erasure| !erasure.is_inherited() || base.is_empty()).map(|erasure| {
            let deletion = CellVersion { event_time: erasure.through, ..update_context.version };
            Row { deletion: base.deletion.max(Some(deletion)), ..base.clone() }
        });
    let rows = KeyRows { base: erased_base.as_ref().unwrap_or(&base), overlay: &overlay };
    // A deletion is dated ahead, and would hide totals with an earlier version.
    if let Some(deletion) = rows.base.deletion.max(overlay.deletion) {
        change.row.order =
            WriteOrder::WriteTimeFrom(Erasure::dated(deletion.event_time).next_date());
    }
    let update = injected_bugs::add_events(&events, rows, &update_context, context)
        .unwrap_or_else(|| add_events(&events, rows, &update_context))
        .map_err(damaged)?;
    let records = &mut change.row.records;
    if let Some((layer, sent)) = update.change {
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
