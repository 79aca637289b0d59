//! A row in memory, on which the merge rule works.
//!
//! Only code that inspects a row's cells builds one: merges, responses with exceptional cells,
//! repair.

use crate::{
    hlc::Hlc,
    id::{FeatureId, RegionId, SchemaVersion, SourceId},
    schema::{Combine, RowSchema},
    time::EventTime,
    value,
    version::{CellVersion, DeletionMark},
};
use bytes::Bytes;
use smallvec::SmallVec;

/// A cell's value in its stored bytes, or an explicitly written null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CellValue {
    /// An explicitly written null.
    Null,
    /// The stored bytes of a value of the column's type.
    Value(Bytes),
}

/// One region's value of a cell, if the feature combines regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionalValue {
    /// The region named in the write; not always the write's origin.
    pub region: RegionId,
    /// The version of this value alone.
    pub version: CellVersion,
    pub content: CellValue,
}

/// Who adds events to a partial aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventWriter {
    /// The write API of the region that accepts the events.
    Region(RegionId),
    /// A Kafka topic, whichever region reads it.
    Source(SourceId),
    /// Like [`Self::Region`], for the events since the cut of a patch that is not settled yet.
    RecentOfRegion(RegionId),
    /// The same for [`Self::Source`].
    RecentOfSource(SourceId),
    /// What the last patch has computed from the events of a region, until it is settled.
    Patch(RegionId),
    /// What a version of the view's schema has added, for the events that a region had accepted before.
    WindowBuild { origin: RegionId, version: SchemaVersion },
    /// The one load of past events that a view can have.
    Load,
}

impl EventWriter {
    const FIRST_SOURCE: u32 = 1 << u16::BITS;
    const FIRST_RECENT_REGION: u32 = 1 << 30;
    const FIRST_RECENT_SOURCE: u32 = Self::FIRST_RECENT_REGION + Self::FIRST_SOURCE;
    const FIRST_PATCH: u32 = 3 << 29;
    const FIRST_WINDOW_BUILD: u32 = 1 << 31;

    /// The number that stands for the writer in records and messages.
    pub fn to_number(self) -> u32 {
        match self {
            Self::Region(region) => region.0.into(),
            Self::Source(source) => Self::FIRST_SOURCE + source.0,
            Self::RecentOfRegion(region) => Self::FIRST_RECENT_REGION + u32::from(region.0),
            Self::RecentOfSource(source) => Self::FIRST_RECENT_SOURCE + source.0,
            Self::Patch(origin) => Self::FIRST_PATCH + u32::from(origin.0),
            Self::WindowBuild { origin, version } => {
                Self::FIRST_WINDOW_BUILD | u32::from(origin.0) << u16::BITS | u32::from(version.0)
            }
            Self::Load => u32::MAX,
        }
    }

    pub const fn from_number(number: u32) -> Self {
        match number {
            u32::MAX => Self::Load,
            Self::FIRST_WINDOW_BUILD.. => Self::WindowBuild {
                origin: RegionId(((number - Self::FIRST_WINDOW_BUILD) >> u16::BITS) as u16),
                version: SchemaVersion(number as u16),
            },
            Self::FIRST_PATCH.. => Self::Patch(RegionId(number as u16)),
            Self::FIRST_RECENT_SOURCE.. => {
                Self::RecentOfSource(SourceId(number - Self::FIRST_RECENT_SOURCE))
            }
            Self::FIRST_RECENT_REGION.. => Self::RecentOfRegion(RegionId(number as u16)),
            Self::FIRST_SOURCE.. => Self::Source(SourceId(number - Self::FIRST_SOURCE)),
            region => Self::Region(RegionId(region as u16)),
        }
    }

    /// The writer that takes over this one's events when their patch is settled. Most keep their own.
    #[must_use]
    pub const fn settled(self) -> Self {
        match self {
            Self::RecentOfRegion(region) => Self::Region(region),
            Self::RecentOfSource(source) => Self::Source(source),
            Self::Patch(origin) => Self::WindowBuild { origin, version: SchemaVersion(1) },
            Self::Region(_) | Self::Source(_) | Self::WindowBuild { .. } | Self::Load => self,
        }
    }

    /// The writer of this one's live events since the cut of a patch.
    pub const fn recent(self) -> Option<Self> {
        match self {
            Self::Region(region) => Some(Self::RecentOfRegion(region)),
            Self::Source(source) => Some(Self::RecentOfSource(source)),
            Self::RecentOfRegion(_)
            | Self::RecentOfSource(_)
            | Self::Patch(_)
            | Self::WindowBuild { .. }
            | Self::Load => None,
        }
    }
}

