//! The limits of a project. Each gateway enforces its share of those on requests, and the primaries
//! enforce those on stored data.

use proto::reason::{ErrorReason, RequestError};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The limits of a project in each region. Those on requests are per second. An absent field means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lookups: Option<u64>,
    /// Rows written or deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    /// Bytes of write requests and of lookup responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Rows in all views, without their replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_rows: Option<u64>,
    /// The size of these rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
    /// Whether the history counts toward `stored_bytes`. It does not in a quota from before that rule, because an upgrade
    /// would then stop the writes of the project.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_history: bool,
}

impl Quota {
    /// Whether it limits the rate of requests.
    pub const fn limits_requests(&self) -> bool {
        self.lookups.is_some() || self.rows.is_some() || self.bytes.is_some()
    }

    /// Whether it limits stored data.
    pub const fn limits_storage(&self) -> bool {
        self.stored_rows.is_some() || self.stored_bytes.is_some()
    }

    pub(super) fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self) -> Result<(), RequestError> {
        let fields = [
            ("lookups_per_second", self.lookups),
            ("rows_per_second", self.rows),
            ("bytes_per_second", self.bytes),
            ("stored_rows", self.stored_rows),
            ("stored_bytes", self.stored_bytes),
        ];
        match fields.into_iter().find(|(_, limit)| *limit == Some(0)) {
            None => Ok(()),
            Some((field, _)) => {
                let message = "a quota of 0 would refuse everything; omit the field for no limit, or revoke tokens to block their callers";
                Err(RequestError::for_field(ErrorReason::InvalidRequest, field, message))
            }
        }
    }
}

/// Formats the quota for operators.
impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unlimited() {
            return f.write_str("no limit");
        }
        let limits = [
            (self.lookups, "lookups a second"),
            (self.rows, "rows a second"),
            (self.bytes, "bytes a second"),
            (self.stored_rows, "stored rows"),
            (self.stored_bytes, "stored bytes"),
        ];
        let mut is_first = true;
        for (limit, unit) in limits {
            if let Some(limit) = limit {
                let separator = if is_first { "" } else { ", " };
                write!(f, "{separator}{limit} {unit}")?;
                is_first = false;
            }
        }
        Ok(())
    }
}
