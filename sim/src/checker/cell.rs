//! The complete write history of one cell, indexed for the checks of reads. All times are
//! microseconds.

use super::{
    calls::PossibleWrite,
    token::ObservedPositions,
    write_order::{CellWrite, WriteOrderRule, WrittenContent},
};
use crate::history::{HistoryHeader, HistoryOrderBy, RecordedRowChange, ViewRule};
use proto::{id::FeatureId, time::EventTime};
use std::{cmp::Reverse, collections::BTreeMap, rc::Rc};

/// The index of a write in a [`CellHistory`].
pub type CellWriteId = usize;

/// A write that a read returned. Later reads whose token covers this read's token must contain it.
#[derive(Debug)]
struct ObservedWrite {
    write: CellWriteId,
    token: Rc<ObservedPositions>,
}

/// The writes of one cell, and what reads returned of them.
#[derive(Debug)]
pub struct CellHistory {
    /// The writes, sorted by event time and then by the time when they were sent, latest first.
    writes: Vec<CellWrite>,
    ids_by_content: BTreeMap<WrittenContent, Vec<CellWriteId>>,
    ids_by_write_index: BTreeMap<usize, CellWriteId>,
    /// The times of all acknowledgements, each with the latest write (the smallest index) that was
    /// acknowledged by then.
    latest_acknowledged: Vec<(u64, CellWriteId)>,
    /// The writes that reads returned, sorted by `write`.
    observations: Vec<ObservedWrite>,
    /// Decides which of two writes supersedes the other.
    pub order_rule: WriteOrderRule,
}

impl CellHistory {
    /// Collects the changes that `writes`, which all belong to one row, made to `feature`.
    pub fn from_writes<'a>(
        rule: &ViewRule,
        feature: FeatureId,
        writes: impl Iterator<Item = (usize, &'a PossibleWrite<'a>)>,
        header: &HistoryHeader,
    ) -> Self {
        let mut cell_writes: Vec<CellWrite> = writes
            .filter_map(|(index, write)| cell_write(index, write, feature, rule, header))
            .collect();
        cell_writes.sort_by_key(|cell_write| {
            Reverse((cell_write.order_micros, cell_write.issued_at_micros))
        });
        let clock_tolerance =
            if header.regions <= 1 { 0 } else { header.clock_error.saturating_mul(2) };
        let order_rule =
            WriteOrderRule::for_column(rule.columns[usize::from(feature.0)], clock_tolerance);
        let mut by_content: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, cell_write) in cell_writes.iter().enumerate() {
            by_content.entry(cell_write.content.clone()).or_default().push(id);
        }
        let by_write = cell_writes
            .iter()
            .enumerate()
            .map(|(id, cell_write)| (cell_write.write_index, id))
            .collect();
        let acknowledged = latest_acknowledged_by_time(&cell_writes);
        Self {
            writes: cell_writes,
            ids_by_content: by_content,
            ids_by_write_index: by_write,
            latest_acknowledged: acknowledged,
            observations: Vec::new(),
            order_rule,
        }
    }

    pub fn write(&self, id: CellWriteId) -> &CellWrite {
        &self.writes[id]
    }

    /// All writes that set the cell to `content`.
    pub fn writes_with_content(&self, content: &WrittenContent) -> &[CellWriteId] {
        self.ids_by_content.get(content).map_or(&[], Vec::as_slice)
    }

    /// All writes that set the cell to a value or to null.
    pub fn writes_with_any_value(&self) -> impl Iterator<Item = CellWriteId> + '_ {
        (0..self.writes.len()).filter(|id| self.writes[*id].content != WrittenContent::Deleted)
    }

    /// Finds the entry of a write by its index in `CallIndex::writes`. Returns `None` if the write
    /// did not change this cell.
    pub fn find_write(&self, write_index: usize) -> Option<CellWriteId> {
        self.ids_by_write_index.get(&write_index).copied()
    }

    /// The latest write that was acknowledged no later than `at_micros`.
    pub fn latest_acknowledged_by(&self, at_micros: u64) -> Option<CellWriteId> {
        let count = self.latest_acknowledged.partition_point(|(at, _)| *at <= at_micros);
        self.latest_acknowledged[..count].last().map(|(_, id)| *id)
    }

    /// The latest acknowledged write that `token` covers. `answered_at_micros` is the time of the response to
    /// the read that carried the token.
    pub fn latest_covered_by(
        &self,
        token: &ObservedPositions,
        answered_at_micros: u64,
    ) -> Option<CellWriteId> {
        let is_covered = |write: &CellWrite| {
            // No token covers a write that was sent later. Checking this first avoids comparing the
            // tokens.
            write.issued_at_micros <= answered_at_micros
                && write.acknowledged_at_micros.is_some()
                && write.token.as_ref().is_some_and(|positions| token.covers(positions))
        };
        self.writes.iter().position(is_covered)
    }

    /// The latest write that was returned by a read whose token `token` covers.
    pub fn latest_observed_by(&self, token: &ObservedPositions) -> Option<CellWriteId> {
        self.observations
            .iter()
            .find(|observation| token.covers(&observation.token))
            .map(|observation| observation.write)
    }

    /// Records that a read returned `write` or a later write, and that its response had this token.
    pub fn record_observation(&mut self, write: CellWriteId, token: &Rc<ObservedPositions>) {
        let start = self.observations.partition_point(|observation| observation.write < write);
        let observations_of_write =
            self.observations[start..].iter().take_while(|observation| observation.write == write);
        // If the new token covers a recorded one, every token that covers the new one covers the
        // recorded one too, so the new observation adds nothing.
        if !observations_of_write.into_iter().any(|observation| token.covers(&observation.token)) {
            self.observations.insert(start, ObservedWrite { write, token: Rc::clone(token) });
        }
    }
}

