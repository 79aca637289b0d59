//! The tiles of a partial aggregate. A tile has the totals of all events *from its start on*, so a
//! window is one tile, and nothing is ever subtracted.
//!
//! ```text
//! tiles, a varint | if there are any:
//! start of the newest, a varint | width of an age 1 (2 or 4) | width of each total 1 (0 to 16)
//! age of each tile, newest first | totals of each tile, signed
//! ```
//!
//! Starts and ages count the hops of the schema's shortest window. A lookup finds a tile by a binary
//! search of the ages, and reads only the totals that it needs.

use crate::{
    event::Event,
    number::{read_signed, signed_width, to_float},
    schema::{AggregateSchema, EventFilter, Operand},
};
use proto::{
    codec::{ByteReader, DecodeError, put_varint},
    time::EventTime,
    types::ScalarType,
};
use smallvec::{SmallVec, smallvec};
use std::cmp::Reverse;

/// How a total combines events. Each kind is an integer that is 0 without events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TotalKind {
    Count,
    /// Exact, so that it saturates at the same value in whatever order events arrive.
    IntegerSum,
    /// The bits of a float64.
    FloatSum,
    /// An ordered integer, raised by one unless it is negative.
    Min,
    /// Like [`Self::Min`].
    Max,
}

impl TotalKind {
    #[inline]
    pub(crate) fn combine(self, one: i128, other: i128) -> i128 {
        match self {
            Self::Count | Self::IntegerSum => one.saturating_add(other),
            Self::FloatSum => from_float_sum(to_float_sum(one) + to_float_sum(other)),
            Self::Min | Self::Max if one == 0 || other == 0 => one | other,
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }

    pub(crate) const fn max_width(self) -> usize {
        match self {
            Self::Count | Self::FloatSum => 8,
            Self::Min | Self::Max => 9,
            Self::IntegerSum => 16,
        }
    }
}

pub(crate) const fn to_float_sum(total: i128) -> f64 {
    f64::from_bits(total as u64)
}

const fn from_float_sum(sum: f64) -> i128 {
    sum.to_bits().cast_signed() as i128
}

/// The ordered integer in a minimum or maximum; `None` without events.
pub(crate) fn to_extreme(total: i128) -> Option<i64> {
    (total != 0).then_some((total - i128::from(total > 0)) as i64)
}

/// A number that each tile has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Total {
    pub(crate) kind: TotalKind,
    pub(crate) operand: Operand,
    /// The type of the operand.
    pub(crate) ty: ScalarType,
    pub(crate) filter: EventFilter,
}

impl Total {
    /// The total of one event.
    fn of(&self, event: &Event<'_>) -> i128 {
        if !event.matches(&self.filter) {
            return 0;
        }
        let number = || event.number(self.operand, self.ty);
        let total = match (self.kind, self.operand) {
            (TotalKind::Count, Operand::EventTime) => Some(1),
            (TotalKind::Count, Operand::Field(field)) => event.field(field).map(|_| 1),
            (TotalKind::IntegerSum, _) => number().map(i128::from),
            (TotalKind::FloatSum, _) => number().map(|it| from_float_sum(to_float(self.ty, it))),
            (TotalKind::Min | TotalKind::Max, _) => {
                number().map(|it| i128::from(it) + i128::from(it >= 0))
            }
        };
        total.unwrap_or(0)
    }
}

/// Converts a time to the unit of starts, rounded down.
pub(crate) fn to_hops(time: EventTime, schema: &AggregateSchema) -> u32 {
    let hops = schema.windows.first().map_or(0, |shortest| time.micros() / shortest.hop_micros);
    u32::try_from(hops).expect("event times have 53 bits, and a hop has more than 21")
}

/// The starts that tiles may have at one time. The older a tile is, the longer it may be.
pub(crate) struct TileGrid<'a> {
    schema: &'a AggregateSchema,
    /// The start and the hop of each window, from the shortest to the longest.
    windows: SmallVec<[(u32, u32); 8]>,
}

