//! `atoll delete`: deletes one row of a view.

use super::{
    arguments::AccessArguments,
    context::CommandContext,
    exit_status::{PartialFailureError, UsageError},
    key_values::{self, KeyArgument},
    write::AckArgument,
};
use crate::output::write_output::WriteSummary;
use anstream::eprintln;
use clap::Args;
use client::{calls::COMMAND_DEADLINE, definition, request_id};
use wire::v1::{self, delete_request::What as DeleteTarget};

/// The arguments of `atoll delete`.
#[derive(Debug, Args)]
pub struct DeleteArguments {
    /// Project that contains the view
    #[arg(long)]
    pub project: String,

    /// Name of the view. Use VIEW@VERSION to choose a version
    #[arg(long)]
    pub view: String,

    /// Event time of the deletion, such as 2026-11-20T10:00:00Z (RFC 3339). Defaults to now
    #[arg(long, value_name = "TIME")]
    pub event_time: Option<String>,

    /// Which regions must store the deletion before it is acknowledged
    #[arg(long, value_enum, default_value_t = AckArgument::Region)]
    pub ack: AckArgument,

    /// A value for each of the row's join keys, such as customer_id=17850
    #[arg(value_name = "KEY=VALUE")]
    pub keys: Vec<KeyArgument>,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// Deletes the row and prints the outcome.
pub async fn run(context: &CommandContext, arguments: DeleteArguments) -> anyhow::Result<()> {
    let event_time = arguments.event_time.as_deref();
    let event_time_us =
        event_time.map(|text| context.parse_time("--event-time", text)).transpose()?;
    let schema =
        definition::load_view_schema(&context.gateways, &arguments.project, &arguments.view)
            .await?;
    let has_key = |name: &str| arguments.keys.iter().any(|key| key.name == name);
    if let Some(missing) = schema.keys.iter().find(|key| !has_key(&key.name)) {
        return Err(UsageError(format!(
            "join key {} is missing; add {}=VALUE",
            missing.name, missing.name
        ))
        .into());
    }
    let keys = arguments
        .keys
        .iter()
        .map(|key| key_values::single_value_column(key, &schema.keys, &context.time_zone));
    let request = v1::DeleteRequest {
        project: arguments.project,
        what: Some(DeleteTarget::View(arguments.view)),
        keys: keys.collect::<Result<_, _>>()?,
        event_time_us,
        request_id: request_id::to_bytes(request_id::new_request_id()),
        ack: v1::Ack::from(arguments.ack).into(),
    };
    let response = context.gateways.delete(request, COMMAND_DEADLINE).await?;
    let mut total = WriteSummary::default();
    total.add(response, |row| u64::from(row) + 1);
    total.format_row_errors().iter().for_each(|line| eprintln!("{line}"));
    context.output.print_result(|| total.to_text(), || total.to_json())?;
    if total.is_complete() { Ok(()) } else { Err(PartialFailureError.into()) }
}
