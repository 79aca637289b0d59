//! `atoll restore`: restores a backup into an empty cluster, and initializes that cluster if there
//! is none.

use super::{
    arguments::{AccessArguments, GlobalArguments},
    context::{CommandContext, tls_options},
};
use crate::{
    backup::{
        old_history::{MovedHistory, OldHistory},
        open::Backup,
        restore::{self, RestoreOptions},
    },
    commands::apply::confirm,
    output::PartProgress,
};
use anyhow::anyhow;
use clap::Args;
use client::{
    calls::COMMAND_DEADLINE, gateway_client::GatewayClient, shell::quote_for_shell,
    value_text::format_micros,
};
use net::{network::TcpNetwork, object_location::ObjectLocation};
use node::{
    InitError, InitOptions, InitializedCluster,
    components::SystemEntropy,
    config::{self, ClusterConfig},
};
use peer::security::{AUTHORITY, FIRST_TOKEN};
use proto::{plural::counted, reason::ErrorReason};
use registry::restore::RestoreSource;
use serde::Serialize;
use std::{
    fs,
    io::{self, IsTerminal as _},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use wire::v1::StatusRequest;

/// How long the initialization of the cluster may take.
const INIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new cluster may take until it answers.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

const SKIPPED_ERASURES: &str = "the keys that were erased after the backup are served again, because \
                                the old history was skipped; repeat those erasures";

/// The arguments of `atoll restore`.
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// Folder that contains the backup: a local path, or an s3://, az://, gs:// or
    /// file:// URL
    #[arg(long, value_name = "URL")]
    pub from: String,

    /// Shard count for the new cluster. If the cluster already exists, its shard count must match
    #[arg(long, value_name = "N")]
    pub shards: Option<u16>,

    /// Peer address (`listen.peer`) of an empty node on which to create the new cluster. If the
    /// gateway's node is not in a cluster yet, the default is the gateway's address with the port
    /// increased by 2
    #[arg(long, value_name = "HOST:PORT")]
    pub at: Option<String>,

    /// Settings file (cluster.toml) for the new cluster. By default, the new cluster gets the name
    /// and regions that are recorded in the backup
    #[arg(long, value_name = "FILE", requires = "at")]
    pub config: Option<PathBuf>,

    /// Declare that the backup's cluster is gone for good. The new cluster takes over its Kafka
    /// consumer groups and topics and erases people from its history, and later restores of its
    /// backups repeat those erasures. Without this option, the new cluster is a copy that changes
    /// nothing of the original
    #[arg(long)]
    pub replaces_original: bool,

    /// Restore without the old cluster's history. Data that was erased after the backup comes back,
    /// and training sets only cover the time since the restore. Erasures in the new cluster are not
    /// passed on to the old history
    #[arg(long)]
    pub skip_old_history: bool,

    /// New location of the old cluster's history, if you moved the folder or use a replica of the
    /// bucket. Repeat the option for each object store
    #[arg(long, value_name = "OLD_URL=NEW_URL", conflicts_with = "skip_old_history")]
    pub moved_history: Vec<MovedHistory>,

    #[command(flatten)]
    pub overrides: super::init::InitOverrideArguments,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct RestoreJson<'a> {
    cluster: &'a str,
    cluster_id: &'a str,
    shards: u32,
    revision: u64,
    rows: u64,
    parts: usize,
    resumed_parts: usize,
    first_token_file: Option<PathBuf>,
    warnings: &'a [String],
    seconds: f64,
}

