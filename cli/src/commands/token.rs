//! `atoll token`: manages access tokens and join tokens.

use super::{
    arguments::SubcommandAccessArguments, context::CommandContext, exit_status::UsageError,
};
use crate::output::format_table;
use clap::{Args, Subcommand, ValueEnum};
use client::{
    calls::{CHANGE_DEADLINE, COMMAND_DEADLINE},
    value_text,
};
use node::config::ConfigDuration;
use peer::security::random_bits;
use serde_json::{Value as Json, json};
use wire::v1::{
    CreateTokenRequest, Grant, JoinScope, ListTokensRequest, RevokeTokenRequest, TokenInfo,
};

/// The arguments of `atoll token`.
#[derive(Debug, Args)]
pub struct TokenArguments {
    #[command(subcommand)]
    pub command: TokenCommand,

    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token.
    ///
    /// Save the token right away, because its secret is printed only once.
    Create {
        /// Roles to grant, separated by commas
        #[arg(long, value_enum, required = true, value_delimiter = ',')]
        role: Vec<RoleArgument>,
        /// Projects in which the roles apply
        #[arg(long, value_delimiter = ',')]
        project: Vec<String>,
        /// Grant the roles in all projects. An admin token can then also manage the cluster itself
        #[arg(long, conflicts_with = "project")]
        all_projects: bool,
        /// Name of the token, for example its purpose
        #[arg(long, default_value = "")]
        name: String,
        /// How long the token is valid, such as 90d. By default, a single-use join token expires
        /// after one day, and other tokens never expire
        #[arg(long, value_name = "DURATION")]
        expires: Option<ConfigDuration>,
        /// Make a join token reusable by any number of nodes in this region
        #[arg(long, value_name = "REGION")]
        reusable_in: Option<String>,
        /// Restrict a reusable join token to gateways, with or without the role reference
        #[arg(long, requires = "reusable_in")]
        gateways_only: bool,
    },
    /// Revoke a token
    Revoke {
        /// ID of the token, as shown by `atoll token list`
        id: String,
    },
    /// List all tokens, without their secrets
    List,
}

/// Roles as given on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleArgument {
    /// Look up features
    Reader,
    /// Write and delete rows
    Writer,
    /// Propose changes to definitions, for a registrar to approve
    Proposer,
    /// Change definitions
    Registrar,
    /// Do everything, including managing tokens
    Admin,
    /// Let one node join the cluster
    Join,
}

impl RoleArgument {
    fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Proposer => "proposer",
            Self::Registrar => "registrar",
            Self::Admin => "admin",
            Self::Join => "join",
        }
    }
}

/// Runs the sub-command.
pub async fn run(context: &CommandContext, arguments: TokenArguments) -> anyhow::Result<()> {
    match arguments.command {
        TokenCommand::Create {
            role,
            project,
            all_projects,
            name,
            expires,
            reusable_in,
            gateways_only,
        } => {
            let token_projects = projects_of_roles(&role, project, all_projects)?;
            let request = CreateTokenRequest {
                name,
                join: role.contains(&RoleArgument::Join),
                grants: build_grants(&role, &token_projects),
                valid_for_seconds: expires.map(|span| span.0.as_secs()),
                reusable_for: reusable_in.map(|region| JoinScope { region, gateways_only }),
                secret_seed: random_bits().to_vec().into(),
                ..Default::default()
            };
            create(context, request).await
        }
        TokenCommand::Revoke { id } => {
            let request = RevokeTokenRequest { id: id.clone(), ..Default::default() };
            context.gateways.revoke_token(request, CHANGE_DEADLINE).await?;
            let text = || format!("revoked token {id}; gateways refuse it within seconds");
            Ok(context.output.print_result(text, || json!({ "revoked": id }))?)
        }
        TokenCommand::List => list(context).await,
    }
}

/// Returns the projects in which the roles apply. An empty name means the whole cluster.
fn projects_of_roles(
    roles: &[RoleArgument],
    projects: Vec<String>,
    all_projects: bool,
) -> anyhow::Result<Vec<String>> {
    let is_join_token = roles.contains(&RoleArgument::Join);
    if is_join_token && (roles.len() > 1 || !projects.is_empty() || all_projects) {
        let usage = "the role join cannot be combined with other roles or with projects: a join token only lets one node join";
        return Err(UsageError(usage.into()).into());
    }
    if !is_join_token && projects.is_empty() && !all_projects {
        let usage = "choose where the role applies: --project NAME, or --all-projects";
        return Err(UsageError(usage.into()).into());
    }
    Ok(if all_projects { vec![String::new()] } else { projects })
}

fn build_grants(roles: &[RoleArgument], projects: &[String]) -> Vec<Grant> {
    let roles = roles.iter().filter(|role| **role != RoleArgument::Join);
    let grants_of_role = |role: &RoleArgument| {
        let role = role.as_str();
        let grant = move |project: &String| Grant { role: role.into(), project: project.clone() };
        projects.iter().map(grant)
    };
    roles.flat_map(grants_of_role).collect()
}

async fn create(context: &CommandContext, request: CreateTokenRequest) -> anyhow::Result<()> {
    let response = context.gateways.create_token(request, CHANGE_DEADLINE).await?;
    let info = response.info.unwrap_or_default();
    context.output.print_note(&format!(
        "token {}: {}; save it now, it is not shown again",
        info.id,
        describe_grants(&info)
    ));
    let json = || {
        let mut record = to_json(&info);
        record["token"] = response.token.clone().into();
        record
    };
    Ok(context.output.print_result(|| response.token.clone(), json)?)
}

async fn list(context: &CommandContext) -> anyhow::Result<()> {
    let response = context.gateways.list_tokens(ListTokensRequest {}, COMMAND_DEADLINE);
    let tokens = response.await?.tokens;
    let header = ["id", "name", "grants", "created", "created by", "expires"];
    let table = || format_table(header, tokens.iter().map(format_row));
    Ok(context.output.print_records(table, tokens.iter().map(to_json))?)
}

fn describe_grants(info: &TokenInfo) -> String {
    if let Some(JoinScope { region, gateways_only }) = &info.reusable_for {
        let nodes = if *gateways_only { "gateways" } else { "nodes" };
        return format!("join, all {nodes} of region {region}");
    }
    if info.join {
        return match info.used_by.as_str() {
            "" => "join, once".into(),
            node => format!("join, used by node {node}"),
        };
    }
    let grant = |grant: &Grant| match grant.project.as_str() {
        "" => format!("{} of the cluster", grant.role),
        project => format!("{} of {project}", grant.role),
    };
    let grants: Vec<String> = info.grants.iter().map(grant).collect();
    grants.join(", ")
}

fn format_row(info: &TokenInfo) -> [String; 6] {
    let expiry = match info.expires_at_us {
        None => "never".into(),
        Some(_) if info.expired => "expired".into(),
        Some(expires_at) => value_text::format_micros(expires_at),
    };
    [
        info.id.clone(),
        info.name.clone(),
        describe_grants(info),
        value_text::format_micros(info.created_at_us),
        info.created_by.clone(),
        expiry,
    ]
}

fn to_json(info: &TokenInfo) -> Json {
    let mut json = wire::admin::to_json(info);
    json["created_at"] = value_text::format_micros(info.created_at_us).into();
    json["expires_at"] = info.expires_at_us.map(value_text::format_micros).into();
    json
}
