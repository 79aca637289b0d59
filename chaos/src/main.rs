//! `chaos` runs fault scenarios against a cluster of real processes on this machine and reports the
//! violations that it finds.

use anyhow::{Context as _, Result};
use chaos::{
    availability_checker::MAX_WRITE_GAP,
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
    degraded_node,
    faults::FaultTarget,
    frozen_replica, full_disk,
    load::LoadConfig,
    one_way, operations,
    regions::{self, RegionFault, TransportArgument},
    report::RunReport,
    requests, rounds, schema_change, slow_clients, slow_disk, virtual_network, volumes,
};
use clap::{Args, Parser, Subcommand};
use sim::{checker, history::History};
use std::{
    fs::File,
    io::BufReader,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

#[derive(Debug, Parser)]
#[command(
    about = "Injects faults into a cluster of real atoll processes on loopback and checks the responses that clients got"
)]
struct Arguments {
    #[command(subcommand)]
    scenario: Scenario,
}

#[derive(Debug, Subcommand)]
enum Scenario {
    /// Crash and pause nodes of one region and lose their disks under load, round by round
    Region {
        /// Number of rounds that crash or pause a node; two more rounds lose a disk and the power
        #[arg(long, default_value_t = 20)]
        rounds: usize,
        /// Seconds for which a node is paused
        #[arg(long, default_value_t = 20)]
        pause_seconds: u64,
        /// Seconds of load without faults after each round
        #[arg(long, default_value_t = 5)]
        seconds_between_faults: u64,
        /// Directory for logs and the history. Without it they are saved only after a violation, in
        /// a temporary directory
        #[arg(long)]
        output: Option<PathBuf>,
        #[command(flatten)]
        size: ClusterArguments,
    },
    /// Inject faults into nodes, brokers, clocks and one of three regions, while all regions write
    /// the same rows
    Regions(RegionsArguments),
    /// Inject one random fault per minute, while three regions exchange their writes over Kafka
    Soak(SoakArguments),
    /// Freeze one replica and measure lookups through the other nodes
    Frozen {
        /// Seconds of measurement, both before and during the freeze
        #[arg(long, default_value_t = 20)]
        seconds: u64,
        #[command(flatten)]
        size: ClusterArguments,
    },
    /// Repeat a write request across failovers and compare the responses
    Requests {
        /// Number of nodes to kill, one after the other
        #[arg(long, default_value_t = 3)]
        kills: usize,
        #[command(flatten)]
        size: ClusterArguments,
    },
    /// Add, drain, remove, wipe and restart nodes under load
    Operations {
        /// Directory for logs and the history. Without it they are saved only after a violation, in
        /// a temporary directory
        #[arg(long)]
        output: Option<PathBuf>,
        #[command(flatten)]
        size: ClusterArguments,
    },
    /// Put back an older volume, delete the newest segments and start a clone of a node, under load
    Volumes {
        /// Number of times that each of the three faults is injected
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        /// Seconds of writes before each power cut, and by which the last node returns later
        #[arg(long, default_value_t = 15)]
        pause_seconds: u64,
        /// Directory for logs and the history. Without it they are saved only after a violation, in
        /// a temporary directory
        #[arg(long)]
        output: Option<PathBuf>,
        #[command(flatten)]
        size: ClusterArguments,
    },
    /// Check a recorded history again
    Check {
        /// The history file (history.jsonl)
        history: PathBuf,
    },
    /// Make each disk sync of one node take 2 s longer for a while
    SlowDisk(DegradedNodeArguments),
    /// Drop the packets that one node sends to the others, then those that they send to it; needs
    /// root
    OneWay(DegradedNodeArguments),
    /// Fill the disk of one node for a while; needs root
    FullDisk(DegradedNodeArguments),
    /// Request large responses and read them slowly or not at all
    SlowClients {
        /// Number of connections, half of them gRPC and half HTTP
        #[arg(long, default_value_t = 200)]
        connections: usize,
        #[command(flatten)]
        arguments: DegradedNodeArguments,
    },
    /// Change feature definitions while a node is frozen
    Schema {
        #[command(flatten)]
        size: ClusterArguments,
    },
}

