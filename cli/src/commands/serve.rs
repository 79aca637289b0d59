//! `atoll serve`: runs a node in this process until it is stopped.

use super::exit_status::UsageError;
use crate::{
    build_profile::{IS_QUICK_BUILD, QUICK_BUILD_NOTE},
    logging,
};
use anstream::{eprintln, println};
use anyhow::{Context as _, anyhow};
use clap::Args;
use node::{
    NodeFailure, NodeRemovedError, RunningNode, StartError,
    components::{Components, SystemEntropy},
    config::{self, ConfigError, LogFormat, MemoryBudget, NodeConfig},
    single,
};
use proto::environment::Entropy as _;
use runtime::detect_memory_limit;
use serde_json::json;
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    path::PathBuf,
};
use tokio::signal::unix::{SignalKind, signal};

/// The arguments of `atoll serve`.
#[derive(Debug, Clone, Args)]
pub struct ServeArguments {
    /// Run a standalone server without a settings file, in one region named `local`. To change a
    /// setting, use an environment variable of the form ATOLL_SECTION__KEY
    #[arg(long, conflicts_with = "config")]
    pub single: bool,

    /// The node's settings file (node.toml). Environment variables of the form ATOLL_SECTION__KEY
    /// override the file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Directory in which a --single server stores its data
    #[arg(long, value_name = "DIR", default_value = "atoll-data", conflicts_with = "config")]
    pub data_dir: PathBuf,

    /// gRPC port of a --single server. HTTP uses the next port. With 0, the server picks free ports
    /// and prints them as one line of JSON
    #[arg(
        long,
        default_value_t = 6570,
        value_parser = clap::value_parser!(u16).range(..=65_500),
        conflicts_with = "config"
    )]
    pub port: u16,

    /// Print the effective settings and where each value comes from, then exit
    #[arg(long)]
    pub print_config: bool,

    /// Validate the settings and exit, without touching the data or the network
    #[arg(long)]
    pub check: bool,
}

pub async fn run(mut arguments: ServeArguments) -> anyhow::Result<()> {
    if !arguments.single && arguments.config.is_none() {
        let message = "add --single for one server that needs no settings, or --config FILE for a node of a cluster";
        return Err(UsageError(message.to_owned()).into());
    }
    let has_free_ports = arguments.port == 0;
    if has_free_ports {
        arguments.port = find_free_ports()?;
    }
    let (settings, sources) = match &arguments.config {
        Some(file) => config::load(file, std::env::vars())?,
        None => single_settings(&arguments)?,
    };
    let log_format = settings.log.format;
    logging::init(logging::SERVER_FILTER, log_format);
    settings.store.check_sizes().map_err(StartError::Setting)?;
    // A node that no other machine can reach may be a test, which cannot wait that long for an erasure.
    if settings.listen.unsecured_address().is_some() {
        settings.store.check_erase_within().map_err(StartError::Setting)?;
    }
    if arguments.check {
        node::check_settings(&settings)?;
    }
    if arguments.print_config || arguments.check {
        let memory = MemoryBudget::new(&settings, detect_memory_limit());
        if arguments.print_config {
            print!("{}", config::print_with_sources(&memory.fill_in(&settings), &sources));
        }
        if settings.node.memory.is_some() {
            memory.check().map_err(StartError::Setting)?;
        }
        return Ok(());
    }
    if IS_QUICK_BUILD {
        tracing::info!("{QUICK_BUILD_NOTE}");
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let data_dir = settings.node.data_dir.clone();
    let started = tokio::select! {
        started = start(&arguments, settings) => started,
        // The node can also be stopped while it waits for its cluster.
        _ = tokio::signal::ctrl_c() => return Ok(()),
        _ = terminate.recv() => return Ok(()),
    };
    let mut node = match started {
        Err(StartError::Removed(removal)) => return exit_after_removal(removal),
        started => started?,
    };
    let grpc = node.grpc;
    let http = node.http;
    if has_free_ports || log_format == LogFormat::Json {
        println!(
            "{}",
            json!({ "grpc": grpc, "http": http, "grpc_port": grpc.port(), "http_port": http.port() })
        );
    } else {
        println!(
            "atoll: gRPC at {grpc}, HTTP and the console at {http}, data in {}",
            data_dir.display()
        );
    }
    let error = tokio::select! {
        error = node.wait_for_failure() => Some(error),
        _ = tokio::signal::ctrl_c() => None,
        _ = terminate.recv() => None,
    };
    if error.is_none() {
        // Each further signal skips one step.
        tokio::select! {
            () = node.wait_until_dispensable() => {}
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
        tokio::select! {
            () = node.hand_over() => {}
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
    }
    node.stop().await;
    match error {
        None => Ok(()),
        Some(NodeFailure::Removed(removal)) => exit_after_removal(removal),
        Some(NodeFailure::Fault(error)) => Err(anyhow!("the node stopped unexpectedly: {error}")),
    }
}

/// Returns the first of five free ports in a row. They are below those that the kernel gives to outgoing
/// connections, so none of these takes one before the node listens.
fn find_free_ports() -> anyhow::Result<u16> {
    let is_free = |port| {
        let address = (Ipv4Addr::LOCALHOST, port);
        TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    };
    let mut candidates = (0..100).map(|_| 17_000 + (SystemEntropy.id() % 2_000) as u16 * 5);
    candidates
        .find(|first| (*first..first + 5).all(is_free))
        .context("no free ports were found; name one with --port")
}

/// An operator wanted this end, so the exit status is 0, and systemd does not restart the node.
fn exit_after_removal(removal: NodeRemovedError) -> anyhow::Result<()> {
    eprintln!("atoll: {removal}");
    Ok(())
}

async fn start(
    arguments: &ServeArguments,
    settings: NodeConfig,
) -> Result<RunningNode, StartError> {
    let components = Components::for_this_machine();
    if !arguments.single {
        return node::start(settings, components).await;
    }
    let (_, config) = single::config(&arguments.data_dir, arguments.port);
    // Tests start such a server, and write little.
    let components =
        Components { first_segment_bytes: 1 << 20, is_single_server: true, ..components };
    let components = components.with_history_in(&settings.node.data_dir);
    let components = components.map_err(|error| StartError::Setting(error.into()))?;
    node::start_single(settings, config, components).await
}

fn single_settings(
    arguments: &ServeArguments,
) -> Result<(NodeConfig, BTreeMap<String, String>), ConfigError> {
    let (settings, _) = single::config(&arguments.data_dir, arguments.port);
    let sources =
        [("node.data_dir", "--data-dir"), ("listen.grpc", "--port"), ("listen.http", "--port")];
    let sources = sources.map(|(key, source)| (key.to_owned(), source.to_owned()));
    config::override_settings(&settings, sources.into(), std::env::vars())
}
