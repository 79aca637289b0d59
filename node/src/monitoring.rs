//! Keeps statistics of features over time, and measures the drift of registered models.
//!
//! ```text
//! lookups ──sample──▸ gateway's memory ──each minute──▸ the subject's owner ──▸ its files
//! stored rows ──sample each hour──────────────────────▸ the subject's owner ──▸ its files
//! ```
//!
//! The *owner* of a view or a service is one of the nodes that store rows. Readers ask all nodes
//! and merge the answers, so nothing has to move when the owner changes. Summaries have only one
//! copy, because they are estimates that no lookup depends on.

pub mod check_report;
mod files;
pub mod node_load;
pub mod span_export;
mod worker;

pub use files::{RETAINED_DAYS, SummaryFiles};
pub use worker::run;

use crate::admin::monitoring::drift::Served;
use datapath::lookup::samples::{HOUR_MICROS, LookupSamples};
use parking_lot::Mutex;
use peer::{Call, Postcard, TrafficClass};
use proto::id::{ServiceId, ViewId};
use serde::{Deserialize, Serialize};
use statistics::{Summary, drift::SEPARATE_CATEGORIES};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};
use store::disk::Disk;
use wire::v1;

/// The features of a wide view are stored in blocks of this many, so that a page reads only one.
pub const BLOCK_COLUMNS: usize = 50;
/// The columns whose summaries wait in memory. More are dropped, which happens only if they can be
/// neither saved nor sent. One takes at most 8 KB.
const MAX_PENDING_COLUMNS: usize = 50_000;

/// What a series of summaries describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// Some features of a view's stored rows. Its columns are named by the ids of the features, which
    /// stay the same if a feature is renamed.
    View { id: ViewId, block: usize },
    /// What a service has served. Its columns have their names in responses.
    Service(ServiceId),
}

pub type Columns = BTreeMap<String, Summary>;

/// The summaries of one hour, or of one day.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Period {
    pub is_day: bool,
    pub columns: Columns,
}

/// Periods by their first hour since 1970.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Periods(pub BTreeMap<u64, Period>);

/// Hands the summaries of one hour to the subject's owner.
#[derive(Serialize, Deserialize)]
pub struct AddSummaries {
    pub subject: Subject,
    pub hour: u64,
    pub columns: Columns,
}

impl Call for AddSummaries {
    const NUMBER: u8 = 75;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = ();
    type Encoding = Postcard;
}

/// Asks for the summaries that the callee has in its files and in memory.
#[derive(Clone, Serialize, Deserialize)]
pub struct ReadSummaries {
    pub subject: Subject,
    pub first_hour: u64,
    pub last_hour: u64,
    pub selection: ColumnSelection,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum ColumnSelection {
    /// These columns, in each period.
    OverTime(BTreeSet<String>),
    /// All columns, merged into one period.
    Total,
}

impl Call for ReadSummaries {
    const NUMBER: u8 = 76;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = Periods;
    type Encoding = Postcard;
}

/// The latest drift of a model, as its service's owner has computed it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ModelHealth {
    pub name: String,
    pub version: String,
    /// `None` if no column has enough samples.
    pub largest_index: Option<f64>,
    pub drifted_columns: u32,
}

/// What the owner of views and services has found, for the metrics and the console.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Findings {
    pub models: BTreeMap<ServiceId, Vec<ModelHealth>>,
    /// For each sampled view with checks: the features that fail them.
    pub failing_features: BTreeMap<ViewId, Vec<String>>,
}

/// One node's part of the statistics.
pub struct Monitor {
    pub samples: Arc<LookupSamples>,
    /// The summaries that are neither saved nor sent yet, by their subject and hour.
    pending: Mutex<BTreeMap<(Subject, u64), Columns>>,
    /// Locked while summaries move from `pending` into a file, so that a reader sees them once.
    files: Mutex<SummaryFiles>,
    pub findings: Mutex<Findings>,
    /// For each owned aggregate view: how many of its filters match no event in its last sample.
    pub unmatched_filters: Mutex<BTreeMap<ViewId, usize>>,
    /// The last day of each owned service that has models. A column takes about 1 KB, and the
    /// registry limits the columns of all models.
    pub last_days: Mutex<BTreeMap<ServiceId, Arc<Served>>>,
}

