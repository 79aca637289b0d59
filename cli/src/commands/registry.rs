//! `atoll registry`: lists, searches, shows, exports and rolls back definitions.

use super::{
    apply::confirm,
    arguments::SubcommandAccessArguments,
    context::CommandContext,
    exit_status::{PartialFailureError, UsageError},
    plan::{self, PlanFlags},
    registry_export,
};
use crate::output::format_table;
use anyhow::bail;
use clap::{Args, Subcommand, ValueEnum};
use client::{
    calls::{CHANGE_DEADLINE, COMMAND_DEADLINE},
    value_text,
};
use gateway::registry::json;
use proto::plural::counted;
use wire::v1::{
    GetRequest, HistoryRequest, ListRequest, ManageProjectRequest, RegistryObject, RollbackRequest,
    SearchRequest, SearchResponse,
};

/// How many changes of one revision the table of the history shows.
const CHANGES_SHOWN: usize = 20;

/// The arguments of `atoll registry`.
#[derive(Debug, Args)]
pub struct RegistryArguments {
    #[command(subcommand)]
    pub command: RegistrySubcommand,

    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on the registry.
#[derive(Debug, Subcommand)]
pub enum RegistrySubcommand {
    /// List all projects, or all objects of one project
    List {
        /// Name of the project
        #[arg(long)]
        project: Option<String>,
        /// List only objects of this kind
        #[arg(long, value_enum)]
        object: Option<ObjectKind>,
    },
    /// Find objects and features by their names, descriptions, tags and owners
    Search {
        /// Words to search for. A result must contain all of them
        #[arg(required = true, value_name = "WORD")]
        words: Vec<String>,
        /// Search only this project
        #[arg(long)]
        project: Option<String>,
        /// Maximum number of results
        #[arg(long, default_value_t = 50)]
        limit: u32,
    },
    /// Show the definition of one object
    Show {
        /// Name of the object. For a view, use VIEW@VERSION to choose a version
        name: String,
        /// Project that contains the object. Required if there are several projects
        #[arg(long)]
        project: Option<String>,
        /// Kind of the object, if objects of several kinds have this name
        #[arg(long, value_enum)]
        object: Option<ObjectKind>,
    },
    /// List past changes to the registry, newest first
    History {
        /// Show only the changes of this project's definitions
        #[arg(long)]
        project: Option<String>,
        /// Maximum number of changes
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Restore the definitions of an earlier revision as a new revision
    Rollback {
        /// Revision to restore
        revision: u64,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Roll back even if that breaks readers by removing services that were added after the
        /// revision
        #[arg(long)]
        break_readers: bool,
        /// Fail if the definitions have changed since this registry revision
        #[arg(long, value_name = "REVISION")]
        expect_revision: Option<u64>,
    },
    /// Print the registry as definition files
    Export {
        /// Export only this project
        #[arg(long)]
        project: Option<String>,
        /// Export the definitions as of this revision
        #[arg(long)]
        revision: Option<u64>,
    },
    /// Mark a project as managed by definition files, which blocks changes from the console,
    /// proposals, and undos of corrected features
    Manage {
        /// Name of the project
        project: String,
        /// Where the project's definition files are kept, such as the URL of a Git repository
        #[arg(long, value_name = "LOCATION", required_unless_present = "no_files", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        files: Option<String>,
        /// Allow changes from the console and from proposals again
        #[arg(long, conflicts_with = "files")]
        no_files: bool,
    },
}

/// Kinds of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ObjectKind {
    /// A project.
    Project,
    /// An entity.
    Entity,
    /// A Kafka topic that feeds views.
    Source,
    /// An event stream.
    Stream,
    /// A feature view.
    View,
    /// A feature service.
    Service,
}

impl ObjectKind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Project => "project",
            Self::Entity => "entity",
            Self::Source => "source",
            Self::Stream => "stream",
            Self::View => "view",
            Self::Service => "service",
        }
    }
}

