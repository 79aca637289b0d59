//! The global flags and the list of commands.

use super::{
    apply::ApplyArguments, audit_log::AuditLogArguments, backup::BackupArguments,
    debug::DebugArguments, delete::DeleteArguments, demo::DemoArguments, erase::EraseArguments,
    explain::ExplainArguments, export::ExportArguments, get::GetArguments, health::HealthArguments,
    import::ImportArguments, ingest::IngestArguments, init::InitArguments,
    inspect::InspectArguments, lag::LagArguments, load::LoadArguments, node::NodeArguments,
    plan::PlanArguments, quota::QuotaArguments, recover::RecoverArguments, region::RegionArguments,
    registry::RegistryArguments, restore::RestoreArguments, serve::ServeArguments,
    shards::ShardsArguments, size::SizeArguments, status::StatusArguments, token::TokenArguments,
    verify::VerifyArguments, write::WriteArguments,
};
use clap::{Args, Parser, Subcommand, ValueEnum};
use client::gateway_address::GatewayAddress;
use std::path::PathBuf;

/// The heading of the options that say which gateway to call, and how. It stands after all others.
const CONNECTION: &str = "Connection";

/// Atoll, an online feature store: write features from streams and batches in any region, and read
/// them for one user and many items in one call
#[derive(Debug, Parser)]
#[command(name = "atoll", version, propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    pub globals: GlobalArguments,

    /// Access token; for `get`, give it before the command, because `get --token` takes a
    /// consistency token
    #[arg(
        long,
        env = "ATOLL_TOKEN",
        value_name = "TOKEN",
        hide_env_values = true,
        help_heading = CONNECTION
    )]
    pub token: Option<String>,

    #[command(subcommand)]
    pub command: Command,
}

/// The flags that every command accepts.
#[derive(Debug, Clone, Args)]
pub struct GlobalArguments {
    /// Gateway addresses, tried in order
    #[arg(
        long,
        global = true,
        env = "ATOLL_GATEWAY",
        value_name = "[https://]HOST:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:6570",
        help_heading = CONNECTION
    )]
    pub gateway: Vec<GatewayAddress>,

    /// CA certificates that verify gateways with https://, as a PEM file
    #[arg(
        long,
        global = true,
        env = "ATOLL_CA_FILE",
        value_name = "FILE",
        help_heading = CONNECTION
    )]
    pub ca_file: Option<PathBuf>,

    /// Client certificate for gateways that require one, as a PEM file
    #[arg(
        long,
        global = true,
        env = "ATOLL_CLIENT_CERTIFICATE_FILE",
        value_name = "FILE",
        requires = "client_key_file",
        help_heading = CONNECTION
    )]
    pub client_certificate_file: Option<PathBuf>,

    /// Private key of the client certificate, as a PEM file
    #[arg(
        long,
        global = true,
        env = "ATOLL_CLIENT_KEY_FILE",
        value_name = "FILE",
        requires = "client_certificate_file",
        help_heading = CONNECTION
    )]
    pub client_key_file: Option<PathBuf>,

    /// Output format: a table for people, or JSON with one document or one line per record
    #[arg(long, global = true, value_enum, default_value_t = OutputFormat::Table, display_order = 900)]
    pub output: OutputFormat,

    /// Print only the result
    #[arg(short, long, global = true, display_order = 901)]
    pub quiet: bool,
}

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// A table for people
    Table,
    /// JSON for programs, in a stable format
    Json,
}

/// The access token flag of commands without any other token flag.
#[derive(Debug, Clone, Default, Args)]
pub struct AccessArguments {
    /// Access token
    #[arg(
        id = "access_token",
        long = "token",
        value_name = "TOKEN",
        help_heading = CONNECTION
    )]
    pub token: Option<String>,
}

/// The access token flag of commands with subcommands. It may also follow the subcommand.
#[derive(Debug, Clone, Default, Args)]
pub struct SubcommandAccessArguments {
    /// Access token
    #[arg(
        id = "access_token",
        long = "token",
        value_name = "TOKEN",
        global = true,
        help_heading = CONNECTION
    )]
    pub token: Option<String>,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Try Atoll: start a cluster with sample data on this machine
    Demo(DemoArguments),
    /// Start a server (--single: one server, nothing to set up)
    Serve(ServeArguments),
    /// Readiness of the node on this machine
    Health(HealthArguments),
    /// Create a new cluster, once
    Init(InitArguments),
    /// Read features of one or many entities
    Get(GetArguments),
    /// Write rows from JSON lines
    Write(WriteArguments),
    /// Delete one row
    Delete(DeleteArguments),
    /// Erase an entity key from all views and regions, and print a receipt
    Erase(EraseArguments),
    /// Load a Parquet, CSV or JSON lines file; run it again to resume
    Load(LoadArguments),
    /// Kafka topics that feed views: lag, pause, replay
    Ingest(IngestArguments),
    /// Export a view to Parquet files; run it again to resume
    Export(ExportArguments),
    /// Back up the cluster; run it again to resume
    Backup(BackupArguments),
    /// Restore a backup into an empty cluster; run it again to resume
    Restore(RestoreArguments),
    /// Show what apply would change
    Plan(PlanArguments),
    /// Create or change entities, views and services from definition files
    Apply(ApplyArguments),
    /// List, show, export and roll back definitions
    Registry(RegistryArguments),
    /// List, drain and remove the nodes of a region
    Node(NodeArguments),
    /// List, add, drain and remove regions
    Region(RegionArguments),
    /// Convert a Feast repository to a definition file
    Import(ImportArguments),
    /// Health of the cluster: nodes, Raft groups and replicas
    Status(StatusArguments),
    /// Shard map: the primary and the replicas of each shard
    Shards(ShardsArguments),
    /// Replication lag between regions
    Lag(LagArguments),
    /// Consistency check: compare all replicas in all regions
    Verify(VerifyArguments),
    /// Values and versions of a row on each replica
    Explain(ExplainArguments),
    /// Give up what no replica has any more (data loss)
    Recover(RecoverArguments),
    /// Access tokens, and tokens with which nodes join
    Token(TokenArguments),
    /// Rate limits of projects
    Quota(QuotaArguments),
    /// Audit log of a node, newest entries first
    AuditLog(AuditLogArguments),
    /// Contents of stored files, without a cluster
    Inspect(InspectArguments),
    /// Estimate of the hardware for a load
    Size(SizeArguments),
    /// Diagnostics for support in one file
    Debug(DebugArguments),
}