/// Restores the backup and prints a summary.
pub async fn run(
    context: &CommandContext,
    globals: &GlobalArguments,
    arguments: RestoreArguments,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let backup = Backup::open(ObjectLocation::parse(&arguments.from)?).await?;
    let old_history = if arguments.skip_old_history {
        OldHistory::default()
    } else {
        OldHistory::find(&backup, &arguments.moved_history).await?
    };
    let stream_warning = old_history.warn_of_streams(&backup.definitions().await?.1);
    confirm_warnings(&old_history.warnings)?;
    let peer_address = match &arguments.at {
        Some(address) => Some(address.clone()),
        None => uninitialized_peer_address(&context.gateways).await,
    };
    let cluster = match &peer_address {
        Some(address) => initialize_cluster(context, &backup, address, &arguments).await?,
        None => None,
    };
    let timeout = cluster.as_ref().map_or(Duration::ZERO, |_| READY_TIMEOUT);
    let secure_cluster = cluster
        .zip(peer_address)
        .and_then(|(cluster, address)| SecureCluster::new(&cluster, &address));
    let gateways = match &secure_cluster {
        Some(secure_cluster) => Arc::new(secure_cluster.connect(globals, &arguments)?),
        None => Arc::clone(&context.gateways),
    };
    let mut progress = PartProgress::new(context.output, "parts");
    let options = RestoreOptions {
        shards: arguments.shards.map(u32::from),
        replaces_original: arguments.replaces_original,
        timeout,
    };
    let restored =
        restore::restore(&backup, &old_history, &gateways, options, |completed, total, rows| {
            progress.show(completed as u64, total as u64, rows);
        })
        .await;
    progress.end();
    let restored = restored.map_err(|error| match &secure_cluster {
        Some(secure_cluster) => {
            let command = secure_cluster.restore_command(&arguments);
            anyhow!("{error}; continue on the new cluster's first node with: {command}")
        }
        None => error.into(),
    })?;
    let mut warnings = old_history.warnings.clone();
    warnings.extend(stream_warning);
    if arguments.skip_old_history {
        warnings.push(SKIPPED_ERASURES.to_owned());
    }
    if arguments.replaces_original
        && let Err(error) = old_history.record_successor(&gateways).await
    {
        warnings.push(format!(
            "could not link the old history to the new cluster, so if this backup is restored \
             again, it will lack the erasures of the new cluster: {error:#}"
        ));
    }
    warnings.extend(old_history.wait_for_copy(&gateways).await);
    let first_token = secure_cluster.map(|secure_cluster| secure_cluster.secrets.join(FIRST_TOKEN));
    let state = &restored.state;
    let manifest = &backup.manifest;
    let seconds = started.elapsed().as_secs_f64();
    let text = || {
        let mut text = format!(
            "restored {} into cluster {} ({}) with {} in {seconds:.1} s",
            counted(manifest.rows(), "row"),
            state.cluster_name,
            state.cluster_id,
            counted(state.shards, "shard")
        );
        if restored.resumed_parts > 0 {
            let resumed = restored.resumed_parts;
            text.push_str(&format!(
                "\n{} had been loaded by an earlier run",
                counted(resumed, "part")
            ));
        }
        for source in old_history.sources() {
            text.push_str(&format!("\nthe history and the later erasures come from {source}"));
        }
        if let Some(micros) = old_history.complete_through_micros() {
            let end = format_micros(micros);
            text.push_str(&format!(
                "\nthat history ends at {end}; repeat any erasure that was made later\n\
                 repeat the loads of events and the backfills that were made after the backup"
            ));
        }
        if !arguments.replaces_original {
            text.push_str(
                "\nthis cluster is a copy, so erasures do not pass between it and the original; \
                 after a disaster, restore with --replaces-original",
            );
        }
        for warning in &warnings {
            text.push_str(&format!("\nwarning: {warning}"));
        }
        if let Some(file) = &first_token {
            text.push_str(&format!(
                "\nthe first admin token is in {}: move it to a safe place",
                file.display()
            ));
        }
        text.push_str(
            "\naccess tokens are not in a backup, and consistency tokens of the old cluster are refused as TOKEN_UNKNOWN",
        );
        text
    };
    context.output.print_result(text, || RestoreJson {
        cluster: &state.cluster_name,
        cluster_id: &state.cluster_id,
        shards: state.shards,
        revision: state.revision,
        rows: manifest.rows(),
        parts: manifest.parts.len(),
        resumed_parts: restored.resumed_parts,
        first_token_file: first_token.clone(),
        warnings: &warnings,
        seconds,
    })?;
    Ok(())
}

/// The restore cannot be repeated in this cluster. Scripts go on, because no other attempt could
/// find more erasures.
fn confirm_warnings(warnings: &[String]) -> anyhow::Result<()> {
    if !warnings.is_empty() && io::stdin().is_terminal() && io::stderr().is_terminal() {
        confirm(&format!("warning: {}\nRestore anyway?", warnings.join("\nwarning: ")))?;
    }
    Ok(())
}

/// Returns the peer address of the node that runs the gateway, if that node belongs to no cluster
/// yet.
async fn uninitialized_peer_address(gateways: &GatewayClient) -> Option<String> {
    let response = gateways.status(StatusRequest {}, COMMAND_DEADLINE).await;
    let reason = response.err()?.reason()?;
    let address = gateways.preferred_address();
    address.default_peer_address().filter(|_| reason == ErrorReason::NotReady)
}