/// Runs the sub-command.
pub async fn run(context: &CommandContext, arguments: RegistryArguments) -> anyhow::Result<()> {
    match arguments.command {
        RegistrySubcommand::List { project, object } => list(context, project, object).await,
        RegistrySubcommand::Show { name, project, object } => {
            show_object(context, name, project, object).await
        }
        RegistrySubcommand::Search { words, project, limit } => {
            let project = project.unwrap_or_default();
            search(
                context,
                SearchRequest { query: words.join(" "), project, limit, ..Default::default() },
            )
            .await
        }
        RegistrySubcommand::History { project, limit } => {
            history(
                context,
                HistoryRequest {
                    project: project.unwrap_or_default(),
                    limit,
                    ..Default::default()
                },
            )
            .await
        }
        RegistrySubcommand::Manage { project, files, .. } => {
            let text = match &files {
                Some(files) => format!("project {project} is managed by the files in {files}"),
                None => format!("project {project} is not managed by files"),
            };
            let request = ManageProjectRequest {
                project,
                files: files.unwrap_or_default(),
                ..Default::default()
            };
            let response = context.gateways.manage_project(request, CHANGE_DEADLINE).await?;
            Ok(context.output.print_response(&response, |_| text)?)
        }
        RegistrySubcommand::Rollback { revision, yes, break_readers, expect_revision } => {
            let request =
                RollbackRequest { revision, expect_revision, break_readers, ..Default::default() };
            rollback(context, request, yes).await
        }
        RegistrySubcommand::Export { project, revision } => {
            registry_export::run(context, project, revision).await
        }
    }
}

async fn list(
    context: &CommandContext,
    project: Option<String>,
    object: Option<ObjectKind>,
) -> anyhow::Result<()> {
    let request = ListRequest {
        include_streams: true,
        project: project.unwrap_or_default(),
        object: object.map_or("", ObjectKind::as_str).to_owned(),
        at_revision: None,
    };
    let response = context.gateways.list(request, COMMAND_DEADLINE).await?;
    let rows = response.objects.iter().map(|object| {
        [
            object.object.clone(),
            object.project.clone(),
            object.name.clone(),
            object.revision.to_string(),
            object.changed_revision.to_string(),
            object.summary.clone(),
        ]
    });
    context.output.print_records(
        || {
            let header = [
                "object",
                "project",
                "name",
                "created in revision",
                "changed in revision",
                "summary",
            ];
            format_table(header, rows)
        },
        response.objects.iter().map(json::object),
    )?;
    Ok(())
}

async fn show_object(
    context: &CommandContext,
    name: String,
    project: Option<String>,
    object: Option<ObjectKind>,
) -> anyhow::Result<()> {
    let project = match project {
        Some(project) => project,
        None => choose_project(context, &name).await?,
    };
    let object = object.map_or("", ObjectKind::as_str).to_owned();
    let request = GetRequest { project, object, name, include_streams: true, in_file_order: true };
    let object = context.gateways.get(request, COMMAND_DEADLINE).await?;
    context.output.print_result(|| format_object(&object), || json::object(&object))?;
    Ok(())
}

/// Chooses the project if the user gave none: the only one, or the one with the object's name.
async fn choose_project(context: &CommandContext, name: &str) -> anyhow::Result<String> {
    let response = context.gateways.list(ListRequest::default(), COMMAND_DEADLINE).await?;
    let projects: Vec<String> = response
        .objects
        .into_iter()
        .filter(|object| object.object == "project")
        .map(|object| object.name)
        .collect();
    match projects.as_slice() {
        [] => bail!("the registry is empty; add definitions with `atoll apply FILE`"),
        [one] => Ok(one.clone()),
        several if several.iter().any(|project| project == name) => Ok(name.to_owned()),
        several => {
            let message = format!("choose a project: --project {}", several.join(" | "));
            Err(UsageError(message).into())
        }
    }
}

