//! The measured CPU costs of lookups and writes, for rows with 58 features.

/// The page that has all numbers, and describes the machine.
pub(super) const REPORT: &str = "benches/results/2026-12-30-scale.md";
/// CPU time of a lookup with 50 candidates on one node.
const LOOKUP_OF_50_SECONDS: f64 = 79.0e-6;
/// The same with 500 candidates.
const LOOKUP_OF_500_SECONDS: f64 = 360e-6;
/// How many times more a lookup costs if its rows are on other nodes than its gateway.
pub(super) const REMOTE_LOOKUP_FACTOR: f64 = 220e-6 / LOOKUP_OF_50_SECONDS;
/// CPU time to write one row durably on one node, from the request to the disk.
pub(super) const UPSERT_SECONDS: f64 = 12.3e-6;

pub(super) const RANKER_REPORT: &str = "benches/results/2027-01-03-ranker.md";
/// CPU time of all processes for a ranker's lookup of 500 candidates, in a cluster of twelve nodes.
const RANKER_OF_500_SECONDS: f64 = 1_660e-6;
/// What that lookup fetches from other nodes: 30 floats of the user, and 12 for each of 20 categories.
pub(super) const RANKER_FETCHED_BYTES: f64 = 1_080.0;

pub(super) const WINDOWS_REPORT: &str = "benches/results/2026-12-31-windows.md";
/// CPU time of an event from Kafka on one node, with keys by Zipf's law.
pub(super) const EVENT_SECONDS: f64 = 15.7e-6;
pub(super) const VOLUME_REPORT: &str = "benches/results/2026-12-30-aggregates.md";
/// What an update of a key with events in all regions adds to a log: 20.7 MB for 3 × 8,539 updates.
pub(super) const EVENT_LOG_BYTES: f64 = 810.0;
/// What it sends to another region: 2.58 MB for 8,539 updates.
pub(super) const EVENT_LINK_BYTES: f64 = 305.0;

pub(super) const STREAMS_REPORT: &str = "benches/results/2027-01-02-events.md";
/// CPU time to append an event to a log and to archive it, with 1,000 events in a request.
pub(super) const APPEND_SECONDS: f64 = 5.7e-6;

/// CPU time of a lookup with this many candidates and a shared row. Interpolated and extrapolated
/// linearly from the two measurements.
pub(super) fn lookup_seconds(candidates: f64) -> f64 {
    let per_candidate = (LOOKUP_OF_500_SECONDS - LOOKUP_OF_50_SECONDS) / 450.0;
    LOOKUP_OF_50_SECONDS + (candidates - 50.0) * per_candidate
}

/// CPU time of a ranker's lookup in a cluster. It is never less than that of stored features.
pub(super) fn ranker_seconds(candidates: f64) -> f64 {
    let of_stored_features = lookup_seconds(candidates) * REMOTE_LOOKUP_FACTOR;
    of_stored_features.max(RANKER_OF_500_SECONDS * candidates / 500.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_equal_those_in_the_report() {
        let read =
            |path| std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR")));
        let report = read(REPORT).unwrap() + &read(WINDOWS_REPORT).unwrap();
        for (name, seconds) in [
            ("Atoll, gRPC", lookup_seconds(50.0)),
            ("Atoll, 1 + 500 rows", lookup_seconds(500.0)),
            ("Atoll, a gateway and 3 nodes", lookup_seconds(50.0) * REMOTE_LOOKUP_FACTOR),
            ("Atoll, durable write, each row", UPSERT_SECONDS),
            ("Atoll: an event, by Zipf's law", EVENT_SECONDS),
        ] {
            let start = format!("| {name} ");
            let row = report.lines().find(|line| line.starts_with(&start));
            let micros = row.unwrap().split('|').nth(6).unwrap();
            let micros: f64 = micros.trim().parse().unwrap();
            assert!((seconds * 1e6 - micros).abs() < 0.01, "{name}: {micros}");
        }
        let append = format!("| 1,000 | log alone | {:.1} |", APPEND_SECONDS * 1e6);
        assert!(read(STREAMS_REPORT).unwrap().contains(&append), "{append}");
        let ranker = format!("| Gateway and 12 nodes | {:.0} |", ranker_seconds(500.0) * 1e6);
        assert!(read(RANKER_REPORT).unwrap().contains(&ranker), "{ranker}");
        assert!(lookup_seconds(0.0) > 30e-6, "a lookup of one row is not free");
    }
}
