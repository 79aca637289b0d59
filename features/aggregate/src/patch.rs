//! Changes the totals of one key in place when a load changes its events, so that lookups still see all
//! keys change at one moment.
//!
//! A *patch* is named by its *cut*, a revision of the registry. Each partial aggregate has a [`Span`] of
//! patches in which it counts, and a lookup names the patch that it reads. While a patch is *open*, a
//! key can have two more kinds of partial aggregates:
//!
//! - [`EventWriter::Patch`] counts from that patch on. It either has the events that the load adds, or all
//!   events before the cut. In the second case, it ends the spans of the totals that it replaces.
//! - [`EventWriter::recent`] takes the live events since the cut, which no patch may replace.
//!
//! A later update of the key *settles* them: it merges them into the lasting partial aggregates, and
//! leaves them empty, because the merge rule cannot remove a writer.

use crate::{
    limits::CLOCK_MARGIN,
    offsets::Offsets,
    partial::{BaseId, Partial, PartialHeader, PartialView, with_span},
    tiles::TileGrid,
    update::{KeyRows, UpdateContext},
};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{RegionId, Revision},
    row::{Cell, EventWriter, PartialAggregate, Row},
    time::EventTime,
};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// Says in which patches a partial aggregate counts. The default counts in all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Span {
    pub from: Revision,
    /// The patch that replaces it, or revision 0 if it was emptied.
    pub until: Option<Revision>,
    /// Totals from the history contain the live events before this cut, and recent totals those after it.
    pub cut: Revision,
}

impl Span {
    #[inline]
    pub fn counts_in(self, patch: Revision) -> bool {
        self.from <= patch && self.until.is_none_or(|until| patch < until)
    }

    pub fn is_emptied(self) -> bool {
        self.until == Some(Revision(0))
    }
}

/// What a patch has computed for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchKind {
    /// Events that the key's totals lack.
    Addition,
    /// All events before the cut.
    Replacement,
}

impl PatchKind {
    pub(crate) const fn span(self, cut: Revision) -> Span {
        match self {
            Self::Addition => Span { from: cut, until: None, cut: Revision(0) },
            Self::Replacement => Span { from: cut, until: None, cut },
        }
    }
}

/// The partial aggregate that takes some live events.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub writer: EventWriter,
    pub span: Span,
}

/// A partial aggregate in a base row.
struct Part<'a> {
    stored: &'a PartialAggregate,
    span: Span,
}

impl Part<'_> {
    fn is_temporary(&self) -> bool {
        self.stored.writer.settled() != self.stored.writer
    }

    /// The last patch that has shaped it.
    fn patch(&self) -> Revision {
        self.span.from.max(self.span.cut).max(self.span.until.unwrap_or_default())
    }

    fn is_open(&self) -> bool {
        !self.span.is_emptied() && (self.is_temporary() || self.span.until.is_some())
    }
}

/// Whether a patch has ever affected this row.
pub fn is_patched(base: &Row) -> bool {
    base.partials().iter().any(|partial| partial.writer.settled() != partial.writer)
}

