//! `atoll recover`: recovers shards without a valid replica from the longest log that is left, or
//! rebuilds a Raft group that has lost its majority.

use super::{
    arguments::AccessArguments, context::CommandContext, exit_status::PartialFailureError,
};
use crate::output::{confirm_cluster_name, format_table};
use anyhow::{bail, ensure};
use clap::Args;
use client::calls::{CHANGE_DEADLINE, COMMAND_DEADLINE};
use proto::plural::counted;
use serde_json::{Value as Json, json};
use wire::v1::{RecoverRequest, RecoverResponse, RecoveredGroup, RecoveredShard};

const WHAT_TO_REPEAT: &str = "Recovery can lose deletions, like any other write, so repeat recent \
     deletions afterwards. Erasures are restored from the history within seconds, if the region \
     keeps a history. `atoll view builds` shows whether you need to load any events again.";

/// The arguments of `atoll recover`.
#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// Region whose shards to recover
    #[arg(long, required_unless_present = "group")]
    pub region: Option<String>,

    /// Raft group to rebuild after it has permanently lost its quorum: `global`, or the name of a
    /// region
    #[arg(long, conflicts_with_all = ["region", "shards"])]
    pub group: Option<String>,

    /// Recover only this shard. Can be repeated. Defaults to all shards without a valid replica
    #[arg(long = "shard", value_name = "SHARD")]
    pub shards: Vec<u32>,

    /// Carry out the recovery and accept the data loss. Without this flag, the command shows its
    /// plan and exits with an error
    #[arg(long)]
    pub accept_loss: bool,

    /// Only show what would be done and what may be lost
    #[arg(long, conflicts_with = "accept_loss")]
    pub dry_run: bool,

    /// Name of the cluster, to confirm the loss without a prompt
    #[arg(long, value_name = "NAME", requires = "accept_loss")]
    pub cluster: Option<String>,

    /// Do not pause the Kafka sources of streams and of views that are ordered by write time. They
    /// can then bring back data whose deletion was lost
    #[arg(long)]
    pub keep_sources_running: bool,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// Shows what may be lost, asks for confirmation and recovers the shards.
pub async fn run(context: &CommandContext, arguments: RecoverArguments) -> anyhow::Result<()> {
    if let Some(group) = &arguments.group {
        return recover_group(context, group, &arguments).await;
    }
    let mut request = RecoverRequest {
        region: arguments.region.unwrap_or_default(),
        shards: arguments.shards,
        keep_sources_running: arguments.keep_sources_running,
        ..Default::default()
    };
    let planned = context.gateways.recover(request.clone(), COMMAND_DEADLINE).await?;
    if planned.shards.is_empty() {
        context.output.print_result(
            || "nothing to recover: each shard has a valid replica".to_owned(),
            || json!({ "shards": [] }),
        )?;
        return Ok(());
    }
    context.output.print_note(WHAT_TO_REPEAT);
    print_notes(context, &planned);
    if !arguments.accept_loss {
        print_shards(context, &planned)?;
        ensure!(
            arguments.dry_run,
            "nothing was changed: pass --accept-loss to recover the shards as shown"
        );
        return Ok(());
    }
    context.output.print_note(&format_shards(&planned));
    request.accept_loss_of = match arguments.cluster {
        Some(name) => name,
        None => confirm_cluster_name(
            &planned.cluster_name,
            "Entries that are missing from these logs will be lost permanently.",
        )?,
    };
    // The confirmation covers only the shards that were shown.
    request.shards = planned.shards.iter().map(|shard| shard.shard).collect();
    let response = context.gateways.recover(request, CHANGE_DEADLINE).await?;
    print_shards(context, &response)?;
    if response.shards.iter().any(|shard| !shard.error.is_empty()) {
        return Err(PartialFailureError.into());
    }
    let is_recovered = |shard| response.shards.iter().any(|other| other.shard == shard);
    let skipped = planned.shards.iter().filter(|plan| !is_recovered(plan.shard));
    if let skipped @ 1.. = skipped.count() {
        bail!(
            "recovery skipped {skipped} of the shards, because a replica has answered in the \
             meantime; run the command again to see whether recovery is still needed"
        );
    }
    Ok(())
}

