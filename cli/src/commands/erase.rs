//! `atoll erase`: erases entity keys from all views and regions, and prints a receipt.

mod lift;
mod status;

use super::{
    arguments::AccessArguments,
    context::CommandContext,
    exit_status::UsageError,
    key_values::{self, KeyArgument},
};
use crate::output::format_table;
use anyhow::bail;
use clap::Args;
use client::{
    definition::{self, ClientJoinKey, LoadDefinitionError},
    duration,
    load::{column_binding::ColumnBinding, keys::read_keys, lookalikes::find_slip_in_key},
    request_id,
    time_zone::DeclaredZone,
    value_text::format_micros,
};
use proto::{plural::counted, reason::ErrorReason, request::RequestId, types::ScalarType};
use serde::Serialize;
use std::{path::PathBuf, time::Duration};
use uuid::Uuid;
use wire::v1::{
    EraseRequest, EraseResponse, ErasedRegion, ErasureStatusRequest, KeyColumn, LiftErasureRequest,
};

/// The arguments of `atoll erase`.
#[derive(Debug, Args)]
pub struct EraseArguments {
    /// Project that contains the entity
    #[arg(long)]
    pub project: String,

    /// Name of the entity, such as customer
    #[arg(long)]
    pub entity: String,

    /// How long to wait for all regions to confirm the erasure
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration::parse)]
    pub deadline: Duration,

    /// ID for the receipt, such as the one that an earlier run printed
    #[arg(long, value_name = "ID")]
    pub id: Option<Uuid>,

    /// Show how far the erasure of these keys has progressed, without erasing anything
    #[arg(long, conflicts_with = "id")]
    pub status: bool,

    /// Let these erased keys have new data. Their erased data does not come back
    #[arg(long, conflicts_with_all = ["id", "status"])]
    pub lift: bool,

    /// File or folder that lists up to 100,000 keys to erase. Use a format of `atoll load` with a
    /// column for each join key, or a .txt file with one value per line
    #[arg(long, value_name = "FILE", conflicts_with = "keys")]
    pub keys_file: Option<PathBuf>,

    /// A value for each of the entity's join keys, such as customer_id=17850
    #[arg(value_name = "KEY=VALUE", required_unless_present = "keys_file")]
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
            context.output.print_note("if the entity was removed less than a day ago, Atoll still keeps the rows of \
                 its views; drop them with `atoll view purge`");
        }
    })?;
    let columns = match &arguments.keys_file {
        Some(path) => {
            let binding = ColumnBinding::for_keys(keys).with_time_zone(context.time_zone.clone());
            let columns = read_keys(path, &binding).await;
            columns.map_err(|error| UsageError(format!("{error}; nothing was erased")))?
        }
        None => parse_key(&arguments.keys, &keys, &context.time_zone)?,
    };
    if arguments.status {
        let request = ErasureStatusRequest { project, entity, keys: columns };
        return status::run(context, request, arguments.deadline).await;
    }
    if let Some(key) = arguments.keys.iter().find(|key| key.text.contains(',')) {
        anyhow::bail!(
            "the value of {} has a comma, so it could mean one key or several; list the keys in a file, and use --keys-file",
            key.name
        );
    }
    if arguments.lift {
        let request = LiftErasureRequest { project, entity, keys: columns };
        return lift::run(context, request, arguments.deadline).await;
    }
    let id = arguments.id.map(|id| RequestId::from_stored(*id.as_bytes()));
    let request = EraseRequest {
        project,
        entity,
        keys: columns,
        request_id: request_id::to_bytes(id.unwrap_or_else(request_id::new_request_id)),
    };
    let receipt = context.gateways.erase(request, arguments.deadline).await?;
    context.output.print_result(|| format_receipt(&receipt), || to_json(&receipt))?;
    let unconfirmed_regions: Vec<&str> = unconfirmed(&receipt).collect();
    if !unconfirmed_regions.is_empty() {
        bail!(
            "not confirmed by {} yet. A region confirms once all its nodes have answered, and \
             `atoll status` shows which are down. Each erases the key as soon as it is reachable \
             again. Run the same command again to get the confirmation",
            unconfirmed_regions.join(", ")
        );
    }
    Ok(())
}

