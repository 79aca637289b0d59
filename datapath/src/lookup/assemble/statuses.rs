//! The statuses of values, and the arrays that several columns of a response share.

use bytes::Bytes;
use proto::time::EventTime;
use smallvec::SmallVec;
use std::{iter::repeat_n, mem};
use wire::packed;

/// The status of a value. The number is the one in the protobuf schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum ValueStatus {
    /// There is a value.
    Present = 1,
    /// A null was written.
    NullValue = 2,
    /// The row does not exist, or the feature was never set.
    NotFound = 3,
    /// The value is older than the view's ttl.
    OutsideMaxAge = 4,
    /// The shard could not be read, or the feature is not built yet.
    Unavailable = 5,
}

/// Added to [`ValueStatus::NotFound`] or [`ValueStatus::OutsideMaxAge`] if the response contains the
/// feature's default.
pub const DEFAULTED: u8 = 16;

impl ValueStatus {
    /// All statuses.
    pub const ALL: [Self; 5] =
        [Self::Present, Self::NullValue, Self::NotFound, Self::OutsideMaxAge, Self::Unavailable];

    /// Returns the name in JSON and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Present => "PRESENT",
            Self::NullValue => "NULL_VALUE",
            Self::NotFound => "NOT_FOUND",
            Self::OutsideMaxAge => "OUTSIDE_MAX_AGE",
            Self::Unavailable => "UNAVAILABLE",
        }
    }

    /// Whether all of these status bytes are `PRESENT`.
    pub(super) fn are_all_present(statuses: &[u8]) -> bool {
        // Without an early exit, the loop is vectorized.
        statuses.iter().fold(0, |others, status| others | (status ^ Self::Present as u8)) == 0
    }

    /// Decodes a status byte. The `bool` says whether the response contains the default.
    pub fn from_byte(byte: u8) -> Option<(Self, bool)> {
        let is_defaulted = byte & DEFAULTED != 0;
        let status = Self::ALL.into_iter().find(|status| *status as u8 == byte & !DEFAULTED)?;
        Some((status, is_defaulted))
    }
}

/// Returns whether the response contains a value for a status byte: the stored one or the default.
pub const fn has_value(byte: u8) -> bool {
    byte == ValueStatus::Present as u8 || byte & DEFAULTED != 0
}

/// The indexes of a column's statuses and event times in the response, from 1. 0 means that the
/// column has none.
#[derive(Debug, Clone, Copy, Default)]
pub struct ArrayIndexes {
    pub statuses: u32,
    pub times: u32,
}

/// The arrays of statuses and event times that the columns of a response refer to, by their index
/// from 1.
#[derive(Debug, Default)]
pub struct ResponseArrays {
    pub statuses: Vec<Bytes>,
    pub times: Vec<packed::Times>,
}

impl ResponseArrays {
    /// Adds a copy of the statuses with index `statuses`, in which some rows are unavailable.
    /// Returns its index.
    pub fn add_unavailable(&mut self, statuses: u32, row_count: usize, rows: &[usize]) -> u32 {
        let mut copy = match (statuses as usize).checked_sub(1) {
            Some(index) => self.statuses[index].to_vec(),
            None => vec![ValueStatus::Present as u8; row_count],
        };
        for row in rows {
            copy[*row] = ValueStatus::Unavailable as u8;
        }
        self.statuses.push(copy.into());
        to_index(self.statuses.len())
    }

    /// Keeps only the arrays that these columns refer to, and renumbers the references.
    pub fn retain_arrays_of(&mut self, columns: &mut [ArrayIndexes]) {
        retain_referenced(
            &mut self.statuses,
            columns.iter_mut().map(|column| &mut column.statuses),
        );
        retain_referenced(&mut self.times, columns.iter_mut().map(|column| &mut column.times));
    }
}

fn retain_referenced<'a, T: Default>(
    arrays: &mut Vec<T>,
    indexes: impl Iterator<Item = &'a mut u32>,
) {
    let mut old_arrays = mem::take(arrays);
    let mut new_indexes = vec![None; old_arrays.len()];
    for index in indexes.filter(|index| **index > 0) {
        let old_position = *index as usize - 1;
        *index = *new_indexes[old_position].get_or_insert_with(|| {
            arrays.push(mem::take(&mut old_arrays[old_position]));
            to_index(arrays.len())
        });
    }
}

fn to_index(length: usize) -> u32 {
    u32::try_from(length).expect("there are no more arrays than columns")
}

/// Finds equal arrays of the columns of one view, so that the response has each of them once.
#[derive(Debug, Default)]
pub struct SharedArrayTable {
    arrays: Vec<(Bytes, u32)>,
}

