//! The list of commands, and the call of the one that the command line names.

use super::{
    apply::ApplyArguments,
    arguments::{CONNECTION, GlobalArguments},
    audit_log::AuditLogArguments,
    authority::AuthorityArguments,
    backup::BackupArguments,
    context::CommandContext,
    debug::DebugArguments,
    delete::DeleteArguments,
    demo::DemoArguments,
    erase::EraseArguments,
    explain::ExplainArguments,
    export::ExportArguments,
    get::GetArguments,
    health::HealthArguments,
    history::HistoryArguments,
    import::ImportArguments,
    ingest::IngestArguments,
    init::InitArguments,
    inspect::InspectArguments,
    lag::LagArguments,
    load::LoadArguments,
    login::LoginArguments,
    node::NodeArguments,
    plan::PlanArguments,
    proposal::ProposalArguments,
    quota::QuotaArguments,
    recover::RecoverArguments,
    region::RegionArguments,
    registry::RegistryArguments,
    restore::RestoreArguments,
    serve::ServeArguments,
    shards::ShardsArguments,
    size::SizeArguments,
    status::StatusArguments,
    token::TokenArguments,
    upgrade::UpgradeArguments,
    verify::VerifyArguments,
    view::ViewArguments,
    write::WriteArguments,
};
use crate::output::Output;
use clap::{Parser, Subcommand};

/// Atoll, an online feature store: write features from streams and batches in any region, and read
/// them for one user and many items in one call
#[derive(Debug, Parser)]
#[command(name = "atoll", version = crate::build_profile::describe_version(), propagate_version = true)]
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

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Try Atoll: start a cluster with sample data on this machine
    Demo(DemoArguments),
    /// Start a server (--single: one server, nothing to set up)
    Serve(ServeArguments),
    /// Readiness of the node on this machine, and what it waits for
    Health(HealthArguments),
    /// Create a new cluster, once
    Init(InitArguments),
    /// Log in with your identity provider; later commands use that login
    Login(LoginArguments),
    /// Forget the login for these gateways
    Logout,
    /// Read features of one or many entities
    Get(GetArguments),
    /// Write rows from JSON lines
    Write(WriteArguments),
    /// Delete one row
    Delete(DeleteArguments),
    /// Erase entity keys from all views and regions, and print a receipt
    Erase(EraseArguments),
    /// Load a Parquet, CSV or JSON lines file; run it again to resume
    Load(LoadArguments),
    /// Kafka topics that feed views: lag, pause, replay
    Ingest(IngestArguments),
    /// The rows of a view: statistics, a sample, undo of a replacement
    View(ViewArguments),
    /// The archive of changes for training sets: its tables, and how complete they are
    History(HistoryArguments),
    /// Export a view to Parquet files; run it again to resume
    Export(ExportArguments),
    /// Back up the cluster; run it again to resume
    Backup(BackupArguments),
    /// Restore a backup into an empty cluster; run it again to resume
    Restore(RestoreArguments),
    /// Show what apply would change
    Plan(PlanArguments),
    /// Show what definition files change, ask for confirmation, and apply them
    Apply(ApplyArguments),
    /// Propose changes of definitions, and approve or reject those of others
    Proposal(ProposalArguments),
    /// List, search, show, export and roll back definitions
    Registry(RegistryArguments),
    /// List, drain and remove the nodes of a region
    Node(NodeArguments),
    /// List, add, drain and remove regions
    Region(RegionArguments),
    /// Convert a Feast repository to a definition file
    Import(ImportArguments),
    /// Health of the cluster: nodes, Raft groups, replicas and problems; start here
    Status(StatusArguments),
    /// Shard map: the primary and the replicas of each shard
    Shards(ShardsArguments),
    /// Replication lag between regions, and its causes
    Lag(LagArguments),
    /// Consistency check: compare all replicas in all regions
    Verify(VerifyArguments),
    /// Values and versions of a row on each replica
    Explain(ExplainArguments),
    /// Continue without lost replicas or a lost Raft majority (data loss)
    Recover(RecoverArguments),
    /// Access tokens, and tokens with which nodes join
    Token(TokenArguments),
    /// Show and replace the certificate authority of the cluster
    Authority(AuthorityArguments),
    /// Progress of a rolling upgrade, and its last step
    Upgrade(UpgradeArguments),
    /// Limits of projects: request rates and stored data
    Quota(QuotaArguments),
    /// Audit log of a node: who called what, newest entries first
    AuditLog(AuditLogArguments),
    /// Contents of stored files, without a cluster
    Inspect(InspectArguments),
    /// Estimate of the hardware for a load; needs no cluster
    Size(SizeArguments),
    /// Diagnostics for support in one file
    Debug(DebugArguments),
}

