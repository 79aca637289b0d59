//! Counts how many rows of a view fail each check, and says so in words. Pure.

use proto::{id::FeatureId, plural::counted, types::FeatureType};
use registry::{
    catalog::FeatureTable,
    checks::{Checks, ValueCheck, format_number},
};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct CheckReport(BTreeMap<FeatureId, FeatureCounts>);

#[derive(Debug, Default)]
struct FeatureCounts {
    rows: u64,
    nulls: u64,
    failures: BTreeMap<ValueCheck, Failures>,
}

#[derive(Debug, Default)]
struct Failures {
    rows: u64,
    /// For a limit: the number that is furthest beyond it.
    worst: Option<f64>,
}

/// A feature that fails its checks.
#[derive(Debug)]
pub struct FailedFeature {
    pub name: String,
    /// Which checks it fails, and by how much.
    pub description: String,
}

impl CheckReport {
    /// Counts the stored bytes of one row's value.
    pub fn add(&mut self, features: &FeatureTable, id: FeatureId, value: Option<&[u8]>) {
        let Some(checks) = &features[id].checks else { return };
        let counts = self.0.entry(id).or_default();
        counts.rows += 1;
        counts.nulls += u64::from(value.is_none());
        let violation = value.and_then(|value| checks.find_violation(features.type_of(id), value));
        let Some(violation) = violation else { return };
        let failures = counts.failures.entry(violation.check).or_default();
        failures.rows += 1;
        let numbers = failures.worst.into_iter().chain(violation.number);
        failures.worst = match violation.check {
            ValueCheck::Min => numbers.reduce(f64::min),
            ValueCheck::Max => numbers.reduce(f64::max),
            ValueCheck::Finite | ValueCheck::Allowed => None,
        };
    }

    pub fn list_failed(&self, features: &FeatureTable) -> Vec<FailedFeature> {
        let describe = |(id, counts): (&FeatureId, &FeatureCounts)| {
            let feature = &features[*id];
            let problems =
                counts.describe(features.type_of(*id), &feature.checks.as_ref()?.declared);
            (!problems.is_empty()).then(|| FailedFeature {
                name: feature.name.to_string(),
                description: format!("{} {}", feature.name, problems.join(", and ")),
            })
        };
        self.0.iter().filter_map(describe).collect()
    }
}

impl FeatureCounts {
    fn describe(&self, ty: FeatureType, checks: &Checks) -> Vec<String> {
        let share_of = |rows: u64| rows as f64 / self.rows as f64;
        let in_rows = |rows: u64| {
            format!(
                "in {rows} of {} ({})",
                counted(self.rows, "row"),
                format_percent(share_of(rows))
            )
        };
        let mut problems = Vec::new();
        for (check, Failures { rows, worst }) in &self.failures {
            let worst =
                worst.map_or_default(|number| format!(", reaching {}", format_number(ty, number)));
            problems.push(format!(
                "is {} {}{worst}",
                checks.describe_failure(*check),
                in_rows(*rows)
            ));
        }
        if let Some(limit) = checks.max_null_share().filter(|limit| share_of(self.nulls) > *limit) {
            let limit = format_percent(limit);
            problems.push(format!("is null {}, where {limit} are allowed", in_rows(self.nulls)));
        }
        problems
    }
}

fn format_percent(share: f64) -> String {
    match (share * 1e4).round() / 100.0 {
        0.0 if share > 0.0 => "under 0.01 %".to_owned(),
        percent => format!("{percent} %"),
    }
}
