//! Gives the totals and lists that a version has added to a view the events of earlier versions.
//!
//! The result is a partial aggregate of its own, which is computed whole and never updated. So events may come in
//! any order, and computing it again counts nothing twice.

use crate::{
    event::Event,
    limits::CLOCK_MARGIN,
    list::ListEntry,
    offsets::Offsets,
    partial::{BaseId, Partial, PartialHeader},
    patch::{PatchKind, Span},
    schema::AggregateSchema,
    tiles::{SeparateTiles, TileGrid},
};
use proto::{
    id::{FeatureId, Revision, SchemaVersion},
    time::EventTime,
};

/// Fills what one version has added, for lookups from one time on.
#[derive(Debug)]
pub struct WindowBuild<'a> {
    schema: &'a AggregateSchema,
    version: SchemaVersion,
    now: EventTime,
    grid: TileGrid<'a>,
}

/// The earlier events of one key.
#[derive(Debug, Default)]
pub struct BuiltKey {
    tiles: SeparateTiles,
    lists: Vec<Vec<ListEntry>>,
    list_bytes: usize,
}

impl BuiltKey {
    /// About the memory that it has allocated.
    pub const fn bytes(&self) -> usize {
        self.tiles.bytes() + self.list_bytes
    }
}

impl<'a> WindowBuild<'a> {
    pub fn new(schema: &'a AggregateSchema, version: SchemaVersion, now: EventTime) -> Self {
        Self { schema, version, now, grid: TileGrid::new(schema, now.minus(CLOCK_MARGIN)) }
    }

    /// Earlier events count in no window. A later version may read a new total in any window of this one.
    pub fn earliest_event_time(&self) -> EventTime {
        self.schema.longest_window_of(self.version).start(self.now.minus(CLOCK_MARGIN))
    }

    /// Adds an event that a primary has added under an earlier version.
    pub fn add(&self, key: &mut BuiltKey, event: &Event<'_>) {
        key.tiles.add(event, &self.grid, |total| total.since == self.version);
        key.lists.resize_with(self.schema.lists.len(), Vec::new);
        for (list, entries) in self.schema.lists.iter().zip(&mut key.lists) {
            if list.since == self.version
                && let Some(entry) = list.entry_of(event)
            {
                key.list_bytes += entry.bytes();
                entries.push(entry);
                if entries.len() >= 2 * list.n {
                    key.list_bytes -= entries.iter().map(ListEntry::bytes).sum::<usize>();
                    list.keep_newest(entries, self.now.minus(CLOCK_MARGIN));
                    key.list_bytes += entries.iter().map(ListEntry::bytes).sum::<usize>();
                }
            }
        }
    }

    /// The lists that lack this event, because its text is too long.
    pub fn list_long_texts(&self, event: &Event<'_>) -> impl Iterator<Item = FeatureId> {
        let lists = event.find_long_text(self.schema).map(|_| self.schema.text_lists());
        lists.into_iter().flatten().filter(|feature| {
            self.schema.list_of(*feature).is_some_and(|list| {
                event.time >= list.window.start(self.now) && list.find_long_text(event).is_some()
            })
        })
    }

    /// The bytes of the key's partial aggregate; `None` if it would add nothing to any feature.
    pub fn finish(&self, key: BuiltKey) -> Option<Vec<u8>> {
        let partial = self.to_partial(key);
        has_events(&partial).then(|| self.encode(&partial, Span::default()))
    }

    /// Like [`Self::finish`], for [`apply_patch`](crate::apply_patch). A replacement may be empty.
    pub fn finish_patch(&self, key: BuiltKey, kind: PatchKind, cut: Revision) -> Option<Vec<u8>> {
        let partial = self.to_partial(key);
        let is_needed = kind == PatchKind::Replacement || has_events(&partial);
        is_needed.then(|| self.encode(&partial, kind.span(cut)))
    }

    fn to_partial(&self, key: BuiltKey) -> Partial {
        let mut lists = key.lists;
        lists.resize_with(self.schema.lists.len(), Vec::new);
        for (list, entries) in self.schema.lists.iter().zip(&mut lists) {
            list.keep_newest(entries, self.now.minus(CLOCK_MARGIN));
        }
        Partial { tiles: key.tiles.accumulate(self.schema), offsets: Offsets::default(), lists }
    }

    fn encode(&self, partial: &Partial, span: Span) -> Vec<u8> {
        partial.encode(PartialHeader::of_base(BaseId::new(self.now, None), span), self.schema)
    }
}

fn has_events(partial: &Partial) -> bool {
    !partial.tiles.is_empty() || partial.lists.iter().any(|entries| !entries.is_empty())
}