fn parse_key(
    given: &[KeyArgument],
    keys: &[ClientJoinKey],
    zone: &DeclaredZone,
) -> Result<Vec<KeyColumn>, UsageError> {
    let has_key = |name: &str| given.iter().any(|key| key.name == name);
    if let Some(missing) = keys.iter().find(|key| !has_key(&key.name)) {
        let name = &missing.name;
        return Err(UsageError(format!("join key {name} is missing; add {name}=VALUE")));
    }
    given.iter().try_for_each(|argument| check_text(argument, keys))?;
    given.iter().map(|key| key_values::single_value_column(key, keys, zone)).collect()
}

/// Any text is a valid string key, so a slip would give a receipt and leave the person in place.
fn check_text(
    KeyArgument { name, text }: &KeyArgument,
    keys: &[ClientJoinKey],
) -> Result<(), UsageError> {
    let is_string = keys.iter().any(|key| key.name == *name && key.ty == ScalarType::String);
    let problem = match find_slip_in_key(text) {
        _ if text.is_empty() => "is empty; give the key after the =",
        Some(slip) if is_string => slip,
        Some(_) | None => return Ok(()),
    };
    Err(UsageError(format!(
        "join key {name}: {text:?} {problem}, or pass --keys-file with a .jsonl file if the key is \
         really written like this"
    )))
}

fn describe_not_erased(entities: &[String]) -> String {
    let describe = |entity| {
        format!(
            "not erased: the rows of entity {entity} that contain this key; erase the key in \
             that entity too, or add `part_of` if it has further join keys\n"
        )
    };
    entities.iter().map(describe).collect()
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

fn format_receipt(receipt: &EraseResponse) -> String {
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
        "unreadable from",
        "removed from disks by",
        "removed from topics by",
        "removed from history by",
    ];
    let mut notes = describe_not_erased(&receipt.entities_not_erased);
    if !receipt.views_awaiting_build.is_empty() {
        notes += &format!(
            "awaiting a build: {} may serve erased values until the next build. If that build is \
             not done within `store.erase_within`, the affected features become UNAVAILABLE, but \
             stay on the disks beyond the dates below; see `atoll view builds`\n",
            receipt.views_awaiting_build.join(", ")
        );
    }
    if !receipt.is_archived {
        notes.push_str(
            "not archived: this erasure is not in the history yet, so restoring an older backup \
             now would bring the data back\n",
        );
    }
    let keys = if receipt.keys > 1 { format!(" of {} keys", receipt.keys) } else { String::new() };
    format!(
        "erasure {}{keys} in {}, as defined at revision {revision}\n{}\n{}",
        format_request_id(receipt),
        counted(views, "view"),
        notes,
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
    views_awaiting_build: Vec<String>,
    keys: u64,
    complete: bool,
    archived: bool,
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

fn to_json(receipt: &EraseResponse) -> ReceiptJson {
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
        keys: receipt.keys,
        archived: receipt.is_archived,
        entities_not_erased: receipt.entities_not_erased.clone(),
        views_awaiting_build: receipt.views_awaiting_build.clone(),
        complete: unconfirmed(receipt).next().is_none(),
        regions: receipt.regions.iter().map(region).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_with_a_slip_is_refused() {
        let keys = [ClientJoinKey { name: "email".to_owned(), ty: ScalarType::String }];
        let parse =
            |text: &str| parse_key(&[text.parse().unwrap()], &keys, &DeclaredZone::default());
        assert_eq!(
            client::key_column::column_texts(&parse("email=o'neil@x").unwrap()[0]),
            ["o'neil@x"]
        );
        for (argument, words) in [
            ("email=", "is empty"),
            ("email=f@x ", "ends with a space"),
            ("email=f@x\r", "ends with a space"),
            ("email=\"f@x\"", "is in quotes"),
            ("email=\u{feff}f@x", "invisible character"),
        ] {
            let message = parse(argument).unwrap_err().0;
            assert!(message.contains(words), "{message}");
        }
    }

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
            keys: 1,
            is_archived: true,
            entities_not_erased: Vec::new(),
            views_awaiting_build: Vec::new(),
            regions: vec![eu, us],
        };
        assert_eq!(unconfirmed(&receipt).collect::<Vec<_>>(), ["us"]);
        let text = format_receipt(&receipt);
        assert!(
            text.contains(&format_request_id(&receipt)) && text.contains("1970-01-02"),
            "{text}"
        );
        let json = serde_json::json!(to_json(&receipt));
        assert_eq!(json["complete"], false);
        assert_eq!(json["regions"][1]["unreadable_since"], serde_json::Value::Null);
    }
}
