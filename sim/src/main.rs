//! The command `sim` runs single simulations, mostly to reproduce a seed that failed.

use anyhow::{Result, bail};
use clap::{Args, Parser, Subcommand, ValueEnum};
use node::config::Durability;
use peer::TrafficClass;
use proto::injected_bug::InjectedBug;
use sim::{
    history::HistoryEvent,
    region::{self, RareStateCounts, RegionInjectedBug, RegionOutcome, RunError},
    regions,
    scale::{self, ScaleOutcome, ScaleScenario},
    simulation::{NodeLogLine, TrafficKind},
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(Debug, Parser)]
#[command(about = "Runs Atoll in a deterministic simulation; one seed decides every event")]
struct Arguments {
    #[command(subcommand)]
    command: SimulationCommand,
}

#[derive(Debug, Subcommand)]
enum SimulationCommand {
    /// Simulates a region of three nodes with their gateways under crashes, power losses, pauses,
    /// network partitions, lost disks and wrong clocks.
    Region(RegionArguments),
    /// Simulates three regions that write the same rows while nodes, links and clocks fail.
    Regions(RegionsArguments),
    /// Simulates clusters of several sizes in three regions, and prints a table of their traffic and
    /// of the times to fail over and to rebalance.
    Scale {
        /// The seed that decides every event.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// The nodes of each cluster.
        #[arg(long, value_delimiter = ',', default_value = "10,30,100")]
        nodes: Vec<usize>,
        /// The shards of each region.
        #[arg(long, default_value_t = 1_024)]
        shards: u16,
    },
    /// Simulates gateways with the role `reference` through a replacement, a rolling restart, and an
    /// erasure while two of them are cut off.
    Gateways {
        /// The seed that decides every event.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// The number of gateways.
        #[arg(long, default_value_t = 100)]
        count: usize,
    },
}

