//! The tiles of a partial aggregate. A tile has the totals of all events *from its start on*, so a
//! window is one tile, and nothing is ever subtracted.
//!
//! ```text
//! tiles, a varint | if there are any:
//! start of the newest, unit of the ages, totals: varints | width of an age 1 (2 or 4) | width of each total 1 (0 to 16)
//! age of each tile, newest first | totals of each tile, signed
//! ```
//!
//! The start and the unit count ticks of ten seconds. A lookup finds a tile by a binary search of the ages, and reads
//! only the totals that it needs. Tiles may have fewer or more totals than the schema of their reader.

use crate::{
    decay::Decay,
    deviation::square,
    event::Event,
    filter::EventFilter,
    float_sum::{self, BinParity},
    function::Operand,
    limits::HUGE_VALUE,
    number::{read_signed, signed_width, to_float},
    schema::AggregateSchema,
    window::to_ticks,
};
use prefetch_index::prefetch_index;
use proto::{
    codec::{ByteReader, DecodeError, put_varint},
    id::SchemaVersion,
    time::EventTime,
    types::ScalarType,
};
use smallvec::SmallVec;
use std::iter::repeat_n;

/// How a total combines events. Each kind is an integer that is 0 without events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TotalKind {
    Count,
    /// The number of values whose size is at least [`HUGE_VALUE`].
    HugeCount,
    /// Exact, so that it saturates at the same value in whatever order events arrive.
    IntegerSum,
    /// The bits of a float64, in views with plain float sums.
    FloatSum,
    /// One half of a [reproducible sum](float_sum).
    FloatBin(BinParity),
    /// An ordered integer, raised by one unless it is negative.
    Min,
    /// Like [`Self::Min`].
    Max,
}

impl TotalKind {
    #[inline]
    pub(crate) fn combine(self, one: i128, other: i128) -> i128 {
        match self {
            // Except for squares, it would take 2^64 events to overflow.
            Self::Count | Self::HugeCount | Self::IntegerSum => one.wrapping_add(other),
            Self::FloatSum => from_float_sum(to_float_sum(one) + to_float_sum(other)),
            Self::FloatBin(_) => float_sum::combine(one, other),
            Self::Min | Self::Max if one == 0 || other == 0 => one | other,
            Self::Min => one.min(other),
            Self::Max => one.max(other),
        }
    }

    /// The total that cancels that of one event, or 0 if none does.
    fn invert(self, total: i128) -> i128 {
        match self {
            Self::Count | Self::HugeCount | Self::IntegerSum => total.wrapping_neg(),
            Self::FloatSum => from_float_sum(0.0 - to_float_sum(total)),
            Self::FloatBin(_) => float_sum::negate(total),
            Self::Min | Self::Max => 0,
        }
    }

    pub(crate) const fn max_width(self) -> usize {
        match self {
            Self::Count | Self::HugeCount | Self::FloatSum => 8,
            Self::Min | Self::Max => 9,
            Self::IntegerSum | Self::FloatBin(_) => 16,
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

/// What an event adds to a reproducible sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Summand {
    Value,
    Square,
    /// What rounding has taken from the square.
    SquareError,
    /// An integer and its square, without any rounding. The sum of the squares wraps around.
    Integer,
    IntegerSquare,
    /// The event's [weight](Decay::weight) in the epochs of this parity.
    Weight(Decay, u64),
    /// The product of that weight and the value.
    WeightedValue(Decay, u64),
}

impl Summand {
    /// Whether only a view with [full precision](crate::Precision::Full) has it.
    pub(crate) const fn adds_precision(self) -> bool {
        matches!(self, Self::SquareError | Self::Integer | Self::IntegerSquare)
    }
}

/// A number that each tile has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Total {
    pub(crate) kind: TotalKind,
    pub(crate) summand: Summand,
    pub(crate) operand: Operand,
    /// The type of the operand.
    pub(crate) ty: ScalarType,
    pub(crate) filter: EventFilter,
    /// The version of the view that has added it.
    pub(crate) since: SchemaVersion,
}

impl Total {
    /// The total of one event.
    #[inline]
    pub(crate) fn of(&self, event: &Event<'_>) -> i128 {
        if !event.matches(&self.filter) {
            return 0;
        }
        let number = || event.number(self.operand, self.ty);
        let total = match (self.kind, self.operand) {
            (TotalKind::Count, Operand::EventTime) => Some(1),
            (TotalKind::Count, Operand::Field(field)) => event.field(field).map(|_| 1),
            (TotalKind::HugeCount, _) => {
                number().map(|value| (to_float(self.ty, value).abs() >= HUGE_VALUE).into())
            }
            (TotalKind::IntegerSum, _) if self.summand == Summand::IntegerSquare => {
                number().map(|value| i128::from(value) * i128::from(value))
            }
            (TotalKind::IntegerSum, _) => number().map(i128::from),
            (TotalKind::FloatSum, _) => {
                number().map(|value| from_float_sum(to_float(self.ty, value)))
            }
            (TotalKind::FloatBin(parity), _) => {
                self.summand_of(event).map(|summand| float_sum::to_total(summand, parity))
            }
            (TotalKind::Min | TotalKind::Max, _) => {
                number().map(|value| i128::from(value) + i128::from(value >= 0))
            }
        };
        total.unwrap_or(0)
    }

