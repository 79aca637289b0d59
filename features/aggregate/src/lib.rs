//! Aggregates over windows of events: how they are stored, updated and read. The crate is pure.
//!
//! An increment never leaves its primary. The primary [adds events](add_events) to a *partial
//! aggregate* that only it writes, and the result is replicated as a value with a version. A
//! [lookup](AggregateReader) combines the partial aggregates of all writers.
//!
//! A key has up to two rows. Its *base* has the complete partial aggregates. Its *overlay* has what
//! was added since, so that most writes are small. A training set needs no rows: it [sweeps](Sweep)
//! through the events of each key with the same totals, lists and formulas.
//! `docs/internals/streams.md` has the design.

mod decay;
mod deviation;
mod event;
mod filter;
mod float_sum;
mod formula;
mod function;
mod histogram;
mod list;
mod number;
mod offsets;
mod partial;
mod patch;
mod plan;
mod read;
mod schema;
mod sweep;
mod tiles;
mod update;
mod window;
mod window_build;

pub use decay::Decay;
pub use event::{Event, EventError, TopicOffset};
pub use filter::{Comparison, Condition, EventFilter};
pub use function::{
    Aggregate, AggregateError, AggregateFunction, Operand, Operation, Term, WindowAggregate,
};
pub use patch::{PatchKind, apply_patch, is_patched};
pub use plan::{InvalidStepError, PlannedEvents, PlannedStep};
pub use read::{AggregateQuery, AggregateReader, ReadError};
pub use schema::{AggregateSchema, FloatSums, Precision, WindowBuildError};
pub use sweep::Sweep;
pub use update::{EventCounts, KeyRows, Layer, Update, UpdateContext, add_events};
pub use window::{InvalidWindowError, Window};
pub use window_build::{BuiltKey, WindowBuild};

/// The limits of aggregate views.
pub mod limits {
    use std::time::Duration;

    /// The shortest window. It has 12 of the shortest hops.
    pub const MIN_WINDOW: Duration = Duration::from_mins(2);
    /// The longest window: five years with their leap days. Tombstones stay that long.
    pub const MAX_WINDOW: Duration = Duration::from_hours(1_827 * 24);
    /// The longest window whose tiles last at most a day.
    pub const MAX_DAILY_WINDOW: Duration = Duration::from_hours(366 * 24);
    /// The shortest half-life. Clocks may disagree by about as much.
    pub const MIN_HALF_LIFE: Duration = CLOCK_MARGIN;
    /// Half-lives in a window. With more of them, weighted values could overflow.
    pub const HALF_LIVES_PER_WINDOW: u32 = 400;
    /// By how many half-lives an event may be dated ahead.
    pub const HALF_LIVES_AHEAD: u32 = 16;
    /// Values of this size could overflow when they are squared or weighted. A window with such a
    /// value has no standard deviation and no decayed sum.
    pub const HUGE_VALUE: f64 = 1e140;
    /// The largest result of a distinct count, which stores an entry for each value.
    pub const DISTINCT_VALUES: usize = 1_000;
    /// Elements of a list.
    pub const LIST_LENGTH: usize = 256;
    /// Bytes of a string in a list.
    pub const LIST_STRING_BYTES: usize = 64;
    /// Fields of an event.
    pub const FIELDS: usize = 64;
    /// Sources of a view. Each has its own partial aggregates.
    pub const SOURCES: usize = 8;
    /// Partitions of a topic. A partial aggregate has an offset for each.
    pub const PARTITIONS: usize = 256;
    /// Bytes of a partial aggregate, if each sum of floats counts as 8 bytes. A lookup reads them all.
    pub const PARTIAL_BYTES: usize = 32 << 10;
    /// Further bytes of a partial aggregate, for percentiles and distinct counts. Only keys with
    /// tens of thousands of events come near this.
    pub const SKETCH_BYTES: usize = 96 << 10;
    /// How far the clock of a lookup may be behind that of a primary.
    pub const CLOCK_MARGIN: Duration = Duration::from_mins(1);
    /// The size up to which a partial aggregate gets no overlay, which would need a second record
    /// and a second read.
    pub const SMALL_PARTIAL_BYTES: usize = 96;
}
