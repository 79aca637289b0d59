//! The arguments of `atoll region add`: a section of a settings file, or flags.

use super::exit_status::UsageError;
use anyhow::Context as _;
use clap::Args;
use node::config::{ObjectStoreSection, RegionConfigFile, RegionSection};
use proto::name::Name;
use std::{fs, path::PathBuf};

/// The arguments of `atoll region add`.
#[derive(Debug, Args)]
pub struct AddRegionArguments {
    /// Name of the new region. Omit the name if you use --config
    #[arg(required_unless_present = "config")]
    pub region: Option<Name>,
    /// Settings file with one `[[region]]` section, in the format of cluster.toml. Required if
    /// regions replicate through Kafka
    #[arg(long, value_name = "FILE", conflicts_with_all = ["region", "copies", "min_in_sync", "object_store"])]
    pub config: Option<PathBuf>,
    /// Number of replicas of each shard. The default is 3
    #[arg(long, value_name = "N")]
    pub copies: Option<u8>,
    /// Minimum number of replicas that must store a write before it is acknowledged. The default
    /// is 2 from three copies up, and otherwise 1
    #[arg(long, value_name = "N")]
    pub min_in_sync: Option<u8>,
    /// URL of the region's object store: s3://, az://, gs:// or file://
    #[arg(long, value_name = "URL")]
    pub object_store: Option<String>,
    /// Only show the steps, without carrying them out
    #[arg(long)]
    pub dry_run: bool,
}

impl AddRegionArguments {
    /// Returns the region's section as TOML, the form in which the request carries it.
    pub fn into_config_text(self) -> anyhow::Result<String> {
        let text = match (self.config, self.region) {
            (Some(path), _) => fs::read_to_string(&path).with_context(|| {
                format!("cannot read the region's settings from {}", path.display())
            })?,
            (None, Some(name)) => {
                let mut region = RegionSection::with_name(name);
                region.copies = self.copies.unwrap_or(region.copies);
                region.min_in_sync = self.min_in_sync;
                region.object_store =
                    self.object_store.map(|url| ObjectStoreSection { url, endpoint: None });
                toml::to_string(&RegionConfigFile::new(region))?
            }
            (None, None) => {
                return Err(
                    UsageError("give the name of the region, or --config FILE".into()).into()
                );
            }
        };
        RegionConfigFile::parse(&text).map_err(|error| UsageError(error.to_string()))?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(copies: u8) -> AddRegionArguments {
        AddRegionArguments {
            region: Some("ap".parse().unwrap()),
            config: None,
            copies: Some(copies),
            min_in_sync: None,
            object_store: Some("file:///tmp/ap".into()),
            dry_run: false,
        }
    }

    #[test]
    fn flags_set_the_fields_of_the_region_section() {
        let region = RegionConfigFile::parse(&arguments(3).into_config_text().unwrap()).unwrap();
        assert_eq!((region.copies, region.effective_min_in_sync()), (3, 2));
        assert_eq!(region.object_store.unwrap().url, "file:///tmp/ap");
        let error = arguments(9).into_config_text().unwrap_err().to_string();
        assert!(error.contains("choose copies from 1 to 5"), "{error}");
    }
}
