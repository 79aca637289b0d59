//! The context of a command: the gateways that it calls, and how it prints its result.

use super::{
    arguments::{Cli, Command, GlobalArguments},
    output::Output,
};
use anyhow::Context as _;
use client::{gateway_client::GatewayClient, tls::TlsOptions};
use std::{path::PathBuf, sync::Arc};
use transport::security::ClientCertificate;

/// The connections and the output settings that all commands use.
#[derive(Debug)]
pub struct CommandContext {
    pub gateways: Arc<GatewayClient>,
    pub output: Output,
}

impl CommandContext {
    /// Prepares the connections and the output from the global flags.
    pub fn new(globals: &GlobalArguments, token: Option<&str>) -> anyhow::Result<Self> {
        let gateways = GatewayClient::with_tls(&globals.gateway, token, &tls_options(globals)?)?;
        Ok(Self {
            gateways: Arc::new(gateways),
            output: Output::new(globals.output, globals.quiet),
        })
    }
}

pub(super) fn tls_options(globals: &GlobalArguments) -> anyhow::Result<TlsOptions> {
    let read_optional = |flag: &str, file: &Option<PathBuf>| {
        let read = |file: &PathBuf| {
            let text = std::fs::read_to_string(file);
            text.with_context(|| format!("cannot read {flag} {}", file.display()))
        };
        file.as_ref().map(read).transpose()
    };
    let certificate = read_optional(
        "--client-certificate-file",
        &globals.client_certificate_file,
    )?;
    let key = read_optional("--client-key-file", &globals.client_key_file)?;
    let certificate_and_key = certificate.zip(key);
    Ok(TlsOptions {
        authorities: read_optional("--ca-file", &globals.ca_file)?,
        client_certificate: certificate_and_key
            .map(|(certificate, key)| ClientCertificate { certificate, key }),
    })
}

/// Runs the command. An access token after the command takes precedence over one before it or in
/// the environment.
pub async fn run(cli: Cli) -> anyhow::Result<()> {
    let command_token = cli.command.access_token().map(str::to_owned);
    let token = command_token.or(cli.token);
    let context = CommandContext::new(&cli.globals, token.as_deref())?;
    match cli.command {
        Command::Demo(arguments) => super::demo::run(arguments).await,
        Command::Serve(arguments) => super::serve::run(arguments).await,
        Command::Health(arguments) => {
            super::health::run(context.output, &cli.globals, arguments).await
        }
        Command::Init(arguments) => super::init::run(context.output, arguments).await,
        Command::Get(arguments) => super::get::run(&context, arguments).await,
        Command::Write(arguments) => super::write::run(&context, arguments).await,
        Command::Delete(arguments) => super::delete::run(&context, arguments).await,
        Command::Erase(arguments) => super::erase::run(&context, arguments).await,
        Command::Load(arguments) => super::load::run(&context, arguments).await,
        Command::Ingest(arguments) => super::ingest::run(&context, arguments).await,
        Command::Export(arguments) => super::export::run(&context, arguments).await,
        Command::Backup(arguments) => super::backup::run(&context, arguments).await,
        Command::Restore(arguments) => super::restore::run(&context, &cli.globals, arguments).await,
        Command::Plan(arguments) => super::plan::run(&context, arguments).await,
        Command::Apply(arguments) => super::apply::run(&context, arguments).await,
        Command::Registry(arguments) => super::registry::run(&context, arguments).await,
        Command::Node(arguments) => super::node::run(&context, arguments).await,
        Command::Region(arguments) => super::region::run(&context, arguments).await,
        Command::Import(arguments) => super::import::run(&context, &arguments),
        Command::Status(_) => super::status::run(&context).await,
        Command::Shards(arguments) => super::shards::run(&context, arguments).await,
        Command::Lag(_) => super::lag::run(&context).await,
        Command::Verify(arguments) => super::verify::run(&context, arguments).await,
        Command::Explain(arguments) => super::explain::run(&context, arguments).await,
        Command::Recover(arguments) => super::recover::run(&context, arguments).await,
        Command::Token(arguments) => super::token::run(&context, arguments).await,
        Command::Quota(arguments) => super::quota::run(&context, arguments).await,
        Command::AuditLog(arguments) => super::audit_log::run(&context, arguments).await,
        Command::Inspect(arguments) => super::inspect::run(context.output, arguments),
        Command::Size(arguments) => super::size::run(context.output, &arguments),
        Command::Debug(arguments) => {
            let token = token.as_deref();
            super::debug::run(&context, &cli.globals, token, arguments).await
        }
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
            | Self::Import(_)
            | Self::Inspect(_)
            | Self::Size(_) => return None,
            Self::Registry(arguments) => return arguments.access.token.as_deref(),
            Self::Node(arguments) => return arguments.access.token.as_deref(),
            Self::Region(arguments) => return arguments.access.token.as_deref(),
            Self::Ingest(arguments) => return arguments.access.token.as_deref(),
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
            Self::Quota(arguments) => return arguments.access.token.as_deref(),
            Self::AuditLog(arguments) => &arguments.access,
            Self::Debug(arguments) => return arguments.token(),
        };
        access.token.as_deref()
    }
}