/// What one writer's events add up to. Only the crate `aggregate` interprets the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialAggregate<B = Bytes> {
    pub writer: EventWriter,
    /// Its event time is the write time. That of a window build is the time through which it has read the history.
    pub version: CellVersion,
    /// It has no event that a deletion of this time or an earlier one removes. The time never falls as versions grow.
    pub deleted_through: EventTime,
    pub bytes: B,
}

/// One feature in a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cell {
    /// The latest value.
    Latest {
        /// The cell's version.
        version: CellVersion,
        /// The value.
        content: CellValue,
    },
    /// One value per region, ordered by region. Each region occurs once, and the list is never
    /// empty.
    Regional(SmallVec<RegionalValue, 1>),
    /// The only cell in a row of an aggregate view: one partial aggregate per writer, ordered by
    /// writer. The list is never empty.
    Aggregates(Vec<PartialAggregate>),
}

/// The latest values of one view for one entity key, and the version of its last deletion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Row {
    /// The last deletion. It hides every cell whose version is not larger.
    pub deletion: Option<CellVersion>,
    /// Where that deletion stands in a changelog, if it came from one.
    pub deletion_mark: Option<DeletionMark>,
    /// The cells by feature id; `None` was never set. Trailing cells may be missing.
    pub cells: Vec<Option<Cell>>,
}

impl Cell {
    /// A written cell. If the feature combines regions, it is the value of `region`.
    pub fn new(
        version: CellVersion,
        content: CellValue,
        combine: Combine,
        region: RegionId,
    ) -> Self {
        match combine {
            Combine::Latest => Self::Latest { version, content },
            Combine::Sum | Combine::Min | Combine::Max => {
                Self::Regional(SmallVec::from([RegionalValue { region, version, content }]))
            }
        }
    }

    /// The largest version in the cell.
    pub fn version(&self) -> CellVersion {
        match self {
            Self::Latest { version, .. } => *version,
            Self::Regional(values) => values
                .iter()
                .map(|value| value.version)
                .max()
                .expect("a cell with regional values has at least one"),
            Self::Aggregates(partials) => {
                let versions = partials.iter().map(|partial| partial.version);
                versions.max().expect("a cell with partial aggregates has at least one")
            }
        }
    }

    fn newest_write_time(&self) -> Hlc {
        match self {
            Self::Latest { version, .. } => version.write_time,
            Self::Regional(values) => {
                values.iter().map(|value| value.version.write_time).max().unwrap_or_default()
            }
            Self::Aggregates(_) => self.version().write_time,
        }
    }
}

impl Row {
    /// A row that was deleted and has no cells.
    pub const fn deleted(version: CellVersion) -> Self {
        Self { deletion: Some(version), deletion_mark: None, cells: Vec::new() }
    }

    /// Sets a cell, and extends the row if needed.
    pub fn set(&mut self, feature: FeatureId, cell: Cell) {
        let index = usize::from(feature.0);
        if self.cells.len() <= index {
            self.cells.resize(index + 1, None);
        }
        self.cells[index] = Some(cell);
    }

    /// The cell of a feature, if it was ever set.
    pub fn cell(&self, feature: FeatureId) -> Option<&Cell> {
        self.cells.get(usize::from(feature.0))?.as_ref()
    }

    /// A row of an aggregate view with one partial aggregate.
    pub fn from_partial(partial: PartialAggregate) -> Self {
        Self { cells: vec![Some(Cell::Aggregates(vec![partial]))], ..Self::default() }
    }

    /// The partial aggregates of a row of an aggregate view.
    pub fn partials(&self) -> &[PartialAggregate] {
        match self.cells.first() {
            Some(Some(Cell::Aggregates(partials))) => partials,
            Some(Some(Cell::Latest { .. } | Cell::Regional(_)) | None) | None => &[],
        }
    }

    /// Whether the row has neither a cell nor a deletion.
    pub fn is_empty(&self) -> bool {
        self.deletion.is_none() && !self.has_cells()
    }

    /// Whether any cell is set.
    pub fn has_cells(&self) -> bool {
        self.cells.iter().any(Option::is_some)
    }

    /// The largest version of the row's cells; without cells, that of its deletion.
    pub fn version(&self) -> Option<CellVersion> {
        self.cells.iter().flatten().map(Cell::version).max().or(self.deletion)
    }

    /// The largest write time of the row's cells and its deletion.
    pub fn newest_write_time(&self) -> Hlc {
        let write_times = self.cells.iter().flatten().map(Cell::newest_write_time);
        let deletion = self.deletion.map(|version| version.write_time);
        write_times.chain(deletion).max().unwrap_or_default()
    }

