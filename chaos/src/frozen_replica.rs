//! The `frozen` scenario: while one replica is frozen, lookups must succeed through the other
//! nodes, and hedged lookups must stay within their budget.

use crate::{
    availability_checker::{self, LookupRecord, LookupResult},
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
    load::{ClientLoad, LoadConfig},
    report::RunReport,
};
use anyhow::{Context as _, Result, ensure};
use sim::faults::{Host, HostFault};
use sim::history::HistoryTime;
use std::{thread, time::Duration};
use test_harness::http;

/// The percentage of lookups that may be hedged.
const HEDGE_BUDGET_PERCENT: f64 = 10.0;
/// The capacity of a gateway's token bucket for hedges (`docs/internals/requests.md`). On
/// a slow machine it uses all of them at once, while it learns the usual latency.
const HEDGE_BURST: f64 = 64.0;
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The options of the `frozen` scenario.
#[derive(Debug, Clone, Copy)]
pub struct FrozenReplicaOptions {
    pub shape: ClusterShape,
    pub load: LoadConfig,
    /// How long lookups are measured before a node is frozen, and how long while it is frozen.
    pub measurement_duration: Duration,
    /// How long the cluster may take to become fully replicated at the end.
    pub recovery_timeout: Duration,
}

/// The numbers of lookups and hedges in the metrics of gateways.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct HedgeCounts {
    lookups: f64,
    hedges: f64,
}

/// Measures lookups before and while the last node is frozen.
pub fn run(options: &FrozenReplicaOptions) -> Result<RunReport> {
    let clock = RunClock::start();
    let mut cluster = Cluster::create(options.shape, clock)?;
    let mut load = ClientLoad::prepare(options.load, &cluster, clock)?;
    let victim = options.shape.node_count - 1;
    let mut report = RunReport::default();
    load.start();
    // Clients need some time to open connections and fill caches before the measurement begins.
    thread::sleep(options.measurement_duration / 4);
    let start = (clock.now(), read_hedge_counts(&cluster, victim)?);
    thread::sleep(options.measurement_duration);
    let frozen = (clock.now(), read_hedge_counts(&cluster, victim)?);
    cluster.inject(HostFault::Pause(Host(victim)))?;
    thread::sleep(options.measurement_duration);
    let end = (clock.now(), read_hedge_counts(&cluster, victim)?);
    cluster.inject(HostFault::Resume(Host(victim)))?;
    let recovery_result = cluster.wait_until_fully_replicated(options.recovery_timeout);
    load.stop()?;
    recovery_result.with_context(|| save_logs(&cluster))?;

    let records = load.lookups();
    let latencies_before = lookup_latencies(&records, victim, start.0, frozen.0)?;
    let latencies_while_frozen = lookup_latencies(&records, victim, frozen.0, end.0)?;
    report.print(format!("before: {}", format_latencies(&latencies_before)));
    report.print(format!("frozen: {}", format_latencies(&latencies_while_frozen)));
    let p99_ratio = quantile(&latencies_while_frozen, 99.0).as_secs_f64()
        / quantile(&latencies_before, 99.0).as_secs_f64();
    report.print(format!("p99 with a frozen replica: {p99_ratio:.2} times the p99 before"));
    for (name, from, to) in [("before", start.1, frozen.1), ("frozen", frozen.1, end.1)] {
        check_hedges(name, options.shape.node_count - 1, from, to, &mut report);
    }
    let lookup_report =
        availability_checker::check_lookups(cluster.timeline(), &records, start.0, clock.now());
    report.print(format!("{lookup_report}"));
    for example in lookup_report.examples {
        report.add_violation(example);
    }
    Ok(report)
}

/// Saves the logs of the nodes, and returns a message with their folder.
fn save_logs(cluster: &Cluster) -> String {
    let folder = std::env::temp_dir().join(format!("atoll-chaos-{}", std::process::id()));
    match cluster.copy_logs(&folder) {
        Ok(()) => format!("the logs are in {}", folder.display()),
        Err(error) => format!("the logs could not be saved: {error:#}{}", cluster.log_tails()),
    }
}

fn check_hedges(
    phase: &str,
    gateway_count: usize,
    from: HedgeCounts,
    to: HedgeCounts,
    report: &mut RunReport,
) {
    let lookups = to.lookups - from.lookups;
    let hedges = to.hedges - from.hedges;
    let percent = 100.0 * hedges / lookups.max(1.0);
    let line = format!("hedges {phase}: {hedges} of {lookups} lookups, {percent:.1} %");
    let saved_hedges = HEDGE_BURST * gateway_count as f64;
    if hedges > lookups * HEDGE_BUDGET_PERCENT / 100.0 + saved_hedges {
        report.add_violation(format!(
            "{line}, which exceeds the budget of {HEDGE_BUDGET_PERCENT} % plus {saved_hedges} saved hedges"
        ));
    } else {
        report.print(line);
    }
}

