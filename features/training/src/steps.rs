//! The two steps that read sorted records of any view, and that each engine runs in the same way.
//!
//! ```text
//! a result: the number of added rows, a varint | each column: its reason 1 | its value
//! ```

use crate::{
    coverage::Coverage,
    error::Result,
    events::EventSweep,
    output::Found,
    plan::Plan,
    record::{Header, Sink, Sorted, Stage, is_example, read_payload, time_of},
    rows::RowSweep,
    survey::Survey,
    view::{ADDED, Example, History},
};
use proto::codec::put_varint;
use std::sync::Arc;

/// Collects the rows with one identity. There is one for each region's copy of an event, for each
/// event with the same id, or for each backfill.
pub(crate) struct Merger {
    plan: Arc<Plan>,
    view: usize,
    place: i64,
    payloads: Vec<u8>,
    ends: Vec<usize>,
}

impl Merger {
    pub const fn new(plan: Arc<Plan>) -> Self {
        Self { plan, view: 0, place: 0, payloads: Vec::new(), ends: Vec::new() }
    }

    pub fn push(
        &mut self,
        record: Sorted<'_>,
        surveys: &mut [Survey],
        sink: &mut impl Sink,
    ) -> Result {
        if record.begins_key || record.place != self.place {
            self.finish(surveys, sink)?;
        }
        let mut reader = read_payload(record.payload);
        self.view = reader.varint_as()?;
        self.place = record.place;
        self.payloads.extend_from_slice(reader.rest());
        self.ends.push(self.payloads.len());
        Ok(())
    }

    /// Merges the rows that were pushed last.
    pub fn finish(&mut self, surveys: &mut [Survey], sink: &mut impl Sink) -> Result {
        if self.ends.is_empty() {
            return Ok(());
        }
        let mut start = 0;
        let rows =
            self.ends.iter().map(|end| &self.payloads[std::mem::replace(&mut start, *end)..*end]);
        let rows: Vec<_> = rows.collect();
        self.plan.view(self.view)?.merge(&rows, &mut surveys[self.view], sink)?;
        self.payloads.clear();
        self.ends.clear();
        Ok(())
    }
}

/// Answers each example from the changes that precede it in its key's timeline.
pub(crate) struct Sweeper {
    plan: Arc<Plan>,
    coverage: Arc<Vec<Vec<Coverage>>>,
    sweeps: Vec<ViewSweep>,
    added_rows: u64,
}

enum ViewSweep {
    Rows(RowSweep),
    Events(Box<EventSweep>),
}

impl Sweeper {
    pub fn new(plan: Arc<Plan>, coverage: Arc<Vec<Vec<Coverage>>>) -> Self {
        let sweeps = plan.views.iter().map(|view| match &view.history {
            History::Rows(rows) => ViewSweep::Rows(RowSweep::new(rows)),
            History::Events(events) => ViewSweep::Events(Box::new(EventSweep::new(events))),
        });
        Self { sweeps: sweeps.collect(), plan, coverage, added_rows: 0 }
    }

    #[inline]
    pub fn push(&mut self, record: Sorted<'_>, sink: &mut impl Sink) -> Result {
        let mut reader = read_payload(record.payload);
        let number = reader.varint_as()?;
        let view = self.plan.view(number)?;
        let sweep = &mut self.sweeps[number];
        if record.begins_key {
            self.added_rows = 0;
            match sweep {
                ViewSweep::Rows(sweep) => sweep.reset(),
                ViewSweep::Events(sweep) => sweep.reset(),
            }
        }
        let time = time_of(record.place);
        if !is_example(record.place) {
            let kind = reader.u8()?;
            return match (&view.history, sweep) {
                _ if kind == ADDED => {
                    self.added_rows += 1;
                    Ok(())
                }
                (History::Rows(rows), ViewSweep::Rows(sweep)) => {
                    sweep.add(rows, kind, time, reader)
                }
                (History::Events(events), ViewSweep::Events(sweep)) => {
                    sweep.add(events, kind, time, reader)
                }
                _ => unreachable!("each view has a sweep of its own kind"),
            };
        }

        let example = Example::decode(&mut reader)?;
        if let (History::Events(events), ViewSweep::Events(sweep)) = (&view.history, &mut *sweep) {
            sweep.advance(events, example.epoch, time)?;
        }
        let coverage = &self.coverage[number];
        let added_rows = std::mem::take(&mut self.added_rows);
        sink.push(Header::new(Stage::Assemble, number, example.row.into(), number as i64), |out| {
            put_varint(added_rows, out);
            let columns = &view.common.columns;
            let mut emit = |column: usize, found: Found<'_>| columns[column].write(found, out);
            match (example.reason, &view.history, sweep) {
                (Some(reason), ..) => {
                    for column in 0..columns.len() {
                        emit(column, Found::nothing(reason));
                    }
                }
                (None, History::Rows(rows), ViewSweep::Rows(sweep)) => {
                    sweep.read(rows, coverage, time, emit);
                }
                (None, History::Events(events), ViewSweep::Events(sweep)) => {
                    sweep.read(events, coverage, time, emit);
                }
                _ => unreachable!("each view has a sweep of its own kind"),
            }
        })
    }
}
