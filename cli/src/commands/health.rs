//! `atoll health`: whether the node on this machine is ready. For the health checks of containers and
//! for scripts that restart nodes.

use super::{arguments::GlobalArguments, context::client_certificate, exit_status::UsageError};
use crate::output::Output;
use anyhow::{Context as _, anyhow};
use clap::Args;
use client::duration;
use node::config::{self, ListenSection, NodeConfig};
use reqwest::{Client, Identity, StatusCode};
use serde_json::{Value as Json, json};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long the node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often `--wait` asks again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `atoll health`.
#[derive(Debug, Args)]
pub struct HealthArguments {
    /// The node's settings file, from which the command reads the address and the TLS settings
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,

    /// Wait up to this long for the node to become ready
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<String>,
    /// Also require the node's replicas to be in sync. Use this option in a rolling restart, before
    /// you stop the next node
    #[arg(long)]
    pub in_sync: bool,
}

/// Runs the command. It fails with the reason if the node is not ready.
pub async fn run(
    output: Output,
    globals: &GlobalArguments,
    arguments: HealthArguments,
) -> anyhow::Result<()> {
    let wait = arguments.wait.as_deref().map(duration::parse).transpose();
    let wait = wait.map_err(|error| UsageError(format!("--wait: {error}")))?;
    let (settings, _): (NodeConfig, _) = config::load(&arguments.config, std::env::vars())?;
    let client = new_client(globals)?;
    let probe = if arguments.in_sync { "syncz" } else { "readyz" };
    let end = Instant::now() + wait.unwrap_or_default();
    while let Err(reason) = check(&client, &settings, probe).await {
        if Instant::now() >= end {
            return Err(reason);
        }
        sleep(POLL_INTERVAL).await;
    }
    let name = &settings.node.name;
    output.print_result(|| format!("{name} is ready"), || json!({ "ready": true }))?;
    Ok(())
}

/// The client accepts any certificate: it asks the node on its own machine and sends no secret, and
/// the names in the certificate are those that other machines use.
fn new_client(globals: &GlobalArguments) -> anyhow::Result<Client> {
    net::tls::install_provider();
    let mut client = Client::builder()
        .timeout(RESPONSE_TIMEOUT)
        .no_proxy()
        .tls_danger_accept_invalid_certs(true);
    if let Some(own) = client_certificate(globals)? {
        let pem = format!("{}\n{}", own.certificate, own.key);
        let identity = Identity::from_pem(pem.as_bytes());
        client = client.identity(identity.context("cannot use the client certificate")?);
    }
    client.build().context("cannot create an HTTP client")
}

async fn check(client: &Client, settings: &NodeConfig, probe: &str) -> anyhow::Result<()> {
    let address = local_address(&settings.listen);
    let ready = |scheme: &str| client.get(format!("{scheme}://{address}/{probe}")).send();
    let response = match settings.tls {
        None => ready("http").await,
        Some(_) => match ready("https").await {
            Ok(response) => Ok(response),
            // Before the node has a certificate, it responds without TLS.
            Err(error) => ready("http").await.map_err(|_| error),
        },
    };
    let name = &settings.node.name;
    let response = response.with_context(|| format!("{name} does not answer at {address}"))?;
    if response.status() == StatusCode::OK {
        return Ok(());
    }
    let text = response.text().await.unwrap_or_default();
    let body: Json = serde_json::from_str(&text).unwrap_or_default();
    let reason = body["error"]["message"].as_str().unwrap_or(&text);
    Err(anyhow!("{name} is not ready: {reason}"))
}

/// The address of the node's HTTP listener for clients on the same machine.
fn local_address(listen: &ListenSection) -> SocketAddr {
    let mut address = listen.http;
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    address
}