impl<'a> TileGrid<'a> {
    /// The grid that serves lookups at `time` and later.
    pub(crate) fn new(schema: &'a AggregateSchema, time: EventTime) -> Self {
        let to_hops = |time| to_hops(time, schema);
        let windows = schema.windows.iter().map(|window| {
            (to_hops(window.start(time)), to_hops(EventTime::saturating(window.hop_micros)))
        });
        Self { schema, windows: windows.collect() }
    }

    /// Rounds down to the hop of the shortest window that contains `start`, if any does.
    fn round(&self, start: u32) -> Option<u32> {
        let (_, hop) = self.windows.iter().find(|(first, _)| start >= *first)?;
        Some(start - start % hop)
    }
}

/// Decoded tiles, the newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Tiles {
    starts: Vec<u32>,
    /// All totals of one tile after the other.
    totals: Vec<i128>,
}

impl Tiles {
    pub(crate) fn from_events(events: &[&Event<'_>], grid: &TileGrid<'_>) -> Self {
        let place = |event: &Event<'_>| grid.round(to_hops(event.time, grid.schema));
        let mut events = Vec::from_iter(events.iter().filter_map(|it| Some((place(it)?, *it))));
        events.sort_by_key(|(start, _)| Reverse(*start));
        let totals = &grid.schema.totals;
        let (mut tiles, mut running) = (Self::default(), vec![0; totals.len()]);
        for events in events.chunk_by(|one, next| one.0 == next.0) {
            for (total, running) in totals.iter().zip(&mut running) {
                let values = events.iter().map(|(_, event)| total.of(event));
                *running = values.fold(*running, |sum, value| total.kind.combine(sum, value));
            }
            tiles.push(events[0].0, &running);
        }
        tiles
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Adds an older tile, unless it says nothing new. It replaces one with the same start, whose
    /// events it contains.
    fn push(&mut self, start: u32, totals: &[i128]) {
        let last = self.totals.len().saturating_sub(totals.len());
        if self.starts.last() == Some(&start) {
            self.totals[last..].copy_from_slice(totals);
        } else if self.totals[last..] != *totals
            && !(self.is_empty() && totals.iter().all(|it| *it == 0))
        {
            self.starts.push(start);
            self.totals.extend_from_slice(totals);
        }
    }

    /// The tiles of the events of both, moved to the grid.
    pub(crate) fn merge(&self, other: &Self, grid: &TileGrid<'_>) -> Self {
        let totals = &grid.schema.totals;
        let mut merged = Self {
            starts: Vec::with_capacity(self.starts.len() + other.starts.len()),
            totals: Vec::with_capacity(self.totals.len() + other.totals.len()),
        };
        let mut combined: SmallVec<[i128; 16]> = smallvec![0; totals.len()];
        // How many tiles of each side start at or after the present one.
        let (mut own, mut others) = (0, 0);
        while let Some(start) = self.starts.get(own).max(other.starts.get(others)) {
            let Some(rounded) = grid.round(*start) else { break };
            own += usize::from(self.starts.get(own) == Some(start));
            others += usize::from(other.starts.get(others) == Some(start));
            for (index, (total, combined)) in totals.iter().zip(&mut combined).enumerate() {
                let oldest_of = |tiles: &Self, count: usize| {
                    count.checked_sub(1).map_or(0, |tile| tiles.totals[tile * totals.len() + index])
                };
                *combined = total.kind.combine(oldest_of(self, own), oldest_of(other, others));
            }
            merged.push(rounded, &combined);
        }
        merged
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.starts.len() as u64, out);
        let (Some(newest), Some(oldest)) = (self.starts.first(), self.starts.last()) else {
            return;
        };
        let tiles = || self.totals.chunks_exact(self.totals.len() / self.starts.len());
        let mut widths: SmallVec<[usize; 16]> = smallvec![0; self.totals.len() / self.starts.len()];
        for tile in tiles() {
            widths
                .iter_mut()
                .zip(tile)
                .for_each(|(width, total)| *width = signed_width(*total).max(*width));
        }
        let age_width = if newest - oldest > u16::MAX.into() { 4 } else { 2 };
        put_varint((*newest).into(), out);
        out.extend([age_width].iter().chain(&widths).map(|width| *width as u8));
        // A copy of constant length is faster than one of the exact length.
        let mut put = |number: i128, width: usize| {
            out.extend_from_slice(&number.to_le_bytes());
            out.truncate(out.len() - size_of::<i128>() + width);
        };
        self.starts.iter().for_each(|start| put((newest - start).into(), age_width));
        for tile in tiles() {
            tile.iter().zip(&widths).for_each(|(total, width)| put(*total, *width));
        }
    }
}

/// Encoded tiles whose lengths were checked.
#[derive(Debug, Default)]
pub(crate) struct TilesView<'a> {
    newest: u32,
    /// One of these is empty.
    short_ages: &'a [[u8; 2]],
    long_ages: &'a [[u8; 4]],
    /// Where each total begins in a tile, and where the last one ends.
    offsets: SmallVec<[u16; 16]>,
    /// The tiles, and whatever follows them.
    bytes: &'a [u8],
}

