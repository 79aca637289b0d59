//! The cluster format: one number for all that nodes store and send to each other.
//!
//! A release reads a range of formats, and writes the one that the registry names. `atoll upgrade
//! finalize` raises that number once all nodes read the next one. Until then, a node can return to
//! the previous release (`docs/explanation/upgrades.md`).

use serde::{Deserialize, Serialize};
use std::fmt;

/// A version of the stored and sent formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterFormat(pub u16);

impl ClusterFormat {
    /// Stands for metadata that names no format: the registry of a backup, or of a cluster that does not
    /// exist yet. No node works in a cluster with this format.
    const UNNAMED: Self = Self(1);
    /// Packs rows on disk, and hashes keys without their entity. No release wrote the formats before
    /// it, and there is no upgrade from them.
    pub const PACKED_ROWS: Self = Self(3);
    /// Adds aggregate views.
    pub const AGGREGATES: Self = Self(4);
    /// Adds what keeps training sets and lookups equal: reproducible sums of floats, services that keep
    /// their categories, the delay of loaded events, and backfills that replace earlier ones.
    pub const REPRODUCIBLE_TRAINING: Self = Self(5);
    /// Adds erasure lists, entities with `part_of`, and changes of a TTL that can be undone.
    pub const ERASURE_LISTS: Self = Self(6);
    /// Adds event streams. They are released together with erasure lists, and share their number.
    pub const EVENT_STREAMS: Self = Self::ERASURE_LISTS;
    /// Adds computed features, keys from features and more aggregate functions, in the same release.
    pub const COMPUTED_FEATURES: Self = Self::ERASURE_LISTS;
    /// Adds a shorter encoding of missing values in the rows that nodes fetch, in the same release.
    pub const CELL_STATES: Self = Self::ERASURE_LISTS;
    /// Adds gateways with read replicas of the reference shards, in the same release.
    pub const REFERENCE_GATEWAYS: Self = Self::ERASURE_LISTS;
    /// Adds checks on data, registered models and statistics over time, in the same release.
    pub const MONITORING: Self = Self::ERASURE_LISTS;
    /// Adds the order in which a view's file lists its features, and sources without a time zone.
    pub const SAFE_DEFAULTS: Self = Self(7);

    /// For `skip_serializing_if`: such metadata is stored without the field.
    pub fn is_unnamed(&self) -> bool {
        *self == Self::UNNAMED
    }
}

impl Default for ClusterFormat {
    fn default() -> Self {
        Self::UNNAMED
    }
}

impl fmt::Display for ClusterFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The formats that a release can read and write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormatRange {
    pub oldest: ClusterFormat,
    pub newest: ClusterFormat,
}

/// A release cannot work in a cluster. The text follows the name of the node, or "this program".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error(
        "is too old: it reads formats up to {newest}, and the cluster uses format {used}; install the release \
         that the other nodes run"
    )]
    TooOld { newest: ClusterFormat, used: ClusterFormat },
    #[error(
        "is too new: it reads formats from {oldest}, and the cluster uses format {used}; install each release \
         in between on all nodes, and run `atoll upgrade finalize` after each"
    )]
    TooNew { oldest: ClusterFormat, used: ClusterFormat },
    #[error(
        "cannot read format {used}, from which there is no upgrade; export the rows with the build that wrote \
         them, and load them into a new cluster"
    )]
    Unreleased { used: ClusterFormat },
}

impl FormatRange {
    /// The formats of this release. `oldest` is at most the `newest` of the previous release.
    pub const SUPPORTED: Self =
        Self { oldest: ClusterFormat::PACKED_ROWS, newest: ClusterFormat::SAFE_DEFAULTS };

    /// Fails unless a release with this range can work in a cluster that uses the format `used`.
    pub fn check(self, used: ClusterFormat) -> Result<(), FormatError> {
        if used > self.newest {
            return Err(FormatError::TooOld { newest: self.newest, used });
        }
        if used < ClusterFormat::PACKED_ROWS {
            return Err(FormatError::Unreleased { used });
        }
        if used < self.oldest {
            return Err(FormatError::TooNew { oldest: self.oldest, used });
        }
        Ok(())
    }
}
