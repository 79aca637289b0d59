//! Feeds the events of one key to the windows of the crate `aggregate`.

use super::{EVENT, EventHistory, to_event_time};
use crate::{
    coverage::{Coverage, Reason},
    error::Result,
    output::Found,
    record::{read_number, read_payload},
};
use aggregate::{AggregateQuery, Event, Precision, Sweep};
use columns::read_value;
use proto::codec::ByteReader;
use smallvec::SmallVec;
use std::{iter::repeat_n, sync::Arc};

/// Events wait for the next example, because by then many of them have left the short windows.
const MAX_WAITING_BYTES: usize = 32 << 10;

pub(crate) struct EventSweep {
    /// The windows of each precision. A key belongs to one epoch, and so uses only one of them.
    rounded: Sweep,
    full: Sweep,
    precision: Precision,
    /// The time of each waiting event, and its fields.
    waiting: Vec<u8>,
    is_started: bool,
    /// The time of the newest event that has happened, and that may have been written too late.
    newest_write: Option<i64>,
}

impl EventSweep {
    pub fn new(history: &EventHistory) -> Self {
        let [rounded, full] = [&history.features.rounded, &history.features.full]
            .map(|schema| Sweep::new(AggregateQuery::for_all(Arc::clone(schema))));
        Self {
            rounded,
            full,
            precision: Precision::Full,
            waiting: Vec::new(),
            is_started: false,
            newest_write: None,
        }
    }

    pub fn reset(&mut self) {
        self.waiting.clear();
        self.is_started = false;
        self.newest_write = None;
    }

    #[inline]
    pub fn add(
        &mut self,
        history: &EventHistory,
        kind: u8,
        time: i64,
        mut payload: ByteReader<'_>,
    ) -> Result {
        if kind != EVENT {
            self.newest_write = Some(time - 1);
            return Ok(());
        }
        let epoch = payload.varint_as()?;
        self.waiting.extend_from_slice(&read_number(&mut payload, time)?.to_le_bytes());
        self.waiting.extend_from_slice(payload.rest());
        if self.waiting.len() < MAX_WAITING_BYTES {
            return Ok(());
        }
        self.advance(history, Some(epoch), time)
    }

    /// Moves the windows to a time, and adds the waiting events.
    pub fn advance(&mut self, history: &EventHistory, epoch: Option<usize>, time: i64) -> Result {
        let epoch = epoch.and_then(|epoch| history.epochs.get(epoch));
        let precision = epoch.map_or(Precision::Full, |epoch| epoch.precision);
        let sweep = if precision.is_rounded() { &mut self.rounded } else { &mut self.full };
        // The examples without a key share a timeline, whatever their epochs.
        if !self.is_started || self.precision != precision {
            sweep.reset();
        }
        (self.is_started, self.precision) = (true, precision);
        sweep.advance(to_event_time(time));
        let mut reader = read_payload(&self.waiting);
        let mut fields: SmallVec<_, 8> = repeat_n(None, history.fields.count()).collect();
        while !reader.rest().is_empty() {
            let event_time = to_event_time(reader.u64()?.cast_signed());
            for index in &history.features.used_fields {
                fields[*index] = read_value(&mut reader)?;
            }
            sweep.add(&Event::archived(event_time, fields.iter().copied()));
        }
        drop(fields);
        self.waiting.clear();
        Ok(())
    }

    /// Emits each column of an example, to whose time the windows have advanced.
    pub fn read(
        &mut self,
        history: &EventHistory,
        coverage: &[Coverage],
        time: i64,
        mut emit: impl FnMut(usize, Found<'_>),
    ) {
        let lacks_write =
            self.newest_write.is_some_and(|newest| newest >= time.saturating_sub(history.reach));
        let sweep = if self.precision.is_rounded() { &mut self.rounded } else { &mut self.full };
        sweep.read(|column, value| {
            let coverage = &coverage[column];
            let reason = if lacks_write && time < coverage.first_write {
                Reason::WrittenLater
            } else {
                let of_value = if value.is_some() { Reason::Complete } else { Reason::EmptyWindow };
                coverage.find_period(time).unwrap_or(of_value)
            };
            emit(column, Found { value, takes_default: value.is_none(), reason });
        });
    }
}
