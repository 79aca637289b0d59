//! What an aggregate view stores for its features, and how each feature follows from that.
//!
//! Features share what they can. All windows have the same *totals*, and `last_n` features with the
//! same filter, window and length share one list, so that their elements line up.
//!
//! A later version of the view can add totals and lists. They count the events that are added from then on, and
//! get the earlier ones from a [`WindowBuild`](crate::WindowBuild).

use crate::{
    float_sum::BinParity,
    limits::{CLOCK_MARGIN, LIST_LENGTH},
    list::List,
    offsets,
    tiles::{Total, TotalKind},
    window::Window,
};
use proto::{
    id::{FeatureId, RowSetId, SchemaVersion},
    schema::{Column, RowSchema},
    time::EventTime,
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// What is computed from the events in a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AggregateFunction {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    LastN,
}

impl AggregateFunction {
    /// The name in definition files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Sum => "sum",
            Self::Avg => "avg",
            Self::Min => "min",
            Self::Max => "max",
            Self::LastN => "last_n",
        }
    }
}

/// How a view adds floats. This decides the layout of its tiles, so it never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FloatSums {
    /// As in release 0.2.0: the last bits depend on the order in which events arrive.
    #[default]
    Plain,
    /// Every order gives the same bits, and so does a training set.
    Reproducible,
}

impl FloatSums {
    pub fn is_plain(&self) -> bool {
        *self == Self::Plain
    }
}

/// A value of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operand {
    EventTime,
    /// The field with this index.
    Field(FeatureId),
}

/// Selects the events in which each of these fields has one of these values, as stored bytes.
pub type EventFilter = BTreeMap<FeatureId, BTreeSet<Vec<u8>>>;

/// A function over the events in a window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WindowAggregate {
    pub function: AggregateFunction,
    /// Events without this value do not count. Only `count` needs none.
    pub operand: Option<Operand>,
    pub filter: EventFilter,
    pub window: Window,
    /// The largest length of the list of `last_n`.
    pub n: Option<usize>,
}

/// The definition of a feature of an aggregate view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Aggregate {
    Window(WindowAggregate),
    /// The dividend and the divisor.
    Ratio([WindowAggregate; 2]),
}

/// Why a feature cannot be computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AggregateError {
    #[error("{} needs `of`: the name of a field", .0.as_str())]
    MissingOperand(AggregateFunction),
    #[error("{} takes numbers, and this field has the type {}", .0.as_str(), .1.as_str())]
    WrongType(AggregateFunction, ScalarType),
    #[error("last_n needs `n`, from 1 to {LIST_LENGTH}")]
    InvalidLength,
    #[error("only last_n takes `n`; remove it")]
    UnusedLength,
    #[error("a ratio divides numbers, and one of its features has the type {0}")]
    RatioOfOtherType(FeatureType),
}

/// Why the history of a view cannot fill a new feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WindowBuildError {
    #[error("the history contains only the events that match the `where` of an existing feature")]
    OtherEvents,
    #[error(
        "the elements of lists with the same `where`, `window` and `n` line up by position, so a \
         list of another field cannot be added to them"
    )]
    NewListColumn,
}

/// One total over one window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowTotal {
    pub(crate) window: Window,
    /// The index in [`AggregateSchema::totals`].
    pub(crate) total: usize,
}

/// A number that follows from [`AggregateSchema::window_totals`] with these indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Number {
    Total(usize),
    Mean { sum: usize, count: usize },
    BinnedSum([usize; 2]),
    BinnedMean { bins: [usize; 2], count: usize },
}

/// How a feature follows from the partial aggregates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Formula {
    Number(Number),
    Ratio([Number; 2]),
    List { list: usize, column: usize },
}

impl Formula {
    /// The indexes in [`AggregateSchema::window_totals`] that it reads.
    pub(crate) fn window_totals(&self) -> impl Iterator<Item = usize> {
        let numbers = match self {
            Self::Number(number) => std::slice::from_ref(number),
            Self::Ratio(numbers) => numbers,
            Self::List { .. } => &[],
        };
        numbers.iter().flat_map(|number| match *number {
            Number::Total(total) => vec![total],
            Number::Mean { sum, count } => vec![sum, count],
            Number::BinnedSum([even, odd]) => vec![even, odd],
            Number::BinnedMean { bins: [even, odd], count } => vec![even, odd, count],
        })
    }
}

