//! Indexes the calls of a history: groups the attempts of each request, and pairs calls with their
//! responses. All times are microseconds since the history started.

use super::{InvalidHistoryError, token::ObservedPositions};
use crate::history::{
    CallId, FinalReadEvent, History, HistoryEvent, HistoryHeader, LookupCallEvent,
    LookupCallOutcome, LookupResponseEvent, LookupValues, RecordedRowChange, RecordedRowWrite,
    RowKey, WriteAcknowledgement, WriteCallEvent, WriteCallOutcome,
};
use proto::request::RequestId;
use std::{collections::BTreeMap, rc::Rc};

#[derive(Debug)]
pub struct WriteAttempt<'a> {
    pub call: CallId,
    pub issued_at_micros: u64,
    /// The time of the response, and its content.
    pub response: Option<(u64, &'a WriteCallOutcome)>,
}

#[derive(Debug)]
pub struct RequestAttempts<'a> {
    pub rows: &'a [RecordedRowWrite],
    /// The attempts in the order in which they were sent.
    pub attempts: Vec<WriteAttempt<'a>>,
}

/// One row of a request that was or may have been written.
#[derive(Debug)]
pub struct PossibleWrite<'a> {
    pub row: &'a RecordedRowWrite,
    /// The earliest possible write time.
    pub issued_at_micros: u64,
    /// The latest possible write time; `u64::MAX` if it is unbounded.
    pub latest_write_micros: u64,
    /// When the write was acknowledged; `None` if it was not, or if its loss was accepted later.
    pub acknowledged_at_micros: Option<u64>,
    /// The token that its acknowledgement returned.
    pub token: Option<Rc<ObservedPositions>>,
}

/// A lookup that returned values.
#[derive(Debug)]
pub struct AnsweredLookup<'a> {
    pub call: CallId,
    pub issued_at_micros: u64,
    pub answered_at_micros: u64,
    pub request: &'a LookupCallEvent,
    pub values: &'a LookupValues,
    /// The token that the lookup carried.
    pub token: Option<Rc<ObservedPositions>>,
    /// The token that the response returned.
    pub returned_token: Option<Rc<ObservedPositions>>,
}

/// The calls of a history, indexed for the checks.
#[derive(Debug, Default)]
pub struct CallIndex<'a> {
    /// All requests by id.
    pub requests: BTreeMap<RequestId, RequestAttempts<'a>>,
    /// The rows that were or may have been written.
    pub writes: Vec<PossibleWrite<'a>>,
    /// Lookups with values, in the order of their responses.
    pub lookups: Vec<AnsweredLookup<'a>>,
    /// The number of lookups that returned `STALE`.
    pub stale_count: usize,
    /// The number of lookups that returned another error.
    pub failed_count: usize,
    /// The final reads, with the time of their responses.
    pub final_reads: Vec<(u64, &'a FinalReadEvent)>,
    /// Writes acknowledged and values read before this time may be lost, because the loss was
    /// accepted.
    pub loss_accepted_at_micros: u64,
}