async fn recover_group(
    context: &CommandContext,
    name: &str,
    arguments: &RecoverArguments,
) -> anyhow::Result<()> {
    let gateways = &context.gateways;
    let output = &context.output;
    let mut request = RecoverRequest {
        group: name.to_owned(),
        keep_sources_running: arguments.keep_sources_running,
        ..Default::default()
    };
    let planned = gateways.recover(request.clone(), CHANGE_DEADLINE).await?;
    print_notes(context, &planned);
    let Some(plan) = planned.group else {
        let text =
            || format!("nothing to recover: more than half of the voters of group {name} answer");
        return Ok(output.print_result(text, || json!({ "group": null }))?);
    };
    if !arguments.accept_loss {
        output.print_result(|| format_group(name, &plan), || group_to_json(&plan))?;
        ensure!(
            arguments.dry_run,
            "nothing was changed: pass --accept-loss to rebuild the group as shown"
        );
        return Ok(());
    }
    output.print_note(&format_group(name, &plan));
    request.accept_loss_of = match &arguments.cluster {
        Some(name) => name.clone(),
        None => confirm_cluster_name(
            &planned.cluster_name,
            "The lost nodes can never return with their data.",
        )?,
    };
    request.lost_nodes.clone_from(&plan.lost_nodes);
    let Some(group) = gateways.recover(request, CHANGE_DEADLINE).await?.group else {
        bail!("group {name} has a majority now; check `atoll status`");
    };
    let text = || {
        let next = if group.lost_shards.is_empty() {
            String::new()
        } else {
            format!("run `atoll recover --region {name}`, then ")
        };
        let global = match name {
            "global" => "",
            _ => "check `atoll recover --group global`, and ",
        };
        format!(
            "group {name} is rebuilt on {}; now {next}{global}remove the lost nodes with `atoll node remove`, or their region with \
             `atoll region decommission --accept-loss`",
            group.survivor
        )
    };
    Ok(output.print_result(text, || group_to_json(&group))?)
}

fn format_group(name: &str, group: &RecoveredGroup) -> String {
    let mut text = format!(
        "Group {name} would continue on {} from revision {}.\nLost nodes: {}. Changes that only they know would be lost.",
        group.survivor,
        group.revision,
        group.lost_nodes.join(", ")
    );
    if name != "global" {
        text += &format!(
            "\n{} would continue on a remaining in-sync replica. Such a shard loses writes only \
             if that replica was cut off or has an older volume.\n{} would be left without an \
             in-sync replica, and would lose the rows that no other node or region stores.\nThis \
             cannot be undone: the lost nodes can never return with their data.",
            counted(group.continued_shards.len(), "shard"),
            counted(group.lost_shards.len(), "shard")
        );
    }
    text
}

fn group_to_json(group: &RecoveredGroup) -> Json {
    json!({ "group": wire::admin::to_json(group) })
}

fn print_notes(context: &CommandContext, response: &RecoverResponse) {
    for note in &response.notes {
        context.output.print_note(&format!("! {note}"));
    }
}

fn print_shards(context: &CommandContext, response: &RecoverResponse) -> anyhow::Result<()> {
    let json = || json!({ "shards": response.shards.iter().map(to_json).collect::<Vec<_>>() });
    Ok(context.output.print_result(|| format_shards(response), json)?)
}

fn format_shards(response: &RecoverResponse) -> String {
    let header = ["shard", "recovers from", "end of its log", "may have more entries", ""];
    format_table(header, response.shards.iter().map(format_row))
}

fn format_row(shard: &RecoveredShard) -> [String; 5] {
    let outcome = match (shard.error.as_str(), shard.incarnation) {
        ("", 0) => String::new(),
        ("", incarnation) => format!("done: incarnation {incarnation}"),
        (reason, _) => format!("refused: {reason}"),
    };
    let unreachable_nodes = match shard.unreachable_nodes.join(", ") {
        joined if joined.is_empty() => "none".to_owned(),
        names => format!("{names}, not reachable"),
    };
    [
        shard.shard.to_string(),
        shard.node.clone(),
        match shard.position {
            0 => "no data: starts empty".to_owned(),
            position => position.to_string(),
        },
        unreachable_nodes,
        outcome,
    ]
}

/// The API's message, with null for an incarnation or an error that the shard does not have.
fn to_json(shard: &RecoveredShard) -> Json {
    let mut json = wire::admin::to_json(shard);
    if shard.incarnation == 0 {
        json["incarnation"] = Json::Null;
    }
    if shard.error.is_empty() {
        json["error"] = Json::Null;
    }
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_unreachable_nodes_and_the_outcome() {
        let shard = |unreachable: &[&str], incarnation, refused: &str| {
            let unreachable = unreachable.iter().map(|name| (*name).to_owned());
            let shard = RecoveredShard {
                shard: 3,
                node: "eu-1".into(),
                position: 40,
                unreachable_nodes: unreachable.collect(),
                incarnation,
                error: refused.into(),
            };
            format_row(&shard)[3..].to_vec()
        };
        assert_eq!(shard(&[], 0, ""), ["none", ""]);
        assert_eq!(shard(&["eu-2"], 4, ""), ["eu-2, not reachable", "done: incarnation 4"]);
        assert_eq!(shard(&[], 0, "it moved"), ["none", "refused: it moved"]);
    }
}
