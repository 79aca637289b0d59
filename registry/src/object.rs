//! What the registry records about objects of several kinds: entities, sources, views, services.

use proto::id::Revision;
use serde::{Deserialize, Serialize};

/// Information for people about an object.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectInfo {
    /// The person or team to contact.
    #[serde(default)]
    pub owner: String,
    #[serde(default)]
    pub description: String,
    /// Labels for searches.
    #[serde(default)]
    pub tags: Vec<String>,
}

/// The revisions that created and last changed an object; 0 for an object that was created before
/// revisions were recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectRevisions {
    /// The revision that created the object.
    pub created: Revision,
    /// The revision that last changed its definition.
    pub changed: Revision,
}
