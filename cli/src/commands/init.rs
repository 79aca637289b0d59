//! `atoll init`: initializes a cluster on a node that has no data.

use crate::output::Output;
use anyhow::Context as _;
use clap::Args;
use net::{https::read_file, network::TcpNetwork};
use node::{
    InitError, InitOptions, InitOverrides,
    components::SystemEntropy,
    config::{self, ClusterConfig},
};
use registry::access::TokenSecret;
use serde::Serialize;
use serde_json::json;
use std::{path::PathBuf, time::Duration};

/// How long the node may take to initialize the cluster.
const INIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The arguments of `atoll init`.
#[derive(Debug, Clone, Args)]
pub struct InitArguments {
    /// The cluster's settings file (cluster.toml). Choose `shards`, `secure` and each region's
    /// `copies` carefully, because you cannot change them later
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,

    /// The peer address (`listen.peer`) of a node that has no data yet
    #[arg(long, value_name = "HOST:PORT")]
    pub at: String,

    #[command(flatten)]
    pub overrides: InitOverrideArguments,
}

/// The flags of all commands that create a cluster.
#[derive(Debug, Clone, Args)]
pub struct InitOverrideArguments {
    /// File with the same token as the empty node's `cluster.admin_token_file`. You need it only if
    /// you run the command on another machine than that node
    #[arg(long, value_name = "FILE")]
    pub admin_token_file: Option<PathBuf>,

    /// Create the cluster even if some of the node's seeds do not answer. If they belong to a
    /// cluster, you get a second one
    #[arg(long)]
    pub ignore_silent_seeds: bool,
}

impl InitOverrideArguments {
    pub fn read(&self) -> anyhow::Result<InitOverrides> {
        let mut overrides = InitOverrides {
            admin_token_hash: None,
            ignores_silent_seeds: self.ignore_silent_seeds,
        };
        if let Some(file) = &self.admin_token_file {
            let token = TokenSecret::parse(&read_file(file)?).context("--admin-token-file")?;
            overrides.admin_token_hash = Some(InitOverrides::hash_admin_token(&token));
        }
        Ok(overrides)
    }
}

pub async fn run(output: Output, arguments: InitArguments) -> anyhow::Result<()> {
    // The cluster settings are the same for all nodes, so this process's environment must not
    // change them.
    let (config, _): (ClusterConfig, _) = config::load(&arguments.config, std::iter::empty())?;
    let options = InitOptions { config, restore: None, overrides: arguments.overrides.read()? };
    let result =
        node::init(&TcpNetwork, &SystemEntropy, &arguments.at, &options, INIT_TIMEOUT).await;
    let initialized_cluster = match result {
        // A secure cluster tells its settings only to callers with a token.
        Err(error @ InitError::Secured { .. }) if options.config.cluster.secure != Some(false) => {
            let text = || format!("{error}; nothing was changed, and no settings were compared");
            return Ok(output.print_result(text, || json!({ "created": false }))?);
        }
        result => result?,
    };
    let name = &options.config.cluster.name;
    let text = || {
        if initialized_cluster.has_existed {
            let id = initialized_cluster.cluster;
            return format!("cluster {name} ({id}) exists already; nothing was changed");
        }
        let mut text = format!(
            "initialized cluster {name} ({}) on node {}; to join, start the other nodes with cluster.seeds = [\"{}\"]",
            initialized_cluster.cluster, initialized_cluster.node, arguments.at
        );
        for region in &options.config.regions {
            let needed = region.effective_min_in_sync();
            if needed > 1 {
                text.push_str(&format!(
                    "\nregion {} stores {} copies, and serves once {needed} storage nodes have joined",
                    region.name, region.copies
                ));
            }
        }
        if let Some(file) = &initialized_cluster.first_token {
            text.push_str(&format!(
                "\nthe first admin token is in {} on that node: move it to a safe place\neach \
                 other node also needs a join token: create one with `atoll token create --role \
                 join`, and save it in that node's cluster.join_token_file",
                file.display()
            ));
        }
        text
    };
    let json = || InitJson {
        created: !initialized_cluster.has_existed,
        cluster: initialized_cluster.cluster.to_string(),
        name: name.clone(),
        node: initialized_cluster.node.to_string(),
        first_token_file: initialized_cluster.first_token.clone(),
    };
    Ok(output.print_result(text, json)?)
}

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct InitJson {
    created: bool,
    cluster: String,
    name: String,
    node: String,
    first_token_file: Option<PathBuf>,
}
