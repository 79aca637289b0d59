//! `atoll explain`: the values of a row on each replica of each region, with the versions that
//! decide which write wins. With `--service`, the command explains a lookup instead.

mod fields;
mod service;

use super::{
    arguments::AccessArguments,
    context::CommandContext,
    key_values::{self, KeyArgument},
};
use crate::output::format_table;
use anyhow::bail;
use clap::{ArgGroup, Args};
use client::{calls::COMMAND_DEADLINE, definition, value_text::format_micros};
use serde_json::Value as Json;
use wire::v1::{
    ExplainRequest, ExplainResponse, ExplainedCell, ExplainedReplica, ExplainedVersion,
};

/// The arguments of `atoll explain`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).args(["view", "service"]))]
pub struct ExplainArguments {
    /// Project that contains the view or service
    #[arg(long)]
    pub project: String,

    /// Name of the view. Use VIEW@VERSION to choose a version
    #[arg(long)]
    pub view: Option<String>,

    /// Feature service whose lookup to explain
    #[arg(long)]
    pub service: Option<String>,

    /// A value for each join key and request feature, such as customer_id=17850
    #[arg(value_name = "KEY=VALUE")]
    pub keys: Vec<KeyArgument>,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// Prints the row as each replica has it. Fails if no replica could read it.
pub async fn run(context: &CommandContext, arguments: ExplainArguments) -> anyhow::Result<()> {
    if let Some(service) = &arguments.service {
        return service::run(context, &arguments.project, service, &arguments.keys).await;
    }
    let view = arguments.view.expect("the parser requires a view or a service");
    let schema = definition::load_view_schema(&context.gateways, &arguments.project, &view).await?;
    let keys = arguments
        .keys
        .iter()
        .map(|key| key_values::single_value_column(key, &schema.keys, &context.time_zone));
    let derived = fields::trace(context, &arguments.project, &view, |_| true).await?;
    let request = ExplainRequest {
        project: arguments.project,
        view,
        keys: keys.collect::<Result<_, _>>()?,
        ..Default::default()
    };
    let response = context.gateways.explain(request, COMMAND_DEADLINE).await?;
    let text =
        || format_explanation(&response, schema.view.has_totals()) + &fields::to_text(&derived);
    let json = || {
        let mut json = to_json(&response);
        if !derived.is_empty() {
            json["derived_fields"] = serde_json::json!(derived);
        }
        json
    };
    context.output.print_result(text, json)?;
    if response.replicas.iter().all(|replica| !replica.error.is_empty()) {
        bail!("no replica could read the row; `atoll status` shows which nodes are reachable");
    }
    Ok(())
}

/// Groups the replicas that have the same cells, deletion and error.
fn group_replicas(replicas: &[ExplainedReplica]) -> Vec<(&ExplainedReplica, Vec<&str>)> {
    let mut groups: Vec<(&ExplainedReplica, Vec<&str>)> = Vec::new();
    for replica in replicas {
        let has_same = |(other, _): &&mut (&ExplainedReplica, Vec<&str>)| {
            (&other.cells, &other.deletion, &other.error)
                == (&replica.cells, &replica.deletion, &replica.error)
        };
        match groups.iter_mut().find(has_same) {
            Some((_, nodes)) => nodes.push(&replica.node),
            None => groups.push((replica, vec![&replica.node])),
        }
    }
    groups
}

fn format_explanation(response: &ExplainResponse, has_totals: bool) -> String {
    let groups = group_replicas(&response.replicas);
    let mut parts = vec![format!("{} in shard {}", response.view, response.shard)];
    if let Some(served_from) = response.served_from_us {
        parts[0] += &format!("; events before {} are OUTSIDE_MAX_AGE", format_micros(served_from));
    }
    if response.erased_through_us == Some(proto::time::EventTime::MAX.micros().cast_signed()) {
        parts
            .push("This key was erased, and is blocked until you run `atoll erase --lift`.".into());
    } else if let Some(erased_through) = response.erased_through_us {
        parts.push(format!(
            "This key was erased or deleted, so its data with event times up to {} is ignored.",
            format_micros(erased_through)
        ));
    }
    let readable_groups = groups.iter().filter(|(replica, _)| replica.error.is_empty());
    if readable_groups.count() > 1 {
        parts.push(
            "The replicas differ. That is normal while writes are being replicated; `atoll lag` shows how far behind each region is."
                .into(),
        );
    }
    for (replica, nodes) in groups {
        parts.push(format!("{}: {}", nodes.join(", "), format_replica(replica, has_totals)));
    }
    parts.join("\n\n")
}

fn format_replica(replica: &ExplainedReplica, has_totals: bool) -> String {
    if !replica.error.is_empty() {
        return replica.error.clone();
    }
    let deletion = replica.deletion.as_ref().map(|deletion| {
        format!(
            "deleted at event time {}, written {} in {}; older events are ignored",
            format_micros(deletion.event_time_us),
            format_write_time(deletion),
            deletion.origin
        )
    });
    if replica.cells.is_empty() {
        return deletion.unwrap_or_else(|| "no such row".into());
    }
    let time = if has_totals { "last update" } else { "event time" };
    let header = ["feature", "value", time, "write time", "region", "status"];
    let rows = replica.cells.iter().map(format_row);
    let table = format_table(header, rows);
    match deletion {
        Some(deletion) => format!("{deletion}\n{table}"),
        None => format!("\n{table}"),
    }
}

fn format_write_time(version: &ExplainedVersion) -> String {
    let millis = i64::try_from(version.write_time_ms).unwrap_or(i64::MAX);
    format_micros(millis.saturating_mul(1_000))
}

fn format_row(cell: &ExplainedCell) -> [String; 6] {
    let version = cell.version.clone().unwrap_or_default();
    let feature = match (cell.value_region.as_str(), cell.writer.as_str()) {
        ("", "") => cell.feature.clone(),
        ("", writer) => format!("{} ({writer})", cell.feature),
        (region, _) => format!("{} (region {region})", cell.feature),
    };
    [
        feature,
        cell.value.clone(),
        // A feature that is not built has no version.
        cell.version.as_ref().map_or_else(String::new, |known| format_micros(known.event_time_us)),
        cell.version.as_ref().map_or_else(String::new, format_write_time),
        version.origin,
        cell.status.clone(),
    ]
}

/// The API's message, with times as text, values as documents, and null in place of empty texts.
fn to_json(response: &ExplainResponse) -> Json {
    let mut json = wire::admin::to_json(response);
    json["replicas"] = response.replicas.iter().map(replica_to_json).collect();
    for (index, tiles) in response.tiles.iter().enumerate() {
        let json = &mut json["tiles"][index];
        json["start"] = format_micros(tiles.start_us).into();
        json["hop_seconds"] = (tiles.hop_us / 1_000_000).into();
        // A value that is not finite is null here, and a text in the API.
        json["values"] = tiles.values.clone().into();
    }
    if response.tiles.is_empty() {
        remove_field(&mut json, "tiles");
    }
    json
}

fn replica_to_json(replica: &ExplainedReplica) -> Json {
    let mut json = wire::admin::to_json(replica);
    json["error"] = text_or_null(&replica.error);
    json["deletion"] = replica.deletion.as_ref().map(version_to_json).into();
    for (index, cell) in replica.cells.iter().enumerate() {
        let json = &mut json["cells"][index];
        if cell.writer.is_empty() {
            remove_field(json, "writer");
        }
        json["value_region"] = text_or_null(&cell.value_region);
        json["value"] = serde_json::from_str(&cell.value).unwrap_or_default();
        json["version"] = version_to_json(&cell.version.clone().unwrap_or_default());
    }
    json
}

fn version_to_json(version: &ExplainedVersion) -> Json {
    let mut json = wire::admin::to_json(version);
    json["event_time"] = format_micros(version.event_time_us).into();
    json["write_time"] = format_write_time(version).into();
    json
}

/// Programs recognize aggregates by the presence of some fields, so these must not be present but empty.
fn remove_field(message: &mut Json, name: &str) {
    message.as_object_mut().expect("a message is an object").remove(name);
}

fn text_or_null(text: &str) -> Json {
    if text.is_empty() { Json::Null } else { text.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: &str, value: &str, event_time_us: i64, status: &str) -> ExplainedReplica {
        ExplainedReplica {
            region: node[..2].into(),
            node: node.into(),
            cells: vec![ExplainedCell {
                feature: "orders".into(),
                value: value.into(),
                status: status.into(),
                version: Some(ExplainedVersion {
                    event_time_us,
                    write_time_ms: 1_795_000_000_000,
                    origin: "us".into(),
                }),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn replicas_with_equal_rows_are_grouped() {
        let noon = 1_795_000_000_000_000;
        let mut response = ExplainResponse {
            view: "activity@1".into(),
            shard: 7,
            served_from_us: Some(noon),
            replicas: vec![
                replica("eu-1", "5", noon, "PRESENT"),
                replica("us-1", "5", noon, "PRESENT"),
            ],
            ..Default::default()
        };
        let text = format_explanation(&response, false);
        assert!(text.contains("eu-1, us-1:") && text.contains("PRESENT"), "{text}");
        assert!(!text.contains("differ"), "{text}");
        let of_totals = format_explanation(&response, true);
        assert!(text.contains("event time") && !of_totals.contains("event time"), "{of_totals}");

        response.replicas.push(replica("ap-1", "null", noon - 1, "OUTSIDE_MAX_AGE"));
        response.replicas.push(ExplainedReplica {
            node: "ap-2".into(),
            error: "it does not answer".into(),
            ..Default::default()
        });
        let text = format_explanation(&response, false);
        assert!(text.contains("The replicas differ"), "{text}");
        assert!(text.contains("OUTSIDE_MAX_AGE") && text.contains("ap-2: it does not answer"));
        let json = to_json(&response);
        assert_eq!(json["replicas"][2]["cells"][0]["status"], "OUTSIDE_MAX_AGE");
        assert_eq!(json["replicas"][0]["cells"][0]["value"], 5);
    }
}
