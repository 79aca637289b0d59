//! Reads `feature_store.yaml`: the name of a Feast project, and the location of its registry.

use serde::Deserialize;
use std::path::{Path, PathBuf};

/// The fields of `feature_store.yaml` that are needed.
#[derive(Debug, Deserialize)]
struct FeatureStoreFile {
    project: String,
    registry: RegistryLocation,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum RegistryLocation {
    Path(String),
    Described {
        path: String,
        #[serde(default)]
        registry_type: Option<String>,
    },
}

/// The location of a Feast repository's registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeastRepository {
    /// The project's name in Feast.
    pub project: String,
    /// The path of the registry's file.
    pub registry: PathBuf,
}

/// The repository cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum FeastRepositoryError {
    /// The file is not a `feature_store.yaml`.
    #[error("is not a feature_store.yaml: {0}")]
    Malformed(String),
    /// The registry is not a local file.
    #[error(
        "its registry is {0}; only files can be imported; run `feast apply` with `registry: data/registry.db`, and import that"
    )]
    UnsupportedRegistry(String),
}

impl FeastRepository {
    /// Parses the text of the file at `path`. The registry's path is relative to the file's folder.
    pub fn parse(text: &str, path: &Path) -> Result<Self, FeastRepositoryError> {
        let file: FeatureStoreFile = serde_saphyr::from_str(text)
            .map_err(|error| FeastRepositoryError::Malformed(error.to_string()))?;
        let (registry, kind) = match file.registry {
            RegistryLocation::Path(path) => (path, None),
            RegistryLocation::Described { path, registry_type } => (path, registry_type),
        };
        let is_file = kind.as_deref().is_none_or(|kind| kind == "file");
        if !is_file || registry.contains("://") {
            let location = kind.filter(|_| !is_file).unwrap_or(registry);
            return Err(FeastRepositoryError::UnsupportedRegistry(location));
        }
        let folder = path.parent().unwrap_or(Path::new(""));
        Ok(Self { project: file.project, registry: folder.join(registry) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: Result<&str, &str>) {
        let found = FeastRepository::parse(text, Path::new("repo/feature_store.yaml"));
        match (found, expected) {
            (Ok(found), Ok(path)) => assert_eq!(found.registry, Path::new(path)),
            (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
            (found, expected) => panic!("{found:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn registry_path_is_relative_to_the_repository() {
        check("project: shop\nregistry: data/registry.db\n", Ok("repo/data/registry.db"));
        check("project: shop\nregistry: { path: /a/r.db, cache_ttl_seconds: 60 }\n", Ok("/a/r.db"));
        check(
            "project: shop\nregistry: { registry_type: sql, path: x }\n",
            Err("is sql; only files"),
        );
        check("project: shop\nregistry: s3://a/r.db\n", Err("is s3://a/r.db; only files"));
        check("registry: data/registry.db\n", Err("not a feature_store.yaml"));
    }
}