/// Returns the sorted latencies of complete lookups that were sent in this time range through other
/// gateways than the victim's.
fn lookup_latencies(
    records: &[LookupRecord],
    victim: usize,
    from: HistoryTime,
    to: HistoryTime,
) -> Result<Vec<Duration>> {
    let matching = records.iter().filter(|record| {
        record.gateway != victim
            && (from..to).contains(&record.sent_at)
            && record.result == LookupResult::Complete
    });
    let latency =
        |record: &LookupRecord| Duration::from_micros(record.answered_at.0 - record.sent_at.0);
    let mut sorted: Vec<Duration> = matching.map(latency).collect();
    sorted.sort();
    ensure!(
        sorted.len() >= 100,
        "only {} lookups were answered, and 100 are needed; measure longer",
        sorted.len()
    );
    Ok(sorted)
}

fn quantile(sorted: &[Duration], percent: f64) -> Duration {
    let index = (sorted.len() as f64 * percent / 100.0) as usize;
    sorted[index.min(sorted.len() - 1)]
}

fn format_latencies(sorted: &[Duration]) -> String {
    let [median, p99, p99_9] = [50.0, 99.0, 99.9].map(|percent| quantile(sorted, percent));
    format!("{} lookups, p50 {median:.1?}, p99 {p99:.1?}, p99.9 {p99_9:.1?}", sorted.len())
}

/// Returns the sum of the counters of all gateways except the victim's.
fn read_hedge_counts(cluster: &Cluster, victim: usize) -> Result<HedgeCounts> {
    let mut sum = HedgeCounts::default();
    for (_, node) in cluster.iter().enumerate().filter(|(index, _)| *index != victim) {
        let response = http::get_from(node.http_address(), "/metrics", HTTP_TIMEOUT)?;
        let node_counts = parse_hedge_counts(&response.body)
            .with_context(|| format!("metrics of {}", node.name()))?;
        sum.lookups += node_counts.lookups;
        sum.hedges += node_counts.hedges;
    }
    Ok(sum)
}

/// Parses the two counters from metrics in Prometheus text format, and sums them over their labels.
/// Hedges that the budget denied do not count.
fn parse_hedge_counts(metrics: &str) -> Result<HedgeCounts> {
    let mut counts = HedgeCounts::default();
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else {
            continue;
        };
        let value = || value.parse::<f64>().with_context(|| format!("not a number: {line:?}"));
        if series.starts_with("atoll_requests_total{") && series.contains("method=\"lookup\"") {
            counts.lookups += value()?;
        } else if series.starts_with("atoll_lookup_hedges_total") && !series.contains("denied") {
            counts.hedges += value()?;
        }
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedge_counters_are_summed_over_their_labels() {
        let text = "# HELP atoll_requests_total Calls\n\
                    atoll_requests_total{method=\"lookup\",code=\"OK\"} 90\n\
                    atoll_requests_total{method=\"lookup\",code=\"ABORTED\"} 10\n\
                    atoll_requests_total{method=\"write\",code=\"OK\"} 7\n\
                    atoll_lookup_hedges_total{result=\"won\"} 3\n\
                    atoll_lookup_hedges_total{result=\"lost\"} 2\n\
                    atoll_lookup_hedges_total{result=\"denied\"} 40\n";
        let expected = HedgeCounts { lookups: 100.0, hedges: 5.0 };
        assert_eq!(parse_hedge_counts(text).unwrap(), expected);
    }

    #[test]
    fn hedges_over_the_budget_are_a_violation() {
        let is_accepted = |gateways, hedges| {
            let mut report = RunReport::default();
            let to = HedgeCounts { lookups: 100.0, hedges };
            check_hedges("frozen", gateways, HedgeCounts::default(), to, &mut report);
            report.is_clean()
        };
        assert!(is_accepted(0, 10.0) && !is_accepted(0, 11.0));
        assert!(is_accepted(2, 138.0) && !is_accepted(2, 139.0));
    }

    #[test]
    fn quantiles_are_of_the_sorted_latencies() {
        let sorted: Vec<Duration> = (1..=200).map(Duration::from_millis).collect();
        assert_eq!(quantile(&sorted, 50.0), Duration::from_millis(101));
        assert_eq!(quantile(&sorted, 99.0), Duration::from_millis(199));
    }
}
