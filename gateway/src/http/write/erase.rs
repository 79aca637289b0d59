//! `POST /v1/erase`.

use super::{columns::KeyColumnsBuilder, for_each_row, parse_request_id, row_too_large};
use crate::{
    Gateway,
    access::{AuditNote, Caller, Permission},
    erasure_receipt::describe_for_audit_log,
    http::{
        body::{RowJson, TextBody, count_elements, parse},
        text::{RequestZone, parse_optional_duration},
    },
};
use datapath::{
    error::{ApiError, guard},
    write::erase::check_key_count,
};
use proto::{conversion::value_text::format_micros, request::RequestId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, value::RawValue};
use std::{collections::BTreeMap, time::Duration};
use wire::packed;

const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);

/// An erasure of keys of one entity, in all views and regions.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "EraseRequest")]
pub struct EraseBody<'a> {
    project: String,
    entity: String,
    /// The join keys of each of up to 100,000 people. If one is invalid, nothing is erased.
    #[serde(borrow)]
    #[schemars(with = "Vec<BTreeMap<String, Json>>")]
    keys: &'a RawValue,
    /// The zone of times without one, for example "America/New_York". Without it, they are refused.
    time_zone: Option<String>,
    /// A UUID of version 7. Use the same one in retries. It is generated if it is omitted.
    request_id: Option<String>,
    /// How long to wait for all regions, for example "10s"; 60s if it is omitted.
    deadline: Option<String>,
}

/// The receipt of an erasure.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "EraseResponse")]
pub struct ReceiptBody {
    request_id: String,
    /// The revision of the definitions.
    revision: u64,
    /// The number of different keys.
    keys: u64,
    views: u32,
    /// Whether all regions have confirmed. If not, repeat the request.
    complete: bool,
    /// Whether the history has a copy of the erasure, so that it survives the restore of an older backup.
    archived: bool,
    /// Other entities with the same join keys, whose rows stay.
    entities_not_erased: Vec<String>,
    /// Views of streams that serve erased values until their next build. If that takes longer than
    /// `store.erase_within`, the affected features become `UNAVAILABLE`, but remain stored.
    views_awaiting_build: Vec<String>,
    regions: Vec<ErasedRegionBody>,
}

/// Times in RFC 3339. They are null if the region has not confirmed, or has no such place.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ErasedRegion")]
struct ErasedRegionBody {
    region: String,
    unreadable_since: Option<String>,
    erased_from_disks_by: Option<String>,
    erased_from_topics_by: Option<String>,
    erased_from_history_by: Option<String>,
}

pub async fn erase(
    gateway: &Gateway,
    caller: &Caller,
    note: &AuditNote,
    TextBody(text, _pending): TextBody,
) -> Result<ReceiptBody, ApiError> {
    let (request, deadline) = guard(|| parse_erasure(gateway, caller, note, &text))?;
    drop(text);

    let receipt = gateway.erase(caller, &request, Some(deadline)).await?;
    let to_body = |region: packed::ErasedRegion| ErasedRegionBody {
        region: region.region,
        unreadable_since: region.unreadable_at_us.map(format_micros),
        erased_from_disks_by: region.erased_from_disks_at_us.map(format_micros),
        erased_from_topics_by: region.erased_from_topics_at_us.map(format_micros),
        erased_from_history_by: region.erased_from_history_at_us.map(format_micros),
    };
    let id = RequestId::from_bytes(&receipt.request_id).expect("the erasure has checked its id");
    Ok(ReceiptBody {
        request_id: id.to_string(),
        revision: receipt.revision,
        keys: receipt.keys,
        views: receipt.views,
        complete: receipt.regions.iter().all(|region| region.unreadable_at_us.is_some()),
        archived: receipt.is_archived,
        entities_not_erased: receipt.entities_not_erased,
        views_awaiting_build: receipt.views_awaiting_build,
        regions: receipt.regions.into_iter().map(to_body).collect(),
    })
}

fn parse_erasure(
    gateway: &Gateway,
    caller: &Caller,
    note: &AuditNote,
    text: &[u8],
) -> Result<(packed::EraseRequest, Duration), ApiError> {
    let body: EraseBody<'_> = parse(text)?;
    let key_count = count_elements(body.keys, "keys")?;
    note.write(describe_for_audit_log(&body.project, &body.entity, key_count));
    // Callers without the permission must not find out whether the project exists.
    caller.require_in_project(Permission::Administer, &body.project)?;
    let catalog = gateway.catalog()?;
    let entity = catalog.project(&body.project)?.entity(&body.entity)?;
    let zone = RequestZone::parse(body.time_zone.as_deref())?;
    let mut keys = KeyColumnsBuilder::new(entity, zone.rules());
    check_key_count(key_count)?;
    for_each_row(body.keys, "keys", |row, object| {
        let pushed = match object {
            RowJson::Object(object) => keys.reject_unknown_names(&object).and(keys.push(&object)),
            RowJson::TooLarge => Err(row_too_large()),
        };
        pushed.map_err(|error| {
            let message = format!("nothing was erased: {}", error.message);
            ApiError::for_field(error.reason, format!("keys[{row}]"), message)
        })
    })?;
    let deadline = parse_optional_duration("deadline", body.deadline.as_deref())?;
    let request = packed::EraseRequest {
        keys: keys.finish(),
        request_id: parse_request_id(body.request_id.as_deref())?,
        project: body.project,
        entity: body.entity,
    };
    Ok((request, deadline.unwrap_or(DEFAULT_DEADLINE)))
}