    fn summand_of(&self, event: &Event<'_>) -> Option<f64> {
        let value = || event.number(self.operand, self.ty).map(|number| to_float(self.ty, number));
        match self.summand {
            Summand::Value => value(),
            Summand::Square => value().map(|value| square(value)[0]),
            Summand::SquareError => value().map(|value| square(value)[1]),
            Summand::Integer | Summand::IntegerSquare => unreachable!("integers have no bins"),
            Summand::Weight(decay, parity) => {
                event.has_value(self.operand).then(|| decay.weight(event.time, parity))
            }
            Summand::WeightedValue(decay, parity) => {
                let value = value().filter(|value| value.abs() < HUGE_VALUE)?;
                Some(value * decay.weight(event.time, parity))
            }
        }
    }
}

/// The starts that tiles may have at one time. The older a tile is, the longer it may be.
#[derive(Debug)]
pub(crate) struct TileGrid<'a> {
    pub(crate) schema: &'a AggregateSchema,
    pub(crate) time: EventTime,
    /// The start and the hop of each window, from the shortest to the longest.
    windows: SmallVec<(u32, u32), 8>,
}

impl<'a> TileGrid<'a> {
    /// The grid that serves lookups at `time` and later.
    pub(crate) fn new(schema: &'a AggregateSchema, time: EventTime) -> Self {
        let windows =
            schema.windows.keys().map(|window| (to_ticks(window.start(time)), window.hop_ticks()));
        Self { schema, time, windows: windows.collect() }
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
    starts: SmallVec<u32, 4>,
    /// All totals of one tile after the other.
    totals: Vec<i128>,
}

/// Tiles that each have only their own events, the newest first.
#[derive(Debug, Default)]
pub(crate) struct SeparateTiles {
    /// The start of each tile, and the index of its first total.
    starts: SmallVec<(u32, u32), 2>,
    /// In the order in which the tiles were created, so that a new tile moves no totals.
    totals: Vec<i128>,
}

impl SeparateTiles {
    /// Adds an event to some of the totals, unless it is older than all windows.
    pub(crate) fn add(
        &mut self,
        event: &Event<'_>,
        grid: &TileGrid<'_>,
        is_counted: impl Fn(&Total) -> bool,
    ) {
        let (Some(start), totals) = (grid.round(to_ticks(event.time)), &grid.schema.totals) else {
            return;
        };
        let tile =
            self.starts.binary_search_by(|(other, _)| start.cmp(other)).unwrap_or_else(|tile| {
                self.starts.insert(tile, (start, self.totals.len() as u32));
                self.totals.resize(self.totals.len() + totals.len(), 0);
                tile
            });
        let (_, first_total) = self.starts[tile];
        let values = self.totals[first_total as usize..].iter_mut();
        for (total, value) in totals.iter().zip(values).filter(|(total, _)| is_counted(total)) {
            let own = total.of(event);
            let own = if event.is_retraction { total.kind.invert(own) } else { own };
            *value = total.kind.combine(*value, own);
        }
    }

