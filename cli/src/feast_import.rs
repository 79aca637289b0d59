//! Converts a Feast repository into a definition file. It reads the registry that `feast apply`
//! wrote, so Python is not needed.

mod convert;
mod registry;
mod repository;

pub use convert::{DefinitionFileBuilder, ImportResult, convert};
pub use registry::FeastRegistry;
pub use repository::{FeastRepository, FeastRepositoryError};

use prost::Message as _;

/// Decodes a registry.
pub fn decode(bytes: &[u8]) -> Result<FeastRegistry, prost::DecodeError> {
    FeastRegistry::decode(bytes)
}
