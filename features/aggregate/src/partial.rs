//! The bytes of a partial aggregate, which are the same in a base and in an overlay.
//!
//! ```text
//! span, unless it is the default | base id, a varint | rewritten bytes, a varint | tiles |
//! length of the offsets 2 | offsets | number of lists, a varint | lists
//!
//! a span: 0, which is no base id | from, a varint | until + 1 or else 0, a varint | cut, a varint
//! ```

use crate::{
    event::Event,
    list::ListEntry,
    offsets::{Offsets, OffsetsView},
    patch::Span,
    schema::AggregateSchema,
    tiles::{TileGrid, Tiles, TilesView},
};
use proto::{
    codec::{ByteReader, DecodeError, put_varint},
    id::Revision,
    time::EventTime,
};
use std::time::Duration;

/// Identifies a base among those of one key and writer: when it was made, in milliseconds since 1970.
///
/// A counter would repeat after a data loss, and an overlay could then meet a base that is not its
/// own. The version cannot serve, because it is not known when the bytes are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseId(u64);

impl BaseId {
    /// Follows every real id.
    pub(crate) const LAST: Self = Self(u64::MAX);

    /// The id of a base that is made at `now`, and follows the bases up to `previous`.
    pub(crate) fn new(now: EventTime, previous: Option<Self>) -> Self {
        Self((now.micros() / 1_000).max(previous.map_or(1, |id| id.0.saturating_add(1))))
    }

    pub(crate) fn time(self) -> EventTime {
        EventTime::default().plus(Duration::from_millis(self.0))
    }
}

/// What precedes the content of a partial aggregate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartialHeader {
    /// The id of a base, or of the base that an overlay belongs to.
    pub(crate) base: BaseId,
    /// The size of the earlier overlays of the same base, all together.
    pub(crate) rewritten_bytes: usize,
    /// An overlay has the default, because it counts whenever its base does.
    pub(crate) span: Span,
}

impl PartialHeader {
    pub(crate) const fn of_base(base: BaseId, span: Span) -> Self {
        Self { base, rewritten_bytes: 0, span }
    }

    fn encode(self, out: &mut Vec<u8>) {
        if self.span != Span::default() {
            let Span { from, until, cut } = self.span;
            for number in [0, from.0, until.map_or(0, |until| until.0 + 1), cut.0] {
                put_varint(number, out);
            }
        }
        put_varint(self.base.0, out);
        put_varint(self.rewritten_bytes as u64, out);
    }

    #[inline]
    pub(crate) fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let mut span = Span::default();
        let mut base = reader.varint()?;
        if base == 0 {
            span.from = Revision(reader.varint()?);
            span.until = reader.varint()?.checked_sub(1).map(Revision);
            span.cut = Revision(reader.varint()?);
            base = reader.varint()?;
        }
        Ok(Self { base: BaseId(base), rewritten_bytes: reader.varint_as::<u32>()? as usize, span })
    }
}

/// Returns an encoded partial aggregate with another span.
pub(crate) fn with_span(bytes: &[u8], span: Span) -> Result<Vec<u8>, DecodeError> {
    let mut reader = ByteReader::new(bytes, "partial aggregate");
    let mut out = Vec::with_capacity(bytes.len() + 16);
    PartialHeader { span, ..PartialHeader::decode(&mut reader)? }.encode(&mut out);
    out.extend_from_slice(reader.rest());
    Ok(out)
}

/// The decoded content of a partial aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Partial {
    pub(crate) tiles: Tiles,
    pub(crate) offsets: Offsets,
    /// The entries of each list of the schema.
    pub(crate) lists: Vec<Vec<ListEntry>>,
}

