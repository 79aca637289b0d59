//! Notices that the table of a restored stream lacks the events that the stream had imported.

use crate::{History, gap::Gap, maintenance::publish_gaps, stream_reader::stream_state};
use registry::{Catalog, catalog::CatalogView, state::View};

/// Records a gap if a restore has left the imported events of a stream behind. They were never in
/// the stream's logs, so the archiver cannot notice that they are missing.
pub async fn record_lost_import(
    history: &History,
    stream: &CatalogView,
    catalog: &Catalog,
) -> anyhow::Result<()> {
    let registry = catalog.registry();
    let state = stream_state(stream);
    if state.inherited.is_none()
        || state.restored_at.is_none()
        || registry.earlier_history.is_some()
    {
        return Ok(());
    }
    let closed_at =
        registry.converted_view_of(&stream.definition).and_then(View::imported_through_millis);
    let end_millis = closed_at.unwrap_or_else(|| history.now_millis());
    let reason = "the cluster was restored without its earlier history";
    let gap = Gap::until(stream.definition.id, history.region, end_millis, reason);
    publish_gaps(history, vec![gap]).await
}
