//! The event log of a history, and the recorder through which several clients write to it.

use super::{
    data::HistoryTime,
    data::TokenBytes,
    event::{
        CallId, HistoryEvent, HistoryLine, LookupCallEvent, LookupCallOutcome, LookupResponseEvent,
        RecordedRowWrite, RequestedCells, WriteCallEvent, WriteCallOutcome, WriteResponseEvent,
    },
    header::HistoryHeader,
};
use proto::request::RequestId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

/// Limits the size of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryLimits {
    /// The maximum number of events.
    pub events: usize,
    /// The maximum number of cells written and read, which use most of the memory.
    pub cells: usize,
}

impl Default for HistoryLimits {
    /// A full history uses about 2 GiB of memory.
    fn default() -> Self {
        Self { events: 4_000_000, cells: 32_000_000 }
    }
}

/// An event cannot be recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordEventError {
    /// The history has reached its limits.
    #[error(
        "the history is full at {events} events and {cells} cells; end the load here, or raise its limits"
    )]
    Full { events: usize, cells: usize },
    /// A response belongs to no open call.
    #[error("the response to call {} cannot be recorded: the call was not recorded, or it already has a response", .0.0)]
    NoOpenCall(CallId),
    /// Two calls have the same id.
    #[error("call {} is recorded twice; each attempt needs its own call id", .0.0)]
    DuplicateCall(CallId),
    /// A response is older than its call.
    #[error("the response to call {} is older than the call; use one clock for the complete history", .0.0)]
    ResponseBeforeCall(CallId),
}

/// An append-only history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    header: HistoryHeader,
    entries: Vec<HistoryLine>,
    limits: HistoryLimits,
    cell_count: usize,
    last_call: u64,
    /// When each open call was sent; `None` for a call that has a response.
    sent_at_by_call: BTreeMap<CallId, Option<HistoryTime>>,
}

impl History {
    pub const fn new(header: HistoryHeader, limits: HistoryLimits) -> Self {
        Self {
            header,
            entries: Vec::new(),
            limits,
            cell_count: 0,
            last_call: 0,
            sent_at_by_call: BTreeMap::new(),
        }
    }

    /// Builds a history from existing events, for example from a file.
    pub fn from_entries(
        header: HistoryHeader,
        entries: impl IntoIterator<Item = HistoryLine>,
    ) -> Result<Self, RecordEventError> {
        let unlimited = HistoryLimits { events: usize::MAX, cells: usize::MAX };
        let mut history = Self::new(header, unlimited);
        for entry in entries {
            history.push(entry.at, entry.event)?;
        }
        Ok(history)
    }

    /// The facts that the checker needs.
    pub const fn header(&self) -> &HistoryHeader {
        &self.header
    }

    /// The events in the order in which they were recorded.
    pub fn entries(&self) -> &[HistoryLine] {
        &self.entries
    }

    /// Returns a new call id.
    pub const fn next_call(&mut self) -> CallId {
        self.last_call += 1;
        CallId(self.last_call)
    }

    /// Adds an event. A full history refuses new calls but still accepts responses.
    pub fn push(&mut self, at: HistoryTime, event: HistoryEvent) -> Result<(), RecordEventError> {
        self.track_call(at, &event)?;
        self.cell_count = self.cell_count.saturating_add(count_cells(&event));
        self.entries.push(HistoryLine { at, event });
        Ok(())
    }

    fn track_call(
        &mut self,
        at: HistoryTime,
        event: &HistoryEvent,
    ) -> Result<(), RecordEventError> {
        match event {
            HistoryEvent::WriteIssued(WriteCallEvent { call, .. })
            | HistoryEvent::LookupIssued(LookupCallEvent { call, .. }) => self.open_call(at, *call),
            HistoryEvent::WriteAnswered(WriteResponseEvent { call, .. })
            | HistoryEvent::LookupAnswered(LookupResponseEvent { call, .. }) => {
                self.close_call(at, *call)
            }
            HistoryEvent::FinalRead(_)
            | HistoryEvent::Primary(_)
            | HistoryEvent::Committed(_)
            | HistoryEvent::Shipped(_)
            | HistoryEvent::Closed(_)
            | HistoryEvent::ReplicaContent(_)
            | HistoryEvent::LossAccepted
            | HistoryEvent::Note(_) => Ok(()),
        }
    }

