//! What views of rows and views of events have in common: their examples, and the form of their records.
//!
//! ```text
//! an example: view | its row | its epoch + 1, or 0 | the reason why it has no key, or 0
//! a change: view | its kind 1 | what that kind needs
//! ```

use crate::{
    arrivals::Arrivals,
    coverage::Reason,
    error::{Error, Result},
    events::EventHistory,
    output::OutputColumn,
    record::{Header, Sink, Stage, hash_key, place_of_example},
    rows::RowHistory,
    spec::{HistorySpec, KeySpec, PinnedSpec, ViewSpec},
    survey::Survey,
    table::{Table, fill_key},
};
use proto::{
    codec::{ByteReader, put_varint},
    key::EntityKey,
};

/// The examples without a key are spread over so many, so that one task does not get them all.
const KEYLESS_GROUPS: usize = 256;

/// The kind of a change that only counts a row which was added after a manifest was written.
pub(crate) const ADDED: u8 = 0;

#[derive(Debug)]
pub(crate) struct View {
    pub common: Common,
    pub history: History,
}

#[derive(Debug)]
pub(crate) enum History {
    Rows(RowHistory),
    Events(EventHistory),
}

#[derive(Debug)]
pub(crate) struct Common {
    pub number: usize,
    pub keys: Vec<KeySpec>,
    pub columns: Vec<OutputColumn>,
    pub reasons: String,
    pub pinned: Option<PinnedSpec>,
    pub oldest: i64,
    pub latest: i64,
    pub arrivals: Arrivals,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Example {
    pub row: u64,
    pub epoch: Option<usize>,
    /// Set if it has no key.
    pub reason: Option<Reason>,
}

impl Common {
    /// Appends the beginning of a change.
    #[inline]
    pub fn begin(&self, kind: u8, out: &mut Vec<u8>) {
        put_varint(self.number as u64, out);
        out.push(kind);
    }

    #[inline]
    pub fn hash(&self, epoch: usize, key: &EntityKey) -> u128 {
        hash_key(self.number, epoch, key.as_bytes())
    }
}

impl View {
    pub fn new(number: usize, spec: ViewSpec, erasures: Option<Table<'_>>) -> Result<Self> {
        let has_events = matches!(spec.history, HistorySpec::Events(_));
        let common = Common {
            number,
            keys: spec.keys,
            columns: spec.columns.into_iter().map(OutputColumn::new).collect::<Result<_>>()?,
            reasons: spec.reasons,
            pinned: spec.pinned,
            oldest: spec.oldest,
            latest: spec.latest,
            arrivals: Arrivals::new(spec.arrivals, has_events),
        };
        let history = match spec.history {
            HistorySpec::Rows(rows) => History::Rows(RowHistory::new(&common, rows, erasures)?),
            HistorySpec::Events(events) => {
                History::Events(EventHistory::new(&common, events, erasures)?)
            }
        };
        Ok(Self { common, history })
    }

    pub fn new_survey(&self) -> Survey {
        match &self.history {
            History::Rows(_) => Survey::new(self.common.columns.len(), Vec::new()),
            History::Events(events) => events.new_survey(),
        }
    }

    pub fn select(&self, table: Table<'_>, survey: &mut Survey, sink: &mut impl Sink) -> Result {
        match &self.history {
            History::Rows(rows) => rows.select(&self.common, table, survey, sink),
            History::Events(events) => events.select(&self.common, table, survey, sink),
        }
    }

    /// Each of `rows` begins after the number of the view.
    pub fn merge(&self, rows: &[&[u8]], survey: &mut Survey, sink: &mut impl Sink) -> Result {
        match &self.history {
            History::Rows(history) => history.merge(&self.common, rows, survey, sink),
            History::Events(history) => history.merge(&self.common, rows, survey, sink),
        }
    }

    /// The examples have `_row`, `_time` and their keys. If they have `_epoch_time`, that time chooses the build or
    /// the generation which they read.
    pub fn add_examples(&self, examples: Table<'_>, sink: &mut impl Sink) -> Result {
        let Common { number, keys, .. } = &self.common;
        let rows = examples.required("_row")?;
        let times = examples.required("_time")?;
        let epoch_times =
            examples.required(if examples.has("_epoch_time") { "_epoch_time" } else { "_time" })?;
        let columns = keys.iter().map(|key| examples.scalars(&key.input, key.ty));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let is_unavailable =
            examples.find_unavailable(keys.iter().flat_map(|key| &key.supplier).flatten())?;
        let mut key = EntityKey::new();
        for index in 0..examples.row_count() {
            let values =
                || keys.iter().zip(&columns).map(|(key, column)| (key, column.value(index)));
            let nulls = || values().filter(|(_, value)| value.is_none()).map(|(key, _)| key);
            let has_key = fill_key(&mut key, values().map(|(key, value)| (key.ty, value)));
            let reason = if has_key {
                None
            } else if is_unavailable[index] {
                Some(Reason::Unavailable)
            } else if nulls().any(|key| key.supplier.is_some()) {
                Some(Reason::NoKeyFromFeature)
            } else {
                nulls().next().map(|_| Reason::NoKey)
            };
            let epoch = self.find_epoch(epoch_times[index]);
            let key = if has_key && let Some(epoch) = epoch {
                self.common.hash(epoch, &key)
            } else {
                hash_key(*number, u32::MAX as usize, &(index % KEYLESS_GROUPS).to_le_bytes())
            };
            let place = place_of_example(times[index]);
            let example = Example { row: rows[index].cast_unsigned(), epoch, reason };
            sink.push(Header::new(Stage::Sweep, *number, key, place), |out| {
                put_varint(*number as u64, out);
                example.encode(out);
            })?;
        }
        Ok(())
    }

    fn find_epoch(&self, time: i64) -> Option<usize> {
        let begun = match &self.history {
            History::Rows(rows) => rows.spec.epochs.partition_point(|epoch| epoch.since <= time),
            History::Events(events) => events.epochs.partition_point(|epoch| epoch.since <= time),
        };
        begun.checked_sub(1)
    }
}

impl Example {
    fn encode(self, out: &mut Vec<u8>) {
        put_varint(self.row, out);
        put_varint(self.epoch.map_or(0, |epoch| epoch as u64 + 1), out);
        out.push(self.reason.unwrap_or(Reason::Complete) as u8);
    }

    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self> {
        let row = reader.varint()?;
        let epoch = reader.varint_as::<usize>()?.checked_sub(1);
        let code = reader.u8()?;
        let reasons = [Reason::NoKey, Reason::NoKeyFromFeature, Reason::Unavailable];
        Ok(Self { row, epoch, reason: reasons.into_iter().find(|reason| *reason as u8 == code) })
    }
}

/// Checks that a list of the spec has one item for each column.
pub(crate) fn check_column_count(common: &Common, count: usize) -> Result {
    if count == common.columns.len() {
        return Ok(());
    }
    Err(Error::plan("a view does not describe each of its columns"))
}
