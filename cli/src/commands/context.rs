//! The context of a command: the gateways that it calls, and how it prints its result.

use super::{arguments::GlobalArguments, exit_status::UsageError, login::saved};
use crate::output::Output;
use anyhow::Context as _;
use client::{
    gateway_client::GatewayClient, time_zone::DeclaredZone, tls::TlsOptions,
    token_source::TokenSource,
};
use net::tls::ClientCertificate;
use std::{path::PathBuf, sync::Arc};

/// The connections and the output settings that all commands use.
#[derive(Debug)]
pub struct CommandContext {
    pub gateways: Arc<GatewayClient>,
    pub token: Option<TokenSource>,
    pub output: Output,
    pub time_zone: DeclaredZone,
}

impl CommandContext {
    /// Prepares the connections and the output from the global flags.
    pub fn new(globals: &GlobalArguments, token: Option<&str>) -> anyhow::Result<Self> {
        let token = find_token(globals, token)?;
        let gateways = GatewayClient::with_tls(&globals.gateway, None, &tls_options(globals)?)?;
        let time_zone = globals.time_zone.as_deref().unwrap_or_default().parse();
        Ok(Self {
            time_zone: time_zone
                .map_err(|error| UsageError(format!("--time-zone or ATOLL_TIME_ZONE: {error}")))?,
            gateways: Arc::new(gateways.with_token_source(token.clone())?),
            token,
            output: Output::new(globals.output, globals.quiet),
        })
    }

    /// Parses the time that was given for `option` as microseconds since 1970.
    pub fn parse_time(&self, option: &str, text: &str) -> Result<i64, UsageError> {
        self.time_zone.parse_time(text).map_err(|error| UsageError(format!("{option}: {error}")))
    }
}

/// A token or its file, or else the login for these gateways.
fn find_token(
    globals: &GlobalArguments,
    token: Option<&str>,
) -> anyhow::Result<Option<TokenSource>> {
    match (token, &globals.token_file) {
        (Some(_), Some(_)) => {
            let message = "give a token (--token or ATOLL_TOKEN) or its file (--token-file or ATOLL_TOKEN_FILE), not both";
            Err(UsageError(message.into()).into())
        }
        (Some(token), None) => Ok(Some(TokenSource::fixed(token)?)),
        (None, Some(file)) => Ok(Some(TokenSource::file(file.clone()))),
        (None, None) => saved::find_token_source(&globals.gateway),
    }
}

fn read_optional(flag: &str, file: Option<&PathBuf>) -> anyhow::Result<Option<String>> {
    let read = |file: &PathBuf| {
        let text = std::fs::read_to_string(file);
        text.with_context(|| format!("cannot read {flag} {}", file.display()))
    };
    file.map(read).transpose()
}

pub(super) fn client_certificate(
    globals: &GlobalArguments,
) -> anyhow::Result<Option<ClientCertificate>> {
    let certificate =
        read_optional("--client-certificate-file", globals.client_certificate_file.as_ref())?;
    let key = read_optional("--client-key-file", globals.client_key_file.as_ref())?;
    let certificate_and_key = certificate.zip(key);
    Ok(certificate_and_key.map(|(certificate, key)| ClientCertificate { certificate, key }))
}

pub(super) fn tls_options(globals: &GlobalArguments) -> anyhow::Result<TlsOptions> {
    Ok(TlsOptions {
        client_certificate: client_certificate(globals)?,
        authorities: read_optional("--ca-file", globals.ca_file.as_ref())?,
    })
}
