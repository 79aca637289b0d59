//! The batch source of a view or a stream, which their pages show.

use crate::request::PageRequest;
use datapath::error::ApiError;
use wire::v1;

pub(super) async fn find_batch_source(
    request: &PageRequest,
    object: &v1::RegistryObject,
) -> Result<Option<v1::BatchSource>, ApiError> {
    let list = v1::ListBatchSourcesRequest { project: object.project.clone(), min_revision: 0 };
    let sources = request.client.call(list).await?.sources;
    Ok(sources.into_iter().find(|source| source.name == object.name))
}
