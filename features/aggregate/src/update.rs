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
    patch::{Span, Target, choose_target, is_patched, previous, settle, with_partials},
    schema::AggregateSchema,
    tiles::TileGrid,
};
use proto::{
    codec::DecodeError,
    id::Revision,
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

impl KeyRows<'_> {
    /// The time of the key's last deletion, or zero.
    pub(crate) fn deleted_through(self) -> EventTime {
        let deletion = self.base.deletion.max(self.overlay.deletion);
        deletion.map_or_default(|deletion| deletion.event_time)
    }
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
    /// The cut of the last [patch](crate::apply_patch) that began before the stream accepted the events,
    /// or revision 0.
    pub era: Revision,
    /// No lookup reads an earlier patch than this one any more.
    pub settled: Revision,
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
    if context.era == Revision(0) && !is_patched(rows.base) {
        let target = Target { writer: context.writer, span: Span::default() };
        return add_to_target(events, rows, target, None, context);
    }
    let through = context.settled.max(previous(context.era));
    let settled = settle(rows, context.version.origin, through, context)?;
    let settled_base = settled.has_cells().then(|| with_partials(rows.base, &settled));
    let rows = KeyRows { base: settled_base.as_ref().unwrap_or(rows.base), ..rows };
    let Some(target) = choose_target(rows, context)? else {
        let skipped = EventCounts { repeated: events.len() as u32, ..EventCounts::default() };
        return Ok(Update { change: None, skipped });
    };
    // An overlay cannot be written together with its base.
    let small_partial_bytes =
        if settled.has_cells() { usize::MAX } else { context.small_partial_bytes };
    let sides = [Some(context.writer), context.writer.recent()];
    let other_side = sides.into_iter().flatten().find(|writer| *writer != target.writer);
    let context = UpdateContext { small_partial_bytes, ..*context };
    let mut update = add_to_target(events, rows, target, other_side, &context)?;
    if let Some((_, row)) = &mut update.change {
        *row = with_partials(&settled, row);
    }
    Ok(update)
}

/// `other_side` has the writer's events from the other side of a cut, and so some of its offsets.
fn add_to_target(
    events: &[Event<'_>],
    rows: KeyRows<'_>,
    Target { writer, span }: Target,
    other_side: Option<EventWriter>,
    context: &UpdateContext<'_>,
) -> Result<Update, DecodeError> {
    let deletion = rows.deleted_through();
    let base = find_partial(rows.base, writer)?;
    let overlay = find_partial(rows.overlay, writer)?;
    let newest_id = base.iter().chain(&overlay).map(|partial| partial.view.header.base).max();
    let base = base.filter(|base| base.deleted_through >= deletion);
    let base_id = base.as_ref().map(|base| base.view.header.base);
    let overlay = overlay.filter(|overlay| Some(overlay.view.header.base) == base_id);
    let deleted_through =
        base.as_ref().map_or(deletion.max(context.expiry_watermark), |base| base.deleted_through);

    let schema = context.schema;
    let grid = TileGrid::new(schema, context.now.minus(CLOCK_MARGIN));
    let stored_offsets = overlay.iter().chain(&base).map(|stored| stored.view.offsets());
    let mut stored_offsets = stored_offsets.collect::<Result<SmallVec<_, 4>, _>>()?;
    if let Some(other) = other_side {
        for row in [rows.overlay, rows.base] {
            if let Some(stored) = find_partial(row, other)?
                && stored.deleted_through >= deletion
            {
                stored_offsets.push(stored.view.offsets()?);
            }
        }
    }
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
            && base.view.header.span == span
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
    let header = PartialHeader::of_base(BaseId::new(context.now, newest_id), span);
    to_update(Layer::Base, partial.encode(header, schema))
}

fn find_partial(row: &Row, writer: EventWriter) -> Result<Option<StoredPartial<'_>>, DecodeError> {
    let Some(partial) = row.partials().iter().find(|partial| partial.writer == writer) else {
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

/// Finds the events that count.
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
    let covers = |last: TopicOffset| last.topic == place.topic && last.offset >= place.offset;
    // The earlier events of this update are later than all stored ones of their partition.
    if let Some(last) = new_offsets.last_of(place.partition) {
        return Ok(covers(last));
    }
    for stored in stored_offsets {
        if stored.last_of(place.partition)?.is_some_and(covers) {
            return Ok(true);
        }
    }
    Ok(false)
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
    let header = PartialHeader { base: id, rewritten_bytes, span: Span::default() };
    let bytes = partial.encode(header, context.schema);
    (rewritten_bytes + bytes.len() < base.bytes).then_some(bytes)
}
