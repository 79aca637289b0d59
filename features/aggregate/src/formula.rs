//! How a lookup computes a feature from the totals and lists that it has read for a key.

use crate::{
    decay::Decay,
    float_sum,
    limits::HUGE_VALUE,
    list::{ListEntry, merge_histograms},
    number::{from_ordered, to_float},
    schema::AggregateSchema,
    tiles::{Total, TotalKind, to_extreme, to_float_sum},
    window::Window,
};
use proto::{time::EventTime, types::ScalarType};
use std::{collections::BTreeSet, sync::Arc};

/// Smaller values count as 0 in a sum of squares, because their squares could underflow.
const SMALLEST_SQUARED_VALUE: f64 = 1e-150;
/// Beside a value of this size, the squares that count as 0 make no difference.
const SMALLEST_DEVIATING_VALUE: f64 = 1e-130;

/// A [term](crate::Term) that knows where its state is stored. Totals are indexes in
/// [`AggregateSchema::window_totals`], and lists in [`AggregateSchema::lists`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Formula {
    Total(usize),
    BinnedSum([usize; 2]),
    Decayed(Arc<DecayedSum>),
    List { list: usize, column: usize },
    Length { list: usize },
    Percentile { list: usize, fraction_bits: u64 },
    Divide(Arc<[Self]>),
    StandardDeviation(Arc<[Self]>),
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
                Formula::Decayed(sum) => {
                    self.window_totals.extend(sum.bins.iter().flatten().chain(&sum.huge_count));
                    self.has_decay = true;
                }
                Formula::List { list, .. }
                | Formula::Length { list }
                | Formula::Percentile { list, .. } => self.lists.extend([list]),
                Formula::Divide(operands) | Formula::StandardDeviation(operands) => {
                    self.add(operands);
                }
            }
        }
    }
}

/// What a query has read for one key.
pub(crate) struct KeyValues<'a> {
    pub(crate) schema: &'a AggregateSchema,
    pub(crate) now: EventTime,
    /// For each of the schema's totals over a window that was read, its index in `totals`.
    pub(crate) read_indexes: &'a [usize],
    pub(crate) totals: &'a [i128],
    pub(crate) lists: &'a [Vec<ListEntry>],
}

impl KeyValues<'_> {
    /// A total over a window, and its definition.
    #[inline]
    fn get(&self, index: usize) -> (i128, &Total) {
        let definition = &self.schema.totals[self.schema.window_totals[index].total];
        (self.totals[self.read_indexes[index]], definition)
    }

    /// The stored bytes of a scalar, and how many of them count.
    #[inline]
    pub(crate) fn evaluate(&self, formula: &Formula) -> Option<([u8; 8], usize)> {
        let Formula::Total(index) = formula else {
            if let Formula::Length { list } = formula {
                return Some(((self.lists[*list].len() as i64).to_le_bytes(), 8));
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
            Formula::Decayed(sum) => self.decay(sum),
            Formula::List { .. } => unreachable!("no operation takes a list"),
            Formula::Length { list } => Some(self.lists[*list].len() as f64),
            Formula::Percentile { list, fraction_bits } => {
                merge_histograms(&self.lists[*list]).percentile(f64::from_bits(*fraction_bits))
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
        float_sum::to_sum(bins.map(|bin| self.get(bin).0))
    }

    fn decay(&self, sum: &DecayedSum) -> Option<f64> {
        if sum.huge_count.is_some_and(|count| self.get(count).0 > 0) {
            return None;
        }
        Some(sum.decay.to_sum(sum.bins.map(|bins| self.add_bins(bins)), sum.window, self.now))
    }

    /// The standard deviation of a sample. SQL repeats these operations in the same order.
    fn standard_deviation(&self, operands: &[Formula]) -> Option<f64> {
        let operand = |index: usize| self.to_float(&operands[index]);
        let count = operand(0).filter(|count| *count >= 2.0)?;
        let sum = operand(1)?;
        let squares = operand(2)?;
        let min = operand(3)?;
        let max = operand(4)?;
        if min == max {
            return Some(0.0);
        }
        if !(SMALLEST_DEVIATING_VALUE..HUGE_VALUE).contains(&min.abs().max(max.abs())) {
            return None;
        }
        // Rounding dominates this difference if the values are nearly equal. Their range still
        // limits the true result from both sides.
        let deviations = squares - sum * (sum / count);
        let squared_range = (max - min) * (max - min);
        let deviations = deviations.max(squared_range / 2.0).min(squared_range * count / 4.0);
        Some((deviations / (count - 1.0)).sqrt())
    }
}

/// What a value adds to a sum of squares.
pub(crate) fn square(value: f64) -> f64 {
    if (SMALLEST_SQUARED_VALUE..HUGE_VALUE).contains(&value.abs()) { value * value } else { 0.0 }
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