/// The features of an aggregate view, and the content of its partial aggregates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregateSchema {
    pub(crate) fields: Vec<ScalarType>,
    float_sums: FloatSums,
    pub(crate) totals: Vec<Total>,
    /// The windows that have totals, each with the version from which the tiles serve it.
    pub(crate) windows: BTreeMap<Window, SchemaVersion>,
    pub(crate) lists: Vec<List>,
    pub(crate) window_totals: Vec<WindowTotal>,
    /// The formula and the type of each feature.
    pub(crate) features: Vec<(Formula, FeatureType)>,
    /// The version of the view that has added the last feature.
    version: SchemaVersion,
    /// Rows that have expired with shorter windows may have had the events before this time, or their deletion.
    pub forgotten_before: EventTime,
}

impl AggregateSchema {
    /// Creates a schema without features, for events whose fields have these types.
    pub fn new(fields: Vec<ScalarType>) -> Self {
        Self {
            fields,
            float_sums: FloatSums::Reproducible,
            totals: Vec::new(),
            windows: BTreeMap::new(),
            lists: Vec::new(),
            window_totals: Vec::new(),
            features: Vec::new(),
            version: SchemaVersion(1),
            forgotten_before: EventTime::default(),
        }
    }

    /// Chooses how the features that are added next sum up floats.
    #[must_use]
    pub fn with_float_sums(self, float_sums: FloatSums) -> Self {
        Self { float_sums, ..self }
    }

    /// The next features were added to the view by this version of its schema.
    pub const fn begin_version(&mut self, version: SchemaVersion) {
        self.version = version;
    }

    /// Adds the next feature, and returns its type.
    ///
    /// # Panics
    /// If it names a field that the events do not have.
    pub fn add_feature(&mut self, aggregate: &Aggregate) -> Result<FeatureType, AggregateError> {
        let (formula, ty) = match aggregate {
            Aggregate::Window(aggregate) => self.add_aggregate(aggregate)?,
            Aggregate::Ratio([dividend, divisor]) => {
                let numbers = [self.add_number(dividend)?, self.add_number(divisor)?];
                (Formula::Ratio(numbers), FeatureType::Scalar(ScalarType::Float64))
            }
        };
        self.features.push((formula, ty));
        Ok(ty)
    }

    fn add_number(&mut self, aggregate: &WindowAggregate) -> Result<Number, AggregateError> {
        match self.add_aggregate(aggregate)? {
            (Formula::Number(number), FeatureType::Scalar(ty)) if is_number(ty) => Ok(number),
            (_, ty) => Err(AggregateError::RatioOfOtherType(ty)),
        }
    }

    fn add_aggregate(
        &mut self,
        aggregate: &WindowAggregate,
    ) -> Result<(Formula, FeatureType), AggregateError> {
        use AggregateFunction::{Avg, Count, LastN, Max, Min, Sum};
        let function = aggregate.function;
        if aggregate.n.is_some() && function != LastN {
            return Err(AggregateError::UnusedLength);
        }
        let Some(operand) = aggregate.operand.or((function == Count).then_some(Operand::EventTime))
        else {
            return Err(AggregateError::MissingOperand(function));
        };
        let ty = self.type_of(operand);
        let is_ordered = is_number(ty) || ty == ScalarType::Timestamp;
        let (sum, sum_type) = match ty {
            ScalarType::Float32 | ScalarType::Float64 => (TotalKind::FloatSum, ScalarType::Float64),
            _ => (TotalKind::IntegerSum, ScalarType::Int64),
        };
        let is_binned = sum == TotalKind::FloatSum && self.float_sums == FloatSums::Reproducible;
        let bins = [BinParity::Even, BinParity::Odd].map(TotalKind::FloatBin);
        let since = self.version;
        let mut add = |kind| {
            self.add_total(
                Total { kind, operand, ty, filter: aggregate.filter.clone(), since },
                aggregate.window,
            )
        };
        let (number, result_type) = match function {
            Count => (Number::Total(add(TotalKind::Count)), ScalarType::Int64),
            Sum if is_binned => (Number::BinnedSum(bins.map(add)), sum_type),
            Avg if is_binned => {
                let bins = bins.map(&mut add);
                (Number::BinnedMean { bins, count: add(TotalKind::Count) }, sum_type)
            }
            Sum if is_number(ty) => (Number::Total(add(sum)), sum_type),
            Avg if is_number(ty) => {
                (Number::Mean { sum: add(sum), count: add(TotalKind::Count) }, ScalarType::Float64)
            }
            Min if is_ordered => (Number::Total(add(TotalKind::Min)), ty),
            Max if is_ordered => (Number::Total(add(TotalKind::Max)), ty),
            Sum | Avg | Min | Max => return Err(AggregateError::WrongType(function, ty)),
            LastN => return Ok((self.add_list(aggregate, operand)?, FeatureType::List(ty))),
        };
        Ok((Formula::Number(number), FeatureType::Scalar(result_type)))
    }

