//! `atoll view`: undoes or cancels the replacement of a view's rows.

use super::{arguments::AccessArguments, context::CommandContext};
use clap::{Args, Subcommand};
use client::calls::CHANGE_DEADLINE;
use wire::v1::{CancelReplacementRequest, UndoReplacementRequest};

/// The arguments of `atoll view`.
#[derive(Debug, Args)]
pub struct ViewArguments {
    #[command(subcommand)]
    pub command: ViewCommand,
}

/// Operations on the rows of a view.
#[derive(Debug, Subcommand)]
pub enum ViewCommand {
    /// Return to the rows before the last replacement, if that is less than a day old
    Undo(NamedView),
    /// Drop a replacement that is in progress; lookups do not notice
    Cancel(NamedView),
}

#[derive(Debug, Args)]
pub struct NamedView {
    /// View, optionally with its version: NAME or NAME@VERSION
    pub view: String,

    /// Project
    #[arg(long)]
    pub project: String,

    #[command(flatten)]
    pub access: AccessArguments,
}

impl ViewArguments {
    pub const fn named_view(&self) -> &NamedView {
        let (ViewCommand::Undo(named) | ViewCommand::Cancel(named)) = &self.command;
        named
    }
}

pub async fn run(context: &CommandContext, arguments: ViewArguments) -> anyhow::Result<()> {
    let (response, text) = match arguments.command {
        ViewCommand::Undo(NamedView { view, project, .. }) => {
            let text = format!("view {view} has the rows from before its last replacement again");
            let request = UndoReplacementRequest { project, view, ..Default::default() };
            (context.gateways.undo_replacement(request, CHANGE_DEADLINE).await?, text)
        }
        ViewCommand::Cancel(NamedView { view, project, .. }) => {
            let text = format!("the replacement of view {view} is cancelled");
            let request = CancelReplacementRequest { project, view };
            (context.gateways.cancel_replacement(request, CHANGE_DEADLINE).await?, text)
        }
    };
    Ok(context.output.print_response(&response, |_| text.clone())?)
}
