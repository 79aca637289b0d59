//! What an aggregate view stores for its features, and how each feature follows from that.
//!
//! Features share what they can. All windows have the same *totals*, and `last_n` features with the
//! same filter, window and length share one list, so that their elements line up.
//!
//! A later version of the view can add totals and lists. They count the events that are added from then on, and
//! get the earlier ones from a [`WindowBuild`](crate::WindowBuild).

use crate::{
    decay::Decay,
    filter::{EventFilter, is_covered},
    float_sum::BinParity,
    formula::{DecayedSum, Dependencies, Formula},
    function::{Aggregate, AggregateError, Operand, Operation, Term, WindowAggregate},
    histogram::MAX_BUCKETS,
    limits::CLOCK_MARGIN,
    list::{List, ListKind},
    number::is_number,
    offsets,
    tiles::{Summand, Total, TotalKind},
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
    sync::Arc,
    time::Duration,
};

/// How a view adds floats. This decides the layout of its tiles, so it never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FloatSums {
    /// Only in converted views. The last bits depend on the order in which events arrive.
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

/// What a view stores for standard deviations and percentiles. Only a build can change this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Precision {
    /// The layout before cluster format 7: rounded squares, and only the buckets of a histogram.
    #[default]
    Rounded,
    /// Also the exact sums of the squares, and the smallest and the largest value of each histogram.
    Full,
}

impl Precision {
    pub fn is_rounded(&self) -> bool {
        *self == Self::Rounded
    }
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

/// The features of an aggregate view, and the content of its partial aggregates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregateSchema {
    pub(crate) fields: Vec<ScalarType>,
    float_sums: FloatSums,
    precision: Precision,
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
            precision: Precision::Full,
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

    /// Chooses the precision of the features that are added next.
    #[must_use]
    pub fn with_precision(self, precision: Precision) -> Self {
        Self { precision, ..self }
    }

    /// Whether any feature's results depend on the [`Precision`].
    pub fn depends_on_precision(&self) -> bool {
        self.totals.iter().any(|total| total.summand == Summand::Square)
            || self.lists.iter().any(|list| list.kind == ListKind::Histograms)
    }

