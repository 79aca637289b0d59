//! `atoll load --backfill`: adds all rows of the files to the history of a view, or none of them.

use super::{LoadArguments, load_all, print_summary};
use crate::commands::{arguments::OnRejected, context::CommandContext};
use anyhow::{Context as _, bail};
use client::{calls::CHANGE_DEADLINE, load::input_files::InputFile};
use proto::plural::counted;
use wire::v1::{BeginBackfillRequest, CompleteBackfillRequest};

pub(super) async fn run(
    context: &CommandContext,
    arguments: LoadArguments,
    files: &[InputFile],
) -> anyhow::Result<()> {
    let project = arguments.project.clone();
    let view = arguments.name().to_owned();
    let on_rejected = arguments.on_rejected;
    let request =
        BeginBackfillRequest { project: project.clone(), view: view.clone(), ..Default::default() };
    let id = context.gateways.begin_backfill(request, CHANGE_DEADLINE).await?.id;
    let unchanged = || format!("the history of view {view} has not changed");
    let arguments = LoadArguments { backfill_place: Some((id, 0)), restart: true, ..arguments };
    let load = load_all(context, arguments, files).await.with_context(unchanged)?;
    load.remove_progress()?;
    print_summary(context, &load, None)?;
    if load.summary.interrupted {
        bail!("the backfill was stopped, so {}", unchanged());
    }
    let counts = load.summary.counts;
    if counts.rejected > 0 && (on_rejected != OnRejected::Skip || counts.accepted == 0) {
        bail!(
            "rejected {}, so {}; correct the rejected rows, or accept their loss with --on-rejected skip",
            counted(counts.rejected, "row"),
            unchanged()
        );
    }
    let request = CompleteBackfillRequest { project: project.clone(), view: view.clone(), id };
    context.gateways.complete_backfill(request, CHANGE_DEADLINE).await?;
    context.output.print_note(&format!(
        "to take these rows back, run `atoll view undo {view} --project {project} --backfill {id}`"
    ));
    Ok(())
}
