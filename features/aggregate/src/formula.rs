//! How a lookup computes a feature from the totals and lists that it has read for a key.

use crate::{
    decay::Decay,
    deviation::{ExactSums, Moments},
    float_sum,
    function::Operation,
    list::{ListEntry, ListValue, merge_histograms},
    number::{from_ordered, to_float},
    schema::AggregateSchema,
    tiles::{Total, TotalKind, to_extreme, to_float_sum},
    window::Window,
};
use proto::{time::EventTime, types::ScalarType};
use std::{collections::BTreeSet, sync::Arc};

/// A [term](crate::Term) that knows where its state is stored. Totals are indexes in
/// [`AggregateSchema::window_totals`], and lists in [`AggregateSchema::lists`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Formula {
    Total(usize),
    BinnedSum([usize; 2]),
    /// The bins of the rounded squares, and those of their rounding errors.
    Squares(Arc<[[usize; 2]; 2]>),
    /// The bins of the rounded squares, and the exact sums of the integers and of their squares.
    IntegerSquares(Arc<[[usize; 2]; 2]>),
    Decayed(Arc<DecayedSum>),
    List {
        list: usize,
        column: usize,
    },
    /// The newest value of a list with one column.
    Newest {
        list: usize,
    },
    Length {
        list: usize,
    },
    Percentile {
        list: usize,
        fraction_bits: u64,
    },
    Divide(Arc<[Self]>),
    StandardDeviation(Arc<[Self]>),
}

