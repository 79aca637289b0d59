//! `atoll plan`: shows what a change of definitions would do.

use super::{
    arguments::AccessArguments, context::CommandContext, definition_files,
    exit_status::PartialFailureError,
};
use crate::output::format_table;
use anyhow::bail;
use clap::Args;
use client::calls::COMMAND_DEADLINE;
use gateway::registry::json;
use proto::{name::Name, plural::counted};
use registry::plan::shorten_list;
use std::path::PathBuf;
use wire::v1::{Change, ChangeAction, PlanError, PlanRequest, PlanResponse, SourceMapping};

/// The arguments of `atoll plan`.
#[derive(Debug, Args)]
pub struct PlanArguments {
    /// Definition files, or folders that contain them, also in subfolders
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,

    /// Project to use for files that do not name one. A file that names a different project is
    /// refused
    #[arg(long)]
    pub project: Option<Name>,

    /// Also remove the project's objects that these files neither define nor depend on
    #[arg(long)]
    pub prune: bool,

    /// Show what `atoll apply --break-readers` would do
    #[arg(long)]
    pub break_readers: bool,

    /// Fail if the project's definitions have changed since this registry revision, and show what
    /// changed
    #[arg(long, value_name = "REVISION")]
    pub expect_revision: Option<u64>,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// Prints the planned changes. Fails if any of them is refused.
pub async fn run(context: &CommandContext, arguments: PlanArguments) -> anyhow::Result<()> {
    let request = PlanRequest {
        files: definition_files::read(&arguments.files, arguments.project.as_ref())?,
        project: arguments.project.as_ref().map_or_default(Name::to_string),
        prune: arguments.prune,
        expect_revision: arguments.expect_revision,
    };
    let plan = context.gateways.plan(request, COMMAND_DEADLINE).await?;
    let flags = PlanFlags { prune: arguments.prune, break_readers: arguments.break_readers };
    context.output.print_result(|| format_plan(&plan, flags), || json::plan(&plan))?;
    if plan.errors.is_empty() { Ok(()) } else { Err(PartialFailureError.into()) }
}

/// The flags with which a plan was made.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlanFlags {
    pub prune: bool,
    pub break_readers: bool,
}

/// Formats the changes, the readers that they break, the objects that stay, and the refusals.
pub fn format_plan(plan: &PlanResponse, flags: PlanFlags) -> String {
    let mut parts = Vec::new();
    if !plan.changes.is_empty() {
        parts.push(format_changes(&plan.changes));
    }
    let broken = plan.changes.iter().filter(|change| change.breaks_readers);
    parts.extend(broken.map(|change| {
        let readers = change.read_by.join(", ");
        // Only the meaning of a view's name belongs to no version of that view.
        if change.object.starts_with("view ") && !change.object.contains('@') {
            let old = change.from();
            let reader = if readers.is_empty() {
                "a client may still read".to_owned()
            } else {
                format!("{readers} still reads")
            };
            return format!(
                "breaks writers that name no version: {reader} {old}, so first \
                 change the writers to name {old} explicitly"
            );
        }
        if readers.is_empty() {
            return format!("breaks readers: {}, if any client still reads it", change.object);
        }
        format!("breaks readers: {}, read by {readers}", change.object)
    }));
    if !plan.unlisted.is_empty() {
        let reason = if flags.prune {
            "because the files need it"
        } else {
            "although the files do not contain it (remove it with --prune)"
        };
        let unlisted = shorten_list(&plan.unlisted.join(", "));
        parts.push(format!("kept, {reason}: {unlisted}"));
    }
    parts.extend(plan.mappings.iter().map(format_mapping));
    parts.extend(plan.warnings.iter().map(|warning| format!("! {warning}")));
    parts.extend(plan.errors.iter().map(format_refusal));
    parts.push(match (plan.changes.len(), plan.errors.len()) {
        (0, 0) => format!("no changes: the files match revision {}", plan.base_revision),
        (count, 0) => {
            let base = plan.base_revision;
            let hint = if plan.breaks_readers && !flags.break_readers {
                "; apply refuses them without --break-readers"
            } else {
                ""
            };
            format!("{} compared with revision {base}{hint}", counted(count, "change"))
        }
        (_, refusals) => format!("none of these changes can be applied; refused: {refusals}"),
    });
    parts.join("\n")
}

/// Formats how the records of a Kafka topic become rows of a view.
fn format_mapping(mapping: &SourceMapping) -> String {
    let rows = mapping.fields.iter().map(|field| {
        let unknown = || "unknown".to_owned();
        [
            field.name.clone(),
            field.r#type.clone(),
            field.field.clone(),
            field.field_type.clone().unwrap_or_else(unknown),
            field.problem.clone(),
        ]
    });
    let (target, first_column) = if mapping.is_stream {
        (format!("stream {}", mapping.view.trim_end_matches("@1")), "name")
    } else {
        (format!("view {}", mapping.view), "feature")
    };
    let header = [first_column, "type", "field", "type of the field", "problem"];
    let mut text = format!(
        "source {} feeds {target} ({})\n{}",
        mapping.source,
        mapping.format,
        format_table(header, rows)
    );
    for warning in &mapping.warnings {
        text.push_str(&format!("\n! {warning}"));
    }
    text
}