impl<'a> TilesView<'a> {
    #[inline]
    pub(crate) fn parse(
        reader: &mut ByteReader<'a>,
        schema: &AggregateSchema,
    ) -> Result<Self, DecodeError> {
        let mut view = Self::default();
        let count = usize::from(reader.varint_as::<u16>()?);
        if count == 0 {
            return Ok(view);
        }
        view.newest = reader.varint_as()?;
        let (age_width, widths) = (reader.u8()?, reader.take(schema.totals.len())?);
        match age_width {
            2 => view.short_ages = reader.take(2 * count)?.as_chunks().0,
            4 => view.long_ages = reader.take(4 * count)?.as_chunks().0,
            _ => return Err(reader.malformed("the width of an age is invalid")),
        }
        let mut end = 0_u16;
        view.offsets.push(end);
        for width in widths {
            let next = end.checked_add((*width).into()).filter(|_| *width <= 16);
            end = next.ok_or(reader.malformed("the width of a total is invalid"))?;
            view.offsets.push(end);
        }
        view.bytes = reader.rest();
        reader.take(count * usize::from(end))?;
        Ok(view)
    }

    /// The index of the tile with the totals of all events from `start` on, if there are any.
    #[inline]
    pub(crate) fn find(&self, start: u32) -> Option<usize> {
        let max_age = self.newest.checked_sub(start)?;
        let short =
            self.short_ages.partition_point(|age| u32::from(u16::from_le_bytes(*age)) <= max_age);
        let long = self.long_ages.partition_point(|age| u32::from_le_bytes(*age) <= max_age);
        (short + long).checked_sub(1)
    }

    #[inline]
    pub(crate) fn total(&self, tile: usize, total: usize) -> i128 {
        let [start, end, tile_bytes] = [total, total + 1, self.offsets.len() - 1]
            .map(|index| usize::from(self.offsets[index]));
        read_signed(&self.bytes[tile * tile_bytes + start..], end - start)
    }

    pub(crate) fn decode(&self) -> Tiles {
        let short_ages = self.short_ages.iter().map(|age| u16::from_le_bytes(*age).into());
        let ages = short_ages.chain(self.long_ages.iter().map(|age| u32::from_le_bytes(*age)));
        let starts = Vec::from_iter(ages.map(|age| self.newest.saturating_sub(age)));
        let total_count = self.offsets.len().saturating_sub(1);
        let mut totals = Vec::with_capacity(starts.len() * total_count);
        for tile in 0..starts.len() {
            totals.extend((0..total_count).map(|total| self.total(tile, total)));
        }
        Tiles { starts, totals }
    }
}