/// The partial aggregates with the events of one region, except those that a deletion hides.
fn list_parts(rows: KeyRows<'_>, origin: RegionId) -> Result<SmallVec<Part<'_>, 4>, DecodeError> {
    let mut parts = SmallVec::new();
    for stored in rows.base.partials() {
        let owner = match stored.writer {
            EventWriter::Patch(origin) | EventWriter::WindowBuild { origin, .. } => origin,
            EventWriter::Region(_)
            | EventWriter::Source(_)
            | EventWriter::RecentOfRegion(_)
            | EventWriter::RecentOfSource(_)
            | EventWriter::Load => stored.version.origin,
        };
        if owner == origin && stored.deleted_through >= rows.deleted_through() {
            parts.push(Part { stored, span: span_of(stored)? });
        }
    }
    Ok(parts)
}

fn span_of(partial: &PartialAggregate) -> Result<Span, DecodeError> {
    Ok(PartialHeader::decode(&mut ByteReader::new(&partial.bytes, "partial aggregate"))?.span)
}

/// Returns `None` if totals from the history already contain the events. The caller has settled all
/// patches before the era of the events.
pub(crate) fn choose_target(
    rows: KeyRows<'_>,
    context: &UpdateContext<'_>,
) -> Result<Option<Target>, DecodeError> {
    let UpdateContext { writer, era, settled, .. } = *context;
    let parts = list_parts(rows, context.version.origin)?;
    let is_built = |part: &&Part<'_>| matches!(part.stored.writer, EventWriter::WindowBuild { .. });
    if parts.iter().filter(is_built).any(|part| era < part.span.cut) {
        return Ok(None);
    }
    // The row may know of a later patch than this primary does.
    if era > settled
        && parts.iter().all(|part| part.patch() <= era)
        && let Some(writer) = writer.recent()
    {
        return Ok(Some(Target { writer, span: Span { cut: era, ..Span::default() } }));
    }
    let open = parts.iter().filter(|part| part.is_open());
    let replaced_in = open.filter_map(|part| match part.stored.writer {
        EventWriter::Patch(_) if part.span.cut == part.span.from => Some(part.span.from),
        _ => part.span.until,
    });
    Ok(Some(Target { writer, span: Span { until: replaced_in.max(), ..Span::default() } }))
}

/// Settles the open patch of one origin, unless it follows `through`. Returns the partial aggregates
/// that change in the base row.
pub(crate) fn settle(
    rows: KeyRows<'_>,
    origin: RegionId,
    through: Revision,
    context: &UpdateContext<'_>,
) -> Result<Row, DecodeError> {
    let parts = list_parts(rows, origin)?;
    let due = parts.iter().filter(|part| part.is_open() && part.patch() <= through);
    let writers: BTreeSet<_> = due.map(|part| part.stored.writer.settled()).collect();
    let grid = TileGrid::new(context.schema, context.now.minus(CLOCK_MARGIN));
    let empty = || Partial::from_events(&[], Offsets::default(), &grid);
    let mut change = Row::default();
    for writer in writers {
        let mut put = |writer, content: &Partial, span, deleted_through| {
            let header = PartialHeader::of_base(next_base_id(rows, writer, context.now)?, span);
            let bytes = content.encode(header, context.schema).into();
            let version = context.version;
            set_partial(&mut change, PartialAggregate { writer, version, deleted_through, bytes });
            Ok::<_, DecodeError>(())
        };
        let mut sum = empty();
        let mut span = Span::default();
        let mut deleted_through = EventTime::MAX;
        let own = parts.iter().filter(|part| part.stored.writer.settled() == writer);
        // The recent events come first, because each step adds earlier ones.
        for part in own.filter(|part| !part.span.is_emptied()).rev() {
            for view in list_layers(rows, part.stored)? {
                match part.span.until {
                    None => sum.add_earlier(&view, &grid)?,
                    Some(_) => sum.add_earlier_offsets(&view)?,
                }
            }
            if writer.recent().is_none() {
                span.cut = span.cut.max(part.span.cut);
            }
            deleted_through = deleted_through.min(part.stored.deleted_through);
            if part.is_temporary() {
                let emptied = Span { until: Some(Revision(0)), ..part.span };
                put(part.stored.writer, &empty(), emptied, part.stored.deleted_through)?;
            }
        }
        put(writer, &sum, span, deleted_through)?;
    }
    Ok(change)
}

/// The overlay of a base, if it has one, and then the base.
fn list_layers<'a>(
    rows: KeyRows<'a>,
    base: &'a PartialAggregate,
) -> Result<impl Iterator<Item = PartialView<'a>>, DecodeError> {
    let overlay = rows.overlay.partials().iter().find(|overlay| overlay.writer == base.writer);
    let overlay = overlay.map(|overlay| PartialView::parse(&overlay.bytes)).transpose()?;
    let base = PartialView::parse(&base.bytes)?;
    let overlay = overlay.filter(|overlay| overlay.header.base == base.header.base);
    Ok(overlay.into_iter().chain([base]))
}

fn next_base_id(
    rows: KeyRows<'_>,
    writer: EventWriter,
    now: EventTime,
) -> Result<BaseId, DecodeError> {
    let mut newest = None;
    for partial in rows.base.partials().iter().chain(rows.overlay.partials()) {
        if partial.writer == writer {
            newest = newest.max(Some(PartialView::parse(&partial.bytes)?.header.base));
        }
    }
    Ok(BaseId::new(now, newest))
}

/// Stores what a patch has computed for a key. Returns the change of the base row, or `None` if the key
/// needs none. That is so for every repeat, so a patch can be written any number of times.
pub fn apply_patch(
    patch: &PartialAggregate,
    rows: KeyRows<'_>,
    context: &UpdateContext<'_>,
) -> Result<Option<Row>, DecodeError> {
    let EventWriter::Patch(origin) = patch.writer else { return Ok(None) };
    let span = span_of(patch)?;
    let is_repeated = list_parts(rows, origin)?.iter().any(|part| {
        part.patch() > span.from || part.stored.writer == patch.writer && part.patch() == span.from
    });
    if is_repeated || span.from <= context.settled || patch.deleted_through < rows.deleted_through()
    {
        return Ok(None);
    }
    let mut change = settle(rows, origin, previous(span.from), context)?;
    if span == PatchKind::Replacement.span(span.from) {
        let base = with_partials(rows.base, &change);
        for part in list_parts(KeyRows { base: &base, ..rows }, origin)? {
            if !part.is_temporary() {
                let replaced = Span { until: Some(span.from), ..part.span };
                let bytes = with_span(&part.stored.bytes, replaced)?.into();
                let version = context.version;
                set_partial(&mut change, PartialAggregate { version, bytes, ..*part.stored });
            }
        }
    }
    set_partial(&mut change, PartialAggregate { version: context.version, ..patch.clone() });
    Ok(Some(change))
}

/// A patch begins only after all earlier ones are served, so news of it settles those.
pub(crate) const fn previous(patch: Revision) -> Revision {
    Revision(patch.0.saturating_sub(1))
}

/// Returns a row in which the partial aggregates of `change` replace those of the same writers.
pub(crate) fn with_partials(row: &Row, change: &Row) -> Row {
    let mut row = row.clone();
    change.partials().iter().for_each(|partial| set_partial(&mut row, partial.clone()));
    row
}

fn set_partial(row: &mut Row, partial: PartialAggregate) {
    let Some(Some(Cell::Aggregates(partials))) = row.cells.first_mut() else {
        row.cells = Row::from_partial(partial).cells;
        return;
    };
    match partials.binary_search_by_key(&partial.writer, |stored| stored.writer) {
        Ok(index) => partials[index] = partial,
        Err(index) => partials.insert(index, partial),
    }
}
