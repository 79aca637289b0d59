//! `atoll apply`: shows the plan, asks for confirmation and applies exactly that plan.

use super::{
    arguments::AccessArguments,
    context::CommandContext,
    definition_files,
    exit_status::PartialFailureError,
    plan::{self, PlanFlags},
};
use anstream::{eprint, eprintln};
use anyhow::bail;
use clap::Args;
use client::calls::{CHANGE_DEADLINE, COMMAND_DEADLINE};
use gateway::registry::json;
use proto::{name::Name, plural::counted};
use std::{
    io::{self, IsTerminal as _, Write as _},
    path::PathBuf,
};
use wire::v1::{ApplyRequest, ApplyResponse, PlanRequest};

/// The arguments of `atoll apply`.
#[derive(Debug, Args)]
pub struct ApplyArguments {
    /// Definition files, or folders that contain them, also in subfolders
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,

    /// Project to use for files that do not name one. A file that names a different project is
    /// refused
    #[arg(long)]
    pub project: Option<Name>,

    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,

    /// Also remove the project's objects that these files neither define nor depend on
    #[arg(long)]
    pub prune: bool,

    /// Allow breaking changes: removing a service or view that is in use, or adding a view version
    /// that writers must name from then on
    #[arg(long)]
    pub break_readers: bool,

    /// Fail if the project's definitions have changed since this registry revision, and show what
    /// changed
    #[arg(long, value_name = "REVISION")]
    pub expect_revision: Option<u64>,

    #[command(flatten)]
    pub access: AccessArguments,
}

pub async fn run(context: &CommandContext, arguments: ApplyArguments) -> anyhow::Result<()> {
    let files = definition_files::read(&arguments.files, arguments.project.as_ref())?;
    let request = PlanRequest {
        files: files.clone(),
        project: arguments.project.as_ref().map_or_default(Name::to_string),
        prune: arguments.prune,
        expect_revision: arguments.expect_revision,
    };
    let planned = context.gateways.plan(request, COMMAND_DEADLINE).await?;
    let flags = PlanFlags { prune: arguments.prune, break_readers: arguments.break_readers };
    if !planned.errors.is_empty() {
        eprintln!("{}", plan::format_plan(&planned, flags));
        return Err(PartialFailureError.into());
    }
    if planned.changes.is_empty() {
        let no_changes = ApplyResponse { revision: planned.base_revision, changes: Vec::new() };
        context.output.print_result(
            || plan::format_plan(&planned, flags),
            || json::apply_result(&no_changes),
        )?;
        return Ok(());
    }
    context.output.print_note(&plan::format_plan(&planned, flags));
    plan::check_breaking(&planned, arguments.break_readers)?;
    if !arguments.yes {
        confirm(&format!("apply these changes ({})?", planned.changes.len()))?;
    }
    // The registry refuses this request if definitions have changed since the plan was shown.
    let request = ApplyRequest {
        files,
        project: arguments.project.as_ref().map_or_default(Name::to_string),
        prune: arguments.prune,
        expect_revision: Some(planned.base_revision),
        break_readers: arguments.break_readers,
        ..Default::default()
    };
    let applied = context.gateways.apply(request, CHANGE_DEADLINE).await?;
    context.output.print_result(
        || {
            format!(
                "applied {}: revision {}",
                counted(applied.changes.len(), "change"),
                applied.revision
            )
        },
        || json::apply_result(&applied),
    )?;
    Ok(())
}

/// Asks a yes-or-no question on the terminal. Fails if there is no terminal.
pub fn confirm(question: &str) -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        bail!(
            "nothing was changed: there is no terminal to ask on; pass --yes to continue without a confirmation"
        );
    }
    eprint!("{question} [y/N] ");
    io::stderr().flush()?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    if matches!(response.trim(), "y" | "Y" | "yes") { Ok(()) } else { bail!("nothing was changed") }
}