impl ModelHealth {
    pub(crate) fn new(drift: &v1::DriftResponse) -> Self {
        let model = drift.model.clone().unwrap_or_default();
        Self {
            name: model.name,
            version: model.version,
            largest_index: drift.columns.iter().filter_map(|column| column.psi).reduce(f64::max),
            drifted_columns: drift.drifted_count,
        }
    }
}

impl Subject {
    /// The bins that a stored summary has. Drift needs finer ones than a plot does.
    const fn stored_bins(self) -> usize {
        match self {
            Self::View { .. } => 12,
            Self::Service(_) => SEPARATE_CATEGORIES,
        }
    }
}

impl Periods {
    pub fn merge(&mut self, hour: u64, later: Period) {
        let period = self.0.entry(hour).or_default();
        period.is_day |= later.is_day;
        merge_columns(&mut period.columns, later.columns);
    }

    /// Merges all periods.
    pub fn into_total(self) -> Columns {
        let mut total = Columns::new();
        self.0.into_values().for_each(|period| merge_columns(&mut total, period.columns));
        total
    }
}

fn merge_columns(columns: &mut Columns, later: Columns) {
    for (name, summary) in later {
        if let Some(earlier) = columns.get_mut(&name) {
            earlier.merge(&summary);
        } else {
            columns.insert(name, summary);
        }
    }
}

fn compress(columns: &mut Columns, max_bins: usize) {
    columns.values_mut().for_each(|summary| summary.numbers.compress(max_bins));
}

pub const fn to_hour(micros: u64) -> u64 {
    micros / HOUR_MICROS
}

impl Monitor {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            samples: Arc::default(),
            pending: Mutex::default(),
            files: Mutex::new(SummaryFiles(disk)),
            findings: Mutex::default(),
            unmatched_filters: Mutex::default(),
            last_days: Mutex::default(),
        }
    }

    /// Adds the queued samples of lookups to the summaries in memory.
    fn measure_samples(&self) {
        let mut pending = self.pending.lock();
        for row in self.samples.take() {
            let key = (Subject::Service(row.service), to_hour(row.time.micros()));
            row.add_to(pending.entry(key).or_default());
        }
    }

    /// Keeps summaries in memory until they are saved or sent.
    pub fn add(&self, AddSummaries { subject, hour, columns }: AddSummaries) {
        let mut pending = self.pending.lock();
        if pending.values().map(Columns::len).sum::<usize>() < MAX_PENDING_COLUMNS {
            merge_columns(pending.entry((subject, hour)).or_default(), columns);
        }
    }

    /// Waits for the disk.
    pub fn read(&self, request: &ReadSummaries) -> io::Result<Periods> {
        let ReadSummaries { subject, first_hour, last_hour, selection } = request;
        self.measure_samples();
        let mut periods = Periods::default();
        let mut add = |hour, mut period: Period| match selection {
            ColumnSelection::OverTime(names) => {
                period.columns.retain(|name, _| names.contains(name));
                periods.merge(hour, period);
            }
            ColumnSelection::Total => periods.merge(*first_hour, period),
        };
        let files = self.files.lock();
        files.read(*subject, *first_hour..=*last_hour, &mut add)?;
        let in_memory = (*subject, *first_hour)..=(*subject, *first_hour.max(last_hour));
        for ((_, hour), columns) in self.pending.lock().range(in_memory) {
            add(*hour, Period { is_day: false, columns: columns.clone() });
        }
        drop(files);
        // The response must stay small, although a service can have thousands of columns.
        let max_bins = 2 * subject.stored_bins();
        let summaries = periods.0.values_mut().flat_map(|period| period.columns.values_mut());
        for summary in summaries.filter(|summary| summary.numbers.bins().len() > max_bins) {
            summary.numbers.compress(max_bins);
        }
        Ok(periods)
    }

    /// Moves the summaries of one subject and hour from memory into their file. Waits for the disk.
    fn save(&self, subject: Subject, hour: u64) -> io::Result<()> {
        let files = self.files.lock();
        let Some(columns) = self.pending.lock().remove(&(subject, hour)) else { return Ok(()) };
        files.update(subject, hour, |stored| merge_columns(stored, columns))
    }
}