fn format_object(object: &RegistryObject) -> String {
    let mut heading = format!(
        "# {} {}/{}, created at revision {}, last changed at revision {}: {}",
        object.object,
        object.project,
        object.name,
        object.revision,
        object.changed_revision,
        object.summary
    );
    if !object.read_by.is_empty() {
        heading += &format!("\n# read by {}", object.read_by.join(", "));
    }
    if !object.columns.is_empty() {
        heading += &format!("\n# columns: {}", object.columns.join(", "));
    }
    if !object.inputs.is_empty() {
        heading += &format!("\n# hidden inputs: {}", object.inputs.join(", "));
    }
    for column in &object.computed {
        heading += &format!("\n# computed:{} is {}", column.name, column.r#type);
        if !column.inputs.is_empty() {
            heading += &format!(", from {}", column.inputs.join(", "));
        }
    }
    if !object.views.is_empty() {
        heading += &format!("\n# views: {}", object.views.join(", "));
    }
    for load in &object.loads {
        heading += &format!(
            "\n# load at revision {}: {} from {} to {}, {}",
            load.revision,
            counted(load.events, "event"),
            value_text::format_micros(load.start_us),
            value_text::format_micros(load.end_us),
            load.state
        );
    }
    for backfill in &object.backfills {
        heading += &format!("\n# backfill {} at revision {}", backfill.id, backfill.revision);
        if let Some(times) = backfill.start_us.zip(backfill.end_us) {
            let [start, end] = <[i64; 2]>::from(times).map(value_text::format_micros);
            heading += &format!(": the period from {start} to {end}");
        }
        if backfill.is_undone {
            heading += ", undone";
        }
    }
    let definition = registry_export::json_to_yaml(&object.definition)
        .unwrap_or_else(|| object.definition.clone());
    format!("{heading}\n{}", definition.trim_end())
}

async fn search(context: &CommandContext, request: SearchRequest) -> anyhow::Result<()> {
    let SearchResponse { hits, total, .. } =
        context.gateways.search(request, COMMAND_DEADLINE).await?;
    let rows = hits.iter().map(|hit| {
        [&hit.object, &hit.project, &hit.name, &hit.summary, &hit.owner, &hit.description]
            .map(String::clone)
    });
    let table =
        || format_table(["object", "project", "name", "summary", "owner", "description"], rows);
    context.output.print_records(table, hits.iter().map(wire::admin::to_json))?;
    if total as usize > hits.len() {
        context.output.print_note(&format!(
            "showing {} of {total} results; add search words, or raise --limit",
            hits.len()
        ));
    }
    Ok(())
}

async fn history(context: &CommandContext, request: HistoryRequest) -> anyhow::Result<()> {
    let response = context.gateways.history(request, COMMAND_DEADLINE).await?;
    // Each change has a line, and the first one of an entry says who made them.
    let rows = response.entries.iter().flat_map(|entry| {
        let mut head = [
            entry.revision.to_string(),
            value_text::format_micros(entry.applied_at_us),
            entry.author.clone(),
        ];
        let more = entry.changes.len().checked_sub(CHANGES_SHOWN + 1);
        let more = more.map(|count| format!("and {} more, which --output json shows", count + 1));
        entry.changes.iter().take(CHANGES_SHOWN).cloned().chain(more).map(move |change| {
            let [revision, time, author] = std::mem::take(&mut head);
            [revision, time, author, change]
        })
    });
    context.output.print_records(
        || format_table(["revision", "applied at", "author", "changes"], rows),
        response.entries.iter().map(json::history_entry),
    )?;
    Ok(())
}

/// Shows the effects of the rollback, asks for confirmation and applies exactly those.
async fn rollback(
    context: &CommandContext,
    request: RollbackRequest,
    skip_confirmation: bool,
) -> anyhow::Result<()> {
    let gateways = &context.gateways;
    let planned = gateways.plan_rollback(request.clone(), COMMAND_DEADLINE).await?;
    let flags = PlanFlags { prune: false, break_readers: request.break_readers };
    context.output.print_note(&plan::format_plan(&planned, flags));
    if !planned.errors.is_empty() {
        return Err(PartialFailureError.into());
    }
    plan::check_breaking(&planned, request.break_readers)?;
    let restored_revision = request.revision;
    if !skip_confirmation {
        confirm(&format!(
            "restore the definitions of revision {restored_revision} as a new revision?"
        ))?;
    }
    let request = RollbackRequest { expect_revision: Some(planned.base_revision), ..request };
    let response = gateways.rollback(request, CHANGE_DEADLINE).await?;
    context.output.print_result(
        || {
            format!(
                "restored the definitions of revision {restored_revision} as revision {}",
                response.revision
            )
        },
        || json::apply_result(&response),
    )?;
    Ok(())
}
