//! The functions of lists, which read the elements in their stored encoding.
//!
//! Many rows often have the same list, such as the user's history or a list of the article's
//! category. Such rows are processed together, so that the list is indexed only once.

use crate::column::{Value, combine, count_rows, normalize, order, value_in_row};
use proto::types::ScalarType;
use std::cmp::{Ordering, Reverse};

/// Sorting a list costs about as much as this many scans of it.
const SCANS_PER_SORT: usize = 8;
/// Reading lists of up to this size again is cheaper than sorting the rows to find repeated lists.
const SHORT_LIST_BYTES: usize = 128;

/// A column of stored lists.
#[derive(Clone, Copy)]
pub struct Lists<'column, 'a> {
    /// The stored type of the elements.
    pub element: ScalarType,
    pub values: &'column [Option<&'a [u8]>],
}

impl<'a> Lists<'_, 'a> {
    pub fn lengths(self) -> Vec<Option<i64>> {
        self.values.iter().map(|bytes| Some(self.parse(*bytes)?.len() as i64)).collect()
    }

    pub fn elements<T: Value<'a>>(self, indexes: &[Option<i64>]) -> Vec<T> {
        let find = |bytes, index: Option<i64>| {
            let list = self.parse(bytes)?;
            let index = index?;
            let from_start = if index < 0 { index + list.len() as i64 } else { index };
            list.get(usize::try_from(from_start).ok()?)
        };
        combine(self.values, indexes, |bytes, index| find(bytes, index).map_or(T::NULL, T::decode))
    }

    pub fn counts<T: Value<'a>>(self, wanted: &[T]) -> Vec<Option<i64>> {
        self.search(wanted, |found| Some(found.map_or(0, |found| found.count)))
    }

    pub fn positions<T: Value<'a>>(self, wanted: &[T]) -> Vec<Option<i64>> {
        self.search(wanted, |found| found.map(|found| found.first))
    }

    /// Looks for each row's value in the row's list, and lets `report` choose the result.
    fn search<T: Value<'a>>(
        self,
        wanted: &[T],
        report: fn(Option<Occurrences>) -> Option<usize>,
    ) -> Vec<Option<i64>> {
        let mut rows: Vec<usize> = (0..count_rows([self.values.len(), wanted.len()])).collect();
        let mut results = vec![None; rows.len()];
        for (list, rows) in self.group_rows(&mut rows) {
            let index = (rows.len() > SCANS_PER_SORT).then(|| ListIndex::<T>::new(list));
            for &mut row in rows {
                let Some(value) = value_in_row(wanted, row).present() else {
                    continue;
                };
                let found = match &index {
                    Some(index) => index.find(value),
                    None => list.scan::<T>(value),
                };
                results[row] = report(found).map(|number| number as i64);
            }
        }
        results
    }

    pub fn overlaps<T: Value<'a>>(self, other: Self) -> Vec<Option<i64>> {
        // Only the indexed side avoids repeated work, so it must be the shared or the larger side.
        let weigh = |lists: Self| {
            let bytes: usize = lists.values.iter().flatten().map(|list| list.len()).sum();
            (lists.values.len() == 1, bytes)
        };
        let (indexed, scanned) =
            if weigh(self) >= weigh(other) { (self, other) } else { (other, self) };
        let mut rows: Vec<usize> =
            (0..count_rows([self.values.len(), other.values.len()])).collect();
        let mut results = vec![None; rows.len()];
        let mut common = Vec::new();
        for (list, rows) in indexed.group_rows(&mut rows) {
            let index = ListIndex::<T>::new(list);
            for (list, rows) in scanned.group_rows(rows) {
                common.clear();
                common.extend(
                    list.present::<T>().filter_map(|(_, value)| Some(index.find(value)?.first)),
                );
                common.sort_unstable();
                common.dedup();
                for &mut row in rows {
                    results[row] = Some(common.len() as i64);
                }
            }
        }
        results
    }

    pub fn medians(self) -> Vec<f64> {
        self.summarize_numbers(find_median)
    }

    pub fn sums(self) -> Vec<f64> {
        self.summarize_numbers(|numbers| normalize(numbers.iter().sum()))
    }

    pub fn means(self) -> Vec<f64> {
        self.summarize_numbers(|numbers| {
            normalize(numbers.iter().sum::<f64>() / numbers.len() as f64)
        })
    }

    /// The element of each list that compares to all different ones as `wanted`.
    pub fn extremes<T: Value<'a>>(self, wanted: Ordering) -> Vec<T> {
        self.summarize(|list| {
            let best = list
                .present::<T>()
                .reduce(|best, next| if order(&next.1, &best.1) == wanted { next } else { best });
            best.and_then(|(index, _)| list.get(index)).map_or(T::NULL, T::decode)
        })
    }

    pub fn distinct_counts<T: Value<'a>>(self) -> Vec<Option<i64>> {
        self.summarize(|list| Some(ListIndex::<T>::new(list).0.len() as i64))
    }

    pub fn frequent_values<T: Value<'a>>(self, ranks: &[Option<i64>]) -> Vec<T> {
        let mut rows: Vec<usize> = (0..count_rows([self.values.len(), ranks.len()])).collect();
        let mut results = vec![T::NULL; rows.len()];
        for (list, rows) in self.group_rows(&mut rows) {
            let ListIndex(mut ranked) = ListIndex::<T>::new(list);
            ranked.sort_unstable_by_key(|(_, found)| (Reverse(found.count), found.first));
            let find = |row| {
                let rank = usize::try_from(value_in_row(ranks, row)?).ok()?;
                list.get(ranked.get(rank)?.1.first)
            };
            for &mut row in rows {
                results[row] = find(row).map_or(T::NULL, T::decode);
            }
        }
        results
    }

    /// Passes the finite numbers of each list to `summarize`, in their order.
    fn summarize_numbers(self, summarize: impl Fn(&mut [f64]) -> f64) -> Vec<f64> {
        let mut numbers = Vec::new();
        self.summarize(|list| {
            numbers.clear();
            if matches!(self.element, ScalarType::Int32 | ScalarType::Int64) {
                numbers.extend(list.present::<Option<i64>>().map(|(_, number)| number as f64));
            } else {
                numbers.extend(list.present::<f64>().map(|(_, number)| number));
            }
            summarize(&mut numbers)
        })
    }

    fn summarize<R: Value<'a>>(self, mut summarize: impl FnMut(List<'a>) -> R) -> Vec<R> {
        let mut rows: Vec<usize> = (0..self.values.len()).collect();
        let mut results = vec![R::NULL; rows.len()];
        for (list, rows) in self.group_rows(&mut rows) {
            let result = summarize(list);
            for &mut row in rows {
                results[row] = result;
            }
        }
        results
    }

    /// Groups the rows that refer to the same list in memory, and leaves out those without a list.
    /// Addresses decide only the order of the work, so the results are deterministic.
    fn group_rows(self, rows: &mut [usize]) -> impl Iterator<Item = (List<'a>, &mut [usize])> {
        let address = move |row: &usize| {
            value_in_row(self.values, *row).map(|list| (list.as_ptr(), list.len()))
        };
        if rows.iter().filter_map(address).any(|(_, bytes)| bytes > SHORT_LIST_BYTES) {
            rows.sort_unstable_by_key(address);
        }
        rows.chunk_by_mut(move |left, right| address(left) == address(right))
            .filter_map(move |rows| Some((self.parse(value_in_row(self.values, rows[0]))?, rows)))
    }

    fn parse(self, bytes: Option<&'a [u8]>) -> Option<List<'a>> {
        let bytes = bytes?;
        if let Some(width) = self.element.width() {
            return bytes.len().is_multiple_of(width).then_some(List::Fixed { width, bytes });
        }
        let (count, rest) = bytes.split_first_chunk()?;
        let ends = rest.as_chunks().0.get(..u32::from_le_bytes(*count) as usize)?;
        Some(List::Variable { ends, bytes: &rest[size_of_val(ends)..] })
    }
}