    /// The memory of its totals.
    pub(crate) const fn bytes(&self) -> usize {
        self.totals.capacity() * size_of::<i128>()
    }

    pub(crate) fn accumulate(&self, schema: &AggregateSchema) -> Tiles {
        let mut tiles = Tiles::default();
        let count = schema.totals.len();
        let mut running: SmallVec<i128, 16> = repeat_n(0, count).collect();
        for (start, first_total) in &self.starts {
            let own = schema.totals.iter().zip(&self.totals[*first_total as usize..]);
            for (running, (total, own)) in running.iter_mut().zip(own) {
                *running = total.kind.combine(*running, *own);
            }
            tiles.push(*start, &running);
        }
        tiles
    }
}

impl Tiles {
    pub(crate) fn from_events(events: &[&Event<'_>], grid: &TileGrid<'_>) -> Self {
        let mut tiles = SeparateTiles::default();
        events.iter().for_each(|event| tiles.add(event, grid, |_| true));
        tiles.accumulate(grid.schema)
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
            && !(self.is_empty() && totals.iter().all(|total| *total == 0))
        {
            self.starts.push(start);
            self.totals.extend_from_slice(totals);
        }
    }

    pub(crate) fn encode(&self, schema: &AggregateSchema, out: &mut Vec<u8>) {
        put_varint(self.starts.len() as u64, out);
        let (Some(newest), Some(oldest)) = (self.starts.first(), self.starts.last()) else {
            return;
        };
        let tiles = || self.totals.chunks_exact(self.totals.len() / self.starts.len());
        let mut widths: SmallVec<usize, 16> =
            repeat_n(0, self.totals.len() / self.starts.len()).collect();
        for tile in tiles() {
            widths
                .iter_mut()
                .zip(tile)
                .for_each(|(width, total)| *width = signed_width(*total).max(*width));
        }
        let unit = schema.windows.keys().next().map_or(1, |shortest| shortest.hop_ticks());
        let age_width = if (newest - oldest) / unit > u16::MAX.into() { 4 } else { 2 };
        for number in [(*newest).into(), unit.into(), widths.len() as u64] {
            put_varint(number, out);
        }
        out.extend([age_width].iter().chain(&widths).map(|width| *width as u8));
        // A copy of constant length is faster than one of the exact length.
        let mut put = |number: i128, width: usize| {
            out.extend_from_slice(&number.to_le_bytes());
            out.truncate(out.len() - size_of::<i128>() + width);
        };
        self.starts.iter().for_each(|start| put(((newest - start) / unit).into(), age_width));
        for tile in tiles() {
            tile.iter().zip(&widths).for_each(|(total, width)| put(*total, *width));
        }
    }
}

/// Encoded tiles whose lengths were checked.
#[derive(Debug, Default)]
pub(crate) struct TilesView<'a> {
    newest: u32,
    unit: u32,
    /// One of these is empty.
    short_ages: &'a [[u8; 2]],
    long_ages: &'a [[u8; 4]],
    widths: &'a [u8],
    tile_bytes: usize,
    /// The tiles, and whatever follows them.
    bytes: &'a [u8],
}

/// Where a total is in each tile of one partial aggregate.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TotalPlace {
    offset: u32,
    width: u32,
}

impl TotalPlace {
    #[inline]
    pub(crate) fn read(self, tile: &[u8]) -> i128 {
        read_signed(&tile[self.offset as usize..], self.width as usize)
    }
}

impl<'a> TilesView<'a> {
    #[inline]
    pub(crate) fn parse(reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        let mut view = Self::default();
        let count = usize::from(reader.varint_as::<u16>()?);
        if count == 0 {
            return Ok(view);
        }
        view.newest = reader.varint_as()?;
        view.unit = reader.varint_as()?;
        let total_count = reader.varint_as::<u16>()?;
        let age_width = reader.u8()?;
        view.widths = reader.take(total_count.into())?;
        match age_width {
            2 => view.short_ages = reader.take(2 * count)?.as_chunks().0,
            4 => view.long_ages = reader.take(4 * count)?.as_chunks().0,
            _ => return Err(reader.malformed("the width of an age is invalid")),
        }
        if view.unit == 0 || view.widths.iter().any(|width| *width > 16) {
            return Err(reader.malformed("the unit of ages or the width of a total is invalid"));
        }
        view.tile_bytes = view.widths.iter().map(|width| usize::from(*width)).sum();
        view.bytes = reader.rest();
        reader.take(count * view.tile_bytes)?;
        Ok(view)
    }