#[derive(Debug, Args)]
struct RegionsArguments {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds to run, one after the other. Stops at the first seed that violates a
    /// guarantee.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Simulated seconds during which faults are injected [default: 25].
    #[arg(long)]
    seconds: Option<u64>,
    /// Sends only the events of an aggregate view, which goes through this operation.
    #[arg(long)]
    events: Option<regions::EventOperation>,
    /// Sends only the events of a stream, whose views are built again and again.
    #[arg(long, conflicts_with = "events", num_args = 0..=1, default_missing_value = "builds")]
    streams: Option<regions::StreamOperation>,
    /// Gives the stream an event_id, and sends duplicates. The scripts named id-* always do.
    #[arg(long, requires = "streams")]
    ids: bool,
    /// Replicates through Kafka, whose partitions fail, expire and are deleted.
    #[arg(long)]
    kafka: bool,
    /// Prints the fault schedule of each seed and runs nothing.
    #[arg(long)]
    show: bool,
    /// Bug to inject. The command then runs seeds until one of them detects the bug.
    #[arg(long)]
    inject_bug: Option<LinkBugArgument>,
    /// Directory to write the log lines of the nodes to.
    #[arg(long)]
    output: Option<PathBuf>,
    /// Like --output, but only for seeds that fail.
    #[arg(long)]
    output_failed: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct RegionArguments {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds to run, one after the other. Stops at the first seed that violates a
    /// guarantee.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Simulated seconds of load [default: 45, or 26 for a scripted scenario].
    #[arg(long)]
    seconds: Option<u64>,
    /// Condition for acknowledging a write: synced to disk, or replicated in memory [default:
    /// `replicated` for every fifth seed, `fsync` for the others].
    #[arg(long)]
    durability: Option<DurabilityArgument>,
    /// Random or scripted fault scenario to repeat [default: random scenarios of all kinds].
    #[arg(long)]
    scenario: Option<region::ScenarioName>,
    /// Lets the nodes archive their writes in an object store with faults, and checks its tables.
    #[arg(long)]
    archive: bool,
    /// Prints the faults of each seed and runs nothing.
    #[arg(long)]
    show: bool,
    /// Bug to inject. The command then runs seeds until one of them detects the bug.
    #[arg(long)]
    inject_bug: Option<ReplicationBugArgument>,
    /// Directory to write the log lines of the nodes to, and the recorded history if there is one.
    #[arg(long)]
    output: Option<PathBuf>,
    /// Like --output, but only for seeds that fail.
    #[arg(long)]
    output_failed: Option<PathBuf>,
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum DurabilityArgument {
    Fsync,
    Replicated,
}

impl From<DurabilityArgument> for Durability {
    fn from(durability: DurabilityArgument) -> Self {
        match durability {
            DurabilityArgument::Fsync => Self::Fsync,
            DurabilityArgument::Replicated => Self::Replicated,
        }
    }
}

/// Bugs that can be injected into replication within a region.
#[derive(Debug, Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum ReplicationBugArgument {
    RestartKeepsEpoch,
    JoinerNotNeeded,
    NoEpochEntry,
    RestartedLogIsTrusted,
    RestartedVoterIsTrusted,
    SecondProcessIsAccepted,
    OldEpochAckCounts,
    WipedDiskKeepsStoreId,
    SegmentsAreNotListed,
    SyncedWritesAreLost,
    IndexBeforeCommit,
    ArchivePositionNotChecked,
    BatchPublishedAgain,
}

impl ReplicationBugArgument {
    const fn injected_bug(self) -> RegionInjectedBug {
        match self {
            Self::RestartKeepsEpoch => {
                RegionInjectedBug::Replication(InjectedBug::RestartKeepsEpoch)
            }
            Self::JoinerNotNeeded => {
                RegionInjectedBug::Replication(InjectedBug::JoiningReplicaNotRequired)
            }
            Self::RestartedLogIsTrusted => {
                RegionInjectedBug::Replication(InjectedBug::RestartedLogIsTrusted)
            }
            Self::RestartedVoterIsTrusted => {
                RegionInjectedBug::Replication(InjectedBug::RestartedVoterIsTrusted)
            }
            Self::SecondProcessIsAccepted => {
                RegionInjectedBug::Replication(InjectedBug::SecondProcessIsAccepted)
            }
            Self::NoEpochEntry => RegionInjectedBug::Replication(InjectedBug::NoEpochEntry),
            Self::OldEpochAckCounts => {
                RegionInjectedBug::Replication(InjectedBug::OldEpochAckCounts)
            }
            Self::WipedDiskKeepsStoreId => RegionInjectedBug::WipedDiskKeepsStoreId,
            Self::SyncedWritesAreLost => RegionInjectedBug::SyncedWritesAreLost,
            Self::SegmentsAreNotListed => RegionInjectedBug::SegmentsAreNotListed,
            Self::ArchivePositionNotChecked => {
                RegionInjectedBug::Replication(InjectedBug::ArchivePositionNotChecked)
            }
            Self::BatchPublishedAgain => {
                RegionInjectedBug::Replication(InjectedBug::BatchPublishedAgain)
            }
            Self::IndexBeforeCommit => {
                RegionInjectedBug::Replication(InjectedBug::AppliedBeforeCommit)
            }
        }
    }
}

/// Bugs that can be injected into the links between regions.
#[derive(Debug, Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum LinkBugArgument {
    GapPassedOver,
    BlockedEntrySkipped,
    OfferedCountsAsLogged,
    CloseBeforeCommit,
    StalenessFromWallClock,
    EchoOfAnotherProcessRun,
    DeletionNotDelayed,
    /// A replacement is served although other regions may lack its rows
    SwitchBeforeArrival,
    /// A primary admits writes without asking the erasure list
    WritesIgnoreErasures,
    /// A primary merges the rows of other regions without asking the erasure list
    LinksIgnoreErasures,
    EventsWithoutOffsets,
    SourcesShareOnePartial,
    SourceLagIgnored,
    OffsetsOfBatches,
    LaterEventsOvertake,
    PartialOfRegion,
    EventsBeforeRecovery,
    NoReplayAfterLoss,
    OldReadersAccepted,
    SourceReadInSeveralRegions,
    DeletionHidesByVersion,
    DeletedEventsAccepted,
    NoClockMargin,
    CutByEventTime,
    BuildReadsPastCut,
    BuildWithoutFlush,
    BuildWithoutBarrier,
    UnknownRevisionIgnored,
    AcknowledgedBeforeCounted,
    OverlappingLoadsAddUp,
    LiveEventsIgnoreLoads,
    NoBuildAfterLoss,
    ArchivedOffsetsIgnored,
    BuildIgnoresErasures,
    ErasureDeletesEvents,
    CopiesNotArchived,
    DuplicatesAccepted,
    KafkaOffsetsWithIds,
    EventsBeforeCutoffAccepted,
    CutoffIgnoresLag,
    LoserKeepsCopy,
    RetractionBeforeWinner,
    RetractionIgnoresCut,
    ChunkDeletedBeforeRivals,
    LeftoversIgnored,
    BuildIgnoresIds,
    BuildBeforeRivals,
    RecoveryWithoutIds,
    OffsetsBeforeIdsIgnored,
}

