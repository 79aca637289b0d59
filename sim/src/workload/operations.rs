//! Generates the operations of one client.

use super::schema::{WorkloadSchema, WorkloadView};
use crate::{
    history::{CellBytes, HexBytes, RecordedRowChange, RecordedRowWrite, RequestedCells},
    random::Random,
};
use proto::{id::FeatureId, time::EventTime, types::ScalarType};
use std::{collections::BTreeMap, time::Duration};

/// The parameters of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkloadConfig {
    /// The number of entity keys. It is small, so that clients write the same rows.
    pub key_count: u64,
    /// The percentage of operations that are writes; the others are lookups.
    pub write_percent: u64,
    /// The percentage of written rows that are deletions.
    pub delete_percent: u64,
    /// The percentage of lookups that carry a token.
    pub token_percent: u64,
    /// The maximum number of rows per write.
    pub max_rows_per_write: u64,
    /// The maximum number of entity keys per lookup.
    pub max_keys_per_lookup: u64,
}

impl Default for WorkloadConfig {
    fn default() -> Self {
        Self {
            key_count: 100,
            write_percent: 50,
            delete_percent: 8,
            token_percent: 50,
            max_rows_per_write: 4,
            max_keys_per_lookup: 5,
        }
    }
}

/// Which token a lookup carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenUse {
    None,
    /// A token that covers everything that the client has read and written.
    Client,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkloadOperation {
    /// Writes and deletes rows.
    Write {
        /// Random bits from which the client generates the request ids.
        request_id_seed: u128,
        rows: Vec<RecordedRowWrite>,
    },
    Lookup {
        /// The requested cells.
        requested_cells: Vec<RequestedCells>,
        token: TokenUse,
    },
}

/// Generates the operations of a client.
#[derive(Debug, Clone)]
pub struct WorkloadGenerator {
    schema: WorkloadSchema,
    config: WorkloadConfig,
    random: Random,
    /// The number of values written so far, which makes each value unique.
    value_count: u64,
    /// Distinguishes the values of this generator from those of other clients.
    client: u64,
    /// The last event time of each row, which later events of the row may repeat.
    last_event_times: BTreeMap<(WorkloadView, u64), EventTime>,
}

impl WorkloadGenerator {
    /// Creates the generator of a client. The `client` numbers of a run must differ and be below
    /// 1,000.
    pub fn new(schema: WorkloadSchema, config: WorkloadConfig, seed: u64, client: u64) -> Self {
        let random = Random::for_purpose(seed, &format!("load of client {client}"));
        Self { schema, config, random, value_count: 0, client, last_event_times: BTreeMap::new() }
    }

    /// Generates the next operation; `now` is the wall clock.
    pub fn next_operation(&mut self, now: EventTime) -> WorkloadOperation {
        if self.random.next_chance(self.config.write_percent) {
            let count = self.random.next_in(1..self.config.max_rows_per_write + 1);
            let rows = (0..count).map(|_| self.random_row(now)).collect();
            WorkloadOperation::Write { request_id_seed: self.random.next_u128(), rows }
        } else {
            let with_token = self.random.next_chance(self.config.token_percent);
            let token = if with_token { TokenUse::Client } else { TokenUse::None };
            WorkloadOperation::Lookup { requested_cells: self.random_cells(), token }
        }
    }

    /// All cells of all rows, for the final reads of a run.
    pub fn all_rows(schema: &WorkloadSchema, config: &WorkloadConfig) -> Vec<RequestedCells> {
        let probes = 0..config.key_count;
        probes
            .flat_map(|number| WorkloadView::ALL.map(|view| schema.all_cells(view, number)))
            .collect()
    }

    fn random_row(&mut self, now: EventTime) -> RecordedRowWrite {
        let view = *self.random.pick(&WorkloadView::ALL);
        let key_number = self.random.next_skewed(self.config.key_count);
        let event_time = self.random_event_time(now, view, key_number);
        self.last_event_times.insert((view, key_number), event_time);
        let change = if self.random.next_chance(self.config.delete_percent) {
            RecordedRowChange::Delete
        } else {
            self.random_change(view)
        };
        RecordedRowWrite { row: self.schema.row(view, key_number), event_time, change }
    }

    /// Most events are new. Some are late, and some have the same time as the previous event of the
    /// row. Some expire during the run or are already past their TTL, and some are slightly in the
    /// future.
    fn random_event_time(
        &mut self,
        now: EventTime,
        view: WorkloadView,
        key_number: u64,
    ) -> EventTime {
        // If the view limits how late an event may be, few events are later than that.
        let max_age = match (view, self.schema.notes_max_late) {
            (WorkloadView::Notes, Some(max_late)) => max_late / 2,
            (WorkloadView::State | WorkloadView::Notes, _) => self.schema.ttl,
        };
        let max_age_micros = u64::try_from(max_age.as_micros()).unwrap_or(u64::MAX);
        let before_now = |micros: u64| now.minus(Duration::from_micros(micros));
        match self.random.next_below(100) {
            0..60 => before_now(self.random.next_below(2_000)),
            60..78 => before_now(self.random.next_below(10_000_000)),
            78..86 => self.last_event_times.get(&(view, key_number)).copied().unwrap_or(now),
            86..92 => before_now(max_age_micros.saturating_sub(self.random.next_below(5_000_000))),
            92..96 => {
                before_now(max_age_micros.saturating_add(1 + self.random.next_below(5_000_000)))
            }
            _ => now.plus(Duration::from_micros(self.random.next_below(1_000_000))),
        }
    }