impl SharedArrayTable {
    /// Adds `statuses` to the response, unless a column of this view has the same ones. Returns
    /// their index in the response, from 1.
    pub fn add_statuses(&mut self, statuses: &[u8], arrays: &mut ResponseArrays) -> u32 {
        self.add_array(statuses, |bytes| {
            arrays.statuses.push(bytes);
            arrays.statuses.len()
        })
    }

    /// Adds `times` to the response, unless a column of this view has the same ones. Returns their
    /// index in the response, from 1.
    pub fn add_times(&mut self, times: &[EventTime], arrays: &mut ResponseArrays) -> u32 {
        let times: Vec<u8> = times.iter().flat_map(|time| time.micros().to_le_bytes()).collect();
        self.add_array(&times, |bytes| {
            let micros = if bytes.is_empty() { Vec::new() } else { vec![bytes] };
            arrays.times.push(packed::Times { micros });
            arrays.times.len()
        })
    }

    fn add_array(&mut self, array: &[u8], add: impl FnOnce(Bytes) -> usize) -> u32 {
        if let Some((_, index)) = self.arrays.iter().find(|(known, _)| *known == array) {
            return *index;
        }
        let array = Bytes::copy_from_slice(array);
        let index = to_index(add(array.clone()));
        self.arrays.push((array, index));
        index
    }
}

/// How many values have each status.
#[derive(Debug, Clone, Copy, Default)]
pub struct StatusCounts {
    /// In the order of [`ValueStatus::ALL`].
    pub by_status: [u64; ValueStatus::ALL.len()],
    /// How many of them are defaults.
    pub defaulted: u64,
}

impl StatusCounts {
    pub(super) const fn with_status(&self, status: ValueStatus) -> u64 {
        self.by_status[status as usize - 1]
    }

    fn from_statuses(statuses: &[u8]) -> Self {
        // Sums of bytes vectorize well, so six passes are faster than one that branches.
        let count = |mask: u8, expected: u8| {
            let count_in = |chunk: &[u8]| {
                u64::from(
                    chunk.iter().map(|status| u8::from(status & mask == expected)).sum::<u8>(),
                )
            };
            statuses.chunks(128).map(count_in).sum()
        };
        Self {
            by_status: ValueStatus::ALL.map(|status| count(!DEFAULTED, status as u8)),
            defaulted: count(DEFAULTED, DEFAULTED),
        }
    }

    fn add(&mut self, other: &Self) {
        self.by_status.iter_mut().zip(other.by_status).for_each(|(all, more)| *all += more);
        self.defaulted += other.defaulted;
    }
}

/// The number of values in a response.
#[derive(Debug, Default)]
pub struct ValueCounts {
    pub total: StatusCounts,
    /// The number of defaults in each view of the selection.
    pub defaults_by_view: Vec<u64>,
    pub values_by_view: SmallVec<u64, 8>,
    /// The values with another status than `PRESENT`.
    pub missing_by_view: SmallVec<u64, 8>,
}

impl ValueCounts {
    /// Counts the values of columns. Each column has its view, its number of rows, and the index of
    /// its statuses in `arrays`, from 1; 0 if all its values are present.
    pub(super) fn new(
        view_count: usize,
        columns: impl Iterator<Item = (usize, u64, u32)>,
        arrays: &[Bytes],
    ) -> Self {
        let array_counts: Vec<StatusCounts> =
            arrays.iter().map(|statuses| StatusCounts::from_statuses(statuses)).collect();
        let mut counts = Self {
            total: StatusCounts::default(),
            defaults_by_view: vec![0; view_count],
            values_by_view: repeat_n(0, view_count).collect(),
            missing_by_view: repeat_n(0, view_count).collect(),
        };
        for (view, row_count, statuses) in columns {
            counts.values_by_view[view] += row_count;
            match (statuses as usize).checked_sub(1) {
                None => counts.total.by_status[0] += row_count,
                Some(index) => {
                    counts.total.add(&array_counts[index]);
                    counts.add_missing(view, &array_counts[index]);
                }
            }
        }
        counts
    }

    /// Counts a hidden input for its view. It is not part of the response, and so not of the total.
    pub(super) fn add_input(&mut self, view: usize, row_count: usize, statuses: &[u8]) {
        self.values_by_view[view] += row_count as u64;
        self.add_missing(view, &StatusCounts::from_statuses(statuses));
    }

    fn add_missing(&mut self, view: usize, counts: &StatusCounts) {
        self.defaults_by_view[view] += counts.defaulted;
        self.missing_by_view[view] += counts.by_status[1..].iter().sum::<u64>();
    }
}
