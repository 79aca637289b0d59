//! `atoll erase`: erases an entity key from all views and regions, and prints a receipt.

use super::{
    arguments::AccessArguments,
    context::CommandContext,
    exit_status::UsageError,
    key_values::{self, KeyArgument},
};
use crate::output::format_table;
use anyhow::bail;
use clap::Args;
use client::definition::LoadDefinitionError;
use client::{
    calls::COMMAND_DEADLINE,
    definition::{self, ClientEntity, ClientJoinKey},
    duration, request_id,
    value_text::format_micros,
};
use proto::reason::ErrorReason;
use proto::request::RequestId;
use serde::Serialize;
use std::time::Duration;
use uuid::Uuid;
use wire::v1::{EraseRequest, EraseResponse, ErasedRegion, ListRequest};

/// The arguments of `atoll erase`.
#[derive(Debug, Args)]
pub struct EraseArguments {
    /// Project
    #[arg(long)]
    pub project: String,

    /// Entity
    #[arg(long)]
    pub entity: String,

    /// How long to wait until all regions confirm
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
    pub deadline: Duration,

    /// Id of an earlier erasure, as printed, to get the confirmation of the remaining regions
    #[arg(long, value_name = "ID")]
    pub id: Option<Uuid>,

    /// All join keys of the entity
    #[arg(value_name = "KEY=VALUE", required = true)]
    pub keys: Vec<KeyArgument>,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// Erases the key and prints the receipt. Fails if a region has not confirmed yet.
pub async fn run(context: &CommandContext, arguments: EraseArguments) -> anyhow::Result<()> {
    let project = arguments.project;
    let entity = arguments.entity;
    let keys = definition::load_entity_keys(&context.gateways, &project, &entity).await.inspect_err(|error| {
        if matches!(error, LoadDefinitionError::Call(call) if call.reason() == Some(ErrorReason::UnknownEntity)) {
            context.output.print_note("if the entity was removed within a day, its views still have rows; drop them with `atoll view purge`");
        }
    })?;
    let has_key = |name: &str| arguments.keys.iter().any(|key| key.name == name);
    if let Some(missing) = keys.iter().find(|key| !has_key(&key.name)) {
        let name = &missing.name;
        let message = format!("join key {name} is missing; add {name}=VALUE");
        return Err(UsageError(message).into());
    }
    let columns = arguments.keys.iter().map(|key| key_values::single_value_column(key, &keys));
    let related = find_related_entities(context, &project, &entity, &keys).await?;
    let id = arguments.id.map(|id| RequestId::from_stored(*id.as_bytes()));
    let request = EraseRequest {
        project,
        entity,
        keys: columns.collect::<Result<_, _>>()?,
        request_id: request_id::to_bytes(id.unwrap_or_else(request_id::new_request_id)),
    };
    let receipt = context.gateways.erase(request, arguments.deadline).await?;
    context
        .output
        .print_result(|| format_receipt(&receipt, &related), || to_json(&receipt, &related))?;
    let unconfirmed_regions: Vec<&str> = unconfirmed(&receipt).collect();
    if !unconfirmed_regions.is_empty() {
        bail!(
            "not confirmed by {} yet: the key is erased there once the region is reachable; for the confirmation, run \
             the same command with --id {} within ten minutes, or without --id later",
            unconfirmed_regions.join(", "),
            format_request_id(&receipt)
        );
    }
    Ok(())
}

/// Finds the other entities that have all these join keys. An erasure does not reach their rows.
async fn find_related_entities(
    context: &CommandContext,
    project: &str,
    entity: &str,
    keys: &[ClientJoinKey],
) -> anyhow::Result<Vec<String>> {
    let request =
        ListRequest { project: project.to_owned(), object: "entity".to_owned(), at_revision: None };
    let mut related = Vec::new();
    for object in context.gateways.list(request, COMMAND_DEADLINE).await?.objects {
        let other: ClientEntity = serde_json::from_str(&object.definition)?;
        if other.name != entity && keys.iter().all(|key| other.keys.contains(key)) {
            related.push(other.name);
        }
    }
    Ok(related)
}

/// Returns the regions that have not confirmed.
fn unconfirmed(receipt: &EraseResponse) -> impl Iterator<Item = &str> {
    receipt
        .regions
        .iter()
        .filter(|region| region.unreadable_at_us.is_none())
        .map(|region| region.region.as_str())
}

fn format_request_id(receipt: &EraseResponse) -> String {
    Uuid::from_slice(&receipt.request_id).map_or_else(|_| String::new(), |id| id.to_string())
}

fn format_receipt(receipt: &EraseResponse, related: &[String]) -> String {
    let EraseResponse { revision, views, .. } = receipt;
    let row = |region: &ErasedRegion| {
        let time = |micros: Option<i64>| micros.map_or_else(|| "-".to_owned(), format_micros);
        [
            region.region.clone(),
            time(region.unreadable_at_us),
            time(region.erased_from_disks_at_us),
            time(region.erased_from_topics_at_us),
            time(region.erased_from_history_at_us),
        ]
    };
    let header = [
        "region",
        "unreadable since",
        "removed from disks by",
        "removed from topics by",
        "removed from history by",
    ];
    let notes = related.iter().map(|entity| {
        format!("not erased: the rows of entity {entity} with this key; find them with `atoll export`, and erase each\n")
    });
    format!(
        "erasure {} in {views} views, as defined at revision {revision}\n{}\n{}",
        format_request_id(receipt),
        notes.into_iter().collect::<String>(),
        format_table(header, receipt.regions.iter().map(row))
    )
}

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct ReceiptJson {
    id: String,
    revision: u64,
    views: u32,
    entities_not_erased: Vec<String>,
    complete: bool,
    regions: Vec<ErasedRegionJson>,
}

#[derive(Serialize)]
struct ErasedRegionJson {
    region: String,
    unreadable_since: Option<String>,
    erased_from_disks_by: Option<String>,
    erased_from_topics_by: Option<String>,
    erased_from_history_by: Option<String>,
}

fn to_json(receipt: &EraseResponse, related: &[String]) -> ReceiptJson {
    let region = |region: &ErasedRegion| ErasedRegionJson {
        region: region.region.clone(),
        unreadable_since: region.unreadable_at_us.map(format_micros),
        erased_from_disks_by: region.erased_from_disks_at_us.map(format_micros),
        erased_from_topics_by: region.erased_from_topics_at_us.map(format_micros),
        erased_from_history_by: region.erased_from_history_at_us.map(format_micros),
    };
    ReceiptJson {
        id: format_request_id(receipt),
        revision: receipt.revision,
        views: receipt.views,
        entities_not_erased: related.to_vec(),
        complete: unconfirmed(receipt).next().is_none(),
        regions: receipt.regions.iter().map(region).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_shows_a_date_or_a_missing_confirmation_for_each_region() {
        let eu = ErasedRegion {
            region: "eu".into(),
            unreadable_at_us: Some(0),
            erased_from_disks_at_us: Some(86_400_000_000),
            ..Default::default()
        };
        let us = ErasedRegion { region: "us".into(), ..Default::default() };
        let receipt = EraseResponse {
            request_id: request_id::to_bytes(request_id::new_request_id()),
            revision: 7,
            views: 2,
            regions: vec![eu, us],
        };
        assert_eq!(unconfirmed(&receipt).collect::<Vec<_>>(), ["us"]);
        let text = format_receipt(&receipt, &[]);
        assert!(
            text.contains(&format_request_id(&receipt)) && text.contains("1970-01-02"),
            "{text}"
        );
        let json = serde_json::json!(to_json(&receipt, &[]));
        assert_eq!(json["complete"], false);
        assert_eq!(json["regions"][1]["unreadable_since"], serde_json::Value::Null);
    }
}