    /// Whether a [retraction](crate::Event::retracted) leaves nothing of its event behind.
    pub fn has_inverse(&self) -> bool {
        let is_extreme = |total: &Total| matches!(total.kind, TotalKind::Min | TotalKind::Max);
        self.lists.is_empty() && !self.totals.iter().any(is_extreme)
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
                (Formula::Divide(numbers.into()), FeatureType::Scalar(ScalarType::Float64))
            }
        };
        self.features.push((formula, ty));
        Ok(ty)
    }

    fn add_number(&mut self, aggregate: &WindowAggregate) -> Result<Formula, AggregateError> {
        match self.add_aggregate(aggregate)? {
            (formula, FeatureType::Scalar(ty)) if is_number(ty) => Ok(formula),
            (_, ty) => Err(AggregateError::RatioOfOtherType(ty)),
        }
    }

    fn add_aggregate(
        &mut self,
        aggregate: &WindowAggregate,
    ) -> Result<(Formula, FeatureType), AggregateError> {
        let (_, ty) = self.column_of(aggregate);
        let term = aggregate.to_term(ty)?;
        Ok((self.add_term(&term, aggregate), term.operation.result_type(ty)))
    }

    /// The operations that compute an aggregate of this schema's fields.
    pub fn term_of(&self, aggregate: &WindowAggregate) -> Result<Term, AggregateError> {
        let (_, ty) = self.column_of(aggregate);
        aggregate.to_term(ty)
    }

    /// Adds the state that a term reads. The order of the additions decides the stored layout.
    pub(crate) fn add_term(&mut self, term: &Term, aggregate: &WindowAggregate) -> Formula {
        let operands = term.operands.iter().map(|term| self.add_term(term, aggregate)).collect();
        let is_plain = self.float_sums.is_plain() && aggregate.function.is_known_to_old_release();
        let mut total = |kind| Formula::Total(self.add_total(kind, Summand::Value, aggregate));
        match term.operation {
            Operation::Count => total(TotalKind::Count),
            Operation::IntegerSum => total(TotalKind::IntegerSum),
            Operation::Min => total(TotalKind::Min),
            Operation::Max => total(TotalKind::Max),
            Operation::FloatSum if is_plain => total(TotalKind::FloatSum),
            Operation::FloatSum => Formula::BinnedSum(self.add_bins(Summand::Value, aggregate)),
            Operation::SumOfSquares => {
                let squares = self.add_bins(Summand::Square, aggregate);
                if self.precision.is_rounded() {
                    return Formula::BinnedSum(squares);
                }
                if self.column_of(aggregate).1 == ScalarType::Int64 {
                    let sums = [Summand::Integer, Summand::IntegerSquare]
                        .map(|summand| self.add_total(TotalKind::IntegerSum, summand, aggregate));
                    return Formula::IntegerSquares([squares, sums].into());
                }
                Formula::Squares([squares, self.add_bins(Summand::SquareError, aggregate)].into())
            }
            Operation::DecayedCount => self.add_decayed_sum(Summand::Weight, None, aggregate),
            Operation::DecayedSum => {
                let huge_count = self.add_total(TotalKind::HugeCount, Summand::Value, aggregate);
                self.add_decayed_sum(Summand::WeightedValue, Some(huge_count), aggregate)
            }
            Operation::LastN => {
                let (list, column) = self.add_list(ListKind::Events, aggregate);
                Formula::List { list, column }
            }
            Operation::LastDistinct => {
                let (list, column) = self.add_list(ListKind::DistinctValues, aggregate);
                Formula::List { list, column }
            }
            // Unlike a list of events, this one is never lined up with those of other fields.
            Operation::Last => {
                let aggregate = WindowAggregate { n: Some(1), ..aggregate.clone() };
                let (list, _) = self.add_list(ListKind::DistinctValues, &aggregate);
                Formula::Newest { list }
            }
            Operation::CountDistinct => {
                let (list, _) = self.add_list(ListKind::DistinctHashes, aggregate);
                Formula::Length { list }
            }
            Operation::Percentile => {
                let (list, _) = self.add_list(ListKind::Histograms, aggregate);
                let fraction = aggregate.p.expect("the function requires `p`");
                Formula::Percentile { list, fraction_bits: fraction.to_bits() }
            }
            Operation::Divide | Operation::StandardDeviation => {
                Formula::of_operands(term.operation, operands)
            }
        }
    }

    fn add_decayed_sum(
        &mut self,
        summand: fn(Decay, u64) -> Summand,
        huge_count: Option<usize>,
        aggregate: &WindowAggregate,
    ) -> Formula {
        let decay = aggregate.decay().expect("the half-life was checked");
        let bins = [0, 1].map(|parity| self.add_bins(summand(decay, parity), aggregate));
        Formula::Decayed(Arc::new(DecayedSum { decay, window: aggregate.window, bins, huge_count }))
    }

    fn add_bins(&mut self, summand: Summand, aggregate: &WindowAggregate) -> [usize; 2] {
        [BinParity::Even, BinParity::Odd]
            .map(|parity| self.add_total(TotalKind::FloatBin(parity), summand, aggregate))
    }

    fn add_total(
        &mut self,
        kind: TotalKind,
        summand: Summand,
        aggregate: &WindowAggregate,
    ) -> usize {
        let (operand, ty) = self.column_of(aggregate);
        let filter = aggregate.filter.clone();
        let total = Total { kind, summand, operand, ty, filter, since: self.version };
        let window = aggregate.window;
        let window_since = *self.windows.entry(window).or_insert(self.version);
        // A total that is older than the window has tiles that are too coarse or too few for it.
        let serves = |old: &Total, new: &Total| {
            old.since >= window_since
                && (old.kind, old.summand, old.operand) == (new.kind, new.summand, new.operand)
                && old.filter == new.filter
        };
        let total = find_or_push(&mut self.totals, total, serves);
        find_or_push(&mut self.window_totals, WindowTotal { window, total }, PartialEq::eq)
    }

    /// Returns the index of the list, and that of the aggregate's column in it.
    fn add_list(&mut self, kind: ListKind, aggregate: &WindowAggregate) -> (usize, usize) {
        let column = self.column_of(aggregate);
        let new = List {
            kind,
            filter: aggregate.filter.clone(),
            window: aggregate.window,
            n: aggregate.n.unwrap_or(MAX_BUCKETS),
            columns: vec![column],
            precision: self.precision,
            since: self.version,
        };
        let has_same_entries = |old: &List, new: &List| {
            (old.kind, &old.filter, old.window, old.n) == (kind, &new.filter, new.window, new.n)
                && (kind == ListKind::Events || old.columns == new.columns)
        };
        let list = find_or_push(&mut self.lists, new, has_same_entries);
        (list, find_or_push(&mut self.lists[list].columns, column, PartialEq::eq))
    }

    /// The value that an aggregate reads, and its type.
    pub(crate) fn column_of(&self, aggregate: &WindowAggregate) -> (Operand, ScalarType) {
        match aggregate.operand {
            None | Some(Operand::EventTime) => (Operand::EventTime, ScalarType::Timestamp),
            Some(operand @ Operand::Field(field)) => (operand, self.fields[usize::from(field.0)]),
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

    /// The `n` of a feature that is a list.
    pub fn list_length(&self, feature: FeatureId) -> Option<usize> {
        let (Formula::List { list, .. }, _) = self.features[usize::from(feature.0)] else {
            return None;
        };
        Some(self.lists[list].n)
    }

    /// For a feature that is a list: the columns of the stored list. An event must have them all,
    /// and they order events with equal times.
    pub fn list_columns(&self, feature: FeatureId) -> Vec<Operand> {
        let columns = self.list_of(feature).into_iter().flat_map(|list| &list.columns);
        columns.map(|(operand, _)| *operand).collect()
    }

    /// The features that leave out an event whose text is longer than a list keeps.
    pub fn text_lists(&self) -> impl Iterator<Item = FeatureId> {
        let features = (0..).map(FeatureId).take(self.features.len());
        features.filter(|feature| {
            self.list_of(*feature).is_some_and(|list| list.text_fields().next().is_some())
        })
    }

    pub(crate) fn list_of(&self, feature: FeatureId) -> Option<&List> {
        let (formula, _) = &self.features[usize::from(feature.0)];
        let (Formula::List { list, .. } | Formula::Newest { list }) = formula else { return None };
        Some(&self.lists[*list])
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
        let own_filters: Vec<_> = self.filters().collect();
        let has_events = later.filters().all(|filter| is_covered(filter, &own_filters));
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
        let read = Dependencies::of(std::slice::from_ref(formula));
        let of_lists = read.lists.iter().map(|list| self.lists[*list].since);
        let totals = read.window_totals.iter().map(|index| self.window_totals[*index].total);
        totals.map(|total| self.totals[total].since).chain(of_lists).collect()
    }

    /// The longest window of the versions up to this one, with their longest hop.
    ///
    /// # Panics
    /// If they have no feature.
    pub fn longest_window_of(&self, version: SchemaVersion) -> Window {
        let of_totals = self.windows.iter().map(|(window, since)| (*window, *since));
        let windows = self.lists.iter().map(|list| (list.window, list.since)).chain(of_totals);
        let windows = windows.filter(|(_, since)| *since <= version).map(|(window, _)| window);
        windows.reduce(Window::enclose).expect("an aggregate view has a feature")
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

    /// The size of a full partial aggregate, if events may be `max_future` ahead.
    pub fn max_partial_bytes(&self, max_future: Duration) -> usize {
        self.bytes_without_sketches(max_future, |total| total.kind.max_width())
            + self.sketch_bytes(max_future, self.precision)
    }

    /// What counts toward [`SKETCH_BYTES`](crate::limits::SKETCH_BYTES).
    pub fn max_sketch_bytes(&self, max_future: Duration) -> usize {
        self.sketch_bytes(max_future, Precision::Rounded)
    }

    fn sketch_bytes(&self, max_future: Duration, precision: Precision) -> usize {
        let sketches = self.lists.iter().filter(|list| list.kind.is_sketch());
        sketches.map(|list| list.max_bytes(max_future, precision)).sum()
    }

    /// What counts toward [`PARTIAL_BYTES`](crate::limits::PARTIAL_BYTES).
    pub fn nominal_partial_bytes(&self, max_future: Duration) -> usize {
        self.bytes_without_sketches(max_future, |total| match total.kind {
            _ if total.summand.adds_precision() => 0,
            TotalKind::FloatBin(_) => TotalKind::FloatSum.max_width() / 2,
            kind => kind.max_width(),
        })
    }

    fn bytes_without_sketches(&self, max_future: Duration, width: fn(&Total) -> usize) -> usize {
        const HEADER_BYTES: usize = 40;
        const START_BYTES: usize = 4;
        let mut tile_count = 0;
        let mut covered = Duration::ZERO;
        for window in self.windows.keys() {
            let reach = window.length() + max_future + CLOCK_MARGIN;
            tile_count += (reach - covered).div_duration_f64(window.hop()) as usize + 2;
            covered = reach;
        }
        let widths = self.totals.iter().map(width).filter(|width| *width > 0);
        let totals: usize = widths.clone().sum();
        let lists = self.lists.iter().filter(|list| !list.kind.is_sketch());
        let lists: usize = lists.map(|list| list.max_bytes(max_future, self.precision)).sum();
        HEADER_BYTES
            + widths.count()
            + tile_count * (START_BYTES + totals)
            + offsets::MAX_BYTES
            + lists
    }
}

/// Returns the index of the item that is the same as `new`, and adds `new` if there is none.
fn find_or_push<T>(items: &mut Vec<T>, new: T, is_same: impl Fn(&T, &T) -> bool) -> usize {
    items.iter().position(|item| is_same(item, &new)).unwrap_or_else(|| {
        items.push(new);
        items.len() - 1
    })
}
