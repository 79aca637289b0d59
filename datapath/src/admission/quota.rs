//! Project quotas: token buckets that refill over time.
//!
//! A call is admitted while its buckets are not empty. The call's actual usage is subtracted
//! afterwards, even if the bucket becomes negative. So the size of a call need not be known before
//! it is read, a call larger than one second's quota is possible occasionally, and over time no
//! project exceeds its quota. Each gateway grants an equal share of the quota.

use crate::error::ApiError;
use parking_lot::Mutex;
use proto::{id::ProjectId, name::Name, reason::ErrorReason};
use registry::{Catalog, quota::Quota};
use std::{collections::HashMap, time::Duration};

/// The capacity of a bucket, in seconds of its quota. It allows short bursts.
const BURST_SECONDS: f64 = 1.0;
/// The longest retry hint. The quota may be raised in the meantime.
const MAX_RETRY: Duration = Duration::from_secs(10);

/// The longest delay of a scan's page. `atoll export` waits 30 s for each.
const MAX_PAGE_DELAY: Duration = Duration::from_secs(20);

/// The units that quotas limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaUnit {
    Lookups,
    /// Rows written or deleted.
    Rows,
    /// Bytes of write requests and of lookup responses.
    Bytes,
    /// Bytes of scans. They have the same limit as other bytes, but a bucket of their own. Otherwise
    /// an export would leave nothing for the project's lookups.
    ScannedBytes,
}

impl QuotaUnit {
    const ALL: [Self; 4] = [Self::Lookups, Self::Rows, Self::Bytes, Self::ScannedBytes];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Lookups => "lookups",
            Self::Rows => "rows",
            Self::Bytes | Self::ScannedBytes => "bytes",
        }
    }

    const fn limit(self, quota: &Quota) -> Option<u64> {
        match self {
            Self::Lookups => quota.lookups,
            Self::Rows => quota.rows,
            Self::Bytes | Self::ScannedBytes => quota.bytes,
        }
    }
}

/// A project and its quota.
#[derive(Debug, Clone, Copy)]
pub struct ProjectQuota<'a> {
    pub id: ProjectId,
    pub name: &'a Name,
    /// The quota in the whole region, per second.
    pub quota: &'a Quota,
}

impl<'a> ProjectQuota<'a> {
    /// The quota of a project, if the project exists and limits its requests.
    pub fn find(catalog: &'a Catalog, project: &str) -> Option<Self> {
        let project = catalog.find_project(project)?;
        project.quota.limits_requests().then_some(Self {
            id: project.id,
            name: &project.name,
            quota: &project.quota,
        })
    }
}

/// The token buckets of all projects that have a quota.
#[derive(Debug, Default)]
pub struct QuotaLimiter(Mutex<HashMap<ProjectId, ProjectBuckets>>);

#[derive(Debug, Default)]
struct ProjectBuckets {
    quota: Quota,
    buckets: [TokenBucket; QuotaUnit::ALL.len()],
}

#[derive(Debug, Default, Clone, Copy)]
struct TokenBucket {
    tokens: f64,
    refilled_at_micros: Option<u64>,
}

impl QuotaLimiter {
    /// Checks that a project has quota left for these units. `gateways` is the number of gateways
    /// that share the quota.
    pub fn check(
        &self,
        project: ProjectQuota<'_>,
        units: &[QuotaUnit],
        now_micros: u64,
        gateways: usize,
    ) -> Result<(), ApiError> {
        if *project.quota == Quota::default() {
            return Ok(());
        }
        let mut buckets_by_project = self.0.lock();
        let buckets = buckets_by_project.entry(project.id).or_default();
        buckets.set_quota(*project.quota);
        for unit in units {
            let Some(limit) = unit.limit(project.quota) else {
                continue;
            };
            let share = limit as f64 / gateways.max(1) as f64;
            let bucket = &mut buckets.buckets[*unit as usize];
            bucket.refill(share, now_micros);
            if bucket.tokens <= 0.0 {
                let wait = Duration::from_secs_f64((1.0 - bucket.tokens) / share);
                return Err(quota_exceeded_error(project.name, *unit, limit, gateways)
                    .retry_after(wait.clamp(Duration::from_millis(10), MAX_RETRY)));
            }
        }
        Ok(())
    }

    /// Subtracts a page of a scan, and returns how long it must wait until the quota covers the pages
    /// before it. A scan is slowed down and not refused, because it would have to begin again.
    pub fn delay_page(
        &self,
        project: ProjectQuota<'_>,
        bytes: u64,
        now_micros: u64,
        gateways: usize,
    ) -> Result<Duration, ApiError> {
        let unit = QuotaUnit::ScannedBytes;
        let Some(limit) = unit.limit(project.quota) else {
            return Ok(Duration::ZERO);
        };
        let mut buckets_by_project = self.0.lock();
        let buckets = buckets_by_project.entry(project.id).or_default();
        buckets.set_quota(*project.quota);
        let share = limit as f64 / gateways.max(1) as f64;
        let bucket = &mut buckets.buckets[unit as usize];
        bucket.refill(share, now_micros);
        let delay = Duration::from_secs_f64(bucket.tokens.min(0.0).abs() / share);
        if delay > MAX_PAGE_DELAY {
            return Err(
                quota_exceeded_error(project.name, unit, limit, gateways).retry_after(MAX_RETRY)
            );
        }
        bucket.tokens -= bytes as f64;
        Ok(delay)
    }

    /// Subtracts the usage of a call.
    pub fn consume(&self, project: ProjectQuota<'_>, usage: &[(QuotaUnit, u64)]) {
        if *project.quota == Quota::default() {
            return;
        }
        let mut buckets_by_project = self.0.lock();
        let buckets = buckets_by_project.entry(project.id).or_default();
        for (unit, amount) in usage {
            if unit.limit(project.quota).is_some() {
                buckets.buckets[*unit as usize].tokens -= *amount as f64;
            }
        }
    }
}

