//! `atoll get`: looks up features.

use super::{
    context::CommandContext,
    exit_status::UsageError,
    key_values::{self, KeyArgument, LookupInputs},
};
use crate::output::lookup_output;
use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum};
use client::{
    calls::COMMAND_DEADLINE,
    definition::{self, ViewRead},
    duration, table_text, value_text,
};
use proto::types::FeatureType;
use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    time::Duration,
};
use wire::v1::{self, lookup_request::Select};

/// The arguments of `atoll get`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).args(["service", "features"]))]
pub struct GetArguments {
    /// Project that contains the service or features
    #[arg(long)]
    pub project: String,

    /// Feature service to read
    #[arg(long)]
    pub service: Option<String>,

    /// Features to read, as VIEW:FEATURE, VIEW@VERSION:FEATURE or VIEW:*
    #[arg(long, value_name = "VIEW:FEATURE", value_delimiter = ',')]
    pub features: Vec<String>,

    /// Join keys and request features that apply to every row of the lookup. These usually identify
    /// the user, as in customer_id=17850. Write a vector as a JSON array
    #[arg(long, value_name = "KEY=VALUE", num_args = 1..)]
    pub shared: Vec<KeyArgument>,

    /// Join keys of the entities to look up, such as stock_code=85123A,71053. With several join
    /// keys, the first values form the first row, the second values form the second row, and so on
    #[arg(long, value_name = "KEY=VALUE,VALUE…", num_args = 1..)]
    pub rows: Vec<KeyArgument>,

    /// Consistency token that an earlier write or lookup printed. The result will be at least as
    /// new as that write or lookup
    #[arg(long, value_name = "TOKEN")]
    pub consistency_token: Option<String>,

    /// How far the result may lag behind the latest writes, for example 5s
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub max_staleness: Option<Duration>,

    /// What to do if --consistency-token or --max-staleness cannot be satisfied in time
    #[arg(long, value_enum, default_value_t = FailOrServe::Fail)]
    pub on_stale: FailOrServe,

    /// What to do if a value cannot be read in time, or its feature is still being built
    #[arg(long, value_enum, default_value_t = FailOrServe::Fail)]
    pub on_unavailable: FailOrServe,

    /// Show the event time of each value
    #[arg(long)]
    pub event_times: bool,

    /// Do not replace missing values with the features' defaults
    #[arg(long)]
    pub no_defaults: bool,

    /// Timeout for the lookup, for example 500ms
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub deadline: Option<Duration>,
}

/// What to do if the answer is too stale or incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FailOrServe {
    /// Fail with an error
    Fail,
    /// Return the available values, and mark what is stale or unavailable
    Serve,
}

/// Looks up the features and prints them.
pub async fn run(context: &CommandContext, arguments: GetArguments) -> anyhow::Result<()> {
    let token = arguments.consistency_token.as_deref().map(parse_consistency_token).transpose()?;
    let inputs = load_inputs(context, &arguments).await?;
    let shared = inputs.to_columns(
        &arguments.shared,
        &context.time_zone,
        key_values::single_value_column,
    )?;
    let rows =
        inputs.to_columns(&arguments.rows, &context.time_zone, key_values::multi_value_column)?;
    let select = match arguments.service {
        Some(service) => Select::Service(service),
        None => Select::Features(v1::Features { names: arguments.features }),
    };
    let on_stale = match arguments.on_stale {
        FailOrServe::Fail => v1::OnStale::Fail,
        FailOrServe::Serve => v1::OnStale::Serve,
    };
    let on_unavailable = match arguments.on_unavailable {
        FailOrServe::Fail => v1::OnUnavailable::Fail,
        FailOrServe::Serve => v1::OnUnavailable::Serve,
    };
    let to_micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    let request = v1::LookupRequest {
        project: arguments.project,
        select: Some(select),
        shared: shared.clone(),
        rows: rows.clone(),
        token: token.unwrap_or_default(),
        max_staleness_us: arguments.max_staleness.map(to_micros),
        on_stale: on_stale.into(),
        on_unavailable: on_unavailable.into(),
        event_times: arguments.event_times,
        no_defaults: arguments.no_defaults,
        ..Default::default()
    };
    let deadline = arguments.deadline.unwrap_or(COMMAND_DEADLINE);
    let response = context.gateways.lookup(request, deadline).await?;
    let format_value =
        if io::stdout().is_terminal() { table_text::format_short } else { table_text::format };
    let event_times = arguments.event_times;
    context.output.print_result(
        || lookup_output::format_table(&response, &shared, &rows, event_times, format_value),
        || lookup_output::format_json(&response),
    )?;
    Ok(())
}

/// Loads the join keys of all views that the lookup reads, and its request features.
async fn load_inputs(
    context: &CommandContext,
    arguments: &GetArguments,
) -> anyhow::Result<LookupInputs> {
    let gateways = &context.gateways;
    let (views, request) = match &arguments.service {
        Some(service) => {
            definition::load_service_views(gateways, &arguments.project, service).await?
        }
        None => (
            arguments
                .features
                .iter()
                .map(|reference| ViewRead::new(reference, BTreeMap::new()))
                .collect(),
            Vec::new(),
        ),
    };
    let mut inputs = LookupInputs::default();
    for feature in request {
        inputs.add(feature.name, feature.ty);
    }
    for ViewRead { view, mut key_names } in views {
        let schema = definition::load_view_schema(gateways, &arguments.project, &view).await?;
        for key in schema.keys {
            let name = key_names.remove(&key.name).unwrap_or(key.name);
            // A name such as `article:author_id` is a feature that supplies the key.
            if !name.contains(':') {
                inputs.add(name, FeatureType::Scalar(key.ty));
            }
        }
    }
    Ok(inputs)
}

/// Parses the base64 text of a consistency token, as the HTTP API has it.
pub(super) fn parse_consistency_token(text: &str) -> Result<Bytes, UsageError> {
    if text.starts_with("atoll_") {
        let message = "`get` expected a consistency token, but this is an access token; put the access \
             token before the command, as in `atoll --token TOKEN get`, or set ATOLL_TOKEN";
        return Err(UsageError(message.to_owned()));
    }
    value_text::decode_bytes(text.trim()).map(Bytes::from).map_err(|_| {
        UsageError(
            "the value of --consistency-token is not a consistency token; copy the complete \
             token that a write or lookup printed"
                .to_owned(),
        )
    })
}