    fn add_total(&mut self, total: Total, window: Window) -> usize {
        let window_since = *self.windows.entry(window).or_insert(self.version);
        // A total that is older than the window has tiles that are too coarse or too few for it.
        let serves = |old: &Total, new: &Total| {
            old.since >= window_since
                && (old.kind, old.operand, &old.filter) == (new.kind, new.operand, &new.filter)
        };
        let total = find_or_push(&mut self.totals, total, serves);
        find_or_push(&mut self.window_totals, WindowTotal { window, total }, PartialEq::eq)
    }

    fn add_list(
        &mut self,
        aggregate: &WindowAggregate,
        operand: Operand,
    ) -> Result<Formula, AggregateError> {
        let n = aggregate.n.filter(|n| (1..=LIST_LENGTH).contains(n));
        let n = n.ok_or(AggregateError::InvalidLength)?;
        let ty = self.type_of(operand);
        let new = List {
            filter: aggregate.filter.clone(),
            window: aggregate.window,
            n,
            columns: Vec::new(),
            since: self.version,
        };
        let has_same_events = |one: &List, other: &List| {
            (&one.filter, one.window, one.n) == (&other.filter, other.window, other.n)
        };
        let list = find_or_push(&mut self.lists, new, has_same_events);
        let column = find_or_push(&mut self.lists[list].columns, (operand, ty), PartialEq::eq);
        Ok(Formula::List { list, column })
    }

    fn type_of(&self, operand: Operand) -> ScalarType {
        match operand {
            Operand::EventTime => ScalarType::Timestamp,
            Operand::Field(field) => self.fields[usize::from(field.0)],
        }
    }

    /// The schema of the computed features. No row is stored in it.
    pub fn feature_schema(&self, view: RowSetId, version: SchemaVersion) -> RowSchema {
        RowSchema::new(
            view,
            version,
            self.features.iter().map(|(_, ty)| Column::new(*ty)).collect(),
        )
    }

    pub const fn feature_count(&self) -> usize {
        self.features.len()
    }

    /// The `n` of a `last_n` feature.
    pub fn list_length(&self, feature: FeatureId) -> Option<usize> {
        match self.features[usize::from(feature.0)].0 {
            Formula::List { list, .. } => Some(self.lists[list].n),
            Formula::Number(_) | Formula::Ratio(_) => None,
        }
    }

    /// For a `last_n` feature: the columns of its list. An event must have them all, and they order events
    /// with equal times.
    pub fn list_columns(&self, feature: FeatureId) -> Vec<Operand> {
        match self.features[usize::from(feature.0)].0 {
            Formula::List { list, .. } => {
                self.lists[list].columns.iter().map(|column| column.0).collect()
            }
            Formula::Number(_) | Formula::Ratio(_) => Vec::new(),
        }
    }

    /// Whether both schemas store the same, so that the rows of one have all features of the other.
    pub fn has_same_state(&self, other: &Self) -> bool {
        (&self.totals, &self.lists) == (&other.totals, &other.lists)
    }

    /// Checks that the events which this schema has counted can fill what a later one adds.
    pub fn check_window_build(&self, later: &Self) -> Result<(), WindowBuildError> {
        if !later.lists.starts_with(&self.lists) {
            return Err(WindowBuildError::NewListColumn);
        }
        let is_covered = |new: &EventFilter| {
            self.filters().any(|old| {
                old.iter().all(|(field, values)| {
                    new.get(field).is_some_and(|new_values| new_values.is_subset(values))
                })
            })
        };
        let is_covered_by_values = |new: &EventFilter| {
            new.iter().any(|(field, values)| {
                values.iter().all(|value| {
                    let mut narrower = new.clone();
                    narrower.insert(*field, [value.clone()].into());
                    is_covered(&narrower)
                })
            })
        };
        let has_events =
            later.filters().all(|filter| is_covered(filter) || is_covered_by_values(filter));
        has_events.then_some(()).ok_or(WindowBuildError::OtherEvents)
    }

