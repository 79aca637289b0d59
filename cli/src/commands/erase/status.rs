//! `atoll erase --status`: shows for each region what has really been removed so far.

use crate::{commands::context::CommandContext, output::format_table};
use anyhow::bail;
use client::value_text::format_micros;
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};
use wire::v1::{ErasureStatusRequest, ErasureStatusResponse, RegionErasureStatus};

/// Fails if a key was never erased, if a region cannot tell, or if a promised date has been missed.
pub async fn run(
    context: &CommandContext,
    request: ErasureStatusRequest,
    deadline: Duration,
) -> anyhow::Result<()> {
    let status = context.gateways.erasure_status(request, deadline).await?;
    context.output.print_result(|| format_status(&status), || to_json(&status))?;
    for region in &status.regions {
        let name = &region.region;
        if !region.problem.is_empty() {
            bail!("region {name} could not be checked: {}", region.problem);
        }
        if region.listed < status.keys {
            let missing = status.keys - region.listed;
            bail!(
                "region {name} has no erasure for {missing} of these keys; to erase them, run \
                 the command without --status. If they were erased through `part_of`, check the \
                 status of the owning entity's key instead"
            );
        }
        if region.is_overdue {
            bail!(
                "region {name} may have missed the promised date for removing the data. If a \
                 node has just started, try again in a few minutes. Otherwise, look for errors \
                 in `atoll status --workers` and `atoll view builds`"
            );
        }
    }
    Ok(())
}

fn format_status(status: &ErasureStatusResponse) -> String {
    let time = |micros: Option<i64>| micros.map_or_else(|| "-".to_owned(), format_micros);
    let share = |count: u64| match status.keys {
        1 if count == 1 => "yes".to_owned(),
        1 => "no".to_owned(),
        keys => format!("{count} of {keys}"),
    };
    let row = |region: &RegionErasureStatus| {
        [
            region.region.clone(),
            time(region.erased_at_us),
            share(region.unreadable),
            share(region.removed_from_disks),
            region.removed_from_history.map_or_else(|| "-".to_owned(), share),
            time(region.due_at_us),
            time(region.erased_from_topics_at_us),
        ]
    };
    let header = [
        "region",
        "erased at",
        "unreadable",
        "removed from disks",
        "removed from history",
        "rest due by",
        "topics expire by",
    ];
    super::describe_not_erased(&status.entities_not_erased)
        + &describe_awaited_builds(status)
        + &format_table(header, status.regions.iter().map(row))
}

fn describe_awaited_builds(status: &ErasureStatusResponse) -> String {
    let views = status.regions.iter().flat_map(|region| &region.views_awaiting_build);
    let views: BTreeSet<_> = views.map(String::as_str).collect();
    if views.is_empty() {
        return String::new();
    }
    format!(
        "awaiting a build: {} may store erased values until ten minutes after the next build, even \
         in features that are UNAVAILABLE; `atoll view builds` shows what a late build needs\n",
        Vec::from_iter(views).join(", ")
    )
}

#[derive(Serialize)]
struct StatusJson<'a> {
    keys: u64,
    complete: bool,
    entities_not_erased: &'a [String],
    regions: Vec<RegionJson<'a>>,
}

#[derive(Serialize)]
struct RegionJson<'a> {
    region: &'a str,
    erased_at: Option<String>,
    listed: u64,
    unreadable: u64,
    removed_from_disks: u64,
    removed_from_history: Option<u64>,
    due_by: Option<String>,
    overdue: bool,
    views_awaiting_build: &'a [String],
    erased_from_topics_by: Option<String>,
    problem: Option<&'a str>,
}

fn to_json(status: &ErasureStatusResponse) -> StatusJson<'_> {
    let regions = status.regions.iter().map(|region| RegionJson {
        region: &region.region,
        erased_at: region.erased_at_us.map(format_micros),
        listed: region.listed,
        unreadable: region.unreadable,
        removed_from_disks: region.removed_from_disks,
        removed_from_history: region.removed_from_history,
        due_by: region.due_at_us.map(format_micros),
        overdue: region.is_overdue,
        views_awaiting_build: &region.views_awaiting_build,
        erased_from_topics_by: region.erased_from_topics_at_us.map(format_micros),
        problem: Some(region.problem.as_str()).filter(|problem| !problem.is_empty()),
    });
    let is_complete =
        |region: &RegionErasureStatus| region.listed == status.keys && region.due_at_us.is_none();
    StatusJson {
        keys: status.keys,
        entities_not_erased: &status.entities_not_erased,
        complete: status.regions.iter().all(is_complete),
        regions: regions.collect(),
    }
}
