//! Adds events to a key, at the primary of its shard.
//!
//! Each update writes one row: the overlay, or a new base that contains the overlay. An overlay names
//! its base, and counts only beside that one. So the two rows never need to change together.
//!
//! Storing differences inside the store would save disk writes, but no traffic to other replicas. A
//! row for each writer would save nothing for keys with one writer, such as users.

use crate::{
    event::{Event, TopicOffset},
    limits::CLOCK_MARGIN,
    list::List,
    offsets::{Offsets, OffsetsView},
    partial::{BaseId, Partial, PartialHeader, PartialView},
    schema::AggregateSchema,
    tiles::TileGrid,
};
use proto::{
    codec::DecodeError,
    row::{EventWriter, PartialAggregate, Row},
    time::EventTime,
    version::CellVersion,
};
use smallvec::SmallVec;

/// One of the two rows of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    Base,
    Overlay,
}

/// The newest rows of a key, also if they are not committed. A row that does not exist is empty.
#[derive(Debug, Clone, Copy)]
pub struct KeyRows<'a> {
    pub base: &'a Row,
    pub overlay: &'a Row,
}

/// The circumstances of an update.
#[derive(Debug, Clone, Copy)]
pub struct UpdateContext<'a> {
    pub schema: &'a AggregateSchema,
    pub writer: EventWriter,
    /// The version of the new partial aggregate. Its event time is `now` or later, and must
    /// follow the key's deletion.
    pub version: CellVersion,
    /// The primary's clock.
    pub now: EventTime,
    /// The view's expiry watermark. Deletions below it may be gone here, and still exist elsewhere.
    pub expiry_watermark: EventTime,
    /// The size up to which a base gets no overlay; see [`SMALL_PARTIAL_BYTES`](crate::limits::SMALL_PARTIAL_BYTES).
    pub small_partial_bytes: usize,
}

/// How many events were skipped, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventCounts {
    /// Their offsets show that they were added before.
    pub repeated: u32,
    /// A deletion of the key covers them.
    pub deleted: u32,
    /// They are older than all windows.
    pub expired: u32,
}

/// The result of [`add_events`].
#[derive(Debug)]
pub struct Update {
    /// The row to merge into one of the key's rows, and to ship. `None` if no event was added.
    pub change: Option<(Layer, Row)>,
    pub skipped: EventCounts,
}

/// A writer's partial aggregate in one row.
struct StoredPartial<'a> {
    view: PartialView<'a>,
    deleted_through: EventTime,
    bytes: usize,
}

/// Adds the events of one writer to a key. Those of one partition are in the order of their offsets.
/// Fails if a stored partial aggregate is malformed.
pub fn add_events(
    events: &[Event<'_>],
    rows: KeyRows<'_>,
    context: &UpdateContext<'_>,
) -> Result<Update, DecodeError> {
    let deletion = rows.base.deletion.max(rows.overlay.deletion);
    let deletion = deletion.map_or_default(|deletion| deletion.event_time);
    let base = find_partial(rows.base, context)?;
    let overlay = find_partial(rows.overlay, context)?;
    let newest_id = base.iter().chain(&overlay).map(|partial| partial.view.header.base).max();
    let base = base.filter(|base| base.deleted_through >= deletion);
    let base_id = base.as_ref().map(|base| base.view.header.base);
    let overlay = overlay.filter(|overlay| Some(overlay.view.header.base) == base_id);
    let deleted_through =
        base.as_ref().map_or(deletion.max(context.expiry_watermark), |base| base.deleted_through);

    let schema = context.schema;
    let grid = TileGrid::new(schema, context.now.minus(CLOCK_MARGIN));
    let stored_offsets = overlay.iter().chain(&base).map(|stored| stored.view.offsets());
    let stored_offsets = stored_offsets.collect::<Result<SmallVec<_, 2>, _>>()?;
    // A replay could otherwise bring back events whose deletion is forgotten.
    let NewEvents { counted, offsets, skipped } =
        collect_events(events, &stored_offsets, deleted_through, &grid)?;
    if counted.is_empty() {
        return Ok(Update { change: None, skipped });
    }
    let mut partial = Partial::from_events(&counted, offsets, &grid);
    let retractions = || counted.iter().filter(|event| event.is_retraction);
    // Totals take a negative number, but the entry of a list may have to leave the base.
    let must_change_base =
        retractions().next().is_some() && schema.lists.iter().any(List::counts_copies);
    let to_update = |layer, bytes: Vec<u8>| {
        let writer = context.writer;
        let version = context.version;
        let row = Row::from_partial(PartialAggregate {
            writer,
            version,
            deleted_through,
            bytes: bytes.into(),
        });
        Ok(Update { change: Some((layer, row)), skipped })
    };
    if let Some(overlay) = &overlay {
        partial.add_earlier(&overlay.view, &grid)?;
    }
    if let Some(base) = &base {
        // An overlay that names a later base would stay in the way of a new overlay of this one.
        if newest_id == base_id
            && !must_change_base
            && let Some(bytes) = encode_overlay(&partial, base, overlay.as_ref(), context)
        {
            return to_update(Layer::Overlay, bytes);
        }
        partial.add_earlier(&base.view, &grid)?;
    }
    for event in retractions() {
        for (list, entries) in schema.lists.iter().zip(&mut partial.lists) {
            list.retract(event, entries);
        }
    }
    let header = PartialHeader { base: BaseId::new(context.now, newest_id), rewritten_bytes: 0 };
    to_update(Layer::Base, partial.encode(header, schema))
}

fn find_partial<'a>(
    row: &'a Row,
    context: &UpdateContext<'_>,
) -> Result<Option<StoredPartial<'a>>, DecodeError> {
    let Some(partial) = row.partials().iter().find(|partial| partial.writer == context.writer)
    else {
        return Ok(None);
    };
    let view = PartialView::parse(&partial.bytes)?;
    Ok(Some(StoredPartial {
        view,
        deleted_through: partial.deleted_through,
        bytes: partial.bytes.len(),
    }))
}

