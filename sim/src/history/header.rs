//! The header of a history: the facts about views, clocks and the cluster that the checker needs.

use super::data::{CellBytes, text};
use proto::{
    id::{ClusterId, EntityId, FeatureId, ViewId},
    schema::Column,
};
use serde::{Deserialize, Serialize};

/// The version of the format that this program reads and writes.
pub const FORMAT: u32 = 1;

/// The first line of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryHeader {
    /// Must be [`FORMAT`].
    pub format: u32,
    /// Describes the run to people who read the file.
    pub title: String,
    /// The seed of the run, if it had one.
    pub seed: u64,
    /// The cluster of all tokens in the history.
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// The number of regions that accept writes. With one region, the write times of a row have the
    /// order in which the writes happened.
    pub regions: u16,
    /// Microseconds since 1970 at time 0 of the history.
    pub wall_at_start: u64,
    /// The largest error, in microseconds, of any clock that the cluster uses. It covers injected
    /// clock faults and HLC timestamps that are ahead of the wall clock.
    pub clock_error: u64,
    /// All views that are written or read.
    pub views: Vec<ViewRule>,
}

impl HistoryHeader {
    /// The rules of a view, if the history declares it.
    pub fn view(&self, view: ViewId) -> Option<&ViewRule> {
        self.views.iter().find(|rule| rule.view == view)
    }
}

/// The time that decides which of two writes wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryOrderBy {
    /// The event time that the client sets.
    EventTime,
    /// The write time that the primary sets. Responses return it instead of the event time.
    WriteTime,
}

/// The rules of one view. They do not change within a history. If a run changes a view's
/// definition, it needs two histories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewRule {
    pub view: ViewId,
    /// The entity of the view. All views of one entity are read from one state of the shard.
    pub entity: EntityId,
    /// The columns in the order of their feature ids. No feature combines regions, because the
    /// checker does not support regional values.
    pub columns: Vec<Column>,
    /// The default of each column that has one.
    pub defaults: Vec<(FeatureId, CellBytes)>,
    pub order_by: HistoryOrderBy,
    /// The maximum age of a present value in microseconds.
    pub ttl: Option<u64>,
    /// Microseconds after the TTL until a store may delete rows.
    pub purge_after: Option<u64>,
}