    /// The fields that the features aggregate or filter by.
    pub fn used_fields(&self) -> BTreeSet<FeatureId> {
        let of_lists = self.lists.iter().flat_map(|list| &list.columns).map(|column| column.0);
        let operands = self.totals.iter().map(|total| total.operand).chain(of_lists);
        let aggregated = operands.filter_map(|operand| match operand {
            Operand::Field(field) => Some(field),
            Operand::EventTime => None,
        });
        aggregated.chain(self.filters().flat_map(BTreeMap::keys).copied()).collect()
    }

    pub(crate) fn filters(&self) -> impl Iterator<Item = &EventFilter> {
        let of_lists = self.lists.iter().map(|list| &list.filter);
        self.totals.iter().map(|total| &total.filter).chain(of_lists)
    }

    /// The versions that have added the totals or the list of a feature.
    pub fn versions_of(&self, feature: FeatureId) -> BTreeSet<SchemaVersion> {
        let formula = &self.features[usize::from(feature.0)].0;
        let of_list = match formula {
            Formula::List { list, .. } => Some(self.lists[*list].since),
            Formula::Number(_) | Formula::Ratio(_) => None,
        };
        let totals = formula.window_totals().map(|index| self.window_totals[index].total);
        totals.map(|total| self.totals[total].since).chain(of_list).collect()
    }

    /// The longest window of the versions up to this one.
    ///
    /// # Panics
    /// If they have no feature.
    pub fn longest_window_of(&self, version: SchemaVersion) -> Window {
        let of_totals = self.windows.iter().map(|(window, since)| (*window, *since));
        let windows = self.lists.iter().map(|list| (list.window, list.since)).chain(of_totals);
        let longest = windows.filter(|(_, since)| *since <= version).max();
        longest.expect("an aggregate view has a feature").0
    }

    pub fn longest_window(&self) -> Window {
        self.longest_window_of(self.version)
    }

    /// The time before which a view with this expiry watermark may have lost rows with events.
    pub fn forgotten_by(&self, watermark: EventTime, max_future: Duration) -> EventTime {
        watermark.plus(self.max_base_age() + max_future + CLOCK_MARGIN)
    }

    /// How long after a base was written its overlay may still be written.
    pub(crate) fn max_base_age(&self) -> Duration {
        self.longest_window().hop()
    }

    /// How long a row is needed after it was written, if events may be `max_future` ahead. For a base
    /// that includes the time for which its overlay is needed.
    pub fn retention(&self, max_future: Duration) -> Duration {
        let longest = self.longest_window();
        longest.length() + longest.hop() + self.max_base_age() + max_future + 2 * CLOCK_MARGIN
    }

    /// An upper bound for the size of a partial aggregate, if events may be `max_future` ahead.
    pub fn max_partial_bytes(&self, max_future: Duration) -> usize {
        const HEADER_BYTES: usize = 40;
        const START_BYTES: usize = 4;
        let mut tile_count = 0;
        let mut covered = Duration::ZERO;
        for window in self.windows.keys() {
            let reach = window.length() + max_future + CLOCK_MARGIN;
            tile_count += (reach - covered).div_duration_f64(window.hop()) as usize + 2;
            covered = reach;
        }
        let totals: usize = self.totals.iter().map(|total| total.kind.max_width()).sum();
        let lists: usize = self.lists.iter().map(List::max_bytes).sum();
        HEADER_BYTES
            + self.totals.len()
            + tile_count * (START_BYTES + totals)
            + offsets::MAX_BYTES
            + lists
    }
}

const fn is_number(ty: ScalarType) -> bool {
    matches!(ty, ScalarType::Int32 | ScalarType::Int64 | ScalarType::Float32 | ScalarType::Float64)
}

/// Returns the index of the item that is the same as `new`, and adds `new` if there is none.
fn find_or_push<T>(items: &mut Vec<T>, new: T, is_same: impl Fn(&T, &T) -> bool) -> usize {
    items.iter().position(|item| is_same(item, &new)).unwrap_or_else(|| {
        items.push(new);
        items.len() - 1
    })
}