/// The events of an update that count, and the last offsets among them.
struct NewEvents<'a> {
    counted: SmallVec<&'a Event<'a>, 4>,
    offsets: Offsets,
    skipped: EventCounts,
}

/// Finds the events that count. `stored_offsets` begins with the newest ones.
fn collect_events<'a>(
    events: &'a [Event<'a>],
    stored_offsets: &[OffsetsView<'_>],
    hidden_through: EventTime,
    grid: &TileGrid<'_>,
) -> Result<NewEvents<'a>, DecodeError> {
    let &TileGrid { schema, time, .. } = grid;
    let mut offsets = Offsets::default();
    let mut skipped = EventCounts::default();
    let earliest = schema.longest_window().start(time);
    let mut counted = SmallVec::with_capacity(events.len());
    for event in events {
        if let Some(place) = event.offset
            && is_repeated(place, &offsets, stored_offsets)?
        {
            skipped.repeated += 1;
        } else if event.time < earliest.max(schema.forgotten_before) {
            skipped.expired += 1;
        } else if event.existed_since() <= hidden_through {
            skipped.deleted += 1;
        } else {
            event.offset.into_iter().for_each(|offset| offsets.set(offset));
            counted.push(event);
        }
    }
    Ok(NewEvents { counted, offsets, skipped })
}

/// Whether the key has passed this place, in the present update or in an earlier one.
fn is_repeated(
    place: TopicOffset,
    new_offsets: &Offsets,
    stored_offsets: &[OffsetsView<'_>],
) -> Result<bool, DecodeError> {
    let mut last = new_offsets.last_of(place.partition);
    for stored in stored_offsets {
        if last.is_none() {
            last = stored.last_of(place.partition)?;
        }
    }
    Ok(last.is_some_and(|last| last.topic == place.topic && last.offset >= place.offset))
}

/// Encodes the next overlay of a base, unless it is time for a new base.
///
/// An overlay grows, and each update writes all of it again. Once that has cost as much as the base,
/// the base is written. So a key's updates never cost more than about twice what rewriting its base
/// each time would, and usually a small part of that.
fn encode_overlay(
    partial: &Partial,
    base: &StoredPartial<'_>,
    overlay: Option<&StoredPartial<'_>>,
    context: &UpdateContext<'_>,
) -> Option<Vec<u8>> {
    let id = base.view.header.base;
    // The base must not expire before its overlay's events do.
    let is_young = context.now < id.time().plus(context.schema.max_base_age());
    if base.bytes <= context.small_partial_bytes || !is_young {
        return None;
    }
    let rewritten_bytes =
        overlay.map_or(0, |overlay| overlay.view.header.rewritten_bytes + overlay.bytes);
    let bytes = partial.encode(PartialHeader { base: id, rewritten_bytes }, context.schema);
    (rewritten_bytes + bytes.len() < base.bytes).then_some(bytes)
}