/// Initializes the cluster at a node. Returns `None` if the node has a cluster already and the
/// gateways accept the caller: then an earlier run created it, and this one continues.
async fn initialize_cluster(
    context: &CommandContext,
    backup: &Backup,
    peer_address: &str,
    arguments: &RestoreArguments,
) -> anyhow::Result<Option<InitializedCluster>> {
    let (_, registry) = backup.definitions().await?;
    let mut config: ClusterConfig = match &arguments.config {
        Some(file) => config::load(file, std::iter::empty())?.0,
        None => restore::template_from_registry(&registry)?,
    };
    // The new cluster checks this too, but it opens its topics before that.
    if !arguments.replaces_original {
        let kafka = config.regions.iter().filter_map(|region| region.kafka.as_ref());
        let brokers = kafka.flat_map(|kafka| &kafka.brokers);
        let cluster = &config.cluster;
        registry.check_copy_has_own_topics(&cluster.name, cluster.transport, brokers)?;
    }
    if let Some(shards) = arguments.shards {
        config.cluster.shards = shards;
    }
    let options = InitOptions {
        config,
        overrides: arguments.overrides.read()?,
        restore: Some(RestoreSource {
            id: backup.id.clone(),
            part_count: backup.manifest.parts.len() as u32,
        }),
    };
    let call = node::init(&TcpNetwork, &SystemEntropy, peer_address, &options, INIT_TIMEOUT);
    let error = match call.await {
        Ok(cluster) => return Ok(Some(cluster)),
        Err(error) => error,
    };
    let may_have_cluster = matches!(error, InitError::Refused { .. } | InitError::Secured { .. });
    let status = || context.gateways.status(StatusRequest {}, COMMAND_DEADLINE);
    if may_have_cluster && status().await.is_ok() {
        return Ok(None);
    }
    Err(match error {
        InitError::Secured { .. } => {
            let cluster = SecureCluster {
                gateway: "https://HOST:PORT".into(),
                secrets: "DATA_DIR/secrets".into(),
            };
            let command = cluster.restore_command(arguments);
            anyhow!("{error}; if an earlier run created it, continue on that node with: {command}")
        }
        InitError::Settings(_)
        | InitError::Unreachable { .. }
        | InitError::Refused { .. }
        | InitError::Unknown { .. } => error.into(),
    })
}

/// A new secure cluster. The certificate of its authority and its first admin token are in files on
/// the node that created it.
struct SecureCluster {
    /// The address of that node for clients.
    gateway: String,
    /// The folder with the files.
    secrets: PathBuf,
}

impl SecureCluster {
    /// `None` if the cluster is not secure.
    fn new(cluster: &InitializedCluster, peer_address: &str) -> Option<Self> {
        let first_token = cluster.first_token.as_ref()?;
        // A node without TLS listens on loopback, or its settings say that the network is trusted.
        let (scheme, address) = match cluster.gateway.split_once("://") {
            Some((_, address)) => ("https://", address),
            None => ("http://", cluster.gateway.as_str()),
        };
        // A node that listens on all addresses does not know which one the caller can reach.
        let any_address = address.parse::<SocketAddr>().ok();
        let any_address = any_address.filter(|address| address.ip().is_unspecified());
        let gateway = match (any_address, peer_address.rsplit_once(':')) {
            (Some(address), Some((host, _))) => format!("{scheme}{host}:{}", address.port()),
            _ => format!("{scheme}{address}"),
        };
        Some(Self { gateway, secrets: first_token.parent()?.to_owned() })
    }

    /// Connects with the credentials in the files. This works only on the machine of the node.
    fn connect(
        &self,
        globals: &GlobalArguments,
        arguments: &RestoreArguments,
    ) -> anyhow::Result<GatewayClient> {
        let read = |name| {
            let file = self.secrets.join(name);
            fs::read_to_string(&file).map_err(|error| {
                anyhow!(
                    "the cluster is created and waits for the backup, but {} cannot be read here ({error}); continue on the new \
                     cluster's first node, as a user who can read the file, with: {}",
                    file.display(),
                    self.restore_command(arguments)
                )
            })
        };
        let authority = read(AUTHORITY)?;
        let token = read(FIRST_TOKEN)?;
        // The node may use a certificate of another authority for clients.
        let mut tls_options = tls_options(globals)?;
        let authorities = tls_options.authorities.get_or_insert_default();
        authorities.push_str(&authority);
        let gateway = self.gateway.parse()?;
        Ok(GatewayClient::with_tls(&[gateway], Some(token.trim()), &tls_options)?)
    }

    /// The command that restores the backup into this cluster, or continues an interrupted restore.
    fn restore_command(&self, arguments: &RestoreArguments) -> String {
        let gateway = quote_for_shell(&self.gateway);
        let secret = |name| quote_for_shell(&self.secrets.join(name).to_string_lossy());
        // Without the same history, the command would miss the erasures that were made after the backup.
        let mut options = format!("--from {}", quote_for_shell(&arguments.from));
        for moved in &arguments.moved_history {
            options += &format!(" --moved-history {}", quote_for_shell(&moved.to_string()));
        }
        if arguments.replaces_original {
            options += " --replaces-original";
        }
        if arguments.skip_old_history {
            options += " --skip-old-history";
        }
        format!(
            "atoll --gateway {gateway} --ca-file {} --token \"$(cat {})\" restore {options}",
            secret(AUTHORITY),
            secret(FIRST_TOKEN)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches as _;

    #[test]
    fn suggested_command_keeps_the_options_for_the_old_history() {
        let cluster =
            SecureCluster { gateway: "https://eu:6570".into(), secrets: "secrets".into() };
        for options in
            ["--replaces-original --skip-old-history", "--moved-history s3://lost=s3://replica"]
        {
            let line = format!("restore --from s3://backups/1 {options}");
            let parser = RestoreArguments::augment_args(clap::Command::new("restore"));
            let arguments =
                RestoreArguments::from_arg_matches(&parser.get_matches_from(line.split(' ')))
                    .unwrap();
            assert!(cluster.restore_command(&arguments).ends_with(&line), "{line}");
        }
    }
}
