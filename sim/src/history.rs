//! Records the calls of clients and the state of nodes: every attempted write with its outcome,
//! every lookup with its response, what nodes reported about their epochs, and the final reads of a
//! run.
//!
//! A history is an append-only list of events. A call is recorded when it is sent and again when
//! its response arrives. If a process dies, its calls stay open, and an open write may have been
//! carried out. The size is limited: a full history refuses new calls but still accepts responses.
//!
//! A history contains everything that the checker needs. Tests on real processes can therefore
//! write it as JSON lines and check it again later.
//!
//! All times of a history are microseconds of one monotonic clock, that of the test harness.
//! [`crate::checker`] checks histories.

mod data;
mod event;
mod header;
mod jsonl;
mod log;

pub use data::{CellBytes, HexBytes, HistoryTime, RowKey, TokenBytes};
pub use event::{
    CallId, ClosedTimestampEvent, EntryCommittedEvent, EntryShippedEvent, FinalReadEvent,
    HistoryEvent, HistoryLine, LookupCallEvent, LookupCallOutcome, LookupResponseEvent,
    LookupValues, OriginStaleness, PrimaryEvent, ReadCell, ReadCellStatus, RecordedRowChange,
    RecordedRowWrite, RejectedRow, ReplicaContentEvent, RequestedCells, WriteAcknowledgement,
    WriteCallEvent, WriteCallOutcome, WriteResponseEvent,
};
pub use header::{FORMAT, HistoryHeader, HistoryOrderBy, ViewRule};
pub use jsonl::JsonlError;
pub use log::{History, HistoryLimits, RecordEventError, Recorder};
