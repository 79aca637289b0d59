//! `atoll debug bundle`: collects diagnostics of every node that answers in one file.

use super::{
    arguments::{AccessArguments, GlobalArguments},
    context::CommandContext,
};
use anyhow::Context as _;
use clap::{Args, Subcommand};
use client::{
    calls::COMMAND_DEADLINE, gateway_address::GatewayAddress, gateway_client::GatewayClient,
};
use flate2::{Compression, write::GzEncoder};
use gateway::cluster::{json, lag_json::LagJson};
use proto::plural::counted;
use std::{fs::File, io::Write as _, path::PathBuf};
use tar::{Builder, Header};
use wire::v1::{DebugBundleRequest, LagRequest, NodeStatus, ShardsRequest, StatusRequest};

/// The arguments of `atoll debug`.
#[derive(Debug, Args)]
pub struct DebugArguments {
    #[command(subcommand)]
    command: DebugCommand,
}

#[derive(Debug, Subcommand)]
enum DebugCommand {
    /// Collect every node's status, shard map, settings, metrics and recent log lines in one
    /// .tar.gz file
    Bundle(BundleArguments),
}

/// The arguments of `atoll debug bundle`.
#[derive(Debug, Args)]
struct BundleArguments {
    /// File to create. An existing file is not overwritten
    #[arg(long, value_name = "FILE", default_value = "atoll-debug.tar.gz")]
    to: PathBuf,

    #[command(flatten)]
    access: AccessArguments,
}

impl DebugArguments {
    /// The access token that follows the command.
    pub fn token(&self) -> Option<&str> {
        let DebugCommand::Bundle(arguments) = &self.command;
        arguments.access.token.as_deref()
    }
}

type Archive = Builder<GzEncoder<File>>;

/// Collects the diagnostics and writes the file.
pub async fn run(
    context: &CommandContext,
    globals: &GlobalArguments,
    arguments: DebugArguments,
) -> anyhow::Result<()> {
    let DebugCommand::Bundle(BundleArguments { to, .. }) = arguments.command;
    let status = context.gateways.status(StatusRequest {}, COMMAND_DEADLINE);
    let status = status.await?;
    let cannot_write = || format!("cannot write {}", to.display());
    let file = File::create_new(&to).with_context(cannot_write)?;
    let mut archive = Builder::new(GzEncoder::new(file, Compression::default()));
    let with_tls = globals.gateway.iter().find(|gateway| gateway.is_tls());
    let gateway = with_tls.unwrap_or_else(|| context.gateways.preferred_address());
    let mut unreachable_nodes = Vec::new();
    for node in &status.nodes {
        let files = match collect_node_files(node, gateway, globals, context).await {
            Ok(files) => files,
            Err(error) => {
                unreachable_nodes.push(node.name.as_str());
                vec![("silent.txt".to_owned(), format!("{error:#}\n"))]
            }
        };
        for (name, text) in files {
            add_file(&mut archive, &format!("{}/{name}", node.name), &text)
                .with_context(cannot_write)?;
        }
    }
    let packed = archive.into_inner().and_then(GzEncoder::finish);
    packed.and_then(|mut file| file.flush()).with_context(cannot_write)?;
    let node_count = status.nodes.len();
    context.output.print_note(&format!(
        "wrote the diagnostics of {} of {} to {}{}; the file contains no rows and no secrets, \
         but it does contain the names of projects, features and nodes, and the nodes' addresses",
        node_count - unreachable_nodes.len(),
        counted(node_count, "node"),
        to.display(),
        match unreachable_nodes.as_slice() {
            [] => String::new(),
            names => format!(" (no answer from {})", names.join(", ")),
        }
    ));
    Ok(())
}

/// Returns the diagnostics of one node, and the state of the cluster as that node sees it.
async fn collect_node_files(
    node: &NodeStatus,
    gateway: &GatewayAddress,
    globals: &GlobalArguments,
    context: &CommandContext,
) -> anyhow::Result<Vec<(String, String)>> {
    let address = gateway.with_authority(&node.grpc_address)?;
    let client = GatewayClient::with_tls(&[address], None, &super::context::tls_options(globals)?)?;
    let client = client.with_token_source(context.token.clone())?;
    let response = client.debug_bundle(DebugBundleRequest {}, COMMAND_DEADLINE).await?;
    let mut files: Vec<(String, String)> =
        response.files.into_iter().map(|file| (file.name, file.text)).collect();
    // Each node reports its own view of the cluster, because differences between nodes help to find
    // a fault.
    let node_view = client.status(StatusRequest {}, COMMAND_DEADLINE).await?;
    let status_json =
        serde_json::to_string_pretty(&json::ClusterStatusJson::from_response(&node_view))?;
    files.push(("status.json".into(), format!("{status_json}\n")));
    let lag = client.lag(LagRequest {}, COMMAND_DEADLINE).await?;
    let lag = serde_json::to_string_pretty(&LagJson::from_response(&lag))?;
    files.push(("lag.json".into(), format!("{lag}\n")));
    let shards = client.shards(ShardsRequest::default(), COMMAND_DEADLINE).await?;
    let line = |shard| {
        serde_json::to_string(&json::ShardStatusJson::from_status(shard)).map(|line| line + "\n")
    };
    let lines: Result<String, _> = shards.shards.iter().map(line).collect();
    files.push(("shards.jsonl".into(), lines?));
    Ok(files)
}

fn add_file(archive: &mut Archive, name: &str, text: &str) -> std::io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(text.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, name, text.as_bytes())
}
