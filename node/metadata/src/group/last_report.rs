//! Stores what a node that does not vote has last heard of a group with a leader. A voter that restarts
//! as the only one asks for it, because no Raft log may contradict its volume.
//!
//! The node itself never uses the report: the group may have been rebuilt from an earlier state since.

use crate::state_feed::{GroupInfo, MetadataStateResponse};
use parking_lot::Mutex;
use proto::{id::Revision, state_machine::StateMachine};
use runtime::BlockingExecutor;
use serde::{Deserialize, Serialize};
use std::{io, sync::Arc};
use store::disk::{Disk, read_file, replace_file};

const FILE_NAME: &str = "last-report.json";

/// The last report about one group, in memory and in a file.
pub struct LastReportFile<S> {
    disk: Arc<dyn Disk>,
    directory: String,
    blocking: BlockingExecutor,
    report: Mutex<LastReport<S>>,
}

#[derive(Clone, Default)]
pub(super) struct LastReport<S> {
    pub(super) info: GroupInfo,
    pub(super) revision: Revision,
    /// Only while the group has one voter. Otherwise the other voters have the state.
    pub(super) state: Option<Arc<S>>,
}

#[derive(Serialize, Deserialize)]
struct StoredReport {
    revision: Revision,
    response: MetadataStateResponse,
}

impl<S: StateMachine> LastReportFile<S> {
    /// Reads the file in `directory`. One that cannot be read counts as missing, with a warning.
    pub fn open(disk: Arc<dyn Disk>, directory: String, blocking: BlockingExecutor) -> Self {
        let report = read(&*disk, &directory).unwrap_or_else(|error| {
            tracing::warn!(directory, %error, "{FILE_NAME} cannot be read, and will be written again");
            LastReport::default()
        });
        Self { disk, directory, blocking, report: Mutex::new(report) }
    }

    pub(super) fn report(&self) -> LastReport<S> {
        self.report.lock().clone()
    }

    /// Replaces the report if the voters, the term or the state of an only voter have changed.
    pub(super) async fn update(&self, info: GroupInfo, state: Arc<S>) {
        let previous = self.report();
        let revision = state.revision();
        let state = (info.voters.len() == 1).then_some(state);
        let has_same_state = state.is_none() || revision == previous.revision;
        if has_same_state && info.voters == previous.info.voters && info.term == previous.info.term
        {
            return;
        }
        let response = MetadataStateResponse::new(info.clone(), state.as_deref());
        let json = serde_json::to_vec(&StoredReport { revision, response })
            .expect("a report is plain data");
        *self.report.lock() = LastReport { info, revision, state };
        let disk = Arc::clone(&self.disk);
        let directory = self.directory.clone();
        let write = move || {
            disk.create_dir(&directory)?;
            replace_file(&*disk, &directory, FILE_NAME, &json)
        };
        if let Err(error) = self.blocking.run(write).await {
            tracing::warn!(directory = self.directory, %error, "{FILE_NAME} cannot be written");
        }
    }
}

fn read<S: StateMachine>(disk: &dyn Disk, directory: &str) -> io::Result<LastReport<S>> {
    let Some(json) = read_file(disk, &format!("{directory}/{FILE_NAME}"))? else {
        return Ok(LastReport::default());
    };
    let StoredReport { revision, response } = serde_json::from_slice(&json)?;
    let (info, state) = response.into_parts(&mut None).map_err(io::Error::other)?;
    Ok(LastReport { info, revision, state: state.map(Arc::new) })
}
