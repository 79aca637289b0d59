//! `atoll proposal`: proposes changes of definitions, and reviews those of others.

use super::{
    apply::confirm,
    arguments::SubcommandAccessArguments,
    context::CommandContext,
    definition_files,
    exit_status::PartialFailureError,
    plan::{self, PlanFlags},
};
use crate::output::format_table;
use anyhow::ensure;
use clap::{Args, Subcommand};
use client::{
    calls::{CHANGE_DEADLINE, COMMAND_DEADLINE},
    value_text::format_micros,
};
use proto::name::Name;
use std::path::PathBuf;
use wire::{admin::to_json, v1};

/// The arguments of `atoll proposal`.
#[derive(Debug, Args)]
pub struct ProposalArguments {
    #[command(subcommand)]
    pub command: ProposalCommand,
    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on proposals.
#[derive(Debug, Subcommand)]
pub enum ProposalCommand {
    /// Submit the changes in definition files for somebody else to approve
    Create {
        /// Definition files of one project, or folders with such files
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Project to use for files that do not name one. A file that names a different project is
        /// refused
        #[arg(long)]
        project: Option<Name>,
        /// Why the change is needed
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
        /// Also remove the project's objects that these files neither define nor depend on
        #[arg(long)]
        prune: bool,
    },
    /// List the open proposals, newest first
    List {
        /// List only this project's proposals
        #[arg(long)]
        project: Option<String>,
        /// Also list the most recent approved and rejected proposals
        #[arg(long)]
        all: bool,
    },
    /// Show the changes and the files of a proposal
    Show {
        /// Number of the proposal
        id: u64,
    },
    /// Show the changes of a proposal, ask for confirmation, and apply them
    Approve {
        /// Number of the proposal
        id: u64,
        /// Comment for the proposal's author
        #[arg(long, default_value = "", hide_default_value = true)]
        comment: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Apply the changes even if they break clients that use the current definitions
        #[arg(long)]
        break_readers: bool,
    },
    /// Reject a proposal, or withdraw your own
    Reject {
        /// Number of the proposal
        id: u64,
        /// Comment for the proposal's author
        #[arg(long, default_value = "", hide_default_value = true)]
        comment: String,
    },
}

/// Runs the sub-command.
pub async fn run(context: &CommandContext, arguments: ProposalArguments) -> anyhow::Result<()> {
    let gateways = &context.gateways;
    let output = context.output;
    let get = |id| {
        gateways.get_proposal(v1::GetProposalRequest { id, ..Default::default() }, COMMAND_DEADLINE)
    };
    let proposal = match arguments.command {
        ProposalCommand::Create { files, project, reason, prune } => {
            let files = definition_files::read(&files, project.as_ref())?;
            let project = project.as_ref().map_or_default(Name::to_string);
            create(
                context,
                v1::CreateProposalRequest { files, project, reason, prune, ..Default::default() },
            )
            .await?
        }
        ProposalCommand::List { project, all } => {
            let request = v1::ListProposalsRequest { project: project.unwrap_or_default() };
            let mut proposals = gateways.list_proposals(request, COMMAND_DEADLINE).await?.proposals;
            proposals.retain(|proposal| all || proposal.state == "open");
            return Ok(
                output.print_records(|| format_list(&proposals), proposals.iter().map(to_json))?
            );
        }
        ProposalCommand::Show { id } => {
            return Ok(output.print_response(&get(id).await?, |proposal| {
                let files = proposal
                    .files
                    .iter()
                    .map(|file| format!("\n\n# {}\n{}", file.name, file.text.trim_end()));
                format_proposal(proposal) + &files.into_iter().collect::<String>()
            })?);
        }
        ProposalCommand::Approve { id, comment, yes, break_readers } => {
            let proposal = get(id).await?;
            ensure!(proposal.obstacle.is_empty(), "nothing was changed: {}", proposal.obstacle);
            output.print_note(&format_proposal(&proposal));
            if proposal.state == "open" {
                plan::check_breaking(&proposal.plan.unwrap_or_default(), break_readers)?;
                if !yes {
                    confirm(&format!("approve proposal {id}, and apply its changes?"))?;
                }
            }
            let request =
                v1::ApproveProposalRequest { id, comment, break_readers, ..Default::default() };
            gateways.approve_proposal(request, CHANGE_DEADLINE).await?
        }
        ProposalCommand::Reject { id, comment } => {
            let request = v1::RejectProposalRequest { id, comment, ..Default::default() };
            gateways.reject_proposal(request, CHANGE_DEADLINE).await?
        }
    };
    Ok(output.print_response(&proposal, |proposal| match proposal.state.as_str() {
        "open" => format!(
            "proposal {0} is open; a registrar applies it with `atoll proposal approve {0}`",
            proposal.id
        ),
        state => format!("{state} proposal {}: revision {}", proposal.id, proposal.review_revision),
    })?)
}

/// Shows the plan, and proposes exactly that.
async fn create(
    context: &CommandContext,
    request: v1::CreateProposalRequest,
) -> anyhow::Result<v1::Proposal> {
    let files = request.files.clone();
    let project = request.project.clone();
    let prune = request.prune;
    let planned = context
        .gateways
        .plan(v1::PlanRequest { files, project, prune, expect_revision: None }, COMMAND_DEADLINE)
        .await?;
    let text = plan::format_plan(&planned, PlanFlags { prune, break_readers: true });
    if !planned.errors.is_empty() {
        anstream::eprintln!("{text}");
        return Err(PartialFailureError.into());
    }
    context.output.print_note(&text);
    let request =
        v1::CreateProposalRequest { expect_revision: Some(planned.base_revision), ..request };
    Ok(context.gateways.create_proposal(request, CHANGE_DEADLINE).await?)
}

fn format_list(proposals: &[v1::Proposal]) -> String {
    let rows = proposals.iter().map(|proposal| {
        let reason = if proposal.reason.is_empty() { &proposal.summary } else { &proposal.reason };
        [
            proposal.id.to_string(),
            proposal.project.clone(),
            proposal.state.clone(),
            proposal.author.clone(),
            format_micros(proposal.created_at_us),
            proposal.change_count.to_string(),
            reason.clone(),
        ]
    });
    format_table(
        ["proposal", "project", "state", "author", "created at", "changes", "reason"],
        rows,
    )
}

fn format_proposal(proposal: &v1::Proposal) -> String {
    let v1::Proposal { id, project, author, state, reviewer, .. } = proposal;
    let with_text =
        |line: String, text: &str| if text.is_empty() { line } else { format!("{line}: {text}") };
    let mut lines = vec![with_text(
        format!("proposal {id} in project {project}, by {author}"),
        &proposal.reason,
    )];
    if !reviewer.is_empty() {
        lines.push(with_text(format!("{state} by {reviewer}"), &proposal.comment));
    }
    if !proposal.obstacle.is_empty() {
        lines.push(format!("you cannot approve it: {}", proposal.obstacle));
    }
    let flags = PlanFlags { prune: proposal.prune, break_readers: true };
    lines.extend(proposal.plan.iter().map(|plan| plan::format_plan(plan, flags)));
    lines.join("\n")
}
