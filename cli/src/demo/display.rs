//! Formats the lines that the demo prints.

use super::{
    history::RegionShare,
    load_meter::{CountsByRegion, LoadCounts, ObservedLag},
    members::{DemoMember, DemoRegion},
};
use client::duration;
use hdrhistogram::Histogram;
use std::time::Duration;
use wire::v1::{StatusResponse, ValueStatus};

/// The counts and the status of one region in one second.
pub struct RegionSecond {
    pub region: DemoRegion,
    pub counts: LoadCounts,
    /// The answer of the region's gateway. `None` if it did not answer in time.
    pub status: Option<StatusResponse>,
}

/// Says how many customers belong to each region.
pub fn customers_per_region(shares: &[RegionShare]) -> String {
    let region_customers =
        |share: &RegionShare| format!("{} in {}", share.shop.customers().len(), share.region);
    let regions: Vec<String> = shares.iter().map(region_customers).collect();
    format!(
        "Each customer belongs to one region: {}. Customers from the United Kingdom, the source of 91% of the lines, are \
         distributed by id. All others belong to the nearest region.",
        regions.join(", ")
    )
}

/// The line that is printed for one second of the demo. It fits 100 columns unless a region is
/// degraded.
pub fn format_second(elapsed: Duration, regions: &[RegionSecond]) -> String {
    let mut all = LoadCounts::default();
    regions.iter().for_each(|region| all.add(&region.counts));
    let mut parts = vec![
        format!("{:>4} s", elapsed.as_secs()),
        format!("{:>5} events/s {:>5} rows/s", all.events, all.rows),
        format!("{:>4} lookups/s {}", all.lookups, format_percentiles(&all.latencies())),
        format!("{} failed", count_failures(&all)),
    ];
    if regions.len() > 1 {
        parts.push(format_worst_lag(regions));
    }
    parts.extend(regions.iter().filter_map(degraded_status));
    parts.join(" | ")
}

/// Counts failed calls and rejected rows.
pub fn count_failures(counts: &LoadCounts) -> u64 {
    counts.failed_lookups + counts.failed_writes + counts.rejected_rows
}

/// The longest lag of any region behind another. It is unknown if one lag is unknown, or if a region
/// did not answer.
fn format_worst_lag(regions: &[RegionSecond]) -> String {
    let lags: Vec<ObservedLag> = regions
        .iter()
        .flat_map(|second| lags_behind_others(second.region, &second.counts))
        .map(|(_, lag)| lag)
        .collect();
    let is_known = regions.iter().all(|second| !second.counts.lags.is_empty())
        && lags.iter().all(|lag| !lag.was_unknown);
    match lags.iter().map(|lag| lag.longest).max() {
        Some(longest) if is_known => format!("lag {:.1} s", longest.as_secs_f64()),
        Some(_) | None => "lag unknown".to_owned(),
    }
}