impl LinkBugArgument {
    const fn injected_bug(self) -> InjectedBug {
        match self {
            Self::GapPassedOver => InjectedBug::GapIgnored,
            Self::BlockedEntrySkipped => InjectedBug::BlockedEntrySkipped,
            Self::OfferedCountsAsLogged => InjectedBug::SubmittedCountsAsLogged,
            Self::CloseBeforeCommit => InjectedBug::ClosedTimestampCountsBeforeCommit,
            Self::StalenessFromWallClock => InjectedBug::StalenessFromWallClock,
            Self::EchoOfAnotherProcessRun => InjectedBug::EchoOfAnotherProcessRun,
            Self::SwitchBeforeArrival => InjectedBug::SwitchBeforeArrival,
            Self::WritesIgnoreErasures => InjectedBug::WritesIgnoreErasures,
            Self::LinksIgnoreErasures => InjectedBug::LinksIgnoreErasures,
            Self::DeletionNotDelayed => InjectedBug::DeletionNotDelayed,
            Self::EventsWithoutOffsets => InjectedBug::EventsWithoutOffsets,
            Self::SourcesShareOnePartial => InjectedBug::SourcesShareOnePartial,
            Self::SourceLagIgnored => InjectedBug::SourceLagIgnored,
            Self::OffsetsOfBatches => InjectedBug::OffsetsOfBatches,
            Self::LaterEventsOvertake => InjectedBug::LaterEventsOvertake,
            Self::PartialOfRegion => InjectedBug::PartialOfRegion,
            Self::EventsBeforeRecovery => InjectedBug::EventsBeforeRecovery,
            Self::NoReplayAfterLoss => InjectedBug::NoReplayAfterLoss,
            Self::OldReadersAccepted => InjectedBug::OldReadersAccepted,
            Self::SourceReadInSeveralRegions => InjectedBug::SourceReadInSeveralRegions,
            Self::DeletionHidesByVersion => InjectedBug::DeletionHidesByVersion,
            Self::DeletedEventsAccepted => InjectedBug::DeletedEventsAccepted,
            Self::NoClockMargin => InjectedBug::NoClockMargin,
            Self::CutByEventTime => InjectedBug::CutByEventTime,
            Self::BuildReadsPastCut => InjectedBug::BuildReadsPastCut,
            Self::BuildWithoutFlush => InjectedBug::BuildWithoutFlush,
            Self::BuildWithoutBarrier => InjectedBug::BuildWithoutBarrier,
            Self::UnknownRevisionIgnored => InjectedBug::UnknownRevisionIgnored,
            Self::AcknowledgedBeforeCounted => InjectedBug::AcknowledgedBeforeCounted,
            Self::OverlappingLoadsAddUp => InjectedBug::OverlappingLoadsAddUp,
            Self::LiveEventsIgnoreLoads => InjectedBug::LiveEventsIgnoreLoads,
            Self::NoBuildAfterLoss => InjectedBug::NoBuildAfterLoss,
            Self::ArchivedOffsetsIgnored => InjectedBug::ArchivedOffsetsIgnored,
            Self::BuildIgnoresErasures => InjectedBug::BuildIgnoresErasures,
            Self::ErasureDeletesEvents => InjectedBug::ErasureDeletesEvents,
            Self::CopiesNotArchived => InjectedBug::CopiesNotArchived,
            Self::DuplicatesAccepted => InjectedBug::DuplicatesAccepted,
            Self::KafkaOffsetsWithIds => InjectedBug::KafkaOffsetsWithIds,
            Self::EventsBeforeCutoffAccepted => InjectedBug::EventsBeforeCutoffAccepted,
            Self::CutoffIgnoresLag => InjectedBug::CutoffIgnoresLag,
            Self::LoserKeepsCopy => InjectedBug::LoserKeepsCopy,
            Self::RetractionBeforeWinner => InjectedBug::RetractionBeforeWinner,
            Self::RetractionIgnoresCut => InjectedBug::RetractionIgnoresCut,
            Self::ChunkDeletedBeforeRivals => InjectedBug::ChunkDeletedBeforeRivals,
            Self::LeftoversIgnored => InjectedBug::LeftoversIgnored,
            Self::BuildIgnoresIds => InjectedBug::BuildIgnoresIds,
            Self::BuildBeforeRivals => InjectedBug::BuildBeforeRivals,
            Self::RecoveryWithoutIds => InjectedBug::RecoveryWithoutIds,
            Self::OffsetsBeforeIdsIgnored => InjectedBug::OffsetsBeforeIdsIgnored,
        }
    }
}

