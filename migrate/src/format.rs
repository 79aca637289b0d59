//! Which stored formats can be opened, and how a cluster leaves one that the server cannot work in.

use metadata::group::MetadataGroup;
use proto::{
    environment::Clock,
    format::{ClusterFormat, FormatError, FormatRange},
};
use registry::{Registry, RegistryCommand, RegistryOutcome, RegistryRequest};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// No release wrote an earlier format.
const OLDEST_STORED: ClusterFormat = ClusterFormat(3);
/// From this format on, sums of floats are reproducible and services keep their categories.
pub(crate) const REPRODUCIBLE_TRAINING: ClusterFormat = ClusterFormat(5);

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a data directory cannot be opened. The text follows "this program".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StoredFormatError {
    #[error(transparent)]
    Newer(#[from] FormatError),
    #[error(
        "cannot read format {0}, from which there is no upgrade; export the rows with the build \
         that wrote them, and load them into a new cluster"
    )]
    Unreleased(ClusterFormat),
}

/// Fails unless this release can open a data directory in this format.
pub fn check_stored(format: ClusterFormat) -> Result<(), StoredFormatError> {
    if format < OLDEST_STORED {
        return Err(StoredFormatError::Unreleased(format));
    }
    Ok(FormatRange { oldest: OLDEST_STORED, ..FormatRange::SUPPORTED }.check(format)?)
}

/// Returns once the cluster has a format in which the server can work. Until then, it calls
/// `report_waiting` with the reason.
///
/// Nodes that work in an older format refuse to talk to this one. So the upgrade gets a quorum only
/// after most voters have left their release, and a single node that was upgraded by mistake changes
/// nothing.
pub async fn upgrade(
    global: &MetadataGroup<Registry>,
    clock: &dyn Clock,
    report_waiting: impl Fn(String),
) {
    while let Some(format) = find_old_format(global) {
        if let Err(error) = try_upgrade(global, clock, format).await {
            tracing::debug!("the cluster's format is not upgraded yet: {error:#}");
            report_waiting(format!(
                "the cluster has format {format} of release 0.2.0, which needs a full stop; stop all \
                 nodes in all regions, and then start all of them with this release"
            ));
            sleep(crate::RETRY_PAUSE).await;
        }
    }
}

fn find_old_format(global: &MetadataGroup<Registry>) -> Option<ClusterFormat> {
    Some(global.latest().format).filter(|format| *format < FormatRange::SUPPORTED.oldest)
}

async fn try_upgrade(
    global: &MetadataGroup<Registry>,
    clock: &dyn Clock,
    known_format: ClusterFormat,
) -> anyhow::Result<()> {
    // This node may still be replaying the old log of a cluster that was upgraded long ago, and
    // must not end that cluster's next rolling upgrade. A command without effect brings it up to date.
    raise_format(global, clock, known_format).await?;
    if find_old_format(global).is_some() {
        raise_format(global, clock, FormatRange::SUPPORTED.newest).await?;
        tracing::info!("the cluster is upgraded from format {known_format}");
    }
    Ok(())
}

/// Returns once this node has the registry with the command.
async fn raise_format(
    global: &MetadataGroup<Registry>,
    clock: &dyn Clock,
    format: ClusterFormat,
) -> anyhow::Result<()> {
    let command = RegistryCommand {
        author: "atoll".into(),
        at_millis: clock.now().wall_millis(),
        idempotency_key: None,
        request: RegistryRequest::RaiseFormat { format },
    };
    let (RegistryOutcome::Done { revision, .. } | RegistryOutcome::Refused { revision, .. }) =
        global.propose(&command, PROPOSE_TIMEOUT).await?.outcome;
    let mut registries = global.watch();
    let received = registries.wait_for(|registry| registry.revision >= revision);
    timeout(PROPOSE_TIMEOUT, received).await??;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_released_format_opens_and_no_other() {
        let check = |format| check_stored(ClusterFormat(format)).map_err(|error| error.to_string());
        assert_eq!([4, 6, 7].map(check), [Ok(()), Ok(()), Ok(())]);
        assert!(check(2).unwrap_err().contains("load them into a new cluster"));
        assert!(check(999).unwrap_err().contains("is too old"));
    }
}