impl<'a> CallIndex<'a> {
    pub fn from_history(history: &'a History) -> Result<Self, InvalidHistoryError> {
        let mut calls = Self::default();
        let mut issued_calls = BTreeMap::new();
        for entry in history.entries() {
            let at_micros = entry.at.0;
            match &entry.event {
                HistoryEvent::WriteIssued(write) => {
                    issued_calls.insert(write.call, (at_micros, &entry.event));
                    calls.add_attempt(at_micros, write, history.header())?;
                }
                HistoryEvent::LookupIssued(lookup) => {
                    check_requested_cells(lookup, history.header())?;
                    issued_calls.insert(lookup.call, (at_micros, &entry.event));
                }
                HistoryEvent::WriteAnswered(event) => {
                    if let Some((_, HistoryEvent::WriteIssued(write))) =
                        issued_calls.get(&event.call)
                    {
                        calls.add_write_response(
                            write.request,
                            event.call,
                            at_micros,
                            &event.answer,
                        );
                    }
                }
                HistoryEvent::LookupAnswered(event) => {
                    if let Some((sent_at, HistoryEvent::LookupIssued(lookup_call_event))) =
                        issued_calls.get(&event.call)
                    {
                        calls.add_lookup(
                            *sent_at,
                            at_micros,
                            lookup_call_event,
                            event,
                            history.header(),
                        )?;
                    }
                }
                HistoryEvent::FinalRead(read) => {
                    check_features(&read.wanted.row, &read.wanted.features, history.header())?;
                    calls.final_reads.push((at_micros, read));
                }
                HistoryEvent::LossAccepted => {
                    calls.loss_accepted_at_micros = calls.loss_accepted_at_micros.max(at_micros);
                }
                HistoryEvent::Primary(_)
                | HistoryEvent::Committed(_)
                | HistoryEvent::Shipped(_)
                | HistoryEvent::Closed(_)
                | HistoryEvent::ReplicaContent(_)
                | HistoryEvent::Note(_) => {}
            }
        }
        calls.lookups.sort_by_key(|lookup| lookup.answered_at_micros);
        calls.add_possible_writes(history.header())?;
        Ok(calls)
    }

    fn add_attempt(
        &mut self,
        issued_at_micros: u64,
        write: &'a WriteCallEvent,
        header: &HistoryHeader,
    ) -> Result<(), InvalidHistoryError> {
        for row in &write.rows {
            let written_cells: &[_] = match &row.change {
                RecordedRowChange::Set(cells) => cells,
                RecordedRowChange::Delete => &[],
            };
            let features: Vec<_> = written_cells.iter().map(|(feature, _)| *feature).collect();
            check_features(&row.row, &features, header)?;
        }
        let request = self
            .requests
            .entry(write.request)
            .or_insert_with(|| RequestAttempts { rows: &write.rows, attempts: Vec::new() });
        if request.rows != write.rows {
            return Err(InvalidHistoryError::RequestDiffers(write.request));
        }
        request.attempts.push(WriteAttempt { call: write.call, issued_at_micros, response: None });
        Ok(())
    }

    fn add_write_response(
        &mut self,
        request: RequestId,
        call: CallId,
        answered_at_micros: u64,
        outcome: &'a WriteCallOutcome,
    ) {
        let attempts = self.requests.get_mut(&request).map(|request| &mut request.attempts);
        for attempt in attempts.into_iter().flatten().filter(|attempt| attempt.call == call) {
            attempt.response = Some((answered_at_micros, outcome));
        }
    }

    fn add_lookup(
        &mut self,
        issued_at_micros: u64,
        answered_at_micros: u64,
        lookup: &'a LookupCallEvent,
        response: &'a LookupResponseEvent,
        header: &HistoryHeader,
    ) -> Result<(), InvalidHistoryError> {
        match &response.answer {
            LookupCallOutcome::Stale => self.stale_count += 1,
            LookupCallOutcome::Failed(_) => self.failed_count += 1,
            LookupCallOutcome::Values(values) => self.lookups.push(AnsweredLookup {
                call: lookup.call,
                issued_at_micros,
                answered_at_micros,
                request: lookup,
                values,
                token: ObservedPositions::from_token(
                    lookup.token.as_ref(),
                    header.cluster,
                    lookup.call,
                )?,
                returned_token: ObservedPositions::from_token(
                    values.token.as_ref(),
                    header.cluster,
                    lookup.call,
                )?,
            }),
        }
        Ok(())
    }

    fn add_possible_writes(&mut self, header: &HistoryHeader) -> Result<(), InvalidHistoryError> {
        for request in self.requests.values() {
            for row in 0..request.rows.len() {
                if let Some(write) =
                    combine_attempts(request, row, header, self.loss_accepted_at_micros)?
                {
                    self.writes.push(write);
                }
            }
        }
        Ok(())
    }
}

