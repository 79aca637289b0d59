//! The audit log: which caller made which administrative call, when, and with what outcome.

use datapath::error::ApiError;
use parking_lot::Mutex;
use proto::id::TokenId;
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, sync::Arc};
use tokio::sync::mpsc;

/// One administrative call, successful or rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditLogEntry {
    /// The wall-clock time of the node that handled the call.
    pub at_millis: u64,
    /// The caller's name as the registry history shows it.
    pub who: String,
    /// The caller's token, if the call had a known one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
    /// The HTTP method and path.
    pub call: String,
    /// A description of the request.
    pub what: String,
    pub outcome: AuditOutcome,
}

/// The outcome of an administrative call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditOutcome {
    /// The call succeeded.
    Done,
    /// The call failed. Holds what the caller received.
    Refused {
        /// The error reason or code.
        reason: String,
        message: String,
    },
}

impl AuditOutcome {
    /// The reason of a call whose caller disconnected.
    pub(super) const CANCELLED: &str = "CANCELLED";

    /// Whether the call was answered with an error. Anybody can cause any number of such entries, so
    /// they have limits of their own and never displace the others.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused { reason, .. } if reason != Self::CANCELLED)
    }
}

impl From<&ApiError> for AuditOutcome {
    fn from(failure: &ApiError) -> Self {
        Self::Refused { reason: failure.reason.as_str().into(), message: failure.message.clone() }
    }
}

/// The newest entries in memory, and a queue of new ones for whoever stores them. It never blocks,
/// because the tasks that serve calls append the entries.
pub struct AuditLog {
    newest: Mutex<VecDeque<AuditLogEntry>>,
    queue: mpsc::Sender<AuditLogEntry>,
}

impl AuditLog {
    /// The number of refusals in memory, and that of other entries. A query can return only these.
    pub const MAX_ENTRIES_IN_MEMORY: usize = 1_000;
    /// The number of entries that may wait for the disk. Further entries are lost, which is logged.
    /// Refusals may fill only half of the queue.
    const QUEUE_LENGTH: usize = 2_048;

    /// Continues a log after its `earlier` entries. The receiver gets the entries to store.
    pub fn new(earlier: VecDeque<AuditLogEntry>) -> (Self, mpsc::Receiver<AuditLogEntry>) {
        let (queue, entries) = mpsc::channel(Self::QUEUE_LENGTH);
        let newest = Mutex::new(earlier);
        (Self { newest, queue }, entries)
    }

    /// Returns at most `limit` entries, the newest first.
    pub fn newest(&self, limit: usize) -> Vec<AuditLogEntry> {
        let newest = self.newest.lock();
        newest.iter().rev().take(limit).cloned().collect()
    }

    /// Whether the same caller made the same call with the same outcome during the last minute.
    pub(super) fn has_recent_copy_of(&self, entry: &AuditLogEntry) -> bool {
        let is_recent =
            |earlier: &&AuditLogEntry| earlier.at_millis.abs_diff(entry.at_millis) < 60_000;
        self.newest.lock().iter().rev().take_while(is_recent).any(|earlier| {
            earlier.who == entry.who
                && earlier.call == entry.call
                && earlier.what == entry.what
                && earlier.outcome == entry.outcome
        })
    }

    pub(super) fn append(&self, mut entry: AuditLogEntry) {
        shorten(&mut entry.what);
        if let AuditOutcome::Refused { message, .. } = &mut entry.outcome {
            shorten(message);
        }
        let is_refusal = entry.outcome.is_refusal();
        let is_same_kind = |other: &AuditLogEntry| other.outcome.is_refusal() == is_refusal;
        let mut newest = self.newest.lock();
        newest.push_back(entry.clone());
        if newest.iter().filter(|other| is_same_kind(other)).count() > Self::MAX_ENTRIES_IN_MEMORY {
            let oldest = newest.iter().position(is_same_kind).expect("the entry was just added");
            newest.remove(oldest);
        }
        drop(newest);
        let lacks_room = is_refusal && self.queue.capacity() <= Self::QUEUE_LENGTH / 2;
        if lacks_room || self.queue.try_send(entry).is_err() {
            tracing::error!(
                "an audit log entry was lost, because the disk is too slow or the node is stopping"
            );
        }
    }
}

/// Cuts off a long text. It may quote the request, and large entries would displace the others.
fn shorten(text: &mut String) {
    const MAX_BYTES: usize = 8 << 10;
    if text.len() > MAX_BYTES {
        *text = format!("{}…", &text[..text.floor_char_boundary(MAX_BYTES)]);
    }
}

/// Lets a handler describe the request for the audit log. Only requests that are recorded there
/// have a note; for others, writing does nothing.
#[derive(Debug, Clone, Default)]
pub struct AuditNote(Option<Arc<Mutex<String>>>);

impl AuditNote {
    /// Returns the note of a request.
    pub fn from_request<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    pub(crate) fn empty() -> Self {
        Self(Some(Arc::default()))
    }

    /// Returns the note of a request.
    pub fn from_extensions(extensions: &axum::http::Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Sets the description of the request. It must not contain a secret.
    pub fn write(&self, description: impl Into<String>) {
        if let Some(note) = &self.0 {
            *note.lock() = description.into();
        }
    }

    pub(super) fn read(&self) -> String {
        let text = self.0.as_ref().map(|note| note.lock().clone());
        text.unwrap_or_default()
    }
}