/// Runs the command. An access token after the command takes precedence over one before it or in
/// the environment.
pub async fn run(cli: Cli) -> anyhow::Result<()> {
    let token = cli.command.access_token().map(str::to_owned).or(cli.token);
    // A command that calls no gateway must not fail on the settings for gateways in the environment.
    let context = || CommandContext::new(&cli.globals, token.as_deref());
    let output = Output::new(cli.globals.output, cli.globals.quiet);
    match cli.command {
        Command::Demo(arguments) => super::demo::run(arguments).await,
        Command::Serve(arguments) => super::serve::run(arguments).await,
        Command::Health(arguments) => super::health::run(output, &cli.globals, arguments).await,
        Command::Init(arguments) => super::init::run(output, arguments).await,
        Command::Login(arguments) => super::login::log_in(output, &cli.globals, arguments).await,
        Command::Logout => super::login::log_out(output, &cli.globals),
        Command::Get(arguments) => super::get::run(&context()?, arguments).await,
        Command::Write(arguments) => super::write::run(&context()?, arguments).await,
        Command::Delete(arguments) => super::delete::run(&context()?, arguments).await,
        Command::Erase(arguments) => super::erase::run(&context()?, arguments).await,
        Command::Load(arguments) => super::load::run(&context()?, arguments).await,
        Command::Ingest(arguments) => super::ingest::run(&context()?, arguments).await,
        Command::View(arguments) => super::view::run(&context()?, arguments).await,
        Command::History(arguments) => super::history::run(&context()?, arguments).await,
        Command::Export(arguments) => super::export::run(&context()?, arguments).await,
        Command::Backup(arguments) => super::backup::run(&context()?, arguments).await,
        Command::Restore(arguments) => {
            super::restore::run(&context()?, &cli.globals, arguments).await
        }
        Command::Plan(arguments) => super::plan::run(&context()?, arguments).await,
        Command::Apply(arguments) => super::apply::run(&context()?, arguments).await,
        Command::Proposal(arguments) => super::proposal::run(&context()?, arguments).await,
        Command::Registry(arguments) => super::registry::run(&context()?, arguments).await,
        Command::Node(arguments) => super::node::run(&context()?, arguments).await,
        Command::Region(arguments) => super::region::run(&context()?, arguments).await,
        Command::Import(arguments) => super::import::run(&context()?, &arguments),
        Command::Status(arguments) => super::status::run(&context()?, &arguments).await,
        Command::Shards(arguments) => super::shards::run(&context()?, arguments).await,
        Command::Lag(_) => super::lag::run(&context()?).await,
        Command::Verify(arguments) => super::verify::run(&context()?, arguments).await,
        Command::Explain(arguments) => super::explain::run(&context()?, arguments).await,
        Command::Recover(arguments) => super::recover::run(&context()?, arguments).await,
        Command::Token(arguments) => super::token::run(&context()?, arguments).await,
        Command::Authority(arguments) => super::authority::run(&context()?, arguments).await,
        Command::Upgrade(arguments) => super::upgrade::run(&context()?, arguments).await,
        Command::Quota(arguments) => super::quota::run(&context()?, arguments).await,
        Command::AuditLog(arguments) => super::audit_log::run(&context()?, arguments).await,
        Command::Inspect(arguments) => super::inspect::run(output, arguments),
        Command::Size(arguments) => super::size::run(output, &arguments),
        Command::Debug(arguments) => super::debug::run(&context()?, &cli.globals, arguments).await,
    }
}

impl Command {
    fn access_token(&self) -> Option<&str> {
        let access = match self {
            Self::Get(_)
            | Self::Demo(_)
            | Self::Serve(_)
            | Self::Health(_)
            | Self::Init(_)
            | Self::Login(_)
            | Self::Logout
            | Self::Import(_)
            | Self::Inspect(_)
            | Self::Size(_) => return None,
            Self::Proposal(arguments) => return arguments.access.token.as_deref(),
            Self::Registry(arguments) => return arguments.access.token.as_deref(),
            Self::Node(arguments) => return arguments.access.token.as_deref(),
            Self::Region(arguments) => return arguments.access.token.as_deref(),
            Self::Ingest(arguments) => return arguments.access.token.as_deref(),
            Self::View(arguments) => &arguments.named_view().access,
            Self::History(arguments) => return arguments.access.token.as_deref(),
            Self::Write(arguments) => &arguments.access,
            Self::Delete(arguments) => &arguments.access,
            Self::Erase(arguments) => &arguments.access,
            Self::Load(arguments) => &arguments.access,
            Self::Export(arguments) => &arguments.access,
            Self::Backup(arguments) => return arguments.access.token.as_deref(),
            Self::Restore(arguments) => &arguments.access,
            Self::Plan(arguments) => &arguments.access,
            Self::Apply(arguments) => &arguments.access,
            Self::Status(arguments) => &arguments.access,
            Self::Shards(arguments) => &arguments.access,
            Self::Lag(arguments) => &arguments.access,
            Self::Verify(arguments) => &arguments.access,
            Self::Explain(arguments) => &arguments.access,
            Self::Recover(arguments) => &arguments.access,
            Self::Token(arguments) => return arguments.access.token.as_deref(),
            Self::Authority(arguments) => return arguments.access.token.as_deref(),
            Self::Upgrade(arguments) => return arguments.access.token.as_deref(),
            Self::Quota(arguments) => return arguments.access.token.as_deref(),
            Self::AuditLog(arguments) => &arguments.access,
            Self::Debug(arguments) => return arguments.token(),
        };
        access.token.as_deref()
    }
}
