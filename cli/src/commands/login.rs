//! `atoll login` and `atoll logout`: gets a token from the cluster's identity provider by the device flow.

pub(super) mod saved;

use super::{arguments::GlobalArguments, context::tls_options, exit_status::UsageError};
use crate::output::Output;
use anstream::eprintln;
use anyhow::{Context as _, bail};
use clap::Args;
use client::{calls::COMMAND_DEADLINE, gateway_client::GatewayClient};
use oidc::login::LoginClient;
use saved::{LoginFile, SavedLogin};
use serde_json::json;
use std::path::{PathBuf, absolute};
use wire::v1::{ListIssuersRequest, ListRequest, LoginIssuer};

/// The arguments of `atoll login`.
#[derive(Debug, Args)]
pub struct LoginArguments {
    /// Identity provider to log in with, if the gateway offers several
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// PEM file with the CA certificates that verify the identity provider
    #[arg(long, value_name = "FILE")]
    issuer_ca_file: Option<PathBuf>,
    /// Print a valid access token for the current login, to use in other programs
    #[arg(long, conflicts_with_all = ["issuer", "issuer_ca_file"])]
    print_token: bool,
}

/// Logs in for the gateways of `globals`.
pub async fn log_in(
    output: Output,
    globals: &GlobalArguments,
    arguments: LoginArguments,
) -> anyhow::Result<()> {
    if arguments.print_token {
        let token = saved::get_valid_token(&globals.gateway).await?;
        return Ok(output.print_result(|| token.clone(), || json!({ "token": token }))?);
    }
    let tls = tls_options(globals)?;
    let gateways = GatewayClient::with_tls(&globals.gateway, None, &tls)?;
    let issuers = gateways.list_issuers(ListIssuersRequest {}, COMMAND_DEADLINE).await?.issuers;
    let LoginIssuer { url, client_id, scopes, uses_id_token, parameters } =
        choose_issuer(issuers, arguments.issuer)?;
    let ca_file = arguments.issuer_ca_file.map(absolute).transpose()?;
    let parameters = parameters.into_iter().collect();
    let client = LoginClient { client_id, scopes, uses_id_token, parameters };
    let mut login = SavedLogin::new(&globals.gateway, url.clone(), ca_file, client);

    let flow = login.start_flow().await?;
    let device = flow.start_device_login().await?;
    let address = device.verification_uri_complete.as_ref().unwrap_or(&device.verification_uri);
    eprintln!("open {address} and confirm the code {}", device.user_code);
    let tokens = flow.finish_device_login(&device).await?;

    // Better to learn now than with the next command that Atoll does not accept the token.
    let gateways = GatewayClient::with_tls(&globals.gateway, Some(&tokens.token), &tls)?;
    let accepted = gateways.list(ListRequest::default(), COMMAND_DEADLINE).await;
    accepted.context("you logged in with the identity provider, but Atoll refuses its token")?;
    login.set_tokens(tokens);
    let mut file = LoginFile::lock()?;
    file.remove(&globals.gateway);
    file.logins.push(login);
    file.save()?;
    if std::env::var_os("ATOLL_TOKEN").is_some() || globals.token_file.is_some() {
        output.print_note(
            "commands use this login only while ATOLL_TOKEN and ATOLL_TOKEN_FILE are not set",
        );
    }
    Ok(output.print_result(|| format!("logged in with {url}"), || json!({ "issuer": url }))?)
}

fn choose_issuer(
    mut issuers: Vec<LoginIssuer>,
    wanted: Option<String>,
) -> anyhow::Result<LoginIssuer> {
    if issuers.is_empty() {
        bail!(
            "the gateway offers no login, because none of its [[oidc]] sections sets a \
             client_id; use an access token with --token"
        );
    }
    let urls = issuers.iter().map(|issuer| issuer.url.clone()).collect::<Vec<_>>().join(", ");
    issuers.retain(|issuer| wanted.as_ref().is_none_or(|wanted| *wanted == issuer.url));
    let [issuer] = issuers
        .try_into()
        .map_err(|_| UsageError(format!("choose an identity provider with --issuer: {urls}")))?;
    Ok(issuer)
}

/// Deletes the saved tokens. The session at the identity provider continues.
pub fn log_out(output: Output, globals: &GlobalArguments) -> anyhow::Result<()> {
    let mut file = LoginFile::lock()?;
    let was_logged_in = file.remove(&globals.gateway);
    file.save()?;
    let text = if was_logged_in { "logged out" } else { "there is no login for these gateways" };
    Ok(output.print_result(|| text.into(), || json!({ "logged_out": was_logged_in }))?)
}
