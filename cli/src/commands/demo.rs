//! `atoll demo`: runs a cluster in one process, on real data.

use super::exit_status::UsageError;
use crate::build_profile::{IS_QUICK_BUILD, QUICK_BUILD_NOTE};
use crate::demo::{
    self, data,
    embedded_cluster::EmbeddedCluster,
    event_stream::now_micros,
    history,
    members::ClusterLayout,
    outage::{self, Outage},
    run::DemoOptions,
    throttle::LoadRates,
};
use anstream::println;
use anyhow::Context as _;
use clap::Args;
use client::duration;
use std::{io::IsTerminal as _, path::PathBuf, time::Duration};
use tokio::task::spawn_blocking;

/// How long the demo runs in a script or a pipe, where nobody would press Ctrl-C.
const UNATTENDED_DURATION: Duration = Duration::from_secs(30);

/// Run a demo cluster in this process, with real data
#[derive(Debug, Clone, Args)]
pub struct DemoArguments {
    /// Number of regions: eu, us and ap; by default 1, or 3 if --cut or --kill needs them
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub regions: Option<u8>,

    /// Data nodes in each region; with two or more, each region also gets a separate gateway that
    /// votes
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub nodes: u16,

    /// Data directory of the nodes; by default a temporary one that is deleted at the end
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// How long to run, extended until all faults are over; by default until Ctrl-C, or 30s if the
    /// output is not a terminal
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub duration: Option<Duration>,

    /// gRPC port of the first region's gateway; HTTP uses the next port, and each further region
    /// starts 10 ports higher. The nodes of the first region take ports from PORT + 100 on, and those
    /// of each further region 100 higher
    #[arg(long, default_value_t = 6570, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub port: u16,

    /// Stop a node for a while and report the effect, for example eu/1:20s; can be repeated
    #[arg(long, value_name = "REGION/NODE:DURATION", value_parser = outage::parse_node_outage)]
    pub kill: Vec<Outage>,

    /// Partition a region from the others for a while and report the effect, for example eu:20s;
    /// can be repeated
    #[arg(long, value_name = "REGION:DURATION", value_parser = outage::parse_region_outage)]
    pub cut: Vec<Outage>,

    /// Shop events to write per second over all regions, if the machine keeps up; 0 writes only the history
    #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    pub events_per_second: u32,

    /// Lookups per second over all regions, if the machine keeps up
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub lookups_per_second: u32,
}

impl DemoArguments {
    fn cluster_layout(&self) -> ClusterLayout {
        let layout = |regions| ClusterLayout { port: self.port, regions, nodes: self.nodes };
        let mut outages = self.kill.iter().chain(&self.cut);
        match self.regions {
            Some(regions) => layout(usize::from(regions)),
            None if outages.all(|outage| outage.check(&layout(1)).is_ok()) => layout(1),
            None => layout(3),
        }
    }

    fn options(&self) -> DemoOptions {
        let is_unattended = !std::io::stdout().is_terminal();
        DemoOptions {
            rates: LoadRates { events: self.events_per_second, lookups: self.lookups_per_second },
            duration: self.duration.or(is_unattended.then_some(UNATTENDED_DURATION)),
            outages: [&self.kill[..], &self.cut[..]].concat(),
        }
    }
}

/// Runs the demo until its duration is over or the user presses Ctrl-C.
pub async fn run(arguments: DemoArguments) -> anyhow::Result<()> {
    let layout = arguments.cluster_layout();
    let options = arguments.options();
    for outage in &options.outages {
        outage.check(&layout).map_err(|error| UsageError(error.to_string()))?;
    }
    println!("Console: {}", layout.console_url());
    crate::output::print_paragraph(&format!("Atoll demo: {}, in this process.", layout.describe()));
    if IS_QUICK_BUILD {
        crate::output::print_paragraph(QUICK_BUILD_NOTE);
    }
    let regions = layout.regions();
    let history_task =
        spawn_blocking(move || anyhow::Ok(history::compute(data::lines()?, now_micros(), regions)));
    let cluster = EmbeddedCluster::start(layout, arguments.data_dir.as_deref()).await?;
    println!("All nodes are ready; their data is in {}.", cluster.data_dir().display());
    let computed_history = history_task.await.context("compute the history")??;
    let outcome = demo::run::run(&cluster, &options, computed_history, wait_for_ctrl_c).await;
    cluster.stop().await;
    outcome
}

/// Waits for the next Ctrl-C.
async fn wait_for_ctrl_c() {
    // If the handler cannot be installed, Ctrl-C ends the process by itself.
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
