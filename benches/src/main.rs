//! `benches` measures the cost of the store, of lookups, of writes and of loads. It
//! prints each result with its ratio to a limit of the machine or to a reference value.
//!
//! No timing is asserted, because machines differ and are shared. Compare a result only with other
//! results of the same run.

mod machine;
mod results;
mod server_process;
mod smoke;

mod aggregates;
mod erasures;
mod load;
mod lookup;
mod scale;
mod store_engine;
mod windows;

use anyhow::{Context as _, ensure};
use clap::{Parser, Subcommand, ValueEnum};
use cli::build_profile::{IS_QUICK_BUILD, QUICK_BUILD_NOTE};
use lookup::report::{self, ReportScope};
use results::ResultRow;
use scale::RowShape;
use server_process::ATOLL_COMMANDS;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BenchmarkName {
    /// A feed lookup on one node, compared with a server that returns the same bytes and with Redis
    Quick,
    /// Like `quick`, and larger lookups, matrices, HTTP, three nodes and writes
    Report,
    /// The store alone
    Store,
    /// Feature lookups over gRPC, on a single node and through a gateway that calls three nodes,
    /// compared with a server that returns the same bytes from memory
    Lookup,
    /// Lookups at several times the rate that the node can answer
    Overload,
    /// `atoll load` of a Parquet file with 20 columns: CPU time per row, also compared with another
    /// build (takes minutes)
    Load,
    /// The pages of the console with 25,000 features and 1,024 shards, and lookups beside ten open
    /// consoles (takes minutes)
    Console,
    /// A feed lookup with an OIDC token, compared with one with an access token
    Tokens,
    /// A store of `--rows` wide rows and four times as many narrow ones: loads, a restart, cold rows beside Kvrocks and
    /// fio, an export; and feed lookups with one call in flight, and over 3, 6 and 12 nodes (takes minutes for each
    /// million rows)
    Scale,
    /// Loads `--rows` rows of `--shape`, overwrites them twice under lookups, kills, restarts and verifies the node.
    /// Saves a plot over time beside this program (can take hours)
    LongRun,
    /// What aggregate views write to the log and to other regions at 100,000 events a second, with and without
    /// overlays. No node runs
    Aggregates,
    /// Five windows over a Kafka topic, compared with Flink SQL that writes to Valkey: CPU time per event, memory, and
    /// the time until an event counts; and lookups of aggregates, compared with stored features (takes minutes)
    Windows,
    /// Only the CPU time per event of `windows`, with a producer that sends more or less often, and with Flink's batches
    /// at 1 s and at 25 ms (takes minutes)
    Flink,
    /// Writes and lookups of `--rows` rows after ten times as many erasures, compared with a node that has erased
    /// nothing (takes minutes)
    Erasures,
    /// `store`, `lookup` and `overload`
    All,
}

/// Measures the cost of the store, of lookups, of writes and of loads
#[derive(Debug, Parser)]
#[command(name = "benches")]
struct BenchmarkArguments {
    /// Benchmark to run
    #[arg(value_enum, default_value = "all")]
    benchmark: BenchmarkName,

    /// Number of rows in the store or in the file to load
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=2_000_000_000))]
    rows: u64,

    /// For `long-run`: the rows
    #[arg(long, value_enum, default_value = "narrow")]
    shape: RowShape,

    /// Seconds for each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=300))]
    seconds: u64,

    /// For `quick`, `report`, `load` and `scale`: the `atoll` program of another build to compare with
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,

    /// Only check that the benchmark works: do little work, and accept a quick build
    #[arg(long)]
    smoke: bool,

    #[command(subcommand)]
    server: Option<ServerCommand>,
}

#[derive(Debug, Subcommand)]
enum ServerCommand {
    /// A server that answers every lookup with the bytes of a file
    #[command(hide = true)]
    ServeNull { address: SocketAddr, response: PathBuf },
}

