//! The flags that several commands share.

use crate::output::OutputFormat;
use anyhow::ensure;
use clap::{Args, ValueEnum};
use client::gateway_address::GatewayAddress;
use proto::plural::counted;
use std::path::PathBuf;

/// The heading of the options that say which gateway to call, and how. It stands after all others.
pub(super) const CONNECTION: &str = "Connection";

/// The flags that every command accepts.
#[derive(Debug, Clone, Args)]
pub struct GlobalArguments {
    /// Gateway addresses, separated by commas and tried in order. Use https:// to connect with TLS.
    /// To send a token to another machine without TLS, write http://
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

    /// File that contains the access token. The file is read again when it changes
    #[arg(
        long,
        global = true,
        env = "ATOLL_TOKEN_FILE",
        value_name = "FILE",
        help_heading = CONNECTION
    )]
    pub token_file: Option<PathBuf>,

    /// PEM file with the CA certificates that verify an https:// gateway
    #[arg(
        long,
        global = true,
        env = "ATOLL_CA_FILE",
        value_name = "FILE",
        help_heading = CONNECTION
    )]
    pub ca_file: Option<PathBuf>,

    /// PEM file with a client certificate, for gateways that require mutual TLS
    #[arg(
        long,
        global = true,
        env = "ATOLL_CLIENT_CERTIFICATE_FILE",
        value_name = "FILE",
        requires = "client_key_file",
        help_heading = CONNECTION
    )]
    pub client_certificate_file: Option<PathBuf>,

    /// PEM file with the client certificate's private key
    #[arg(
        long,
        global = true,
        env = "ATOLL_CLIENT_KEY_FILE",
        value_name = "FILE",
        requires = "client_certificate_file",
        help_heading = CONNECTION
    )]
    pub client_key_file: Option<PathBuf>,

    /// Time zone of the input's times that have none, such as America/New_York or UTC. Without it,
    /// such times are refused. A plain date is always midnight UTC
    #[arg(long, global = true, env = "ATOLL_TIME_ZONE", value_name = "ZONE", display_order = 899)]
    pub time_zone: Option<String>,

    /// Output format
    #[arg(long, global = true, value_enum, default_value_t = OutputFormat::Table, display_order = 900)]
    pub output: OutputFormat,

    /// Print only the result, without progress or notes
    #[arg(short, long, global = true, display_order = 901)]
    pub quiet: bool,
}

/// What a command that stores rows does if some of them are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OnRejected {
    /// Store the other rows, and exit with status 1
    Fail,
    /// Store the other rows, and exit with status 0 unless every row was rejected
    Skip,
}

impl OnRejected {
    /// Ends a command whose summary is printed already. `example` describes a rejected row.
    pub fn check(self, accepted: u64, rejected: u64, example: Option<&str>) -> anyhow::Result<()> {
        let example = example.map_or_default(|example| format!(" ({example})"));
        ensure!(
            rejected == 0 || accepted > 0,
            "stored 0 rows and rejected {rejected}{example}; correct the rejected rows"
        );
        ensure!(
            rejected == 0 || self == Self::Skip,
            "stored {} and rejected {rejected}{example}; correct the rejected rows, or accept their \
             loss with --on-rejected skip",
            counted(accepted, "row")
        );
        Ok(())
    }
}

/// The access token flag of commands without any other token flag.
#[derive(Debug, Clone, Default, Args)]
pub struct AccessArguments {
    /// Access token that authenticates you to the cluster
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
    /// Access token that authenticates you to the cluster
    #[arg(
        id = "access_token",
        long = "token",
        value_name = "TOKEN",
        global = true,
        help_heading = CONNECTION
    )]
    pub token: Option<String>,
}