#[derive(Debug, Args)]
struct RegionsArguments {
    /// Transport that carries rows between the regions
    #[arg(long, default_value = "direct")]
    transport: TransportArgument,
    /// Faults to inject, in this order; by default all that the transport supports
    #[arg(long, value_delimiter = ',')]
    faults: Vec<RegionFault>,
    /// Seconds that each fault lasts
    #[arg(long, default_value_t = 60)]
    fault_seconds: u64,
    /// Seconds of load without faults after each fault
    #[arg(long, default_value_t = 10)]
    seconds_between_faults: u64,
    /// Total number of rows to write
    #[arg(long, default_value_t = 1_000_000)]
    rows: u64,
    /// Maximum number of rows written per second
    #[arg(long, default_value_t = 3_000)]
    rows_per_second: u64,
    /// Number of different entity keys
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Number of shards
    #[arg(long, default_value_t = 16)]
    shards: u16,
    /// Random seed of the load
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Seconds within which the regions must be fully replicated and receive from each other again
    /// after a fault
    #[arg(long, default_value_t = 300)]
    recovery_timeout: u64,
    /// Directory for logs. Without it they are saved only after a violation, in a temporary
    /// directory
    #[arg(long)]
    output: Option<PathBuf>,
}

impl RegionsArguments {
    fn options(self) -> regions::RegionsOptions {
        let all = RegionFault::supported_by(self.transport);
        regions::RegionsOptions {
            transport: self.transport,
            shard_count: self.shards,
            load: regions::ConflictWorkloadConfig {
                seed: self.seed,
                row_count: self.keys,
                writers_per_region: 2,
                rows_per_second: self.rows_per_second,
                rows_per_request: 200,
                probes_per_region_pair: 2,
                pause: Duration::from_millis(40),
            },
            faults: if self.faults.is_empty() { all } else { self.faults },
            fault_duration: Duration::from_secs(self.fault_seconds),
            time_between_faults: Duration::from_secs(self.seconds_between_faults),
            fault_interval: Duration::ZERO,
            max_write_gap: MAX_WRITE_GAP,
            min_rows: self.rows,
            recovery_timeout: Duration::from_secs(self.recovery_timeout),
            output_dir: self.output,
        }
    }
}

#[derive(Debug, Args)]
struct SoakArguments {
    /// Number of minutes, and of faults
    #[arg(long, default_value_t = 60)]
    minutes: usize,
    /// Faults to inject in this order, instead of random ones
    #[arg(long, value_delimiter = ',', conflicts_with = "minutes")]
    faults: Vec<RegionFault>,
    /// Random seed of the faults and of the load
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for logs. Without it they are saved only after a violation, in a temporary
    /// directory
    #[arg(long)]
    output: Option<PathBuf>,
}

impl SoakArguments {
    fn random_faults(&self) -> Vec<RegionFault> {
        let mut available = RegionFault::SOAK.to_vec();
        if let Err(error) = full_disk::check_requirements() {
            println!("skipped: {}: {error:#}", RegionFault::FillDisk);
            available.retain(|fault| *fault != RegionFault::FillDisk);
        }
        RegionFault::random_sequence(&available, self.minutes, self.seed)
    }

    fn options(self) -> regions::RegionsOptions {
        regions::RegionsOptions {
            transport: TransportArgument::Kafka,
            shard_count: 16,
            load: regions::ConflictWorkloadConfig {
                seed: self.seed,
                row_count: 20_000,
                writers_per_region: 2,
                rows_per_second: 1_000,
                rows_per_request: 100,
                probes_per_region_pair: 1,
                pause: Duration::from_millis(200),
            },
            faults: if self.faults.is_empty() { self.random_faults() } else { self.faults },
            fault_duration: Duration::from_secs(10),
            time_between_faults: Duration::from_secs(5),
            fault_interval: Duration::from_mins(1),
            max_write_gap: Duration::from_secs(5),
            min_rows: 0,
            recovery_timeout: Duration::from_mins(5),
            output_dir: self.output,
        }
    }
}

#[derive(Debug, Args)]
struct DegradedNodeArguments {
    /// Seconds of measurement before the fault, and seconds that the fault lasts
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Directory for logs and the history. Without it they are saved only after a violation, in a
    /// temporary directory
    #[arg(long)]
    output: Option<PathBuf>,
    /// Run only one reader for each gateway and one writer for each shard
    #[arg(long)]
    sparse: bool,
    #[command(flatten)]
    size: ClusterArguments,
}

impl DegradedNodeArguments {
    const fn load(&self) -> LoadConfig {
        let load = self.size.load();
        if self.sparse {
            LoadConfig { mixed_clients_per_gateway: 0, persistent_writers_per_gateway: 0, ..load }
        } else {
            load
        }
    }

    fn options(self) -> degraded_node::DegradedNodeOptions {
        degraded_node::DegradedNodeOptions {
            shape: self.size.shape(),
            load: self.load(),
            targets: vec![FaultTarget::Follower, FaultTarget::Leader],
            baseline_duration: Duration::from_secs(self.seconds),
            fault_duration: Duration::from_secs(self.seconds),
            recovery_timeout: self.size.recovery_timeout(),
            output_dir: self.output,
        }
    }
}