/// The lags behind the other regions, in the order of the regions.
pub fn lags_behind_others(
    region: DemoRegion,
    counts: &LoadCounts,
) -> impl Iterator<Item = (&'static str, ObservedLag)> + '_ {
    DemoRegion::ALL
        .into_iter()
        .filter(move |other| *other != region)
        .filter_map(|other| Some((other.name(), *counts.lags.get(other.name())?)))
}

/// Describes a region that has unreachable members or shards that are not fully replicated. `None`
/// for a healthy region.
fn degraded_status(second: &RegionSecond) -> Option<String> {
    let region = second.region;
    let Some(status) = &second.status else {
        return Some(format!("{region}: replicas unknown"));
    };
    let (nodes, shards) = (status.nodes.len(), status.shards);
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let fully_replicated = shards.saturating_sub(status.shards_under_replicated);
    let shards_without_primary = status.shards_without_primary;
    if reachable == nodes && fully_replicated == shards && shards_without_primary == 0 {
        return None;
    }
    let mut text = format!(
        "{region}: {reachable}/{nodes} members reachable, {fully_replicated}/{shards} shards fully replicated"
    );
    if shards_without_primary > 0 {
        text.push_str(&format!(", {shards_without_primary} without a primary"));
    }
    Some(text)
}

/// Summarizes the load while a node was stopped and rejoined.
pub fn node_outage_report(
    node: DemoMember,
    counts: &LoadCounts,
    in_sync: Option<Duration>,
) -> String {
    let unavailable = counts.with_status(ValueStatus::Unavailable);
    let in_sync = in_sync.map_or_else(
        || "not all shards were fully replicated in time".to_owned(),
        |elapsed| {
            format!(
                "all shards were fully replicated again {} after the restart",
                duration::format(elapsed)
            )
        },
    );
    let mut lines = vec![format!(
        "--- while {node} was stopped and rejoined: {} lookups answered, {} failed, {unavailable} values unavailable; \
         {} rows written, {} writes failed, longest time between two acknowledged writes {}; {in_sync} ---",
        counts.lookups,
        counts.failed_lookups,
        counts.rows,
        counts.failed_writes,
        duration::format(counts.longest_write_gap),
    )];
    lines.extend(format_errors(counts));
    lines.join("\n")
}

/// Summarizes the load while a region was isolated, and how long the regions then took to catch up.
pub fn partition_report(
    region: DemoRegion,
    counts_by_region: &CountsByRegion,
    caught_up: Option<Duration>,
) -> String {
    let mut lines =
        vec![format!("--- while region {region} was isolated, every region continued to answer:")];
    for (region, counts) in counts_by_region {
        let lag = |(origin, lag): (&str, ObservedLag)| {
            let longest = duration::format(lag.longest);
            match (lag.was_unknown, lag.longest.is_zero()) {
                (true, true) => format!("{origin} by an unknown time"),
                (true, false) => format!("{origin} by up to {longest}, at times unknown"),
                (false, _) => format!("{origin} by up to {longest}"),
            }
        };
        let lags: Vec<String> = lags_behind_others(*region, counts).map(lag).collect();
        lines.push(format!(
            "  {region}: {} lookups answered, {} rows written, {} calls failed; behind {}",
            counts.lookups,
            counts.rows,
            count_failures(counts),
            lags.join(", behind "),
        ));
        lines.extend(format_errors(counts));
    }
    lines.push(match caught_up {
        Some(elapsed) => format!(
            "--- {} after the region was reconnected, all earlier writes were readable in every region ---",
            duration::format(elapsed)
        ),
        None => "--- the regions did not catch up in time after the region was reconnected ---".to_owned(),
    });
    lines.join("\n")
}

/// The share of present values, and of each other status that occurred.
pub fn format_statuses(counts: &LoadCounts) -> String {
    let all = counts.all_values();
    if all == 0 {
        return "no values".to_owned();
    }
    let share = |status| counts.with_status(status) as f64 * 100.0 / all as f64;
    let others = [
        (ValueStatus::NullValue, "null"),
        (ValueStatus::NotFound, "not found"),
        (ValueStatus::OutsideMaxAge, "expired"),
    ];
    let mut parts = vec![format!("{:.1}% present", share(ValueStatus::Present))];
    let occurred = others.into_iter().filter(|(status, _)| counts.with_status(*status) > 0);
    parts.extend(occurred.map(|(status, word)| format!("{:.1}% {word}", share(status))));
    let unavailable = counts.with_status(ValueStatus::Unavailable);
    if unavailable > 0 {
        parts.push(format!("{unavailable} unavailable"));
    }
    parts.join(", ")
}

/// Formats p50 and p99 in milliseconds. The histogram is in microseconds.
pub fn format_percentiles(histogram: &Histogram<u64>) -> String {
    if histogram.is_empty() {
        return "p50 - p99 - ms".to_owned();
    }
    let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1_000.0;
    format!("p50 {:.1} p99 {:.1} ms", at(0.5), at(0.99))
}

/// Summarizes the whole demo.
pub fn format_summary(elapsed: Duration, total: &LoadCounts) -> String {
    let seconds = elapsed.as_secs_f64().max(0.001);
    let per_second = |count: u64| count as f64 / seconds;
    let mut lines = vec![
        format!(
            "In {}: {} events became {} durable rows ({:.0} rows/s), {} rejected, longest time between two acknowledged writes {}.",
            duration::format(elapsed),
            total.events,
            total.rows,
            per_second(total.rows),
            total.rejected_rows,
            duration::format(total.longest_write_gap),
        ),
        format!(
            "{} lookups ({:.0}/s), {} failed. 1 customer + 50 items: {}. 1 customer + 50 articles x 58 features: {}.",
            total.lookups,
            per_second(total.lookups),
            total.failed_lookups,
            format_percentiles(&total.items),
            format_percentiles(&total.articles),
        ),
        format!(
            "{} values: {}. For {} values the default was returned.",
            total.all_values(),
            format_statuses(total),
            total.defaulted
        ),
    ];
    lines.extend(format_errors(total));
    lines.join("\n")
}

/// The most frequent errors of failed calls, the most frequent first.
pub fn format_errors(counts: &LoadCounts) -> Vec<String> {
    const MAX_ERRORS: usize = 5;
    let mut errors: Vec<_> = counts.errors.iter().collect();
    errors.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    errors
        .iter()
        .take(MAX_ERRORS)
        .map(|(error, count)| format!("  {count} times: {error}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::v1::NodeStatus;

    fn region_second(region: DemoRegion, lags: &[(&str, Option<u64>)]) -> RegionSecond {
        let node = |reachable| NodeStatus { reachable, ..Default::default() };
        let status = StatusResponse {
            nodes: vec![node(true), node(region != DemoRegion::Us)],
            shards: 64,
            shards_under_replicated: if region == DemoRegion::Us { 60 } else { 0 },
            ..Default::default()
        };
        let lag = |(origin, millis): &(&str, Option<u64>)| {
            let lag = ObservedLag {
                longest: Duration::from_millis(millis.unwrap_or(2_000)),
                was_unknown: millis.is_none(),
            };
            ((*origin).to_owned(), lag)
        };
        let counts = LoadCounts { lags: lags.iter().map(lag).collect(), ..LoadCounts::default() };
        RegionSecond { region, counts, status: Some(status) }
    }

    #[test]
    fn line_of_a_second_shows_staleness_and_degraded_regions() {
        let eu = region_second(DemoRegion::Eu, &[("eu", Some(100)), ("us", Some(420))]);
        let us = region_second(DemoRegion::Us, &[("eu", None), ("us", Some(100))]);
        let single_region = format_second(Duration::from_secs(3), std::slice::from_ref(&eu));
        assert_eq!(
            single_region,
            "   3 s |     0 events/s     0 rows/s |    0 lookups/s p50 - p99 - ms | 0 failed"
        );
        let two_regions = format_second(Duration::from_secs(3), &[eu, us]);
        let expected = "| lag unknown | us: 1/2 members reachable, 4/64 shards fully replicated";
        assert!(two_regions.ends_with(expected), "{two_regions}");
    }

    #[test]
    fn line_of_three_healthy_regions_shows_the_worst_lag_in_100_columns() {
        let mut regions = DemoRegion::ALL.map(|region| {
            let lags = [("eu", Some(100)), ("us", Some(420)), ("ap", Some(200))];
            let mut second = region_second(region, &lags);
            second.status = Some(StatusResponse::default());
            (second.counts.events, second.counts.rows) = (10_000, 30_000);
            second.counts.lookups = 1_000;
            second.counts.items.saturating_record(25_000);
            second
        });
        let line = format_second(Duration::from_secs(3_600), &regions);
        assert!(line.ends_with("| 0 failed | lag 0.4 s"), "{line}");
        assert!(line.len() <= 100, "{line}");

        regions[2].counts.lags.clear();
        let line = format_second(Duration::from_secs(3_600), &regions);
        assert!(line.ends_with("| lag unknown"), "{line}");
    }

    #[test]
    fn partition_report_has_one_line_per_region() {
        let regions = [
            region_second(DemoRegion::Eu, &[("us", None), ("ap", None)]),
            region_second(DemoRegion::Ap, &[("us", Some(420)), ("eu", None)]),
        ];
        let during = regions.into_iter().map(|second| (second.region, second.counts));
        let text =
            partition_report(DemoRegion::Eu, &during.collect(), Some(Duration::from_secs(2)));
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[1].ends_with(
                "behind us by up to 2.0 s, at times unknown, behind ap by up to 2.0 s, at times unknown"
            ),
            "{text}"
        );
        assert!(
            lines[2].ends_with(
                "behind eu by up to 2.0 s, at times unknown, behind us by up to 420.0 ms"
            ),
            "{text}"
        );
        assert!(lines[3].starts_with("--- 2.0 s after"), "{text}");
    }

    #[test]
    fn percentiles_are_in_milliseconds() {
        let mut counts = LoadCounts::default();
        (1..=1_000).for_each(|micros| counts.items.saturating_record(micros * 10));
        assert_eq!(format_percentiles(&counts.items), "p50 5.0 p99 9.9 ms");
    }
}
