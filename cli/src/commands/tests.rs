//! Tests of the command line arguments.

use super::{
    demo::DemoArguments,
    dispatch::{Cli, Command},
    registry::RegistrySubcommand,
    serve::ServeArguments,
};
use crate::output::OutputFormat;
use clap::{Args, CommandFactory as _, Parser as _, error::ErrorKind};
use proto::time::TimeUnit;
use std::time::Duration;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(line.split_whitespace())
}

/// Parses the arguments of one command, without the command line around it.
fn parse_command<T: Args>(line: &str) -> Result<T, clap::Error> {
    let command = T::augment_args(clap::Command::new("command"));
    let matches = command.try_get_matches_from(line.split_whitespace())?;
    T::from_arg_matches(&matches)
}

#[test]
fn command_definitions_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn get_accepts_keys_and_a_consistency_token() {
    let cli = parse(
        "atoll --token access get --project shop --service ranking_v1 --shared customer_id=17850 \
         --rows stock_code=85123A,71053 --consistency-token consistency --max-staleness 5s \
         --event-times",
    )
    .unwrap();
    assert_eq!(cli.token.as_deref(), Some("access"));
    let Command::Get(get) = cli.command else {
        panic!("expected the command get");
    };
    assert_eq!(get.consistency_token.as_deref(), Some("consistency"));
    assert_eq!(get.max_staleness, Some(Duration::from_secs(5)));
    assert_eq!(
        (get.shared[0].name.as_str(), get.rows[0].text.as_str()),
        ("customer_id", "85123A,71053")
    );
    assert!(get.event_times);
}

#[test]
fn access_token_and_consistency_token_have_separate_options() {
    assert!(parse("atoll get --project p --service s --token consistency").is_err());
    let cli =
        parse("atoll --token access get --project p --service s --consistency-token consistency")
            .unwrap();
    assert_eq!(cli.token.as_deref(), Some("access"));
    let Command::Get(get) = cli.command else {
        panic!("expected the command get");
    };
    assert_eq!(get.consistency_token.as_deref(), Some("consistency"));
}

#[test]
fn access_token_is_not_taken_for_a_consistency_token() {
    let error = super::get::parse_consistency_token("atoll_0123456789abcdef_secret").unwrap_err();
    assert!(error.0.contains("`atoll --token TOKEN get`"), "{error}");
}

#[test]
fn key_flags_accept_several_values_and_can_be_repeated() {
    for line in [
        "atoll get --project p --features v:a,v:b --rows a=1,2 b=3,4",
        "atoll get --project p --features v:a --features v:b --rows a=1,2 --rows b=3,4",
    ] {
        let Command::Get(get) = parse(line).unwrap().command else {
            panic!("expected the command get");
        };
        assert_eq!((get.rows.len(), get.features.len()), (2, 2), "{line}");
    }
}

#[test]
fn get_needs_either_a_service_or_features() {
    let neither = parse("atoll get --project p --shared a=1").unwrap_err();
    assert_eq!(neither.kind(), ErrorKind::MissingRequiredArgument);
    let both = parse("atoll get --project p --service s --features v:a").unwrap_err();
    assert_eq!(both.kind(), ErrorKind::ArgumentConflict);
}

#[test]
fn global_flags_are_accepted_before_and_after_the_command() {
    for line in [
        "atoll --gateway a:1,b:2 --output json -q status --token access",
        "atoll status --gateway a:1 --gateway b:2 --output json --quiet --token access",
    ] {
        let cli = parse(line).unwrap();
        assert_eq!(cli.globals.gateway.len(), 2, "{line}");
        assert_eq!((cli.globals.output, cli.globals.quiet), (OutputFormat::Json, true));
        let Command::Status(status) = cli.command else {
            panic!("expected the command status");
        };
        assert_eq!(status.access.token.as_deref(), Some("access"));
    }
}

#[test]
fn load_accepts_column_mapping_and_event_time() {
    let cli = parse(
        "atoll load --project shop --view articles --file a.parquet --map LDA_00=lda_00,shares=- \
         --event-time seen_at:ms --rows-per-second 500 --rejects r.jsonl",
    )
    .unwrap();
    let Command::Load(load) = cli.command else {
        panic!("expected the command load");
    };
    assert_eq!((load.map.len(), load.map[1].target.as_deref()), (2, None));
    let event_time = load.event_time.unwrap();
    assert_eq!(
        (event_time.column.as_str(), event_time.unit),
        ("seen_at", Some(TimeUnit::Milliseconds))
    );
    assert_eq!((load.rows_per_second, load.batch_rows, load.in_flight), (Some(500), 4_096, 4));
    for bad in ["--rows-per-second 0", "--batch-rows 10001", "--in-flight 0", "--map a"] {
        let line = format!("atoll load --project p --view v --file f.csv {bad}");
        assert_eq!(parse(&line).unwrap_err().exit_code(), 2, "{bad}");
    }
}

#[test]
fn write_reads_a_file_or_standard_input() {
    for line in [
        "atoll write --project p --view v --file rows.jsonl --ack one_other",
        "atoll write --project p --view v -",
        "atoll write --project p --view v --file -",
    ] {
        assert!(parse(line).is_ok(), "{line}");
    }
    assert!(parse("atoll write --project p --view v").is_err());
    assert!(parse("atoll write --project p --view v --file a -").is_err());
}

#[test]
fn registry_has_subcommands() {
    let command = |line: &str| match parse(line).unwrap().command {
        Command::Registry(arguments) => arguments.command,
        other => panic!("{other:?}"),
    };
    assert!(matches!(
        command("atoll registry list --project shop --object view --token access"),
        RegistrySubcommand::List { .. }
    ));
    let rollback = command("atoll registry rollback 41 --yes");
    assert!(matches!(rollback, RegistrySubcommand::Rollback { revision: 41, yes: true, .. }));
    assert!(matches!(
        command("atoll registry show customer_activity@1"),
        RegistrySubcommand::Show { .. }
    ));
}

#[test]
fn plan_and_apply_accept_files() {
    assert!(parse("atoll plan examples/shop").is_ok());
    assert!(parse("atoll apply a.yaml b.yaml --yes --prune --expect-revision 41").is_ok());
    assert_eq!(parse("atoll apply").unwrap_err().exit_code(), 2);
}

#[test]
fn inspect_requires_files() {
    assert!(parse("atoll inspect segment a.log b.log --rows --limit 5 --shard 3").is_ok());
    let error = parse("atoll inspect segment").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::MissingRequiredArgument);
}

#[test]
fn serve_single_needs_no_config() {
    let single: ServeArguments = parse_command("serve --single --data-dir d --port 7000").unwrap();
    assert_eq!((single.single, single.port), (true, 7_000));
    assert!(parse_command::<ServeArguments>("serve --single --port 65501").is_err());
}

#[test]
fn demo_accepts_node_and_region_faults() {
    let text = "demo --duration 30s --kill eu/1:20s --kill us/2:5s --cut ap:10s";
    let demo: DemoArguments = parse_command(text).unwrap();
    assert_eq!((demo.port, demo.regions, demo.nodes), (6570, None, 2));
    assert_eq!((demo.kill.len(), demo.cut.len()), (2, 1));
    assert_eq!(demo.duration, Some(Duration::from_secs(30)));
    assert!(parse_command::<DemoArguments>("demo --kill eu/1").is_err());
    assert!(parse_command::<DemoArguments>("demo --cut eu/1:20s").is_err());
}