fn find_median(numbers: &mut [f64]) -> f64 {
    let count = numbers.len();
    if count == 0 {
        return f64::NULL;
    }
    let (smaller, &mut upper, _) = numbers.select_nth_unstable_by(count / 2, f64::total_cmp);
    if count % 2 == 1 {
        return upper;
    }
    let lower = smaller.iter().copied().fold(f64::MIN, f64::max);
    // The sum of the halves cannot overflow.
    normalize(lower / 2.0 + upper / 2.0)
}

/// One stored list. Unlike [`proto::value::list_items`], it finds an element in constant time.
#[derive(Clone, Copy)]
enum List<'a> {
    Fixed { width: usize, bytes: &'a [u8] },
    Variable { ends: &'a [[u8; 4]], bytes: &'a [u8] },
}

impl<'a> List<'a> {
    fn len(self) -> usize {
        match self {
            Self::Fixed { width, bytes } => bytes.len() / width,
            Self::Variable { ends, .. } => ends.len(),
        }
    }

    #[inline]
    fn get(self, index: usize) -> Option<&'a [u8]> {
        match self {
            Self::Fixed { width, bytes } => bytes.get(index.checked_mul(width)?..)?.get(..width),
            Self::Variable { ends, bytes } => {
                let end = u32::from_le_bytes(*ends.get(index)?);
                let start = if index == 0 { 0 } else { u32::from_le_bytes(ends[index - 1]) };
                bytes.get(start as usize..end as usize)
            }
        }
    }

    /// The elements that are not null, each after its index.
    fn present<T: Value<'a>>(self) -> impl Iterator<Item = (usize, T::Present)> {
        (0..self.len())
            .filter_map(move |index| Some((index, T::decode(self.get(index)?).present()?)))
    }

    fn scan<T: Value<'a>>(self, wanted: T::Present) -> Option<Occurrences> {
        let mut matches = self.present::<T>().filter(|(_, value)| *value == wanted);
        let (first, _) = matches.next()?;
        Some(Occurrences { first, count: 1 + matches.count() })
    }
}

/// Where a value first occurs in a list, and how often it occurs.
#[derive(Clone, Copy)]
struct Occurrences {
    first: usize,
    count: usize,
}

/// The distinct values of a list in ascending order. Unlike a hash table without a random seed,
/// it cannot be slowed down by chosen values.
struct ListIndex<'a, T: Value<'a>>(Vec<(T::Present, Occurrences)>);

impl<'a, T: Value<'a>> ListIndex<'a, T> {
    fn new(list: List<'a>) -> Self {
        let mut entries = Vec::with_capacity(list.len());
        entries.extend(
            list.present::<T>().map(|(first, value)| (value, Occurrences { first, count: 1 })),
        );
        entries.sort_unstable_by(|(left, _), (right, _)| order(left, right));
        entries.dedup_by(|(value, repeated), (kept_value, kept)| {
            let is_repeated = value == kept_value;
            if is_repeated {
                kept.first = kept.first.min(repeated.first);
                kept.count += 1;
            }
            is_repeated
        });
        Self(entries)
    }

    fn find(&self, wanted: T::Present) -> Option<Occurrences> {
        let (value, found) = self.0.get(self.0.partition_point(|(value, _)| *value < wanted))?;
        (*value == wanted).then_some(*found)
    }
}