/// Figures of an unoptimized program say nothing about Atoll, and would flatter a build that is compared with it.
fn refuse_quick_builds(baseline: Option<&Path>) -> anyhow::Result<()> {
    if let Some(program) = baseline {
        let name = program.display();
        let version = Command::new(program).arg("--version").output();
        let version = version.with_context(|| format!("start the baseline {name}"))?;
        ensure!(
            !String::from_utf8_lossy(&version.stdout).contains(QUICK_BUILD_NOTE),
            "the baseline {name} is a quick build; build it with `cargo build --release --bin atoll`"
        );
    }
    ensure!(
        !IS_QUICK_BUILD,
        "a quick build is not optimized, so it is not measured; use `cargo run --release -p benches`"
    );
    Ok(())
}

fn main() -> anyhow::Result<()> {
    server_process::report_cpu_time()?;
    if std::env::args().nth(1).is_some_and(|word| ATOLL_COMMANDS.contains(&word.as_str())) {
        return server_process::run_atoll_command();
    }
    let arguments = BenchmarkArguments::parse();
    if let Some(ServerCommand::ServeNull { address, response }) = &arguments.server {
        return lookup::null_server::run(*address, response);
    }
    let baseline = arguments.baseline.as_deref();
    if arguments.smoke {
        smoke::enable();
        println!("This is a smoke test, so its figures mean nothing.");
    } else {
        refuse_quick_builds(baseline)?;
    }
    let window = smoke::shorten(Duration::from_secs(arguments.seconds), Duration::from_millis(300));
    let rows = smoke::shorten(arguments.rows, 2_000);
    println!("{}\n", machine::describe());
    let mut result_rows: Vec<ResultRow> = Vec::new();
    if arguments.benchmark == BenchmarkName::Quick {
        result_rows.extend(report::measure(ReportScope::Quick, window, baseline)?);
    }
    if arguments.benchmark == BenchmarkName::Report {
        result_rows.extend(report::measure(ReportScope::Full, window, baseline)?);
    }
    let is_selected = |benchmark| [benchmark, BenchmarkName::All].contains(&arguments.benchmark);
    if is_selected(BenchmarkName::Store) {
        result_rows.extend(store_engine::measure(rows, window)?);
    }
    if is_selected(BenchmarkName::Lookup) {
        result_rows.extend(lookup::measure(window)?);
    }
    if is_selected(BenchmarkName::Overload) {
        result_rows.extend(lookup::overload::measure(window)?);
    }
    if arguments.benchmark == BenchmarkName::Console {
        result_rows.extend(lookup::console::measure(window * 4)?);
    }
    if arguments.benchmark == BenchmarkName::Tokens {
        result_rows.extend(report::measure_tokens(window * 3)?);
    }
    if arguments.benchmark == BenchmarkName::Load {
        result_rows.extend(load::measure(rows, baseline)?);
    }
    if arguments.benchmark == BenchmarkName::Aggregates {
        result_rows.extend(aggregates::measure()?);
    }
    if arguments.benchmark == BenchmarkName::Windows {
        result_rows.extend(windows::measure(window)?);
    }
    if arguments.benchmark == BenchmarkName::Flink {
        result_rows.extend(windows::cpu::measure(window)?);
    }
    if arguments.benchmark == BenchmarkName::Erasures {
        result_rows.extend(erasures::measure(rows)?);
    }
    if arguments.benchmark == BenchmarkName::Scale {
        result_rows.extend(scale::measure(rows, window, baseline)?);
    }
    if arguments.benchmark == BenchmarkName::LongRun {
        let (results, plot) = scale::long_run::measure(arguments.shape, rows)?;
        result_rows.extend(results);
        let name = format!("long-run-{}.svg", arguments.shape.view());
        let path = std::env::current_exe()?.with_file_name(name);
        std::fs::write(&path, plot)?;
        println!("saved the plot as {}\n", path.display());
    }
    print!("{}", results::format_table(&result_rows));
    Ok(())
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn quick_build_is_not_measured() {
        let error = refuse_quick_builds(None).unwrap_err();
        assert!(error.to_string().contains("cargo run --release"), "{error}");
    }
}