fn main() -> Result<()> {
    match Arguments::parse().command {
        SimulationCommand::Region(arguments) => run_region_seeds(&arguments),
        SimulationCommand::Regions(arguments) => run_multi_region_seeds(&arguments),
        SimulationCommand::Scale { seed, nodes, shards } => compare_sizes(seed, &nodes, shards),
        SimulationCommand::Gateways { seed, count } => {
            sim::gateways::run(seed, count)?;
            println!("all {count} gateways kept their promises");
            Ok(())
        }
    }
}

/// Prints a Markdown table with a column for each size.
fn compare_sizes(seed: u64, sizes: &[usize], shards: u16) -> Result<()> {
    let run = |nodes: &usize| scale::run(ScaleScenario { seed, nodes: *nodes, shards });
    let outcomes = sizes.iter().map(run).collect::<Result<Vec<_>>>()?;
    let print_row = |name: &str, cell: &dyn Fn(&ScaleOutcome, f64) -> String| {
        let cells = outcomes.iter().zip(sizes).map(|(outcome, nodes)| cell(outcome, *nodes as f64));
        println!("| {name} | {} |", cells.collect::<Vec<_>>().join(" | "));
    };
    print_row("nodes", &|_, nodes| nodes.to_string());
    print_row("---", &|_, _| "---:".into());
    let kinds: BTreeSet<_> = outcomes.iter().flat_map(|outcome| outcome.idle.keys()).collect();
    for kind in kinds {
        let traffic = |outcome: &ScaleOutcome| outcome.idle.get(kind).copied().unwrap_or_default();
        print_row(&format!("idle node, {kind}: packets/s"), &|outcome, nodes| {
            format!("{:.0}", traffic(outcome).packets as f64 / nodes)
        });
        if *kind != TrafficKind::Gossip {
            print_row(&format!("idle node, {kind}: kB/s"), &|outcome, nodes| {
                format!("{:.1}", traffic(outcome).bytes as f64 / nodes / 1e3)
            });
        }
    }
    let seconds = |time: Duration| format!("{:.1}", time.as_secs_f64());
    print_row("seconds to fail over", &|outcome, _| seconds(outcome.failover));
    print_row("seconds to restore all copies", &|outcome, _| seconds(outcome.repair));
    print_row("metadata of the cluster meanwhile, MB", &|outcome, _| {
        let traffic = outcome.repair_traffic.get(&TrafficKind::Peer(TrafficClass::Metadata));
        format!("{:.1}", traffic.map_or(0, |traffic| traffic.bytes) as f64 / 1e6)
    });
    print_row("seconds to fill a new node", &|outcome, _| seconds(outcome.rebalance));
    Ok(())
}