impl Formula {
    /// The formula of an operation that reads no events.
    pub(crate) fn of_operands(operation: Operation, operands: Arc<[Self]>) -> Self {
        match operation {
            Operation::Divide => Self::Divide(operands),
            Operation::StandardDeviation => Self::StandardDeviation(operands),
            _ => unreachable!("{operation:?} has no operands"),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DecayedSum {
    pub(crate) decay: Decay,
    pub(crate) window: Window,
    /// The bins of the sums of the even and the odd epochs.
    pub(crate) bins: [[usize; 2]; 2],
    /// The number of values that were too large to weigh. A decayed count has no such values.
    pub(crate) huge_count: Option<usize>,
}

/// What some formulas read.
#[derive(Debug, Default)]
pub(crate) struct Dependencies {
    pub(crate) window_totals: BTreeSet<usize>,
    pub(crate) lists: BTreeSet<usize>,
    pub(crate) has_decay: bool,
}

impl Dependencies {
    pub(crate) fn of(formulas: &[Formula]) -> Self {
        let mut dependencies = Self::default();
        dependencies.add(formulas);
        dependencies
    }

    fn add(&mut self, formulas: &[Formula]) {
        for formula in formulas {
            match formula {
                Formula::Total(total) => self.window_totals.extend([total]),
                Formula::BinnedSum(bins) => self.window_totals.extend(bins),
                Formula::Squares(totals) | Formula::IntegerSquares(totals) => {
                    self.window_totals.extend(totals.as_flattened());
                }
                Formula::Decayed(sum) => {
                    self.window_totals.extend(sum.bins.iter().flatten().chain(&sum.huge_count));
                    self.has_decay = true;
                }
                Formula::List { list, .. }
                | Formula::Newest { list }
                | Formula::Length { list }
                | Formula::Percentile { list, .. } => self.lists.extend([list]),
                Formula::Divide(operands) | Formula::StandardDeviation(operands) => {
                    self.add(operands);
                }
            }
        }
    }
}

/// One of a key's lists, reduced to what is in its window.
pub(crate) trait WindowList {
    /// The newest first.
    fn entries(&self) -> impl ExactSizeIterator<Item = &ListEntry> + Clone;
    fn percentile(&self, fraction: f64) -> Option<f64>;
}

impl WindowList for Vec<ListEntry> {
    fn entries(&self) -> impl ExactSizeIterator<Item = &ListEntry> + Clone {
        self.iter()
    }

    fn percentile(&self, fraction: f64) -> Option<f64> {
        merge_histograms(self).percentile(fraction)
    }
}

/// What a query has read for one key.
pub(crate) struct KeyValues<'a, L> {
    pub(crate) schema: &'a AggregateSchema,
    pub(crate) now: EventTime,
    /// For each of the schema's totals over a window that was read, its index in `totals`.
    pub(crate) read_indexes: &'a [usize],
    pub(crate) totals: &'a [i128],
    pub(crate) lists: &'a [L],
}

impl<L: WindowList> KeyValues<'_, L> {
    /// Passes the index and the stored bytes of each formula's result to `emit`.
    #[inline]
    pub(crate) fn emit(&self, formulas: &[Formula], mut emit: impl FnMut(usize, Option<&[u8]>)) {
        let mut list_bytes = Vec::new();
        for (index, formula) in formulas.iter().enumerate() {
            if let Formula::List { list, column } = *formula {
                list_bytes.clear();
                let entries = self.lists[list].entries();
                self.schema.lists[list].write_column(entries, column, &mut list_bytes);
                emit(index, Some(&list_bytes));
            } else if let Formula::Newest { list } = *formula
                && let Some((ListValue::Bytes(bytes), _)) = self.find_newest(list)
            {
                emit(index, Some(bytes));
            } else if let Some((bytes, width)) = self.evaluate(formula) {
                emit(index, Some(&bytes[..width]));
            } else {
                emit(index, None);
            }
        }
    }

    fn find_newest(&self, list: usize) -> Option<(&ListValue, ScalarType)> {
        let (_, ty) = self.schema.lists[list].columns[0];
        Some((&self.lists[list].entries().next()?.values[0], ty))
    }

    fn find_newest_number(&self, list: usize) -> Option<(i64, ScalarType)> {
        let (ListValue::Number(number), ty) = self.find_newest(list)? else { return None };
        Some((*number, ty))
    }

    /// A total over a window, and its definition.
    #[inline]
    fn get(&self, index: usize) -> (i128, &Total) {
        let definition = &self.schema.totals[self.schema.window_totals[index].total];
        (self.totals[self.read_indexes[index]], definition)
    }

    /// The stored bytes of a scalar, and how many of them count.
    #[inline]
    fn evaluate(&self, formula: &Formula) -> Option<([u8; 8], usize)> {
        let Formula::Total(index) = formula else {
            if let Formula::Length { list } = formula {
                return Some(((self.lists[*list].entries().len() as i64).to_le_bytes(), 8));
            }
            if let Formula::Newest { list } = formula {
                let (number, ty) = self.find_newest_number(*list)?;
                return Some((from_ordered(ty, number), ty.width()?));
            }
            return self.to_float(formula).map(|float| (float.to_le_bytes(), 8));
        };
        let (total, Total { kind, ty, .. }) = self.get(*index);
        Some(match kind {
            TotalKind::Count | TotalKind::HugeCount | TotalKind::IntegerSum => {
                (saturate(total).to_le_bytes(), 8)
            }
            TotalKind::FloatSum => (to_float_sum(total).to_le_bytes(), 8),
            TotalKind::FloatBin(_) => unreachable!("the bins of a sum are read together"),
            TotalKind::Min | TotalKind::Max => (from_ordered(*ty, to_extreme(total)?), ty.width()?),
        })
    }

    /// The value of a number. A sum does not saturate here.
    fn to_float(&self, formula: &Formula) -> Option<f64> {
        match formula {
            Formula::Total(index) => self.total_to_float(*index),
            Formula::BinnedSum(bins) => Some(self.add_bins(*bins)),
            Formula::Squares(totals) | Formula::IntegerSquares(totals) => {
                Some(self.add_bins(totals[0]))
            }
            Formula::Decayed(sum) => self.decay(sum),
            Formula::List { .. } => unreachable!("no operation takes a list"),
            Formula::Newest { list } => {
                self.find_newest_number(*list).map(|(number, ty)| to_float(ty, number))
            }
            Formula::Length { list } => Some(self.lists[*list].entries().len() as f64),
            Formula::Percentile { list, fraction_bits } => {
                self.lists[*list].percentile(f64::from_bits(*fraction_bits))
            }
            Formula::Divide(operands) => {
                let divisor = self.read_operand(&operands[1]).filter(|divisor| *divisor != 0.0)?;
                Some(self.read_operand(&operands[0])? / divisor)
            }
            Formula::StandardDeviation(operands) => self.standard_deviation(operands),
        }
    }

    /// Like [`Self::to_float`], but saves the recursive call for the usual operand.
    #[inline]
    fn read_operand(&self, formula: &Formula) -> Option<f64> {
        let Formula::Total(index) = formula else { return self.to_float(formula) };
        self.total_to_float(*index)
    }

    #[inline]
    fn total_to_float(&self, index: usize) -> Option<f64> {
        let (total, Total { kind, ty, .. }) = self.get(index);
        match kind {
            TotalKind::Count | TotalKind::HugeCount | TotalKind::IntegerSum => {
                Some(integer_to_float(total))
            }
            TotalKind::FloatSum => Some(to_float_sum(total)),
            TotalKind::FloatBin(_) => unreachable!("the bins of a sum are read together"),
            TotalKind::Min | TotalKind::Max => {
                to_extreme(total).map(|extreme| to_float(*ty, extreme))
            }
        }
    }

    fn add_bins(&self, bins: [usize; 2]) -> f64 {
        float_sum::to_sum(self.read_bins(bins))
    }

    fn read_bins(&self, bins: [usize; 2]) -> [i128; 2] {
        bins.map(|bin| self.get(bin).0)
    }

    fn decay(&self, sum: &DecayedSum) -> Option<f64> {
        if sum.huge_count.is_some_and(|count| self.get(count).0 > 0) {
            return None;
        }
        Some(sum.decay.to_sum(sum.bins.map(|bins| self.add_bins(bins)), sum.window, self.now))
    }

    fn standard_deviation(&self, operands: &[Formula]) -> Option<f64> {
        let operand = |index: usize| self.to_float(&operands[index]);
        let moments = Moments {
            count: operand(0)?,
            sum: operand(1)?,
            squares: operand(2)?,
            min: operand(3)?,
            max: operand(4)?,
        };
        moments.standard_deviation(|| match (&operands[1], &operands[2]) {
            (Formula::BinnedSum(values), Formula::Squares(squares)) => Some(ExactSums::Floats(
                [*values, squares[0], squares[1]].map(|bins| self.read_bins(bins)),
            )),
            (_, Formula::IntegerSquares(totals)) => {
                let [sum, squares] = totals[1].map(|total| self.get(total).0);
                Some(ExactSums::Integers { sum, squares })
            }
            _ => None,
        })
    }
}

fn saturate(total: i128) -> i64 {
    total.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Processors convert only 64 bits in one instruction.
fn integer_to_float(total: i128) -> f64 {
    // Inline, the slow conversion would be computed in both cases.
    #[cold]
    #[inline(never)]
    const fn large_to_float(total: i128) -> f64 {
        total as f64
    }
    i64::try_from(total)
        .map_or_else(|_| large_to_float(total), |small| to_float(ScalarType::Int64, small))
}
