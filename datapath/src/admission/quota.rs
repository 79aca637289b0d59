//! Project quotas: token buckets that refill over time.
//!
//! A call is admitted while its buckets are not empty. The call's actual usage is subtracted
//! afterwards, even if the bucket becomes negative. So the size of a call need not be known before
//! it is read, a call larger than one second's quota is possible occasionally, and over time no
//! project exceeds its quota.
//!
//! The gateways of a region tell each other by gossip how much of each quota they use. A gateway grants
//! what the others leave, and the gateways that all want more get equal shares. This is max-min fairness.

use crate::error::ApiError;
use parking_lot::Mutex;
use proto::{id::ProjectId, name::Name, reason::ErrorReason};
use registry::{Catalog, quota::Quota};
use std::{collections::BTreeMap, time::Duration};

/// The capacity of a bucket, in seconds of its quota. It allows short bursts.
const BURST_SECONDS: f64 = 1.0;
/// The time constant of the moving average of usage. It is about as long as gossip takes.
const AVERAGING_SECONDS: f64 = 1.0;
const WHOLE_QUOTA: u32 = 1_000_000;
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
pub struct QuotaLimiter(Mutex<BTreeMap<ProjectId, ProjectBuckets>>);

/// The parts of a project's quota that one gateway has used recently, in millionths, for each [`QuotaUnit`].
pub type QuotaUsage = [u32; QuotaUnit::ALL.len()];

/// The projects that use nothing are left out.
pub type QuotaUsageMap = BTreeMap<ProjectId, QuotaUsage>;

#[derive(Debug)]
struct ProjectBuckets {
    quota: Quota,
    /// The fraction of each limit that this gateway may grant.
    shares: [f64; QuotaUnit::ALL.len()],
    buckets: [TokenBucket; QuotaUnit::ALL.len()],
}

#[derive(Debug, Default, Clone, Copy)]
struct TokenBucket {
    tokens: f64,
    refilled_at_micros: Option<u64>,
    /// A moving average of the tokens that were refilled per second. Unlike the calls themselves, it is smooth
    /// even if one call takes the quota of many seconds.
    recent_rate: f64,
}

