//! The cluster format: one number for all that nodes store and send to each other.
//!
//! A release reads a range of formats, and writes the one that the registry names. `atoll upgrade
//! finalize` raises that number once all nodes read the next one. Until then, a node can return to
//! the previous release (`docs/internals/metadata.md`).

use serde::{Deserialize, Serialize};
use std::fmt;

/// A version of the stored and sent formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterFormat(pub u16);

impl ClusterFormat {
    /// Stands for metadata that names no format: the registry of a backup, or of a cluster that does not
    /// exist yet. No node works in a cluster with this format.
    const UNNAMED: Self = Self(1);
    /// Has event streams, erasure lists, computed features and monitoring. The crate `migrate` converts
    /// the formats before it.
    pub const EVENT_STREAMS: Self = Self(6);
    /// Adds the order in which a view's file lists its features, and sources without a time zone. Every
    /// aggregate view has a stream.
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
        "is too new: it works with formats from {oldest}, and the cluster uses format {used}; stop all \
         nodes, and then start all of them with the new release"
    )]
    TooNew { oldest: ClusterFormat, used: ClusterFormat },
}

impl FormatRange {
    /// The formats in which this release works. A cluster in one of them can be upgraded node by node.
    pub const SUPPORTED: Self =
        Self { oldest: ClusterFormat::EVENT_STREAMS, newest: ClusterFormat::SAFE_DEFAULTS };

    /// Fails unless a release with this range can work in a cluster that uses the format `used`.
    pub fn check(self, used: ClusterFormat) -> Result<(), FormatError> {
        if used > self.newest {
            return Err(FormatError::TooOld { newest: self.newest, used });
        }
        if used < self.oldest {
            return Err(FormatError::TooNew { oldest: self.oldest, used });
        }
        Ok(())
    }
}