/// Runs the seeds and prints one line for each. At the end it prints how often all seeds together
/// reached each rare state.
fn run_region_seeds(arguments: &RegionArguments) -> Result<()> {
    if arguments.show {
        for seed in arguments.seed..arguments.seed + arguments.seeds {
            let scenario = build_region_scenario(seed, arguments);
            let replicas = scenario.replicas_per_shard();
            let log_retention = scenario.log_retention();
            println!(
                "seed {seed}, {replicas} replicas of each shard, log retention {log_retention:?}\n{}",
                scenario.faults()
            );
        }
        return Ok(());
    }
    if let Some(bug) = arguments.inject_bug {
        return find_injected_bug(bug, arguments);
    }
    let mut rare_states = RareStateCounts::default();
    for seed in arguments.seed..arguments.seed + arguments.seeds {
        rare_states += &run_and_print_region_seed(seed, arguments)?;
    }
    print!("rare states\n{rare_states}");
    Ok(())
}

/// Runs seeds with an injected bug until one violates a guarantee. A run that only fails to recover
/// does not count as a violation.
fn find_injected_bug(bug: ReplicationBugArgument, arguments: &RegionArguments) -> Result<()> {
    for seed in arguments.seed..arguments.seed + arguments.seeds {
        let outcome = run_and_write_files(seed, arguments)?;
        let violation = match &outcome {
            Ok(outcome) => outcome.report.first_violation(),
            Err(error) => error.violation(),
        };
        match (violation, outcome) {
            (Some(violation), _) => {
                println!("seed {seed}: detected, {violation}");
                return Ok(());
            }
            (None, Ok(_)) => println!("seed {seed}: clean"),
            (None, Err(error)) => {
                println!("seed {seed}: no violation, but the run failed: {error}");
            }
        }
    }
    bail!("{bug:?} was not detected in {} seeds; run more of them with --seeds", arguments.seeds);
}

fn build_region_scenario(seed: u64, arguments: &RegionArguments) -> region::RegionScenario {
    let default_scenario = || region::RegionScenario::from_seed(seed);
    let mut scenario = arguments.scenario.map_or_else(default_scenario, |scenario_name| {
        region::RegionScenario::with_scenario(seed, scenario_name)
    });
    scenario.injected_bug = arguments.inject_bug.map(ReplicationBugArgument::injected_bug);
    scenario.has_archive = arguments.archive;
    if let Some(durability) = arguments.durability {
        scenario.durability = durability.into();
    }
    if let Some(seconds) = arguments.seconds {
        scenario.load_duration = Duration::from_secs(seconds);
    }
    scenario
}

fn run_and_write_files(
    seed: u64,
    arguments: &RegionArguments,
) -> Result<Result<RegionOutcome, RunError>> {
    let scenario = build_region_scenario(seed, arguments);
    let (outcome, log_lines) = region::run_with_node_log(&scenario);
    let is_clean = outcome.as_ref().is_ok_and(|outcome| outcome.report.is_clean());
    let failure_dir = arguments.output_failed.as_ref().filter(|_| !is_clean);
    if let Some(folder) = arguments.output.as_ref().or(failure_dir) {
        write_run_files(folder, seed, &log_lines, outcome.as_ref().ok())?;
    }
    Ok(outcome)
}

