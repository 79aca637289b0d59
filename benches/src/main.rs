//! `benches` measures the cost of the store, of lookups and of the replication between regions. It
//! prints each result with its ratio to a limit of the machine or to a reference value.
//!
//! No timing is asserted, because machines differ and are shared. Compare a result only with other
//! results of the same run.

mod machine;
mod results;
mod server_process;

mod ingest;
mod links;
mod load;
mod lookup;
mod store_engine;

use clap::{Parser, Subcommand, ValueEnum};
use lookup::report::{self, ReportScope};
use results::ResultRow;
use std::{net::SocketAddr, path::PathBuf, time::Duration};
use test_harness::broker::TransportArgument;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BenchmarkName {
    /// A feed lookup on one node, compared with a server that returns the same bytes and with Redis
    Quick,
    /// Like `quick`, and larger lookups, matrices, HTTP, three nodes and writes. Saves a table and a
    /// plot in benches/results
    Report,
    /// The store alone
    Store,
    /// Feature lookups over gRPC, on a single node and through a gateway that calls three nodes,
    /// compared with a server that returns the same bytes from memory
    Lookup,
    /// Lookups at several times the rate that the node can answer
    Overload,
    /// Replication of rows between two regions over QUIC and over Kafka: CPU time per row, lag, and
    /// recovery after an outage (takes minutes)
    Links,
    /// `atoll load` of a Parquet file with 20 columns: CPU time per row, also compared with another
    /// build (takes minutes)
    Load,
    /// A Kafka topic that feeds a view, compared with a Java consumer that writes to Redis: CPU time
    /// per record, throughput, and the time until a record can be read (takes minutes)
    Ingest,
    /// `store`, `lookup` and `overload`
    All,
}

/// Measures the cost of the store, of lookups and of the replication between regions
#[derive(Debug, Parser)]
#[command(name = "benches")]
struct BenchmarkArguments {
    /// Benchmark to run
    #[arg(value_enum, default_value = "all")]
    benchmark: BenchmarkName,

    /// Number of rows in the store or in the file to load, or of records in each round of `ingest`
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=20_000_000))]
    rows: u64,

    /// Seconds for each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=300))]
    seconds: u64,

    /// For `links`: seconds for which the regions are disconnected
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    outage: u64,

    /// For `links`: measure only how a bulk load of this number of rows affects the replication of
    /// a steady stream of other rows
    #[arg(long, value_parser = clap::value_parser!(u64).range(1_000..=50_000_000))]
    bulk_rows: Option<u64>,

    /// With `--bulk-rows`: maximum number of rows to load per second [default: as fast as they are
    /// accepted]
    #[arg(long, requires = "bulk_rows", value_parser = clap::value_parser!(u64).range(1..))]
    bulk_rows_per_second: Option<u64>,

    /// For `links`: transport between the regions [default: measure both]
    #[arg(long, value_enum)]
    transport: Option<TransportArgument>,

    /// For `quick`, `report`, `load` and `ingest`: the `atoll` program of another build to compare with
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,

    #[command(subcommand)]
    server: Option<ServerCommand>,
}

/// Server processes that this program starts from its own binary, so that their CPU time is
/// measured separately.
#[derive(Debug, Subcommand)]
enum ServerCommand {
    /// A single-node cluster
    #[command(name = "serve-node", hide = true)]
    Node {
        data_dir: PathBuf,
        /// The only core that the node may use
        #[arg(long)]
        core: Option<usize>,
        /// The number of shards, instead of the default
        #[arg(long)]
        shards: Option<u16>,
    },
    /// A member of a region
    #[command(name = "serve-member", hide = true)]
    Member { data_dir: PathBuf, port: u16, nodes: u16, name: String },
    /// A server that answers every lookup with the bytes of a file
    #[command(name = "serve-null", hide = true)]
    Null { response: PathBuf },
    /// The parent process of `atoll serve` with a configuration file
    #[command(name = "serve-atoll", hide = true)]
    Atoll { settings: PathBuf, program: PathBuf, address: SocketAddr },
    /// The parent process of `atoll serve --single`
    #[command(name = "serve-single", hide = true)]
    Single { data_dir: PathBuf, program: PathBuf, port: u16 },
}

impl ServerCommand {
    fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Node { data_dir, core, shards } => {
                lookup::server::run_node(data_dir, *core, *shards)
            }
            Self::Member { data_dir, port, nodes, name } => {
                lookup::server::run_member(data_dir, *port, *nodes, name)
            }
            Self::Null { response } => lookup::server::run_null_server(response),
            Self::Atoll { settings, program, address } => {
                links::server_supervisor::run_node(settings, program, *address)
            }
            Self::Single { data_dir, program, port } => {
                links::server_supervisor::run_single_node(data_dir, program, *port)
            }
        }
    }
}

fn main() -> anyhow::Result<()> {
    let arguments = BenchmarkArguments::parse();
    if let Some(server) = &arguments.server {
        return server.run();
    }
    let window = Duration::from_secs(arguments.seconds);
    let baseline = arguments.baseline.as_deref();
    let machine = machine::describe();
    println!("{machine}\n");
    let mut result_rows: Vec<ResultRow> = Vec::new();
    if arguments.benchmark == BenchmarkName::Quick {
        result_rows.extend(report::measure(ReportScope::Quick, window, baseline)?);
    }
    if arguments.benchmark == BenchmarkName::Report {
        result_rows.extend(report::measure(ReportScope::Full, window, baseline)?);
        results::save_report(&machine, &result_rows)?;
    }
    let is_selected = |benchmark| [benchmark, BenchmarkName::All].contains(&arguments.benchmark);
    if is_selected(BenchmarkName::Store) {
        result_rows.extend(store_engine::measure(arguments.rows, window)?);
    }
    if is_selected(BenchmarkName::Lookup) {
        result_rows.extend(lookup::measure(window)?);
    }
    if is_selected(BenchmarkName::Overload) {
        result_rows.extend(lookup::overload::measure(window)?);
    }
    if arguments.benchmark == BenchmarkName::Links {
        let outage = Duration::from_secs(arguments.outage);
        result_rows.extend(links::measure(
            arguments.transport,
            links::MeasurementTimes {
                measurement_duration: window,
                outage_duration: outage,
                bulk_load: arguments.bulk_rows.map(|rows| links::BulkLoadOptions {
                    rows,
                    rows_per_second: arguments.bulk_rows_per_second,
                }),
            },
        )?);
    }
    if arguments.benchmark == BenchmarkName::Load {
        result_rows.extend(load::measure(arguments.rows, baseline)?);
    }
    if arguments.benchmark == BenchmarkName::Ingest {
        result_rows.extend(ingest::measure(arguments.rows, window, baseline)?);
    }
    print!("{}", results::format_table(&result_rows));
    Ok(())
}
