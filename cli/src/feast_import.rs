//! Converts a Feast repository into a definition file. It reads the registry that `feast apply`
//! wrote, so Python is not needed.

mod convert;
mod python;
mod registry;
mod repository;
mod translate;

pub use convert::{DefinitionFileBuilder, ImportResult, convert};
use prost::Message as _;
pub use registry::FeastRegistry;
pub use repository::{FeastRepository, FeastRepositoryError};

/// Decodes a registry.
pub fn decode(bytes: &[u8]) -> Result<FeastRegistry, prost::DecodeError> {
    FeastRegistry::decode(bytes)
}