    fn open_call(&mut self, at: HistoryTime, call: CallId) -> Result<(), RecordEventError> {
        if self.entries.len() >= self.limits.events || self.cell_count >= self.limits.cells {
            return Err(RecordEventError::Full {
                events: self.entries.len(),
                cells: self.cell_count,
            });
        }
        // Ids need not be in ascending order, because several threads may record their calls.
        if self.sent_at_by_call.contains_key(&call) {
            return Err(RecordEventError::DuplicateCall(call));
        }
        self.sent_at_by_call.insert(call, Some(at));
        self.last_call = self.last_call.max(call.0);
        Ok(())
    }

    fn close_call(&mut self, at: HistoryTime, call: CallId) -> Result<(), RecordEventError> {
        match self.sent_at_by_call.get_mut(&call) {
            None | Some(None) => Err(RecordEventError::NoOpenCall(call)),
            Some(Some(sent_at)) if at < *sent_at => Err(RecordEventError::ResponseBeforeCall(call)),
            Some(sent_at) => {
                *sent_at = None;
                Ok(())
            }
        }
    }
}

fn count_cells(event: &HistoryEvent) -> usize {
    match event {
        HistoryEvent::WriteIssued(write) => write.rows.len(),
        HistoryEvent::LookupIssued(lookup) => lookup.wanted.len(),
        HistoryEvent::LookupAnswered(LookupResponseEvent {
            answer: LookupCallOutcome::Values(values),
            ..
        }) => values.rows.iter().map(Vec::len).sum(),
        HistoryEvent::FinalRead(read) => read.cells.len(),
        _ => 0,
    }
}

/// Records the events of several clients in one history. Clones record in the same history.
#[derive(Debug, Clone)]
pub struct Recorder(Arc<Mutex<History>>);

impl Recorder {
    /// Starts a history.
    pub fn new(header: HistoryHeader, limits: HistoryLimits) -> Self {
        Self(Arc::new(Mutex::new(History::new(header, limits))))
    }

    fn with_history<T>(&self, operation: impl FnOnce(&mut History) -> T) -> T {
        // A client that panics between two events leaves a consistent history.
        operation(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records that a write is about to be sent.
    pub fn record_write_call(
        &self,
        at: HistoryTime,
        request: RequestId,
        rows: Vec<RecordedRowWrite>,
        token: Option<TokenBytes>,
    ) -> Result<CallId, RecordEventError> {
        self.with_history(|history| {
            let call = history.next_call();
            history.push(
                at,
                HistoryEvent::WriteIssued(WriteCallEvent { call, request, rows, token }),
            )?;
            Ok(call)
        })
    }

    /// Records the response to a write.
    pub fn record_write_response(
        &self,
        at: HistoryTime,
        call: CallId,
        outcome: WriteCallOutcome,
    ) -> Result<(), RecordEventError> {
        self.record_event(
            at,
            HistoryEvent::WriteAnswered(WriteResponseEvent { call, answer: outcome }),
        )
    }

    /// Records that a lookup is about to be sent.
    pub fn record_lookup_call(
        &self,
        at: HistoryTime,
        cells: Vec<RequestedCells>,
        token: Option<TokenBytes>,
    ) -> Result<CallId, RecordEventError> {
        self.with_history(|history| {
            let call = history.next_call();
            history.push(
                at,
                HistoryEvent::LookupIssued(LookupCallEvent { call, wanted: cells, token }),
            )?;
            Ok(call)
        })
    }

    /// Records the response to a lookup.
    pub fn record_lookup_response(
        &self,
        at: HistoryTime,
        call: CallId,
        outcome: LookupCallOutcome,
    ) -> Result<(), RecordEventError> {
        self.record_event(
            at,
            HistoryEvent::LookupAnswered(LookupResponseEvent { call, answer: outcome }),
        )
    }

    /// Records any other event.
    pub fn record_event(
        &self,
        at: HistoryTime,
        event: HistoryEvent,
    ) -> Result<(), RecordEventError> {
        self.with_history(|history| history.push(at, event))
    }

    /// Returns a copy of the history so far.
    pub fn snapshot(&self) -> History {
        self.with_history(|history| history.clone())
    }
}