fn cell_write(
    index: usize,
    write: &PossibleWrite<'_>,
    feature: FeatureId,
    rule: &ViewRule,
    header: &HistoryHeader,
) -> Option<CellWrite> {
    let content = match &write.row.change {
        RecordedRowChange::Delete => WrittenContent::Deleted,
        RecordedRowChange::Set(cells) => {
            let (_, value) = cells.iter().find(|(written, _)| *written == feature)?;
            value.clone().map_or(WrittenContent::Null, WrittenContent::Value)
        }
    };
    let event_time = write.row.event_time.micros();
    let to_wall_micros = |time: u64| header.wall_at_start.saturating_add(time);
    let (order_time, expiry_base) = match rule.order_by {
        HistoryOrderBy::EventTime => (event_time, (event_time, event_time)),
        HistoryOrderBy::WriteTime => {
            let earliest =
                to_wall_micros(write.issued_at_micros).saturating_sub(header.clock_error);
            (
                0,
                (
                    earliest,
                    to_wall_micros(write.latest_write_micros).saturating_add(header.clock_error),
                ),
            )
        }
    };
    Some(CellWrite {
        order_micros: EventTime::saturating(order_time).micros(),
        ttl_start_range: expiry_base,
        issued_at_micros: write.issued_at_micros,
        latest_write_micros: write.latest_write_micros,
        acknowledged_at_micros: write.acknowledged_at_micros,
        token: write.token.clone(),
        content,
        write_index: index,
    })
}

/// Returns the time of each acknowledgement with the latest write (the smallest index) that was
/// acknowledged by then.
fn latest_acknowledged_by_time(writes: &[CellWrite]) -> Vec<(u64, CellWriteId)> {
    let mut latest_writes: Vec<(u64, CellWriteId)> = writes
        .iter()
        .enumerate()
        .filter_map(|(id, write)| Some((write.acknowledged_at_micros?, id)))
        .collect();
    latest_writes.sort_unstable();
    let mut latest = CellWriteId::MAX;
    for (_, id) in &mut latest_writes {
        latest = latest.min(*id);
        *id = latest;
    }
    latest_writes
}