    /// Converts the row to a later schema of its view: values are widened, versions stay the same.
    ///
    /// # Panics
    /// If `to` is not a later schema of the same view; the registry allows no other change.
    #[must_use]
    pub fn widened(mut self, from: &RowSchema, to: &RowSchema) -> Self {
        if from.version() == to.version() {
            return self;
        }
        for (index, cell) in self.cells.iter_mut().enumerate() {
            let old = from.columns()[index].ty;
            let new = to.columns()[index].ty;
            if old != new
                && let Some(cell) = cell
            {
                for content in cell_values(cell) {
                    if let CellValue::Value(bytes) = content {
                        let widened_bytes =
                            value::widen(old, new, bytes).expect("the registry only widens types");
                        *bytes = widened_bytes.into();
                    }
                }
            }
        }
        self
    }

    /// Replaces the region ids in the row's versions and regional values. `new_region_id` returns the new
    /// id of a region, and different ids for different regions.
    #[must_use]
    pub fn map_regions(mut self, new_region_id: impl Fn(RegionId) -> RegionId) -> Self {
        let update_origin =
            |version: &mut CellVersion| version.origin = new_region_id(version.origin);
        self.deletion.iter_mut().for_each(update_origin);
        for cell in self.cells.iter_mut().flatten() {
            match cell {
                Cell::Latest { version, .. } => update_origin(version),
                Cell::Regional(values) => {
                    for value in values.iter_mut() {
                        update_origin(&mut value.version);
                        value.region = new_region_id(value.region);
                    }
                    values.sort_unstable_by_key(|value| value.region);
                }
                Cell::Aggregates(partials) => {
                    for partial in partials.iter_mut() {
                        update_origin(&mut partial.version);
                        if let EventWriter::Region(region) | EventWriter::RecentOfRegion(region) =
                            &mut partial.writer
                        {
                            *region = new_region_id(*region);
                        }
                    }
                    partials.sort_unstable_by_key(|partial| partial.writer);
                }
            }
        }
        self
    }

    /// The cells of the row, each with its event time and this write time.
    #[must_use]
    pub fn cells_written_at(mut self, write_time: Hlc) -> Self {
        for cell in self.cells.iter_mut().flatten() {
            match cell {
                Cell::Latest { version, .. } => version.write_time = write_time,
                Cell::Regional(values) => {
                    values.iter_mut().for_each(|value| value.version.write_time = write_time);
                }
                Cell::Aggregates(partials) => {
                    partials.iter_mut().for_each(|partial| partial.version.write_time = write_time);
                }
            }
        }
        self.trim_empty_cells();
        Self { cells: self.cells, ..Self::default() }
    }

    /// Drops everything older than the view's expiry watermark: that data no longer exists.
    pub fn drop_expired(&mut self, watermark: EventTime) {
        self.retain(|version| version.event_time >= watermark);
        self.retain_deletion(|version| version.event_time >= watermark);
    }

    /// Forgets the deletion and its mark, unless `keep` returns true for its version.
    pub fn retain_deletion(&mut self, keep: impl FnOnce(&CellVersion) -> bool) {
        self.deletion = self.deletion.filter(keep);
        self.deletion_mark = self.deletion.and(self.deletion_mark);
    }

    /// Brings the row into its canonical form, which has no unset cells at its end. Regional cells
    /// without values count as unset.
    pub(crate) fn trim_empty_cells(&mut self) {
        self.retain(|_| true);
    }

    /// Drops what the row's deletion hides. It hides a partial aggregate that began before it whatever
    /// its version, since a region that had not heard of the deletion has kept the deleted events.
    pub(crate) fn drop_deleted(&mut self) {
        let deletion = self.deletion;
        if let (Some(deletion), Some(Some(Cell::Aggregates(partials)))) =
            (deletion, self.cells.first_mut())
        {
            partials.retain(|partial| partial.deleted_through >= deletion.event_time);
        }
        self.retain(|version| deletion.is_none_or(|deletion| *version > deletion));
    }

    /// Retains the cells, regional values and partial aggregates for whose version `keep` returns true.
    pub(crate) fn retain(&mut self, keep: impl Fn(&CellVersion) -> bool) {
        for cell in &mut self.cells {
            let is_empty = match cell {
                Some(Cell::Latest { version, .. }) => !keep(version),
                Some(Cell::Regional(values)) => {
                    values.retain(|value| keep(&value.version));
                    values.is_empty()
                }
                Some(Cell::Aggregates(partials)) => {
                    partials.retain(|partial| keep(&partial.version));
                    partials.is_empty()
                }
                None => false,
            };
            if is_empty {
                *cell = None;
            }
        }
        while self.cells.last().is_some_and(Option::is_none) {
            self.cells.pop();
        }
    }
}

fn cell_values(cell: &mut Cell) -> impl Iterator<Item = &mut CellValue> {
    let (latest, values) = match cell {
        Cell::Latest { content, .. } => (Some(content), None),
        Cell::Regional(values) => (None, Some(values)),
        Cell::Aggregates(_) => (None, None),
    };
    latest.into_iter().chain(values.into_iter().flatten().map(|value| &mut value.content))
}
