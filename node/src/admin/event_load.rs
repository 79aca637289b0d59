//! Records the event load of an aggregate view. Its events are sent as writes.

use super::AdminHandler;
use datapath::error::ApiError;
use gateway::{access::Permission, admin::AdminContext};
use proto::reason::ErrorReason;
use registry::RegistryRequest;
use wire::v1;

impl AdminHandler {
    pub(super) async fn backfill_events(
        &self,
        context: &AdminContext,
        request: &v1::BackfillEventsRequest,
    ) -> Result<v1::BackfillEventsResponse, ApiError> {
        let v1::BackfillEventsRequest { project, view, fingerprint, sent_with, known_after_us } =
            request;
        context.caller.require_in_project(Permission::Write, project)?;
        context.note.write(format!("view {project}/{view}"));
        let view = self.catalog_feed.current().project(project)?.view_to_write(view)?.definition.id;
        let incarnations = self.node.regional.latest().incarnations();
        if sent_with.is_some_and(|earlier| earlier != incarnations) {
            let message =
                "the region has lost data during the backfill; run the load again with --restart";
            return Err(ApiError::new(ErrorReason::RevisionChanged, message));
        }
        let region = self.node.region.id();
        let is_complete = sent_with.is_some();
        let request = RegistryRequest::RecordEventLoad {
            view,
            region,
            fingerprint: *fingerprint,
            is_complete,
            known_after_micros: *known_after_us,
        };
        self.node.global.change(&context.caller.author(), None, request).await?;
        Ok(v1::BackfillEventsResponse { incarnations })
    }
}
