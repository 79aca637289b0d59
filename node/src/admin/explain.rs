//! Finds the row that an `Explain` request names: a view and one value of each of its join keys.

use super::AdminHandler;
use gateway::{
    access::{Caller, Permission},
    catalog::CatalogProvider as _,
    error::ApiError,
    write::rows::{ParsedRows, RoutedRow, RowParser},
};
use prost::Message as _;
use proto::reason::ErrorReason;
use wire::{packed, v1};

impl AdminHandler {
    pub(super) async fn explain_row(
        &self,
        caller: &Caller,
        request: v1::ExplainRequest,
    ) -> Result<v1::ExplainResponse, ApiError> {
        caller.require_in_project(Permission::Read, &request.project)?;
        let now_micros = self.clock.now().wall_micros;
        let row = self.find_row(&request).await?;
        Ok(self.row_explainer.explain(row, now_micros).await)
    }

    /// Parses the keys of the request with the parser for deletions, which name rows in the same
    /// way.
    async fn find_row(&self, request: &v1::ExplainRequest) -> Result<RoutedRow, ApiError> {
        let catalog = self.catalog_feed.current()?;
        let project = catalog.project(&request.project)?;
        let reader = RowParser {
            catalog: &catalog,
            project,
        };
        // The gateway's parser reads `packed::KeyColumn`, which has the same encoding.
        let convert_column = |key: &v1::KeyColumn| packed::KeyColumn::decode(&*key.encode_to_vec());
        let keys: Result<Vec<_>, _> = request.keys.iter().map(convert_column).collect();
        let keys =
            keys.map_err(|error| ApiError::new(ErrorReason::InvalidRequest, error.to_string()))?;
        let mut rows = ParsedRows::default();
        let view = project.view(&request.view)?;
        reader
            .parse_deletions(0, view, &keys, None, &mut rows)
            .await?;
        if let Some(rejected) = rows.rejected.pop() {
            return Err(rejected.error.into());
        }
        let row = rows.rows.pop().filter(|_| rows.rows.is_empty());
        row.ok_or_else(|| {
            let message = "name exactly one row: give one value for each join key";
            ApiError::for_field(ErrorReason::InvalidRequest, "keys", message.to_owned())
        })
    }
}
