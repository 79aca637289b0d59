//! Runs a state machine under openraft: applies committed entries, builds and installs snapshots.

use super::{
    REPLACE_ADVICE,
    applied::{AppliedMarker, AppliedState, MemoryState},
    log::DurableSnapshotIndex,
    runtime::RaftRuntime,
    snapshot::{
        SnapshotFiles, SnapshotReadError, decode_state_entries, encode_state_entries, last_index,
    },
    types::{
        EncodedCommand, LogId, Membership, PeerAddress, RaftEntry, SnapshotMeta, StorageError,
        StorageIoError, Types,
    },
};
use openraft::{
    AnyError, AsyncRuntime as _, EntryPayload, OptionalSend, RaftSnapshotBuilder, RaftTypeConfig,
    Snapshot, storage::RaftStateMachine,
};
use parking_lot::Mutex;
use proto::state_machine::{InvalidStateEntryError, StateEntryMap, StateMachine, VersionedCommand};
use runtime::BlockingExecutor;
use std::{
    collections::BTreeMap,
    io::{self, Cursor},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use store::disk::is_resource_exhausted;
use tokio::sync::watch;

/// How often a snapshot for which there was no disk space is written again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Begins an entry that holds a whole state. No version of a command has this first byte.
const NEWER_STATE: &str = "~";

/// Encodes an entry that replaces the group's state if `state` has a later revision. A rebuilt group
/// needs it if another node has received a state that the survivor's log lacks.
pub fn encode_newer_state<S: StateMachine>(state: &S) -> EncodedCommand {
    let to_text = |(key, json)| (key, String::from_utf8(json).expect("state entries are JSON"));
    let entries: BTreeMap<String, String> = state.entries().into_iter().map(to_text).collect();
    let json = serde_json::to_string(&entries).expect("texts are plain data");
    EncodedCommand(format!("{NEWER_STATE}{json}"))
}

fn decode_newer_state<S: StateMachine>(json: &str) -> Result<S, AnyError> {
    let entries: BTreeMap<String, String> =
        serde_json::from_slice(json.as_bytes()).map_err(|error| AnyError::new(&error))?;
    let entries = entries.into_iter().map(|(key, json)| (key, json.into_bytes()));
    S::from_entries(&entries.collect()).map_err(|error| AnyError::new(&error))
}

/// A committed state, and the last entry that it contains.
#[derive(Debug, Clone, Default)]
pub struct CommittedState<S> {
    pub state: Arc<S>,
    /// The last applied entry.
    pub last_applied: Option<LogId>,
}

impl<S> CommittedState<S> {
    /// The index of the last applied entry; 0 if there is none.
    pub fn index(&self) -> u64 {
        self.last_applied.map_or(0, |log_id| log_id.index)
    }
}

/// Applies a command in the place of [`StateMachine::apply`], with the same guarantees.
pub type ApplyCommand<S> = fn(&mut S, <S as StateMachine>::Command) -> <S as StateMachine>::Outcome;

/// A state machine and its files.
pub struct StateMachineStore<S: StateMachine> {
    state: Arc<S>,
    marker: AppliedMarker,
    apply_command: ApplyCommand<S>,
    watch: watch::Sender<CommittedState<S>>,
    storage: Arc<StateFiles>,
}

/// The files in which a state machine is stored.
struct StateFiles {
    files: SnapshotFiles,
    applied: Mutex<Box<dyn AppliedState>>,
    durable_snapshot: DurableSnapshotIndex,
    blocking: BlockingExecutor,
    /// From now on, a snapshot without disk space fails.
    is_stopping: AtomicBool,
}

/// Builds a snapshot of the state at the time of the request.
pub struct StateSnapshotBuilder<S: StateMachine> {
    state: Arc<S>,
    marker: AppliedMarker,
    storage: Arc<StateFiles>,
}

/// Why a group's state cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenStateError {
    /// The disk failed.
    #[error("open the snapshot directory: {0}")]
    Disk(#[from] io::Error),
    /// There are snapshot files, and none is readable.
    #[error("{0}; {REPLACE_ADVICE}")]
    Snapshot(#[from] SnapshotReadError),
    /// An intact snapshot file has a state entry that this release cannot decode.
    #[error("read the state from its snapshot: {0}")]
    StateEntry(#[from] InvalidStateEntryError),
}

impl<S: StateMachine> StateMachineStore<S> {
    /// Opens the state. It uses the applied state if that is valid and not behind the snapshot
    /// file, otherwise the snapshot file. openraft then applies the later entries of the log.
    /// `last_log_id` is the log's last entry: an applied state beyond it belongs to another log and is
    /// ignored.
    pub fn open(
        apply_command: ApplyCommand<S>,
        files: SnapshotFiles,
        mut applied: Box<dyn AppliedState>,
        durable_snapshot: DurableSnapshotIndex,
        last_log_id: Option<LogId>,
        blocking: BlockingExecutor,
    ) -> Result<Self, OpenStateError> {
        let snapshot = files.newest()?;
        let snapshot_log_id = snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
        durable_snapshot.raise(snapshot_log_id.map_or(0, |log_id| log_id.index));
        let stored_entries = applied.load().filter(|(_, marker)| {
            marker.last_applied >= snapshot_log_id
                && marker.last_applied <= last_log_id.max(snapshot_log_id)
        });
        let stored_state = stored_entries
            .and_then(|(entries, marker)| Some((S::from_entries(&entries).ok()?, marker)));
        let (state, marker) = match (stored_state, snapshot) {
            (Some(state_and_marker), _) => state_and_marker,
            (None, Some((meta, body))) => {
                let entries = decode_state_entries(&body).map_err(|error| {
                    SnapshotReadError::Format { path: meta.snapshot_id.clone(), error }
                })?;
                let marker = AppliedMarker {
                    last_applied: meta.last_log_id,
                    membership: meta.last_membership,
                };
                applied.replace(&entries, &marker);
                (S::from_entries(&entries)?, marker)
            }
            (None, None) => {
                let state = S::default();
                applied.replace(&state.entries(), &AppliedMarker::default());
                (state, AppliedMarker::default())
            }
        };
        let state = Arc::new(state);
        let committed =
            CommittedState { state: Arc::clone(&state), last_applied: marker.last_applied };
        let storage = Arc::new(StateFiles {
            files,
            applied: Mutex::new(applied),
            durable_snapshot,
            blocking,
            is_stopping: AtomicBool::new(false),
        });
        Ok(Self { state, marker, apply_command, watch: watch::Sender::new(committed), storage })
    }

    /// Subscribes to the committed state.
    pub fn watch(&self) -> watch::Receiver<CommittedState<S>> {
        self.watch.subscribe()
    }

    /// Returns the handle that closes the applied state after the group has stopped.
    pub(super) fn closer(&self) -> StateCloser {
        StateCloser(Arc::clone(&self.storage))
    }

    /// The number of voters as of the last applied entry.
    pub(super) fn voter_count(&self) -> usize {
        self.marker.membership.voter_ids().count()
    }

    /// The last applied entry.
    pub fn last_applied(&self) -> Option<LogId> {
        self.marker.last_applied
    }

    fn publish(&self) {
        let committed = CommittedState {
            state: Arc::clone(&self.state),
            last_applied: self.marker.last_applied,
        };
        self.watch.send_replace(committed);
    }

    fn apply_entry(
        &self,
        state: &mut S,
        marker: &mut AppliedMarker,
        entry: RaftEntry,
    ) -> Result<EncodedCommand, AnyError> {
        let log_id = entry.log_id;
        let outcome = match entry.payload {
            EntryPayload::Blank => EncodedCommand::default(),
            EntryPayload::Membership(membership) => {
                marker.membership = Membership::new(Some(log_id), membership);
                EncodedCommand::default()
            }
            EntryPayload::Normal(command) if command.0.starts_with(NEWER_STATE) => {
                let newer = decode_newer_state::<S>(&command.0[NEWER_STATE.len()..])?;
                if newer.revision() > state.revision() {
                    *state = newer;
                }
                EncodedCommand::default()
            }
            EntryPayload::Normal(command) => {
                // An error stops the group permanently: the member must not continue past a command
                // that it cannot apply.
                let command =
                    S::Command::decode(&command.0).map_err(|error| AnyError::new(&error))?;
                let outcome = (self.apply_command)(state, command);
                EncodedCommand(
                    serde_json::to_string(&outcome).map_err(|error| AnyError::new(&error))?,
                )
            }
        };
        marker.last_applied = Some(log_id);
        Ok(outcome)
    }

    fn install_state(&mut self, state: S, meta: &SnapshotMeta) {
        self.state = Arc::new(state);
        self.marker = AppliedMarker {
            last_applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        self.publish();
    }
}

impl<S: StateMachine> RaftStateMachine<Types> for StateMachineStore<S> {
    type SnapshotBuilder = StateSnapshotBuilder<S>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.marker.last_applied, self.marker.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<EncodedCommand>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut state = S::clone(&self.state);
        let mut marker = self.marker.clone();
        let mut outcomes = Vec::new();
        for entry in entries {
            let log_id = entry.log_id;
            let outcome = self.apply_entry(&mut state, &mut marker, entry);
            outcomes.push(outcome.map_err(|error| StorageIoError::apply(log_id, error))?);
        }
        let changes = self.state.changes_to(&state);
        self.state = Arc::new(state);
        self.marker = marker.clone();
        let storage = Arc::clone(&self.storage);
        self.storage.blocking.run(move || storage.applied.lock().write(&changes, &marker)).await;
        self.publish();
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder<S> {
        StateSnapshotBuilder {
            state: Arc::clone(&self.state),
            marker: self.marker.clone(),
            storage: Arc::clone(&self.storage),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let body = snapshot.into_inner();
        let unreadable = |error: &dyn std::error::Error| {
            StorageIoError::read_snapshot(Some(meta.signature()), AnyError::error(error))
        };
        let entries = decode_state_entries(&body).map_err(|error| unreadable(&error))?;
        let state = S::from_entries(&entries).map_err(|error| unreadable(&error))?;
        self.storage.save_snapshot(meta.clone(), body, Some(entries)).await?;
        self.install_state(state, meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let storage = Arc::clone(&self.storage);
        let newest = self.storage.blocking.run(move || storage.files.newest()).await;
        let newest = newest.map_err(|error| StorageIoError::read_snapshot(None, &error))?;
        Ok(newest.map(|(meta, body)| Snapshot { meta, snapshot: Box::new(Cursor::new(body)) }))
    }
}

impl<S: StateMachine> RaftSnapshotBuilder<Types> for StateSnapshotBuilder<S> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let state = Arc::clone(&self.state);
        let body = self.storage.blocking.run(move || encode_state_entries(&state.entries())).await;
        let last = self.marker.last_applied;
        let meta = openraft::SnapshotMeta::<<Types as RaftTypeConfig>::NodeId, PeerAddress> {
            last_log_id: last,
            last_membership: self.marker.membership.clone(),
            snapshot_id: last.map_or_else(
                || "empty".into(),
                |last| format!("{}-{}", last.leader_id.term, last.index),
            ),
        };
        self.storage.save_snapshot(meta.clone(), body.clone(), None).await?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(body)) })
    }
}

/// Closes the applied state explicitly, because openraft's tasks may keep references to it after
/// the group has stopped.
#[derive(Clone)]
pub(super) struct StateCloser(Arc<StateFiles>);

impl StateCloser {
    /// Ends the wait for disk space, so that the group can stop.
    pub(super) fn stop_waiting(&self) {
        self.0.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(super) async fn close(&self) {
        let storage = Arc::clone(&self.0);
        self.0.blocking.run(move || *storage.applied.lock() = Box::new(MemoryState)).await;
    }
}

impl StateFiles {
    /// Makes a snapshot durable, so that the log can be truncated behind it. If another member sent
    /// the snapshot, `received_entries` contains its state entries, and they replace the applied state.
    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn save_snapshot(
        self: &Arc<Self>,
        meta: SnapshotMeta,
        body: Vec<u8>,
        received_entries: Option<StateEntryMap>,
    ) -> Result<(), StorageError> {
        let signature = meta.signature();
        let meta = Arc::new(meta);
        let body = Arc::new(body);
        let mut is_delayed = false;
        // A snapshot only saves space, so the group can wait until there is some on the disk.
        loop {
            let storage = Arc::clone(self);
            let meta = Arc::clone(&meta);
            let body = Arc::clone(&body);
            let write = move || storage.files.write(&meta, &body);
            match self.blocking.run(write).await {
                Ok(()) => break,
                Err(error)
                    if is_resource_exhausted(&error)
                        && !self.is_stopping.load(Ordering::Relaxed) =>
                {
                    if !is_delayed {
                        tracing::error!(%error, "no snapshot of the metadata can be written; trying again until there is disk space");
                    }
                    is_delayed = true;
                    RaftRuntime::sleep(RETRY_INTERVAL).await;
                }
                Err(error) => {
                    return Err(StorageIoError::write_snapshot(Some(signature), &error).into());
                }
            }
        }
        let storage = Arc::clone(self);
        let finish = move || {
            storage.durable_snapshot.raise(last_index(&meta));
            if let Some(entries) = received_entries {
                let marker = AppliedMarker {
                    last_applied: meta.last_log_id,
                    membership: meta.last_membership.clone(),
                };
                storage.applied.lock().replace(&entries, &marker);
            }
        };
        self.blocking.run(finish).await;
        Ok(())
    }
}