/// Fails if the plan breaks readers, unless the user has allowed that.
pub fn check_breaking(plan: &PlanResponse, is_allowed: bool) -> anyhow::Result<()> {
    if plan.breaks_readers && !is_allowed {
        bail!(
            "nothing was changed: this breaks readers or writers, as shown above; keep the \
             definitions that they use, or pass --break-readers if they no longer need them \
             [INCOMPATIBLE_CHANGE]"
        );
    }
    Ok(())
}

/// Formats the reason of a refusal, and what to do instead.
pub fn format_refusal(error: &PlanError) -> String {
    let field = if error.field.is_empty() { String::new() } else { format!("{}: ", error.field) };
    format!("refused: {field}{} [{}]", error.message, error.reason)
}

/// Formats changes as a table. Of many created objects, only the first ones are shown; changes and
/// removals always are.
pub fn format_changes(changes: &[Change]) -> String {
    const SHOWN_CREATIONS: usize = 50;
    let mut created_count = 0_usize;
    let shown = changes.iter().filter(|change| {
        let is_created = change.action() == ChangeAction::Create;
        created_count += usize::from(is_created);
        !is_created || created_count <= SHOWN_CREATIONS
    });
    let rows = shown.map(|change| {
        [
            action_symbol(change.action()).to_owned(),
            change.project.clone(),
            change.object.clone(),
            change.summary.clone(),
        ]
    });
    let table = format_table(["", "project", "object", "change"], rows);
    match created_count.saturating_sub(SHOWN_CREATIONS) {
        0 => table,
        hidden => {
            format!(
                "{table}\nand {}; --output json lists all of them",
                counted(hidden, "more new object")
            )
        }
    }
}

fn action_symbol(action: ChangeAction) -> &'static str {
    match action {
        ChangeAction::Create => "+",
        ChangeAction::Alter | ChangeAction::Deprecate => "~",
        ChangeAction::Remove => "-",
        ChangeAction::Unspecified => "?",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> PlanResponse {
        let created = Change {
            action: ChangeAction::Create.into(),
            project: "shop".to_owned(),
            object: "view item_sales@1".to_owned(),
            summary: "new, 12 features".to_owned(),
            ..Default::default()
        };
        let removed = Change {
            action: ChangeAction::Remove.into(),
            project: "shop".to_owned(),
            object: "view old@1".to_owned(),
            breaks_readers: true,
            read_by: vec!["ranking_v1".to_owned()],
            ..Default::default()
        };
        PlanResponse { base_revision: 41, changes: vec![created, removed], ..Default::default() }
    }

    #[test]
    fn plan_shows_the_readers_that_it_breaks() {
        let text = format_plan(&plan(), PlanFlags::default());
        assert!(text.contains("view item_sales@1"), "{text}");
        assert!(text.contains("breaks readers: view old@1, read by ranking_v1"), "{text}");
        assert!(text.ends_with("2 changes compared with revision 41"), "{text}");
        let mut without_services = plan();
        without_services.changes[1].read_by.clear();
        let text = format_plan(&without_services, PlanFlags::default());
        assert!(text.contains("view old@1, if any client still reads it"), "{text}");
        let unlisted: Vec<String> = (1..=30).map(|view| format!("view v{view}@1")).collect();
        let text = format_plan(&PlanResponse { unlisted, ..plan() }, PlanFlags::default());
        let line = "(remove it with --prune): view v1@1, view v2@1, view v3@1, view v4@1, view v5@1 and 25 more";
        assert!(text.contains(line), "{text}");
        let nothing = PlanResponse { base_revision: 41, ..Default::default() };
        assert_eq!(
            format_plan(&nothing, PlanFlags::default()),
            "no changes: the files match revision 41"
        );
    }

    #[test]
    fn long_list_of_new_objects_is_shortened_and_removals_are_shown() {
        let plan = plan();
        let mut changes = vec![plan.changes[0].clone(); 60];
        changes.push(plan.changes[1].clone());
        let text = format_changes(&changes);
        assert_eq!(text.matches("view item_sales@1").count(), 50);
        assert!(text.contains("view old@1"), "{text}");
        assert!(text.contains("\nand 10 more new objects; "), "{text}");
    }

    #[test]
    fn refused_change_is_shown_with_its_reason() {
        let change = PlanError {
            reason: "INCOMPATIBLE_CHANGE".to_owned(),
            field: "views[0].features[1]".to_owned(),
            message: "orders is int64 and cannot become string; add a new version of the view"
                .to_owned(),
        };
        let refused = PlanResponse { errors: vec![change], ..plan() };
        let text = format_plan(&refused, PlanFlags::default());
        let expected = "refused: views[0].features[1]: orders is int64 and cannot become string; \
                        add a new version of the view [INCOMPATIBLE_CHANGE]\n\
                        none of these changes can be applied; refused: 1";
        assert!(text.ends_with(expected), "{text}");
    }
}