impl ProjectBuckets {
    /// Applies a changed quota with full buckets, so that a raised quota helps a project at once.
    fn set_quota(&mut self, quota: Quota) {
        if self.quota != quota {
            *self = Self { quota, ..Self::default() };
        }
    }
}

impl TokenBucket {
    fn refill(&mut self, share: f64, now_micros: u64) {
        let capacity = share * BURST_SECONDS;
        let Some(previous_micros) = self.refilled_at_micros.replace(now_micros) else {
            self.tokens = capacity;
            return;
        };
        let seconds = now_micros.saturating_sub(previous_micros) as f64 / 1e6;
        self.tokens = (self.tokens + seconds * share).min(capacity);
    }
}

fn quota_exceeded_error(project: &Name, unit: QuotaUnit, limit: u64, gateways: usize) -> ApiError {
    let unit = unit.as_str();
    let gateways_text =
        if gateways > 1 { format!(" over {gateways} gateways") } else { String::new() };
    let message = format!(
        "project {project} has exceeded its quota of {limit} {unit} a second{gateways_text}; send less, or raise the quota with `atoll quota set`"
    );
    ApiError::new(ErrorReason::Quota, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: Quota = Quota {
        lookups: Some(100),
        rows: Some(1_000),
        bytes: None,
        stored_rows: None,
        stored_bytes: None,
        counts_history: false,
    };

    fn name() -> Name {
        Name::new("shop").unwrap()
    }

    /// Attempts lookups at an even pace over `seconds`; returns how many were admitted.
    fn lookups(
        quotas: &QuotaLimiter,
        from_micros: u64,
        seconds: u64,
        attempts: u64,
        gateways: usize,
    ) -> u64 {
        let name = name();
        let project = ProjectQuota { id: ProjectId(1), name: &name, quota: &QUOTA };
        let mut admitted = 0;
        for step in 0..attempts {
            let now = from_micros + step * seconds * 1_000_000 / attempts;
            if quotas.check(project, &[QuotaUnit::Lookups, QuotaUnit::Bytes], now, gateways).is_ok()
            {
                quotas.consume(project, &[(QuotaUnit::Lookups, 1), (QuotaUnit::Bytes, 1 << 40)]);
                admitted += 1;
            }
        }
        admitted
    }

    #[test]
    fn project_gets_at_most_its_share_over_time() {
        for gateways in [1, 2, 5] {
            let quotas = QuotaLimiter::default();
            let share = 100 / gateways as u64;
            let admitted = lookups(&quotas, 0, 10, 20_000, gateways);
            // The initial content of the bucket, and the refill of ten seconds.
            assert!((share * 11 - 2..=share * 11 + 2).contains(&admitted), "{admitted}");
        }
    }

    #[test]
    fn usage_below_quota_is_never_rejected() {
        assert_eq!(lookups(&QuotaLimiter::default(), 0, 10, 990, 1), 990);
    }

    #[test]
    fn call_larger_than_quota_is_admitted_and_delays_the_next() {
        let quotas = QuotaLimiter::default();
        let name = name();
        let project = ProjectQuota { id: ProjectId(1), name: &name, quota: &QUOTA };
        let check = |now| quotas.check(project, &[QuotaUnit::Rows], now, 1);
        check(0).unwrap();
        quotas.consume(project, &[(QuotaUnit::Rows, 10_000)]);
        let error = check(1_000_000).unwrap_err();
        assert_eq!(error.reason, ErrorReason::Quota);
        assert!(error.message.contains("1000 rows a second"), "{error}");
        // The bucket held 1,000 rows and received 1,000 more in the second.
        assert_eq!(error.retry_after, Some(Duration::from_micros(8_001_000)));
        assert!(check(8_900_000).is_err());
        check(9_001_000).unwrap();
        // Lookups have a bucket of their own.
        assert_eq!(lookups(&quotas, 0, 1, 50, 1), 50);
    }

    #[test]
    fn pages_of_scans_are_delayed_and_leave_the_quota_of_other_calls() {
        let quotas = QuotaLimiter::default();
        let name = name();
        let project = ProjectQuota {
            id: ProjectId(1),
            name: &name,
            quota: &Quota { bytes: Some(1_000), ..QUOTA },
        };
        let delay_at = |second: u64| {
            let delay = quotas.delay_page(project, 11_000, second * 1_000_000, 1);
            delay.map(|delay| delay.as_secs()).map_err(|error| error.reason)
        };
        assert_eq!([0, 0, 0, 5].map(delay_at), [Ok(0), Ok(10), Err(ErrorReason::Quota), Ok(16)]);
        quotas.check(project, &[QuotaUnit::Bytes], 5_000_000, 1).unwrap();
    }

    #[test]
    fn raised_quota_applies_at_once() {
        let quotas = QuotaLimiter::default();
        let name = name();
        let project_with = |quota| ProjectQuota { id: ProjectId(1), name: &name, quota };
        quotas.check(project_with(&QUOTA), &[QuotaUnit::Rows], 0, 1).unwrap();
        quotas.consume(project_with(&QUOTA), &[(QuotaUnit::Rows, 1 << 40)]);
        assert!(quotas.check(project_with(&QUOTA), &[QuotaUnit::Rows], 1, 1).is_err());
        let raised = Quota { rows: Some(2_000), ..QUOTA };
        quotas.check(project_with(&raised), &[QuotaUnit::Rows], 2, 1).unwrap();
        let unlimited = Quota::default();
        quotas.check(project_with(&unlimited), &[QuotaUnit::Rows], 3, 1).unwrap();
    }
}
