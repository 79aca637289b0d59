//! The request limits of a project. Each gateway enforces its share of them.

use proto::reason::{ErrorReason, RequestError};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The request limits of a project in each region, per second. An absent field means no limit.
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
}

impl Quota {
    pub(super) fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self) -> Result<(), RequestError> {
        let fields = [
            ("lookups_per_second", self.lookups),
            ("rows_per_second", self.rows),
            ("bytes_per_second", self.bytes),
        ];
        match fields.into_iter().find(|(_, limit)| *limit == Some(0)) {
            None => Ok(()),
            Some((field, _)) => {
                let message = "a quota of 0 would refuse everything; omit the field for no limit, or revoke tokens to block their callers";
                Err(RequestError::for_field(
                    ErrorReason::InvalidRequest,
                    field,
                    message,
                ))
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
            (self.lookups, "lookups"),
            (self.rows, "rows"),
            (self.bytes, "bytes"),
        ];
        let mut is_first = true;
        for (limit, unit) in limits {
            if let Some(limit) = limit {
                let separator = if is_first { "" } else { ", " };
                write!(f, "{separator}{limit} {unit} a second")?;
                is_first = false;
            }
        }
        Ok(())
    }
}