    /// Sets one feature for certain and each of the others with a probability of one half.
    fn random_change(&mut self, view: WorkloadView) -> RecordedRowChange {
        let features = view.features();
        let always_set = self.random.next_below(features.len() as u64) as usize;
        let mut cells = Vec::new();
        for (index, (_, scalar)) in features.iter().enumerate() {
            if index == always_set || self.random.next_chance(50) {
                let value = (!self.random.next_chance(5)).then(|| self.unique_value(*scalar));
                cells.push((FeatureId(index as u16), value));
            }
        }
        RecordedRowChange::Set(cells)
    }

    fn unique_value(&mut self, scalar: ScalarType) -> CellBytes {
        self.value_count += 1;
        let unique = self.value_count * 1_000 + self.client;
        match scalar {
            ScalarType::Float64 => {
                HexBytes::from_slice(&self.random_float_bits(unique).to_le_bytes())
            }
            ScalarType::String => self.random_text(unique),
            _ => HexBytes::from_slice(&unique.to_le_bytes()),
        }
    }

    /// The bits of a float. Some of them can only be compared by their bits.
    fn random_float_bits(&mut self, unique: u64) -> u64 {
        match self.random.next_below(20) {
            // A NaN with a unique payload.
            0 => f64::NAN.to_bits() | (unique & 0x7_ffff_ffff_ffff),
            1 => f64::INFINITY.to_bits(),
            2 => f64::NEG_INFINITY.to_bits(),
            3 => (-0.0_f64).to_bits(),
            _ => (unique as f64 / 8.0).to_bits(),
        }
    }

    fn random_text(&mut self, unique: u64) -> CellBytes {
        match self.random.next_below(20) {
            0 => HexBytes::default(),
            1 => HexBytes::from_slice(format!("{unique} {}", "ä long text ".repeat(50)).as_bytes()),
            _ => HexBytes::from_slice(format!("text {unique}").as_bytes()),
        }
    }

    fn random_cells(&mut self) -> Vec<RequestedCells> {
        let count = self.random.next_in(1..self.config.max_keys_per_lookup + 1);
        let mut requested_cells: Vec<RequestedCells> = Vec::new();
        for _ in 0..count {
            let number = self.random.next_skewed(self.config.key_count);
            // Both views of a key come from one state of the shard. Only lookups of both views can
            // detect a violation of this rule.
            let views: &[WorkloadView] = match self.random.next_below(4) {
                0 => &[WorkloadView::State],
                1 => &[WorkloadView::Notes],
                _ => &WorkloadView::ALL,
            };
            for view in views {
                let mut row = self.schema.all_cells(*view, number);
                if self.random.next_chance(30) {
                    let feature = self.random.next_below(row.features.len() as u64) as usize;
                    row.features = vec![row.features[feature]];
                }
                if requested_cells.iter().all(|cells| cells.row != row.row) {
                    requested_cells.push(row);
                }
            }
        }
        requested_cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{EntityId, ViewId};

    const SCHEMA: WorkloadSchema = WorkloadSchema {
        entity: EntityId(1),
        state: ViewId(1),
        notes: ViewId(2),
        ttl: Duration::from_mins(1),
        notes_max_late: None,
    };

    fn operations(seed: u64, client: u64) -> Vec<WorkloadOperation> {
        let mut generator = WorkloadGenerator::new(SCHEMA, WorkloadConfig::default(), seed, client);
        let now = |step: u64| EventTime::saturating(1_790_000_000_000_000 + step * 1_000);
        (0..2_000).map(|step| generator.next_operation(now(step))).collect()
    }

    #[test]
    fn equal_seeds_and_clients_generate_equal_operations() {
        assert_eq!(operations(1, 0), operations(1, 0));
        assert_ne!(operations(1, 0), operations(2, 0));
        assert_ne!(operations(1, 0), operations(1, 1));
    }

    #[test]
    fn workload_contains_every_case() {
        let rows: Vec<RecordedRowWrite> = operations(3, 0)
            .into_iter()
            .filter_map(|operation| match operation {
                WorkloadOperation::Write { rows, .. } => Some(rows),
                WorkloadOperation::Lookup { .. } => None,
            })
            .flatten()
            .collect();
        let updates = rows.iter().filter_map(|row| match &row.change {
            RecordedRowChange::Set(cells) => Some((row, cells)),
            RecordedRowChange::Delete => None,
        });
        let sets: Vec<_> = updates.collect();
        assert!(sets.len() < rows.len(), "some rows are deleted");
        assert!(sets.iter().any(|(_, cells)| cells.iter().any(|(_, value)| value.is_none())));
        assert!(sets.iter().any(|(row, cells)| row.row.view == SCHEMA.state && cells.len() == 1));
        assert!(sets.iter().any(|(row, cells)| row.row.view == SCHEMA.state && cells.len() == 4));
        let floats = sets.iter().flat_map(|(row, cells)| {
            let state = row.row.view == SCHEMA.state;
            cells.iter().filter(move |(feature, _)| state && feature.0 == 1)
        });
        let floats: Vec<f64> = floats
            .filter_map(|(_, value)| {
                Some(f64::from_le_bytes(value.as_ref()?.as_slice().try_into().ok()?))
            })
            .collect();
        assert!(floats.iter().any(|float| float.is_nan()));
        assert!(floats.contains(&f64::INFINITY));
        let expired = EventTime::saturating(1_790_000_000_000_000).minus(SCHEMA.ttl);
        assert!(rows.iter().any(|row| row.event_time < expired));
    }

    #[test]
    fn definition_contains_every_feature() {
        let text = SCHEMA.definition();
        for view in WorkloadView::ALL {
            assert!(text.contains(&format!("name: {}\n", view.name())));
            for (name, scalar) in view.features() {
                assert!(text.contains(&format!("{{ name: {name}, type: {} }}", scalar.as_str())));
            }
        }
        assert!(text.contains("ttl: 60s"));
    }
}