/// Combines all attempts to write one row. Returns `None` if the row was certainly never written.
fn combine_attempts<'a>(
    request: &RequestAttempts<'a>,
    row: usize,
    header: &HistoryHeader,
    loss_accepted_at_micros: u64,
) -> Result<Option<PossibleWrite<'a>>, InvalidHistoryError> {
    let mut first_acknowledgement: Option<(u64, &WriteAcknowledgement, CallId)> = None;
    let mut last_acknowledgement = 0;
    let mut is_rejected = false;
    let mut unwritten_attempts = 0;
    for attempt in &request.attempts {
        let (at, outcome) =
            attempt.response.map_or((u64::MAX, None), |(at, outcome)| (at, Some(outcome)));
        match outcome {
            Some(WriteCallOutcome::Acknowledged(acknowledgement)) => {
                match row_outcome(acknowledgement, row) {
                    RowOutcome::Durable => {
                        last_acknowledgement = last_acknowledgement.max(at);
                        if first_acknowledgement.is_none_or(|(earlier, ..)| at < earlier) {
                            first_acknowledgement = Some((at, acknowledgement, attempt.call));
                        }
                    }
                    RowOutcome::Rejected => is_rejected = true,
                    RowOutcome::NotWritten => unwritten_attempts += 1,
                    RowOutcome::Unknown => last_acknowledgement = u64::MAX,
                }
            }
            Some(WriteCallOutcome::Refused(_)) => unwritten_attempts += 1,
            Some(WriteCallOutcome::Unknown(_)) | None => last_acknowledgement = u64::MAX,
        }
    }
    // A retry gets the response of the first attempt that was carried out, so one rejection is
    // valid for all attempts.
    if first_acknowledgement.is_none()
        && (is_rejected || unwritten_attempts == request.attempts.len())
    {
        return Ok(None);
    }
    // With several regions a retry may be accepted a second time, with another write time.
    let latest_write = match first_acknowledgement {
        Some((at, ..)) if header.regions <= 1 => at,
        Some(_) => last_acknowledgement,
        None => u64::MAX,
    };
    let token = match first_acknowledgement {
        Some((_, acknowledgement, call)) => {
            ObservedPositions::from_token(acknowledgement.token.as_ref(), header.cluster, call)?
        }
        None => None,
    };
    Ok(Some(PossibleWrite {
        row: &request.rows[row],
        issued_at_micros: request
            .attempts
            .iter()
            .map(|attempt| attempt.issued_at_micros)
            .min()
            .unwrap_or(0),
        latest_write_micros: latest_write,
        acknowledged_at_micros: first_acknowledgement
            .map(|(at, ..)| at)
            .filter(|at| *at >= loss_accepted_at_micros),
        token,
    }))
}

enum RowOutcome {
    Durable,
    /// The row is invalid, so every attempt is rejected.
    Rejected,
    /// This attempt did not write the row, but another one may.
    NotWritten,
    Unknown,
}

fn row_outcome(acknowledgement: &WriteAcknowledgement, row: usize) -> RowOutcome {
    let mut rejected_rows = acknowledgement.rejected.iter();
    if let Some(rejected) = rejected_rows.find(|rejected| rejected.row as usize == row) {
        if rejected.is_permanent() { RowOutcome::Rejected } else { RowOutcome::NotWritten }
    } else if acknowledgement.unknown.iter().any(|unknown| *unknown as usize == row) {
        RowOutcome::Unknown
    } else {
        RowOutcome::Durable
    }
}

fn check_requested_cells(
    lookup: &LookupCallEvent,
    header: &HistoryHeader,
) -> Result<(), InvalidHistoryError> {
    lookup.wanted.iter().try_for_each(|cells| check_features(&cells.row, &cells.features, header))
}

fn check_features(
    row: &RowKey,
    features: &[proto::id::FeatureId],
    header: &HistoryHeader,
) -> Result<(), InvalidHistoryError> {
    let rule = header.view(row.view).ok_or(InvalidHistoryError::UnknownView(row.view))?;
    match features.iter().find(|feature| usize::from(feature.0) >= rule.columns.len()) {
        Some(feature) => Err(InvalidHistoryError::UnknownFeature(row.view, *feature)),
        None => Ok(()),
    }
}