impl Partial {
    /// The lists do not show the retractions among the events yet.
    pub(crate) fn from_events(
        events: &[&Event<'_>],
        offsets: Offsets,
        grid: &TileGrid<'_>,
    ) -> Self {
        let lists = grid.schema.lists.iter().map(|list| {
            let added = events.iter().filter(|event| !event.is_retraction);
            let mut entries: Vec<_> = added.filter_map(|event| list.entry_of(event)).collect();
            list.keep_newest(&mut entries, grid.time);
            entries
        });
        Self { tiles: Tiles::from_events(events, grid), offsets, lists: lists.collect() }
    }

    /// Adds the events of an earlier partial aggregate, and drops what no lookup from the time of the grid on needs.
    pub(crate) fn add_earlier(
        &mut self,
        earlier: &PartialView<'_>,
        grid: &TileGrid<'_>,
    ) -> Result<(), DecodeError> {
        let schema = grid.schema;
        self.tiles = earlier.tiles.merge(&self.tiles, grid)?;
        self.add_earlier_offsets(earlier)?;
        earlier.append_lists(schema, &mut self.lists, |_| true)?;
        for (list, entries) in schema.lists.iter().zip(&mut self.lists) {
            list.keep_newest(entries, grid.time);
        }
        Ok(())
    }

    pub(crate) fn add_earlier_offsets(
        &mut self,
        earlier: &PartialView<'_>,
    ) -> Result<(), DecodeError> {
        let later_offsets = std::mem::replace(&mut self.offsets, earlier.offsets()?.decode()?);
        self.offsets.set_all(&later_offsets);
        Ok(())
    }

    pub(crate) fn encode(&self, header: PartialHeader, schema: &AggregateSchema) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        header.encode(&mut out);
        self.tiles.encode(schema, &mut out);
        out.extend([0; 2]);
        let start = out.len();
        self.offsets.encode(&mut out);
        let length = u16::try_from(out.len() - start).expect("partitions are limited");
        out[start - 2..start].copy_from_slice(&length.to_le_bytes());
        put_varint(self.lists.len() as u64, &mut out);
        for (list, entries) in schema.lists.iter().zip(&self.lists) {
            list.encode(entries, &mut out);
        }
        out
    }
}

/// An encoded partial aggregate, of which only the start was parsed.
#[derive(Debug)]
pub(crate) struct PartialView<'a> {
    pub(crate) header: PartialHeader,
    pub(crate) tiles: TilesView<'a>,
    /// At the offsets.
    rest: ByteReader<'a>,
}

impl<'a> PartialView<'a> {
    #[inline]
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "partial aggregate");
        let header = PartialHeader::decode(&mut reader)?;
        Ok(Self { header, tiles: TilesView::parse(&mut reader)?, rest: reader })
    }

    /// The bytes of the offsets, and a reader of the lists.
    fn split_rest(&self) -> Result<(&'a [u8], ByteReader<'a>), DecodeError> {
        let mut reader = self.rest;
        let length = reader.u16()?;
        Ok((reader.take(length.into())?, reader))
    }

    pub(crate) fn offsets(&self) -> Result<OffsetsView<'a>, DecodeError> {
        Ok(OffsetsView(self.split_rest()?.0))
    }

    /// Appends the entries of each needed list of the schema to the list with the same index, and
    /// returns their encoded size.
    pub(crate) fn append_lists(
        &self,
        schema: &AggregateSchema,
        lists: &mut [Vec<ListEntry>],
        is_needed: impl Fn(usize) -> bool,
    ) -> Result<usize, DecodeError> {
        let (_, mut reader) = self.split_rest()?;
        let count = reader.varint_as()?;
        let mut bytes = 0;
        for (index, (list, entries)) in schema.lists.iter().zip(lists).take(count).enumerate() {
            if is_needed(index) {
                let remaining = reader.rest().len();
                list.decode(&mut reader, entries)?;
                bytes += remaining - reader.rest().len();
            } else {
                list.skip(&mut reader)?;
            }
        }
        // A later version of the view may have added lists.
        if count <= schema.lists.len() {
            reader.finish()?;
        }
        Ok(bytes)
    }
}