    /// Finds the first totals. Those that the tiles lack are read as 0.
    #[inline]
    pub(crate) fn locate(&self, places: &mut [TotalPlace]) {
        let mut offset = 0;
        for (index, place) in places.iter_mut().enumerate() {
            *place = TotalPlace {
                offset,
                width: self.widths.get(index).map_or(0, |width| (*width).into()),
            };
            offset += place.width;
        }
    }

    /// The tile with the totals of all events from `start` on, and whatever follows it. Empty if there are none.
    #[inline]
    pub(crate) fn find(&self, start: u32) -> &'a [u8] {
        let Some(max_age) =
            self.newest.checked_sub(start).and_then(|age| age.checked_div(self.unit))
        else {
            return &[];
        };
        let count = if self.long_ages.is_empty() {
            count_up_to(self.short_ages, max_age, |age| u16::from_le_bytes(age).into())
        } else {
            count_up_to(self.long_ages, max_age, u32::from_le_bytes)
        };
        let tile =
            count.checked_sub(1).map_or(&[][..], |tile| &self.bytes[tile * self.tile_bytes..]);
        prefetch_index(tile, 0);
        tile
    }

    fn start_of(&self, tile: usize) -> Option<u32> {
        let short_age = self.short_ages.get(tile).map(|age| u16::from_le_bytes(*age).into());
        let age =
            short_age.or_else(|| self.long_ages.get(tile).copied().map(u32::from_le_bytes))?;
        Some(self.newest.saturating_sub(age.saturating_mul(self.unit)))
    }

    /// The tiles of the events of both, moved to the grid. Fails if these tiles have totals that the
    /// schema lacks, which an update would lose.
    pub(crate) fn merge(&self, later: &Tiles, grid: &TileGrid<'_>) -> Result<Tiles, DecodeError> {
        let totals = &grid.schema.totals;
        if self.widths.len() > totals.len() {
            return Err(DecodeError { format: "tiles", fault: "they have unknown totals" });
        }
        let mut places: SmallVec<_, 16> = repeat_n(TotalPlace::default(), totals.len()).collect();
        self.locate(&mut places);
        let capacity = self.short_ages.len() + self.long_ages.len() + later.starts.len();
        let mut merged = Tiles {
            starts: SmallVec::with_capacity(capacity),
            totals: Vec::with_capacity(capacity * totals.len()),
        };
        let mut combined: SmallVec<i128, 8> = repeat_n(0, totals.len()).collect();
        // How many tiles of each side start at or after the present one.
        let mut own_count = 0;
        let mut later_count = 0;
        loop {
            let own_start = self.start_of(own_count);
            let later_start = later.starts.get(later_count).copied();
            let start = own_start.max(later_start);
            let Some(rounded) = start.and_then(|start| grid.round(start)) else {
                return Ok(merged);
            };
            own_count += usize::from(own_start == start);
            later_count += usize::from(later_start == start);
            let own_tile =
                own_count.checked_sub(1).map(|tile| &self.bytes[tile * self.tile_bytes..]);
            let later_tile =
                later_count.checked_sub(1).map(|tile| &later.totals[tile * totals.len()..]);
            for (index, (value, place)) in combined.iter_mut().zip(&places).enumerate() {
                let own = own_tile.map_or(0, |tile| place.read(tile));
                *value = totals[index].kind.combine(own, later_tile.map_or(0, |tile| tile[index]));
            }
            merged.push(rounded, &combined);
        }
    }
}

/// How many of the ascending ages are at most `max_age`. In an overlay, that is usually all.
#[inline]
fn count_up_to<A: Copy>(ages: &[A], max_age: u32, decode: impl Fn(A) -> u32) -> usize {
    match ages.last() {
        Some(oldest) if decode(*oldest) > max_age => {
            ages.partition_point(|age| decode(*age) <= max_age)
        }
        Some(_) | None => ages.len(),
    }
}
