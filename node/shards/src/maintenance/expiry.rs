//! Removes rows that expired long ago. The leader of the global group raises the expiry watermarks
//! of views, and every store drops the rows below them. It also drops the generations of views that have expired.

use anyhow::Context as _;
use metadata::group::MetadataGroup;
use proto::environment::Clock;
use registry::{Registry, RegistryCommand, RegistryRequest, generation::GenerationChange};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// How long a proposal waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the leader checks whether a watermark is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Raises the watermarks for as long as the node runs.
pub async fn run(global: MetadataGroup<Registry>, clock: Arc<dyn Clock>) -> anyhow::Result<()> {
    loop {
        sleep(CHECK_INTERVAL).await;
        if !global.status().is_leader {
            continue;
        }
        // Rows are deleted for good, so only a clock that agrees with most clocks of the region
        // counts.
        let now = clock.now();
        if !now.may_assign_timestamps {
            continue;
        }
        let at_millis = now.wall_millis();
        let new_command = |request| RegistryCommand {
            idempotency_key: None,
            author: "atoll".into(),
            at_millis,
            request,
        };
        for view in global.latest().views_with_expired_generations(at_millis) {
            let command = new_command(RegistryRequest::ChangeGeneration {
                view,
                change: GenerationChange::Expire,
            });
            global.propose(&command, PROPOSE_TIMEOUT).await.context("drop expired generations")?;
        }
        let watermarks = global.latest().due_expiry_watermarks(at_millis);
        if watermarks.is_empty() {
            continue;
        }
        let views = watermarks.len();
        let command = new_command(RegistryRequest::RaiseExpiryWatermarks { watermarks });
        global.propose(&command, PROPOSE_TIMEOUT).await.context("raise the expiry watermarks")?;
        tracing::info!(views, "expiry watermarks were raised; stores drop the rows below them");
    }
}