impl QuotaLimiter {
    /// Checks that a project has quota left for these units.
    pub fn check(
        &self,
        project: ProjectQuota<'_>,
        units: &[QuotaUnit],
        now_micros: u64,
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
            let share = limit as f64 * buckets.shares[*unit as usize];
            let bucket = &mut buckets.buckets[*unit as usize];
            bucket.refill(share, now_micros);
            if bucket.tokens <= 0.0 {
                let wait = Duration::from_secs_f64((1.0 - bucket.tokens) / share);
                return Err(quota_exceeded_error(project.name, *unit, limit)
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
    ) -> Result<Duration, ApiError> {
        let unit = QuotaUnit::ScannedBytes;
        let Some(limit) = unit.limit(project.quota) else {
            return Ok(Duration::ZERO);
        };
        let mut buckets_by_project = self.0.lock();
        let buckets = buckets_by_project.entry(project.id).or_default();
        buckets.set_quota(*project.quota);
        let share = limit as f64 * buckets.shares[unit as usize];
        let bucket = &mut buckets.buckets[unit as usize];
        bucket.refill(share, now_micros);
        let delay = Duration::from_secs_f64(bucket.tokens.min(0.0).abs() / share);
        if delay > MAX_PAGE_DELAY {
            return Err(quota_exceeded_error(project.name, unit, limit).retry_after(MAX_RETRY));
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

    /// Returns what this gateway tells the others.
    pub fn measure_usage(&self, now_micros: u64) -> QuotaUsageMap {
        self.0
            .lock()
            .iter_mut()
            .map(|(project, buckets)| {
                (*project, QuotaUnit::ALL.map(|unit| buckets.measure_usage(unit, now_micros)))
            })
            .filter(|(_, usage)| *usage != QuotaUsage::default())
            .collect()
    }

    /// Sets this gateway's shares from the usage of all other gateways of the region.
    pub fn share_with(&self, others: &[QuotaUsageMap]) {
        let mut buckets_by_project = self.0.lock();
        for project in others.iter().flat_map(BTreeMap::keys) {
            buckets_by_project.entry(*project).or_default();
        }
        for (project, buckets) in buckets_by_project.iter_mut() {
            let usages = others.iter().filter_map(|usages| usages.get(project));
            buckets.shares = QuotaUnit::ALL.map(|unit| {
                find_fair_share(usages.clone().map(|usage| usage[unit as usize]).collect())
            });
        }
    }
}

/// The gateways that use less than an equal share keep what they use. The others divide the rest equally with this one.
fn find_fair_share(mut other_usages: Vec<u32>) -> f64 {
    other_usages.sort_unstable();
    let mut remaining = WHOLE_QUOTA;
    let mut contenders = other_usages.len() as u32 + 1;
    for usage in other_usages {
        if usage < remaining / contenders {
            remaining -= usage;
            contenders -= 1;
        }
    }
    f64::from(remaining) / f64::from(contenders) / f64::from(WHOLE_QUOTA)
}

impl Default for ProjectBuckets {
    fn default() -> Self {
        Self {
            quota: Quota::default(),
            shares: [1.0; QuotaUnit::ALL.len()],
            buckets: Default::default(),
        }
    }
}

impl ProjectBuckets {
    fn measure_usage(&mut self, unit: QuotaUnit, now_micros: u64) -> u32 {
        let Some(limit) = unit.limit(&self.quota) else {
            return 0;
        };
        let bucket = &mut self.buckets[unit as usize];
        bucket.refill(limit as f64 * self.shares[unit as usize], now_micros);
        (bucket.recent_rate / limit as f64 * f64::from(WHOLE_QUOTA)) as u32
    }

    /// Applies a changed quota with full buckets, so that a raised quota helps a project at once.
    fn set_quota(&mut self, quota: Quota) {
        if self.quota != quota {
            *self = Self { quota, shares: self.shares, ..Self::default() };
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
        if seconds > 0.0 {
            let rate = ((capacity - self.tokens) / seconds).clamp(0.0, share);
            let weight = 1.0 - (-seconds / AVERAGING_SECONDS).exp();
            self.recent_rate += weight * (rate - self.recent_rate);
        }
        self.tokens = (self.tokens + seconds * share).min(capacity);
    }
}

fn quota_exceeded_error(project: &Name, unit: QuotaUnit, limit: u64) -> ApiError {
    let unit = unit.as_str();
    let message = format!(
        "project {project} has exceeded its quota of {limit} {unit} a second; send less, or raise the quota with `atoll quota set`"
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
    fn lookups(quotas: &QuotaLimiter, from_micros: u64, seconds: u64, attempts: u64) -> u64 {
        let name = name();
        let project = ProjectQuota { id: ProjectId(1), name: &name, quota: &QUOTA };
        let mut admitted = 0;
        for step in 0..attempts {
            let now = from_micros + step * seconds * 1_000_000 / attempts;
            if quotas.check(project, &[QuotaUnit::Lookups, QuotaUnit::Bytes], now).is_ok() {
                quotas.consume(project, &[(QuotaUnit::Lookups, 1), (QuotaUnit::Bytes, 1 << 40)]);
                admitted += 1;
            }
        }
        admitted
    }

    #[test]
    fn project_gets_at_most_its_quota_over_time() {
        let admitted = lookups(&QuotaLimiter::default(), 0, 10, 20_000);
        // The initial content of the bucket, and the refill of ten seconds.
        assert!(admitted.abs_diff(1_100) <= 2, "{admitted}");
    }

    #[test]
    fn project_gets_its_whole_quota_however_its_calls_are_spread() {
        let gateways: [QuotaLimiter; 4] = Default::default();
        let mut in_transit = vec![QuotaUsageMap::new(); gateways.len()];
        let mut now_micros = 0;
        // Each phase has the attempts per second at each gateway, and how many are admitted after ten seconds.
        for (attempts, expected) in [
            ([500, 0, 0, 0], [100, 0, 0, 0]),
            ([500, 500, 500, 500], [25, 25, 25, 25]),
            ([10, 0, 500, 200], [10, 0, 45, 45]),
            ([5, 80, 5, 5], [5, 80, 5, 5]),
        ] {
            let mut admitted = [0; 4];
            for _ in 0..10 {
                admitted = std::array::from_fn(|index| {
                    lookups(&gateways[index], now_micros, 1, attempts[index])
                });
                now_micros += 1_000_000;
                for (index, gateway) in gateways.iter().enumerate() {
                    gateway.share_with(&[&in_transit[..index], &in_transit[index + 1..]].concat());
                }
                in_transit =
                    gateways.iter().map(|gateway| gateway.measure_usage(now_micros)).collect();
            }
            let is_close = admitted
                .iter()
                .zip(expected)
                .all(|(count, expected)| count.abs_diff(expected) <= 1);
            assert!(is_close, "{admitted:?} of {attempts:?}");
        }
    }

    #[test]
    fn usage_below_quota_is_never_rejected() {
        assert_eq!(lookups(&QuotaLimiter::default(), 0, 10, 990), 990);
    }

    #[test]
    fn call_larger_than_quota_is_admitted_and_delays_the_next() {
        let quotas = QuotaLimiter::default();
        let name = name();
        let project = ProjectQuota { id: ProjectId(1), name: &name, quota: &QUOTA };
        let check = |now| quotas.check(project, &[QuotaUnit::Rows], now);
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
        assert_eq!(lookups(&quotas, 0, 1, 50), 50);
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
            let delay = quotas.delay_page(project, 11_000, second * 1_000_000);
            delay.map(|delay| delay.as_secs()).map_err(|error| error.reason)
        };
        assert_eq!([0, 0, 0, 5].map(delay_at), [Ok(0), Ok(10), Err(ErrorReason::Quota), Ok(16)]);
        quotas.check(project, &[QuotaUnit::Bytes], 5_000_000).unwrap();
    }

    #[test]
    fn raised_quota_applies_at_once() {
        let quotas = QuotaLimiter::default();
        let name = name();
        let project_with = |quota| ProjectQuota { id: ProjectId(1), name: &name, quota };
        quotas.check(project_with(&QUOTA), &[QuotaUnit::Rows], 0).unwrap();
        quotas.consume(project_with(&QUOTA), &[(QuotaUnit::Rows, 1 << 40)]);
        assert!(quotas.check(project_with(&QUOTA), &[QuotaUnit::Rows], 1).is_err());
        let raised = Quota { rows: Some(2_000), ..QUOTA };
        quotas.check(project_with(&raised), &[QuotaUnit::Rows], 2).unwrap();
        let unlimited = Quota::default();
        quotas.check(project_with(&unlimited), &[QuotaUnit::Rows], 3).unwrap();
    }
}
