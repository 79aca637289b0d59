//! The JSON in which the Python client describes views (`_training/kernel_plan.py`). Times are microseconds since 1970,
//! and periods include their start but not their end.

use crate::error::{Error, Result};
use aggregate::{Comparison, Operation, Precision};
use proto::{
    backfill::BackfillRules,
    schema::Combine,
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// A time after all examples.
pub(crate) const NEVER: i64 = 1 << 62;

pub(crate) fn parse<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(Error::plan)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ViewSpec {
    pub keys: Vec<KeySpec>,
    pub columns: Vec<ColumnSpec>,
    /// The name of the result's column that has one [`Reason`](crate::coverage::Reason) byte for each of `columns`.
    pub reasons: String,
    /// Set for the rebuild of a manifest.
    pub pinned: Option<PinnedSpec>,
    /// Rows count only if they happened or became known in this period, which includes its end.
    pub oldest: i64,
    pub latest: i64,
    pub arrivals: ArrivalsSpec,
    pub history: HistorySpec,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeySpec {
    /// Its name in the history, and in the examples.
    pub column: String,
    pub input: String,
    #[serde(rename = "type")]
    pub ty: ScalarType,
    /// Set if a feature supplies the key: its reasons, or those of the features that it is computed from.
    pub supplier: Option<Vec<ReasonPlace>>,
}

/// Where the reasons of a feature are: the name of a column, and the index of a byte in its values.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReasonPlace(pub String, pub usize);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ColumnSpec {
    /// Its name in the result.
    pub name: String,
    #[serde(rename = "type")]
    pub ty: FeatureType,
    pub stored_type: FeatureType,
    pub default_json: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PinnedSpec {
    pub built_at: i64,
    /// The result's column that counts the rows which were added to an example's past since then. Each row counts
    /// for the first example of its key that it can affect.
    pub added: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Known {
    Available,
    Served,
    Event,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ArrivalsSpec {
    pub known: Known,
    /// The region whose lookups are repeated.
    pub region: i64,
    /// Whether a stored row that is dated ahead counts from its arrival, which is always so for `Served`.
    pub sees_early_arrivals: bool,
    /// How long a write of another region takes unless `delays` say otherwise.
    pub expected_delay: i64,
    pub delays: Vec<Delay>,
    /// The events that followers have counted late.
    pub stalls: Vec<Delay>,
    pub sharding: Option<ShardingSpec>,
}

/// An origin and its shard, the first and the last known time of some writes, and when they arrived.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Delay {
    pub origin: i64,
    pub shard: i64,
    pub first: i64,
    pub last: i64,
    pub arrival: i64,
}

/// `ViewSharding` in the API.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShardingSpec {
    pub seed: u64,
    pub project_id: u32,
    pub shard_by: Vec<u8>,
    pub first_shard: i64,
    pub shard_count: u16,
    pub since_us: i64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HistorySpec {
    Rows(RowsSpec),
    Events(EventsSpec),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RowsSpec {
    /// One for each of the view's columns.
    pub features: Vec<StoredFeature>,
    /// The regions whose values are combined, in ascending order.
    pub regions: Vec<i64>,
    /// The generation of the rows that name none.
    pub first_generation: i64,
    /// When each generation began to be served. Empty if the view was never replaced.
    pub switches: Vec<(i64, i64)>,
    pub epochs: Vec<RowsEpoch>,
    pub baselines: Vec<Baseline>,
    pub ttl: Option<i64>,
    /// From each of these times on, the rows with an event time before the second one were purged.
    pub purges: Vec<(i64, i64)>,
    /// The indexes of the join keys that name the owner of a row.
    pub owner_keys: Vec<u8>,
    /// Whether any backfill takes back earlier ones.
    pub has_replacements: bool,
    pub backfills: BackfillRules,
    /// For the rebuild of a manifest that has recorded them.
    pub pinned_backfills: Option<BackfillRules>,
    /// Up to this time, retention has kept only the changes that still decided a value.
    pub folded_through: i64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredFeature {
    pub column: String,
    pub combine: Combine,
    pub default_for_null: bool,
}

/// A period in which all examples read the same generation, and follow the same baselines.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RowsEpoch {
    pub since: i64,
    pub until: i64,
    pub generation: i64,
    pub last_baseline: i64,
}

/// A row of the table of gaps.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Baseline {
    pub generation: i64,
    pub origin: i64,
    pub shard: i64,
    pub end_time: i64,
    pub baseline_time: i64,
    pub tombstone_watermark: Option<i64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EventsSpec {
    /// The fields that are read, including the join keys.
    pub fields: Vec<(String, ScalarType)>,
    /// The text of each of these fields that the history lacks, because an expression computes it.
    #[serde(default)]
    pub expressions: BTreeMap<String, String>,
    /// Set if a manifest has pinned other `expressions` than those that give the erased keys.
    #[serde(default)]
    pub erasure_expressions: Option<BTreeMap<String, String>>,
    /// The steps of each of the view's columns.
    pub features: Vec<Vec<StepSpec>>,
    /// How much older than an example an event can be, and still count.
    pub reach: i64,
    pub epochs: Vec<EventsEpoch>,
    pub erasure_rules: Vec<ErasureRuleSpec>,
    /// The first and the last known time at which copies are read.
    pub copied: Option<(i64, i64)>,
    /// The id of the only load that a manifest does not pin.
    pub inherited_load: u64,
    /// Set if the stream has an `event_id`.
    pub ids: Option<IdsSpec>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct IdsSpec {
    pub field: String,
    /// Events with the same id are copies of each other if their times are at most so far apart.
    pub max_late: u64,
    /// The live events that were accepted before this time all count.
    pub since: i64,
    /// How long after its known time an event can be dated.
    pub max_future: u64,
}

/// A period in which all examples see the same loads.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EventsEpoch {
    pub since: i64,
    pub until: i64,
    pub precision: Precision,
    /// In ascending order.
    pub supplies: Vec<Supply>,
}

/// A period of event times, and the load whose events count in it. Without a load, the live events count.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Supply {
    pub start: i64,
    pub end: i64,
    pub load: Option<u64>,
    pub known_after: i64,
    /// No event counts before this time.
    pub known_at: i64,
    pub written_before: i64,
    pub abandoned_parts: Vec<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ErasureRuleSpec {
    pub entity: String,
    pub key_fields: Vec<String>,
    pub blanked_fields: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepSpec {
    pub operation: Operation,
    pub operands: Vec<usize>,
    pub events: Option<WindowSpec>,
}

/// `WindowEvents` in the API.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WindowSpec {
    pub field: String,
    pub window_us: u64,
    pub hop_us: u64,
    pub conditions: Vec<ConditionSpec>,
    pub n: Option<usize>,
    pub list_fields: Vec<String>,
    pub p: Option<f64>,
    pub half_life_us: Option<u64>,
}

/// Without values, the field is compared with null.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConditionSpec {
    pub field: String,
    pub comparison: Comparison,
    pub values: Option<Vec<serde_json::Value>>,
}
