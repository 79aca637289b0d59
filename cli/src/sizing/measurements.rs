//! The measured costs of lookups and writes.

/// The page that has these numbers, and describes the workloads and the machine.
pub(super) const REPORT: &str = "docs/performance.md";

/// CPU time of a lookup with 50 candidates and 58 features on one node.
const LOOKUP_OF_50_SECONDS: f64 = 81e-6;
/// The same with 500 candidates.
const LOOKUP_OF_500_SECONDS: f64 = 481e-6;
/// How many times more a lookup costs if its rows are on other nodes than its gateway.
pub(super) const REMOTE_LOOKUP_FACTOR: f64 = 232e-6 / LOOKUP_OF_50_SECONDS;
/// CPU time to write one row durably on one node, from the request to the disk.
pub(super) const UPSERT_SECONDS: f64 = 27e-6;

/// CPU time of all processes for a ranker's lookup of 500 candidates, in a cluster of twelve nodes.
const RANKER_OF_500_SECONDS: f64 = 1.67e-3;
/// What that lookup fetches from other nodes: 30 floats of the user, and 12 for each of 20 categories.
pub(super) const RANKER_FETCHED_BYTES: f64 = 1_080.0;

/// CPU time of an event of a stream with one view, with 1,000 events in a request.
const EVENT_WITH_ONE_VIEW_SECONDS: f64 = 13.8e-6;
/// The same with four views.
const EVENT_WITH_FOUR_VIEWS_SECONDS: f64 = 34.8e-6;
/// CPU time to count an event in one view.
pub(super) const EVENT_SECONDS: f64 =
    (EVENT_WITH_FOUR_VIEWS_SECONDS - EVENT_WITH_ONE_VIEW_SECONDS) / 3.0;
/// CPU time to append an event to its stream and to archive it.
pub(super) const APPEND_SECONDS: f64 = EVENT_WITH_ONE_VIEW_SECONDS - EVENT_SECONDS;
/// What an update of a key with events in all regions adds to a log.
pub(super) const EVENT_LOG_BYTES: f64 = 816.0;
/// What it sends to another region.
pub(super) const EVENT_LINK_BYTES: f64 = 306.0;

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
        let path = format!("{}/../{REPORT}", env!("CARGO_MANIFEST_DIR"));
        let report = std::fs::read_to_string(path).unwrap().replace('\n', " ");
        let in_cluster = lookup_seconds(50.0) * REMOTE_LOOKUP_FACTOR;
        let micros_of_event = |views: f64| (APPEND_SECONDS + views * EVENT_SECONDS) * 1e6;
        for figure in [
            format!("| Atoll, 50 articles | {:.0} µs |", lookup_seconds(50.0) * 1e6),
            format!("| Atoll, 500 articles | {:.0} µs |", lookup_seconds(500.0) * 1e6),
            format!("| Atoll, a gateway and three nodes | {:.0} µs |", in_cluster * 1e6),
            format!("| Writing 100 rows with 58 features | {:.0} µs |", UPSERT_SECONDS * 1e6),
            format!("1,000 events to a stream with one view | {:.1} µs |", micros_of_event(1.0)),
            format!("1,000 events to a stream with four views | {:.1} µs |", micros_of_event(4.0)),
            format!("Together they need {:.2} ms", ranker_seconds(500.0) * 1e3),
            format!("adds {EVENT_LOG_BYTES} bytes to the log"),
            format!("sends {EVENT_LINK_BYTES} bytes to each other region"),
        ] {
            assert!(report.contains(&figure), "{REPORT} lacks {figure:?}");
        }
        assert!(lookup_seconds(0.0) > 30e-6, "a lookup of one row is not free");
    }
}
