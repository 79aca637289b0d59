//! Decides which Rust tests each level of `cargo xtask test` includes. That command fails if an entry
//! of these lists matches no test.

/// Each level includes the tests of the levels before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TestLevel {
    /// What a newcomer runs. It needs no other server.
    Quick,
    /// What CI runs for the suites that have changed.
    All,
    Full,
}

/// Each entry has a program as nextest names it, a module at the top of that program, and parts of the
/// names of tests in that module. The empty text is part of every name.
type TestList = &'static [(&'static str, &'static str, &'static [&'static str])];

/// The programs whose tests start real processes.
const PROCESS_PROGRAMS: [&str; 2] = ["chaos::scenarios", "cli::processes"];

/// The tests of [`PROCESS_PROGRAMS`] that the quick level includes: one for each subject.
const QUICK_PROCESS_TESTS: TestList = &[
    ("chaos::scenarios", "refusals", &["second_init_changes_nothing"]),
    ("cli::processes", "access", &["every_endpoint_accepts_only", "join_token_admits_one_node"]),
    ("cli::processes", "links", &["rows_reach_all_regions_over_direct_links"]),
    ("cli::processes", "region", &["retry_after_failover", "single_node_archives_writes"]),
    ("cli::processes", "regions", &["demo_without_a_terminal"]),
    (
        "cli::processes",
        "single_node",
        &[
            "backup_restores_into_a_cluster",
            "erasure_is_refused_while_an_entity",
            "every_acknowledged_write_survives_kills",
            "every_type_is_exported_and_loaded",
            "expired_rows_are_outside_max_age",
            "extreme_values_are_exact",
            "lookup_with_the_token_of_a_write",
            "quota_limits_the_stored_rows",
            "reference_page_is_current",
            "rollback_requires_confirmation",
            "same_events_in_any_order",
        ],
    ),
];

/// The tests that run only with `--full`.
const LONG_TESTS: TestList = &[
    ("benches::smoke", "benchmarks", &[""]),
    ("chaos::scenarios", "frozen", &[""]),
    ("chaos::scenarios", "full_disk", &[""]),
    ("chaos::scenarios", "no_primary", &[""]),
    ("chaos::scenarios", "one_cluster", &[""]),
    ("chaos::scenarios", "one_way", &[""]),
    ("chaos::scenarios", "operations", &[""]),
    ("chaos::scenarios", "region", &[""]),
    ("chaos::scenarios", "regions", &[""]),
    ("chaos::scenarios", "slow_clients", &[""]),
    ("chaos::scenarios", "slow_disk", &[""]),
    (
        "cli::processes",
        "access",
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
        "cli::processes",
        "ingest",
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
    ("cli::processes", "kafka", &["source_is_read_with_its_credentials"]),
    (
        "cli::processes",
        "links",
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
        "cli::processes",
        "region",
        &[
            "address_changes::",
            "alerts::",
            "corrupt_row_is_read",
            "history::seaweedfs",
            "leaders::",
            "limit_or_second_signal",
            "memory::",
            "primary_refuses_writes_while",
            "read_replica_serves_lookups",
            "replacement_without_space",
            "slow_requests::",
        ],
    ),
    ("cli::processes", "regions", &["demo::nine_members", "region_losses::"]),
    (
        "cli::processes",
        "single_node",
        &[
            "backup_with_a_customer_key",
            "deleted_rows_and_rows_before_since",
            "each_broken_worker",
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
    ("raft", "group", &["openrafts_suite_passes_in_memory"]),
    // The tests below need many seeds to reach rare states or to expose an injected bug.
    ("replication::protocols", "deletes", &["collected_tombstones_do_not_change_reads"]),
    (
        "replication::protocols",
        "links",
        &["no_entry_is_skipped", "rows_are_merged_before", "timestamps_are_closed_before"],
    ),
    ("replication::protocols", "model", &["acknowledgement_of_old_epoch", "no_claim_is_wrong"]),
    ("sim::simulations", "gateways", &["hundred_gateways"]),
    ("sim::simulations", "histories", &["histories_of_a_correct_cluster_pass"]),
    (
        "sim::simulations",
        "region",
        &[
            "checker_detects",
            "equal_seeds",
            "every_injected_bug",
            "no_scripted_scenario_violates",
            "no_seed_violates",
        ],
    ),
    (
        "sim::simulations",
        "regions",
        &[
            "cluster_of_ten_nodes",
            "idle_links_carry",
            "kafka_transport",
            "first_data_loss",
            "equal_seeds",
            "every_injected_bug",
            "no_seed_violates",
        ],
    ),
    (
        "sim::simulations",
        "streams",
        &["equal_seeds", "every_injected_bug", "no_script_violates", "no_seed_violates"],
    ),
    ("store::engine", "crashes", &["disk_error_at_any_operation"]),
];

impl TestLevel {
    /// The lowest level that includes a test.
    pub fn of_test(program: &str, test: &str) -> Self {
        let is_in = |list| patterns(list).any(|pattern| pattern.matches(program, test));
        if is_in(LONG_TESTS) {
            Self::Full
        } else if PROCESS_PROGRAMS.contains(&program) && !is_in(QUICK_PROCESS_TESTS) {
            Self::All
        } else {
            Self::Quick
        }
    }

    /// The expression with which nextest selects the tests of this level.
    pub fn to_filterset(self) -> String {
        let any_of =
            |list| patterns(list).map(TestPattern::to_filterset).collect::<Vec<_>>().join(" or ");
        let long = any_of(LONG_TESTS);
        let quick = any_of(QUICK_PROCESS_TESTS);
        let processes = PROCESS_PROGRAMS.map(|name| format!("binary_id({name})")).join(" or ");
        match self {
            Self::Quick => format!("not ({long}) and (not ({processes}) or {quick})"),
            Self::All => format!("not ({long})"),
            Self::Full => "all()".to_owned(),
        }
    }
}

#[derive(Clone, Copy)]
struct TestPattern {
    program: &'static str,
    module: &'static str,
    part: &'static str,
}

impl TestPattern {
    fn matches(self, program: &str, test: &str) -> bool {
        let Some((module, name)) = test.split_once("::") else { return false };
        program == self.program && module == self.module && name.contains(self.part)
    }

    fn to_filterset(self) -> String {
        let Self { program, module, part } = self;
        format!("(binary_id({program}) and test(/^{module}::.*{part}/))")
    }
}

fn patterns(list: TestList) -> impl Iterator<Item = TestPattern> {
    list.iter().flat_map(|(program, module, parts)| {
        parts.iter().map(|part| TestPattern { program, module, part })
    })
}

/// Returns the entries of the lists that match none of the tests, which are pairs of a program and
/// a test name.
pub fn find_unused_entries(tests: &[(&str, &str)]) -> Vec<String> {
    patterns(QUICK_PROCESS_TESTS)
        .chain(patterns(LONG_TESTS))
        .filter(|pattern| !tests.iter().any(|(program, test)| pattern.matches(program, test)))
        .map(|TestPattern { program, module, part }| format!("{program} {module} {part:?}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_depends_on_the_program_the_whole_module_and_a_part_of_the_name() {
        let level = |test| TestLevel::of_test("cli::processes", test);
        assert_eq!(level("region::writes::retry_after_failover_works"), TestLevel::Quick);
        assert_eq!(level("region::memory::kills"), TestLevel::Full);
        assert_eq!(level("regions::memory::kills"), TestLevel::All);
        assert_eq!(TestLevel::of_test("store", "region::memory::kills"), TestLevel::Quick);
    }

    /// Cargo does not look for test files in these crates, so a forgotten one would never run.
    #[test]
    fn each_test_file_is_a_module_of_its_program() {
        for name in ["chaos", "cli", "replication", "sim"] {
            let folder = crate::workspace_root().join(name).join("tests");
            let main = std::fs::read_to_string(folder.join("main.rs")).unwrap();
            for entry in folder.read_dir().unwrap() {
                let file = entry.unwrap().file_name().into_string().unwrap();
                if let Some(module) = file.strip_suffix(".rs").filter(|module| *module != "main") {
                    let line = format!("mod {module};");
                    assert!(main.contains(&line), "add `{line}` to {name}/tests/main.rs");
                }
            }
        }
    }

    #[test]
    fn entry_without_a_test_is_reported() {
        let entry = "cli::processes region \"memory::\"".to_owned();
        let is_unused = |test| find_unused_entries(&[("cli::processes", test)]).contains(&entry);
        assert!(is_unused("region::reads::frozen"));
        assert!(!is_unused("region::memory::kills"));
    }
}