fn run_and_print_region_seed(seed: u64, arguments: &RegionArguments) -> Result<RareStateCounts> {
    let outcome = run_and_write_files(seed, arguments)?;
    let outcome = outcome?;
    let counts = outcome.report.counts;
    println!(
        "seed {seed}: trace {}, {} rows acknowledged, {} lookups, {} values that had to contain a write, \
         {} records of nodes, {}",
        outcome.hash,
        counts.acknowledged_rows,
        counts.lookups,
        counts.bounded_values,
        counts.node_records,
        if outcome.report.is_clean() { "clean" } else { "failed" },
    );
    if let (true, Some(HistoryEvent::Note(summary))) =
        (arguments.archive, outcome.history.entries().last().map(|line| &line.event))
    {
        println!("seed {seed}: {summary}");
    }
    if !outcome.report.is_clean() {
        bail!("seed {seed} violates guarantees\n{}{}", outcome.schedule, outcome.report);
    }
    Ok(outcome.coverage)
}

/// Runs the seeds and prints one line for each. With an injected bug, stops at the first seed that
/// detects it.
fn run_multi_region_seeds(arguments: &RegionsArguments) -> Result<()> {
    if arguments.show {
        for seed in arguments.seed..arguments.seed + arguments.seeds {
            let scenario = build_multi_region_scenario(seed, arguments);
            println!("seed {seed}\n{}", scenario.schedule());
            scenario.broker_faults().iter().for_each(|fault| println!("{fault:?}"));
        }
        return Ok(());
    }
    for seed in arguments.seed..arguments.seed + arguments.seeds {
        let scenario = build_multi_region_scenario(seed, arguments);
        let (outcome, log_lines) = regions::run_with_node_log(&scenario);
        let failure_dir = arguments.output_failed.as_ref().filter(|_| outcome.is_err());
        if let Some(folder) = arguments.output.as_ref().or(failure_dir) {
            write_node_log(folder, &format!("regions-{seed}"), &log_lines)?;
        }
        match (arguments.inject_bug, outcome) {
            (None, outcome) => {
                let outcome = outcome?;
                println!("seed {seed}, trace {}: {}", outcome.hash, outcome.coverage);
            }
            (Some(_), Ok(_)) => println!("seed {seed}: clean"),
            (Some(_), Err(failure)) => match failure.violation() {
                Some(violation) => {
                    println!("seed {seed}: detected, {violation}");
                    return Ok(());
                }
                None => println!("seed {seed}: no violation, but the run failed: {failure}"),
            },
        }
    }
    match arguments.inject_bug {
        Some(bug) => bail!(
            "{bug:?} was not detected in {} seeds; run more of them with --seeds",
            arguments.seeds
        ),
        None => Ok(()),
    }
}

fn build_multi_region_scenario(
    seed: u64,
    arguments: &RegionsArguments,
) -> regions::MultiRegionScenario {
    let default_scenario = regions::MultiRegionScenario::from_seed(seed);
    regions::MultiRegionScenario {
        fault_duration: arguments
            .seconds
            .map_or(default_scenario.fault_duration, Duration::from_secs),
        event_operation: arguments.events,
        stream_operation: arguments.streams,
        has_event_ids: arguments.ids,
        has_kafka_transport: arguments.kafka,
        injected_bug: arguments.inject_bug.map(LinkBugArgument::injected_bug),
        ..default_scenario
    }
}

fn write_node_log(folder: &Path, name: &str, lines: &[NodeLogLine]) -> Result<()> {
    std::fs::create_dir_all(folder)?;
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    std::fs::write(folder.join(format!("{name}.log")), lines)?;
    Ok(())
}

fn write_run_files(
    folder: &Path,
    seed: u64,
    lines: &[NodeLogLine],
    outcome: Option<&RegionOutcome>,
) -> Result<()> {
    write_node_log(folder, &format!("region-{seed}"), lines)?;
    if let Some(outcome) = outcome {
        outcome.write_history(folder)?;
    }
    Ok(())
}
