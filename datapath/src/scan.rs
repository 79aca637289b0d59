//! How a gateway asks the shards for all rows of a view, for example during an export.

use crate::error::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use proto::{
    id::{Position, RowSetId, ShardId},
    schema::SchemaProvider,
};
use std::sync::Arc;

/// Scans the rows of a view.
#[async_trait]
pub trait ViewScanner: Send + Sync {
    /// Starts a scan of all rows of a view in a shard. Those of an aggregate view have its computed features.
    async fn scan(&self, view: RowSetId, shard: ShardId)
    -> Result<Box<dyn RecordStream>, ApiError>;
    /// Provides the schemas with which records were written.
    fn schemas(&self) -> Arc<dyn SchemaProvider + Send + Sync>;
}

/// The rows of one view in one shard at one position.
#[async_trait]
pub trait RecordStream: Send {
    /// Returns the log position that the rows reflect.
    fn applied(&self) -> Position;
    /// Returns the next records, concatenated; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError>;
}
