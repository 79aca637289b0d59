//! `atoll import feast`: converts a Feast repository to a definition file on standard output.

use super::context::CommandContext;
use crate::feast_import::{FeastRepository, convert, decode};
use anstream::eprintln;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use std::{fs, path::PathBuf};

/// The arguments of `atoll import`.
#[derive(Debug, Args)]
pub struct ImportArguments {
    #[command(subcommand)]
    pub from: ImportSource,
}

/// Feature stores that definitions can be imported from.
#[derive(Debug, Subcommand)]
pub enum ImportSource {
    /// Print the definitions of a Feast repository in Atoll's format.
    ///
    /// Run `feast apply` first, because this command reads the registry file that Feast writes.
    Feast {
        /// Path of the repository's feature_store.yaml
        #[arg(value_name = "FEATURE_STORE_YAML")]
        file: PathBuf,
        /// Leave out on-demand feature views, and the services that read them
        #[arg(long)]
        skip_on_demand: bool,
    },
}

/// Prints the definitions. Notes on what cannot be converted go to standard error.
pub fn run(context: &CommandContext, arguments: &ImportArguments) -> anyhow::Result<()> {
    let ImportSource::Feast { file, skip_on_demand } = &arguments.from;
    let text =
        fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let repository = FeastRepository::parse(&text, file);
    let repository = repository.with_context(|| file.display().to_string())?;
    let path = &repository.registry;
    let bytes = fs::read(path).with_context(|| {
        format!("cannot read the registry {} (run `feast apply` to create it)", path.display())
    })?;
    let mut registry =
        decode(&bytes).with_context(|| format!("cannot read the registry {}", path.display()))?;
    if *skip_on_demand {
        registry.on_demand_feature_views.clear();
    }
    let imported = convert(registry, &repository.project);
    for note in &imported.notes {
        eprintln!("{note}");
    }
    if imported.definitions.is_empty() {
        anyhow::bail!(
            "the registry {} has no feature view of project {:?} that can be imported; run feast apply in the \
             repository, and import the feature_store.yaml that it used",
            path.display(),
            repository.project
        );
    }
    let yaml =
        serde_saphyr::to_string(&imported.definitions).context("cannot write the definitions")?;
    // The registry's own parser reports errors here that `atoll apply` would report later.
    registry::parse_yaml("the definitions", &yaml).map_err(proto::reason::RequestError::from)?;
    context.output.print_result(
        || yaml.trim_end().to_owned(),
        || serde_json::to_value(&imported.definitions).unwrap_or_default(),
    )?;
    Ok(())
}