#[derive(Debug, Args)]
struct ClusterArguments {
    /// Number of rows that are loaded before the first fault
    #[arg(long, default_value_t = 1_000_000)]
    rows: u64,
    /// Number of shards
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Random seed of the load and of the rounds
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Seconds within which every shard must have all its replicas in sync again after a fault
    #[arg(long, default_value_t = 300)]
    recovery_timeout: u64,
}

impl ClusterArguments {
    const fn shape(&self) -> ClusterShape {
        ClusterShape { node_count: 3, replicas_per_shard: 2, shard_count: self.shards }
    }

    const fn load(&self) -> LoadConfig {
        LoadConfig {
            seed: self.seed,
            mixed_clients_per_gateway: 2,
            persistent_writers_per_gateway: 3,
            key_count: 400,
            max_pause: Duration::from_millis(40),
            bulk_row_count: self.rows,
            bulk_readers_per_gateway: 1,
        }
    }

    const fn recovery_timeout(&self) -> Duration {
        Duration::from_secs(self.recovery_timeout)
    }

    fn cluster(&self) -> Result<Cluster> {
        Cluster::create(self.shape(), RunClock::start())
    }
}

fn main() -> ExitCode {
    match run(Arguments::parse().scenario) {
        Ok(report) => {
            println!("{}", report.summary());
            ExitCode::from(u8::from(!report.is_clean()))
        }
        Err(error) => {
            // The run could not be checked. The message has no backtrace, because it does not help
            // the user.
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(scenario: Scenario) -> Result<RunReport> {
    match scenario {
        Scenario::Region { rounds, pause_seconds, seconds_between_faults, output, size } => {
            rounds::run(&rounds::RoundsOptions {
                shape: size.shape(),
                load: size.load(),
                round_count: rounds,
                pause_duration: Duration::from_secs(pause_seconds),
                downtime: Duration::from_secs(4),
                time_between_faults: Duration::from_secs(seconds_between_faults),
                recovery_timeout: size.recovery_timeout(),
                output_dir: output,
            })
        }
        Scenario::Regions(arguments) => {
            let options = arguments.options();
            options.enter_namespaces()?;
            regions::run(&options)
        }
        Scenario::Soak(arguments) => {
            let options = arguments.options();
            options.enter_namespaces()?;
            regions::run(&options)
        }
        Scenario::Frozen { seconds, size } => {
            frozen_replica::run(&frozen_replica::FrozenReplicaOptions {
                shape: size.shape(),
                load: LoadConfig { bulk_readers_per_gateway: 4, ..size.load() },
                measurement_duration: Duration::from_secs(seconds),
                recovery_timeout: size.recovery_timeout(),
            })
        }
        Scenario::Requests { kills, size } => {
            requests::run(&mut size.cluster()?, kills, size.recovery_timeout())
        }
        Scenario::Operations { output, size } => operations::run(&operations::OperationsOptions {
            shape: size.shape(),
            load: size.load(),
            time_between_operations: Duration::from_secs(5),
            recovery_timeout: size.recovery_timeout(),
            output_dir: output,
        }),
        Scenario::Volumes { rounds, pause_seconds, output, size } => {
            volumes::run(&volumes::VolumesOptions {
                shape: size.shape(),
                load: size.load(),
                round_count: rounds,
                pause: Duration::from_secs(pause_seconds),
                recovery_timeout: size.recovery_timeout(),
                output_dir: output,
            })
        }
        Scenario::SlowDisk(arguments) => slow_disk::run(&arguments.options()),
        Scenario::OneWay(arguments) => {
            virtual_network::enter_network_namespaces()?;
            one_way::run(&arguments.options())
        }
        Scenario::FullDisk(arguments) => {
            full_disk::enter_mount_namespace()?;
            full_disk::run(&arguments.options())
        }
        Scenario::SlowClients { connections, arguments } => {
            slow_clients::run(&arguments.options(), connections)
        }
        Scenario::Check { history } => check_history(&history),
        Scenario::Schema { size } => {
            schema_change::run(&mut size.cluster()?, size.recovery_timeout())
        }
    }
}

fn check_history(path: &Path) -> Result<RunReport> {
    let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
    let history = History::read_jsonl(BufReader::new(file)).context("read the history")?;
    let report = checker::check(&history).context("check the history")?;
    let mut run_report = RunReport::default();
    run_report.print(report.counts.to_string());
    for violation in &report.violations {
        run_report.add_violation(violation.to_string());
    }
    Ok(run_report)
}
