//! The lists that decide which tests run without `--full`, and in which lane and order they run.
//! [`crate::test_run`] fails if an entry matches no test.

/// Tests, by the name of their program and parts of their own names. The empty text is part of
/// every name.
pub type TestList = &'static [(&'static str, &'static [&'static str])];

/// The tests that run only with `--full`. The others should take about five minutes on two cores.
/// They include a test with real processes for each subject that users see, and the first seeds of
/// each simulation.
pub const LONG_TESTS: TestList = &[
    ("chaos frozen", &[""]),
    ("chaos full_disk", &[""]),
    ("chaos no_primary", &[""]),
    ("chaos one_cluster", &[""]),
    ("chaos one_way", &[""]),
    ("chaos operations", &[""]),
    ("chaos region", &[""]),
    ("chaos regions", &[""]),
    ("chaos slow_clients", &[""]),
    ("chaos slow_disk", &[""]),
    (
        "cli access",
        &[
            "certificate_is_renewed",
            "each_node_joins_with_its_own_token",
            "removed_node_deletes_its_secrets",
            "restore::",
            "rotation_drops_a_silent_gateway",
            "rotation_locks_out",
            "rotation_waits_for",
            "secure_region_recovers",
            "upgrade::",
        ],
    ),
    (
        "cli ingest",
        &[
            "dead_letters::",
            "failures::",
            "flink::",
            "formats::",
            "kafka_key_that_was_not_the_join_key",
            "producers::",
            "regions::",
        ],
    ),
    ("cli kafka", &["source_is_read_with_its_credentials"]),
    (
        "cli links",
        &[
            "aggregates::new_windows",
            "aggregates::region_that_lost_data",
            "concurrent_faults::",
            "consistency_check::",
            "deletions::",
            "failpoints::",
            "operations::",
            "power::",
            "replacements::no_lookup_mixes",
            "replication_over_kafka_recovers",
            "snapshots::",
        ],
    ),
    (
        "cli region",
        &[
            "address_changes::",
            "alerts::",
            "corrupt_row_is_read",
            "history::seaweedfs",
            "leaders::",
            "limit_or_second_signal",
            "memory::",
            "primary_refuses_writes_while",
            "read_replicas::",
            "replacement_without_space",
            "slow_requests::",
        ],
    ),
    ("cli regions", &["demo::nine_members", "region_losses::"]),
    (
        "cli single_node",
        &[
            "backup_with_a_customer_key",
            "deleted_rows_and_rows_before_since",
            "exports_and_backups_in_each_object_store",
            "interrupted_backup",
            "interrupted_export",
            "limited_resources::",
            "node_stays_below_its_memory",
            "one_write_updates_ten_thousand",
            "rows_exported_to_files",
            "stalled_and_oversized_calls",
            "terminated_node_stops_cleanly",
        ],
    ),
    ("raft raft", &["openrafts_suite_passes_in_memory"]),
    // The tests below need many seeds to reach rare states or to expose an injected bug.
    ("replication deletes", &["collected_tombstones_do_not_change_reads"]),
    (
        "replication links",
        &["no_entry_is_skipped", "rows_are_merged_before", "timestamps_are_closed_before"],
    ),
    ("replication model", &["acknowledgement_of_old_epoch", "no_claim_is_wrong"]),
    ("sim echo_simulation", &["equal_seeds"]),
    ("sim histories", &["histories_of_a_correct_cluster_pass"]),
    ("sim one_node", &["checker_detects", "no_seed_violates"]),
    (
        "sim region",
        &["equal_seeds", "every_injected_bug", "no_scripted_scenario_violates", "no_seed_violates"],
    ),
    (
        "sim regions",
        &[
            "cluster_of_ten_nodes",
            "idle_links_carry",
            "equal_seeds",
            "every_injected_bug",
            "no_seed_violates",
        ],
    ),
    ("store engine", &["crashes::disk_error_at_any_operation"]),
];

/// The packages whose tests do not depend on real time, except for [`REAL_TIME_TESTS`].
pub const BACKGROUND_PACKAGES: &[&str] =
    &["aggregate", "proto", "raft", "registry", "replication", "sim", "store", "wire", "xtask"];

/// The tests of [`BACKGROUND_PACKAGES`] that wait for real timers or for other threads.
pub const REAL_TIME_TESTS: TestList =
    &[("raft raft", &["group::"]), ("store engine", &["concurrent::"])];

/// The tests that keep two cores busy, besides the scenarios of `chaos`. Nothing runs beside them at
/// normal priority.
pub const EXCLUSIVE_TESTS: TestList =
    &[("cli regions", &["demo::"]), ("cli single_node", &["node_stays_below_its_memory"])];

/// The programs with the largest clusters and the longest tests. One slot runs them in this order,
/// while the other slot runs the small tests.
pub const LARGE_PROGRAMS: &[&str] = &[
    "cli how_to",
    "cli regions",
    "cli links",
    "cli ingest",
    "cli kafka",
    "cli region",
    "cli access",
];

/// Whether the list includes this test of this program.
pub fn includes(list: TestList, program: &str, test: &str) -> bool {
    list.iter()
        .any(|(name, parts)| *name == program && parts.iter().any(|part| test.contains(part)))
}

/// Returns the entries of the lists that match none of the tests, which are pairs of a program and
/// a test name.
pub fn find_unused_entries(tests: &[(&str, &str)]) -> Vec<String> {
    let named_tests = [LONG_TESTS, REAL_TIME_TESTS, EXCLUSIVE_TESTS]
        .into_iter()
        .flatten()
        .flat_map(|(program, parts)| parts.iter().map(|part| (*program, *part)));
    named_tests
        .chain(LARGE_PROGRAMS.iter().map(|program| (*program, "")))
        .filter(|(program, part)| {
            !tests.iter().any(|(name, test)| name == program && test.contains(part))
        })
        .map(|(program, part)| format!("{program} {part:?}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_matches_a_whole_program_name_and_a_part_of_a_test_name() {
        let list: TestList = &[("cli region", &["memory::"])];
        assert!(includes(list, "cli region", "region::memory::kills"));
        assert!(!includes(list, "cli region", "region::reads::frozen"));
        assert!(!includes(list, "cli regions", "regions::memory::kills"));
    }

    #[test]
    fn entry_without_a_test_is_reported() {
        let entry = "store engine \"concurrent::\"".to_owned();
        let is_unused = |test| find_unused_entries(&[("store engine", test)]).contains(&entry);
        assert!(is_unused("crashes::power_loss"));
        assert!(!is_unused("concurrent::readers"));
    }
}
