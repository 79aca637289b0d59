//! Lets this node use the cluster format that the registry names (`docs/internals/metadata.md`).

use crate::{start_error::StartError, storage::NodeStorage};
use metadata::group::MetadataGroup;
use peer::LocalNode;
use proto::format::{ClusterFormat, FormatRange};
use registry::Registry;
use std::sync::Weak;

/// Records the format in the data directory, and only then lets the node write it.
pub fn adopt(
    format: ClusterFormat,
    me: &LocalNode,
    storage: &dyn NodeStorage,
) -> Result<(), StartError> {
    FormatRange::SUPPORTED.check(format)?;
    storage.raise_format(format)?;
    me.cluster.raise_format(format);
    Ok(())
}

/// Adopts each newer format of the registry.
pub async fn follow(
    (global, me, storage): (MetadataGroup<Registry>, LocalNode, Weak<dyn NodeStorage>),
) -> anyhow::Result<()> {
    let mut registries = global.watch();
    loop {
        let format = registries
            .wait_for(|registry| Some(registry.format) > me.cluster.format())
            .await?
            .format;
        let Some(storage) = storage.upgrade() else {
            return Ok(());
        };
        adopt(format, &me, &*storage)?;
        tracing::info!(%format, "the upgrade is final; this node can no longer run an earlier release");
    }
}
