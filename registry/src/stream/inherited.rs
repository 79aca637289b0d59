//! What the registry keeps about an aggregate view that is older than its stream.
//!
//! Such a view once counted its events directly, and archived them in a table of its own. The crate
//! `migrate` *converts* it: the view gets a stream, its rows become the served generation, and each
//! region *imports* the old table into the stream's. Only that crate writes the types of this file.

use super::Stream;
use crate::{
    aggregation::{Computation, WindowComputation},
    state::{Registry, View},
};
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, Revision, SourceId},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// When a view began to use its stream. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversion {
    /// A request whose id has an earlier time may have been counted without the stream.
    pub cutover_millis: Option<u64>,
    /// The view's old table has no later events.
    pub closed_at_millis: Option<u64>,
}

/// What a stream knows about the events that its view had counted before the stream began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inheritance {
    /// The revision in which the view got the stream.
    pub converted_at: Revision,
    /// The number of fields in the view's old table, which are the stream's first fields.
    pub field_count: usize,
    /// The view's features at the conversion. The old table has only the events that they selected.
    pub computations: Vec<Computation>,
    /// The last Kafka records that are imported. The stream appends only later ones.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// The regions whose events are not yet copied from the old table. Builds, loads and training
    /// sets wait until there are none.
    pub pending_imports: BTreeSet<RegionId>,
    /// For each region that was absent at its import, the region whose store has got its events.
    pub imported_by: BTreeMap<RegionId, RegionId>,
}

/// The one load that a view could take before it had a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventLoad {
    /// The region that accepts its events.
    pub region: Name,
    /// A hash of its files, and of how they are read.
    pub fingerprint: u32,
    pub is_complete: bool,
    /// How long after its own time each event counts in training sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_after_micros: Option<u64>,
    /// Until then, no row with its offsets expires. In milliseconds since 1970.
    pub offsets_kept_until_millis: u64,
    /// Whether it was sent again after that, so that the history may have its events twice.
    pub was_repeated_late: bool,
}

/// How far the windows that one version of a view's schema has added were filled with earlier events,
/// by the region that had accepted the events.
pub type RegionBuilds = BTreeMap<Name, BuildProgress>;

/// Times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BuildProgress {
    /// It has the events that were accepted before this time.
    pub before_millis: u64,
    /// The history may have lacked the events before this time.
    pub lacks_before_millis: u64,
}

impl Inheritance {
    /// Whether a computation selects events that the old table of `view` has not kept.
    pub fn lacks_events_of(&self, view: &View, window: &WindowComputation) -> bool {
        // Only the filter matters, and a count cannot conflict with the old lists.
        let function = aggregate::AggregateFunction::Count;
        let count = WindowComputation { function, of: None, n: None, p: None, ..window.clone() };
        let mut extended = self.computations.clone();
        extended.push(Computation::Window(count));
        let schemas = view.schema_of(&self.computations).ok().zip(view.schema_of(&extended).ok());
        schemas.is_none_or(|(before, after)| before.check_window_build(&after).is_err())
    }
}

impl Stream {
    /// Whether the table still lacks events that the view had before its conversion.
    pub fn is_importing(&self) -> bool {
        self.inherited.as_ref().is_some_and(|inherited| !inherited.pending_imports.is_empty())
    }
}

impl View {
    /// Whether this is an aggregate view that has no stream yet. It takes no events. A registry has
    /// such a view only during a restore, among its removed views, or until an upgrade is final.
    pub fn is_unconverted(&self) -> bool {
        self.aggregation.is_some() && self.stream_id().is_none()
    }

    /// Refuses what needs the view's stream, such as a write or a training set.
    pub fn check_is_converted(&self) -> Result<(), RequestError> {
        if !self.is_unconverted() {
            return Ok(());
        }
        let message = format!(
            "view {} waits for its upgrade; upgrade all nodes, and run `atoll upgrade finalize`",
            self.label()
        );
        Err(RequestError::new(ErrorReason::NotReady, message))
    }

    /// For a converted view: the time by which all events of its old table were known.
    pub fn imported_through_millis(&self) -> Option<u64> {
        self.aggregation.as_ref()?.conversion.as_ref()?.closed_at_millis
    }
}

impl Registry {
    /// The view whose old table a stream has imported, if there is one.
    pub fn converted_view_of(&self, stream: &View) -> Option<&View> {
        stream.stream.as_ref()?.inherited.as_ref()?;
        self.owner_of(stream).map(AsRef::as_ref)
    }
}
