//! The interface of a state machine that runs under Raft: pure, deterministic, and stored as
//! entries.
//!
//! A state entry is a key and the JSON of one object. Snapshots and the applied state on disk both
//! consist of such entries, so a small change writes little.

use crate::{format::ClusterFormat, id::Revision, request::RequestId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, fmt::Debug};

/// All state entries of a state machine, by key.
pub type StateEntryMap = BTreeMap<String, Vec<u8>>;
/// The state entries that a step changed; `None` if the entry was removed.
pub type StateEntryChanges = Vec<(String, Option<Vec<u8>>)>;

/// A state machine: it turns commands into outcomes and has no other effect.
pub trait StateMachine: Clone + Default + PartialEq + Debug + Send + Sync + 'static {
    /// The commands that it applies.
    type Command: VersionedCommand;
    /// The result of a command.
    type Outcome: Serialize + DeserializeOwned + Debug + Send + Sync + 'static;

    /// Applies a command. Equal states and commands give equal states and outcomes, on any node and
    /// at any time.
    fn apply(&mut self, command: Self::Command) -> Self::Outcome;

    /// The number of changes applied so far.
    fn revision(&self) -> Revision;

    /// All state entries.
    fn entries(&self) -> StateEntryMap {
        let changes = Self::default().changes_to(self);
        changes.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    /// The entry changes that turn the stored form of `self` into that of `next`.
    fn changes_to(&self, next: &Self) -> StateEntryChanges;

    /// Restores a state machine from its entries.
    fn from_entries(entries: &StateEntryMap) -> Result<Self, InvalidStateEntryError>;
}

/// A command in its stored form: a version byte and JSON.
pub trait VersionedCommand: Serialize + DeserializeOwned + Debug + Send + Sync + 'static {
    /// The newest version that this release reads.
    const VERSION: u8;

    /// The format that the cluster must use before this command may be proposed.
    fn required_format(&self) -> ClusterFormat;

    /// The version that this command is written with. A command that needs no newer format has a
    /// version that the previous release reads.
    fn version(&self) -> u8;

    /// Encodes the command in its stored form.
    fn encode(&self) -> String {
        let json =
            serde_json::to_string(self).expect("commands are plain data, which JSON can hold");
        format!("{}{json}", char::from(self.version()))
    }

    /// Decodes a stored command. The node must stop if this fails: if it skipped a command that
    /// other nodes apply, the states would diverge permanently.
    fn decode(text: &str) -> Result<Self, UnknownCommandError> {
        let (version, json) = split_version(text);
        if version == 0 || version > u32::from(Self::VERSION) {
            return Err(UnknownCommandError {
                version,
                newest: Self::VERSION,
                error: "its version is not supported".into(),
            });
        }
        // States and messages are read from bytes. `from_str` would compile their parsers a second time.
        serde_json::from_slice(json.as_bytes()).map_err(|error| UnknownCommandError {
            version,
            newest: Self::VERSION,
            error: error.to_string(),
        })
    }
}

/// Splits a command's stored form into version and JSON, for any state machine. The version is 0 if
/// there is none.
fn split_version(text: &str) -> (u32, &str) {
    let mut chars = text.chars();
    let version = chars.next().map_or(0, u32::from);
    (version, chars.as_str())
}

/// A command in the log that this release cannot apply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a command of version {version} cannot be applied ({error}); this release supports versions up \
     to {newest}, so the node stops: install the release that the other nodes run"
)]
pub struct UnknownCommandError {
    version: u32,
    newest: u8,
    error: String,
}

/// A state entry that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the state entry {key:?} cannot be decoded: {error}")]
pub struct InvalidStateEntryError {
    key: String,
    error: String,
}

impl InvalidStateEntryError {
    /// Creates an error about one state entry.
    pub fn new(key: &str, reason: impl Into<String>) -> Self {
        Self { key: key.to_owned(), error: reason.into() }
    }
}

/// Encodes the value of a state entry.
pub fn encode_entry<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("state is plain data, which JSON can hold")
}

/// Decodes the value of a state entry.
pub fn decode_entry<T: DeserializeOwned>(
    key: &str,
    bytes: &[u8],
) -> Result<T, InvalidStateEntryError> {
    serde_json::from_slice(bytes)
        .map_err(|error| InvalidStateEntryError::new(key, error.to_string()))
}

/// The key of an object in a family of state entries. Ids are padded, so that keys sort in the
/// order of ids.
pub fn entry_key(family: &str, id: u64) -> String {
    format!("{family}/{id:020}")
}

/// Collects the differences between two maps of objects. Shared objects (`Arc`) are compared by
/// pointer first.
pub fn collect_changes<K: Ord, V: Serialize + PartialEq>(
    family: &str,
    id_to_number: impl Fn(&K) -> u64,
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    changes: &mut StateEntryChanges,
) {
    for (id, object) in new {
        if old.get(id) != Some(object) {
            changes.push((entry_key(family, id_to_number(id)), Some(encode_entry(object))));
        }
    }
    for id in old.keys().filter(|id| !new.contains_key(id)) {
        changes.push((entry_key(family, id_to_number(id)), None));
    }
}

/// Decodes all objects of one family of state entries.
pub fn decode_family<K: Ord, V: DeserializeOwned>(
    entries: &StateEntryMap,
    family: &str,
    number_to_id: impl Fn(u64) -> Option<K>,
) -> Result<BTreeMap<K, V>, InvalidStateEntryError> {
    let prefix = format!("{family}/");
    entries
        .range(prefix.clone()..)
        .take_while(|(key, _)| key.starts_with(&prefix))
        .map(|(key, bytes)| {
            let number = key[prefix.len()..].parse().ok().and_then(&number_to_id);
            let number =
                number.ok_or_else(|| InvalidStateEntryError::new(key, "its id is not valid"))?;
            Ok((number, decode_entry(key, bytes)?))
        })
        .collect()
}

/// Identifies one request of a client in all its attempts.
///
/// A client that gets no answer cannot know whether its change was made, and repeats the request at
/// the next gateway. Both attempts can therefore become commands. The state machines store the key
/// of each change that a client made, and answer a command with a known key with the first outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IdempotencyKey {
    /// The id that the client chose.
    pub request_id: RequestId,
    /// A digest of the request's content. It detects a client that reuses an id for another
    /// request, which would otherwise be answered without being carried out.
    pub digest: u64,
}

impl IdempotencyKey {
    /// The message for a request whose id belongs to another request.
    pub fn describe_reuse(self) -> String {
        format!(
            "request id {} was used for another request; create a new id for each request",
            self.request_id
        )
    }
}
