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

/// Atoll is a multi-region feature store. To try it on this machine, run `atoll demo`
#[derive(Debug, Parser)]
#[command(name = "atoll", version = crate::build_profile::describe_version(), propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    pub globals: GlobalArguments,

    /// Access token that authenticates you to the cluster. With `get`, put this option before the
    /// command: `atoll --token TOKEN get`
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
    /// Try Atoll on this machine, with sample data.
    ///
    /// The demo starts a cluster inside one process, loads the data of an online shop, and keeps
    /// sending writes and lookups. It prints commands that you can try in another terminal. Use
    /// --kill or --cut to see how the cluster handles the failure of a node or a region.
    Demo(DemoArguments),
    /// Start a server.
    ///
    /// Use --single for a standalone server that needs no configuration. Use --config to start one
    /// node of a cluster. You create that cluster once, with `atoll init`.
    Serve(ServeArguments),
    /// Check whether the node on this machine is ready, and if not, why
    Health(HealthArguments),
    /// Create a new cluster.
    ///
    /// Start the first node with `atoll serve --config`, then run this command once against that
    /// node. The other nodes join the cluster through the addresses in their `cluster.seeds`
    /// setting.
    Init(InitArguments),
    /// Log in with your identity provider (single sign-on).
    ///
    /// The command prints a web address and a code to confirm there. Later commands to the same
    /// gateways use the saved login, unless you give them an access token.
    Login(LoginArguments),
    /// Delete the saved login for the gateways in --gateway
    Logout,
    /// Look up the current feature values of one or more entities.
    ///
    /// Choose the features with --service or --features, and the entities with --rows. To rank
    /// items for a customer, pass the customer with --shared and the items with --rows.
    Get(GetArguments),
    /// Write rows to a view or events to a stream, from JSON lines.
    ///
    /// A row may contain only some of the view's features, and the other features keep their
    /// values. The command prints a consistency token, which you can pass to `atoll get
    /// --consistency-token` to read your own write. For large files, use `atoll load`.
    Write(WriteArguments),
    /// Delete one row from a view.
    ///
    /// An aggregate view must be the only view of its stream. It loses all events of the key for good,
    /// also in training sets. The key's later events count as usual.
    ///
    /// To remove a person's data from all views and from the history, use `atoll erase` instead.
    Delete(DeleteArguments),
    /// Erase an entity's data from all views and regions (GDPR).
    ///
    /// The data first becomes unreadable, and is physically removed later. The command prints a
    /// receipt with each region's deadlines for removing the data from disks, Kafka topics and the
    /// history. Use --status to check the progress.
    Erase(EraseArguments),
    /// Load Parquet, CSV or JSON lines files into a view or a stream.
    ///
    /// By default, the rows are merged into the view, and you can resume an interrupted load by
    /// running the same command again. Use --replace to replace all of the view's rows at once, or
    /// --backfill to add past values for training only.
    ///
    /// For a stream or a view with inline events, the files replace the events of a period, and the
    /// command returns when lookups include them. You can repeat or correct such a load at any
    /// time, and no event counts twice. An interrupted load starts over. With --stream, every row
    /// must be a valid event.
    Load(Box<LoadArguments>),
    /// Monitor, pause and replay ingestion from Kafka.
    ///
    /// These commands act on sources. A source is a Kafka topic that Atoll reads to keep views up
    /// to date.
    Ingest(IngestArguments),
    /// Inspect a view's rows and builds, or restore earlier rows
    View(ViewArguments),
    /// Check or flush the history (the offline store).
    ///
    /// Atoll archives the changes to views in Delta tables, which are called the history.
    /// Point-in-time correct training sets are built from these tables.
    History(HistoryArguments),
    /// Export a view's current rows to Parquet files.
    ///
    /// To resume an interrupted export, run the same command again.
    Export(ExportArguments),
    /// Back up the cluster to an object store or a folder.
    ///
    /// The backup contains the definitions and every write that was acknowledged before the backup
    /// began. Access tokens are not included. To resume an interrupted backup, run the same command
    /// again.
    Backup(BackupArguments),
    /// Restore a backup into an empty cluster.
    ///
    /// The cluster refuses client requests until the restore is complete. To resume an interrupted
    /// restore, run the same command again. To restore a single view in a running cluster, use
    /// `atoll view restore`.
    Restore(RestoreArguments),
    /// Preview the changes that `atoll apply` would make.
    ///
    /// The command compares your definition files with the definitions in the cluster, and changes
    /// nothing. The plan also points out changes that would break existing readers or writers.
    Plan(PlanArguments),
    /// Create or update definitions from files.
    ///
    /// The command shows the planned changes, asks for confirmation, and saves the changes as a new
    /// revision of the registry. Objects that are missing from the files are kept, unless you pass
    /// --prune.
    Apply(ApplyArguments),
    /// Propose changes to definitions, and review proposals
    Proposal(ProposalArguments),
    /// List, search, show, export and roll back definitions.
    ///
    /// The registry stores the definitions of all projects, entities, sources, views and services.
    /// Each change to the registry creates a numbered revision.
    Registry(RegistryArguments),
    /// List, drain and remove the nodes of a region
    Node(NodeArguments),
    /// List, add, drain and remove regions
    Region(RegionArguments),
    /// Convert a Feast repository to a definition file
    Import(ImportArguments),
    /// Show the cluster's health and any problems.
    ///
    /// Run this command first when something seems wrong. It shows the nodes, the Raft groups, and
    /// how many shards lack a primary or a replica. Lines that begin with `!` describe problems.
    Status(StatusArguments),
    /// Show which nodes store each shard
    Shards(ShardsArguments),
    /// Show the replication lag between regions, and its causes
    Lag(LagArguments),
    /// Check that the replicas in all regions store the same rows.
    ///
    /// The check can run while clients write, and it repairs rows that a replica has lost. The exit
    /// status is 1 if replicas differed or could not be compared.
    Verify(VerifyArguments),
    /// Show how each replica stores one row.
    ///
    /// Use this command to find out why a lookup returns an unexpected value. Each value is shown
    /// with its event time, write time and origin region, which together decide which write wins.
    ///
    /// With --service, the command looks up one row instead. It shows the rounds of reads, which
    /// feature supplied each join key, the hidden inputs, and each computed feature with its
    /// expression and inputs.
    Explain(ExplainArguments),
    /// Recover from permanently lost nodes (can lose data).
    ///
    /// Use --region when shards have no valid replica left, and --group when a Raft group has
    /// permanently lost its quorum. Without --accept-loss, the command only shows what it would do
    /// and what could be lost.
    Recover(RecoverArguments),
    /// Create, list and revoke access tokens and join tokens.
    ///
    /// In a secure cluster, clients authenticate with an access token. A new node needs a join
    /// token to join the cluster.
    Token(TokenArguments),
    /// Show or rotate the cluster's certificate authority
    Authority(AuthorityArguments),
    /// Check or finalize a rolling upgrade
    Upgrade(UpgradeArguments),
    /// Limit a project's request rates and storage
    Quota(QuotaArguments),
    /// Show a node's log of administrative calls, newest first
    AuditLog(AuditLogArguments),
    /// Examine a stopped node's data files
    Inspect(InspectArguments),
    /// Estimate the hardware that a workload needs.
    ///
    /// The command calculates memory, disk, CPU and network requirements without connecting to a
    /// cluster. To get a node count too, describe one machine with --node-memory, --node-disk and
    /// --node-cores.
    Size(SizeArguments),
    /// Collect diagnostics for a support request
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
        Command::Load(arguments) => super::load::run(&context()?, *arguments).await,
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
            Self::View(arguments) => arguments.access(),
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
