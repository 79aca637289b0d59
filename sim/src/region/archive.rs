//! Checks the archive of a run against what its clients did: each acknowledged change is in its table once
//! unless a gap is recorded, no other change is, and the tables end with the rows that lookups return.

use super::status::gateway_address;
use crate::{
    history::{
        HexBytes, History, HistoryEvent, ReadCellStatus, RecordedRowChange, WriteAcknowledgement,
        WriteCallOutcome,
    },
    shared_history::{self, SCHEMA},
    simulation::object_store::SimulatedObjectStore,
    workload::WorkloadView,
};
use ::history::{delta::DeltaTable, read_rows};
use anyhow::{Context as _, ensure};
use net::object_location::ObjectLocation;
use proto::{
    id::{FeatureId, ViewId},
    request::RequestId,
    types::ScalarType,
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;
use wire::v1::{FlushHistoryRequest, admin_service_client::AdminServiceClient};

pub const STORE_URL: &str = "simulated:/";
/// Longer than the longest pause of a worker that has failed.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// What a write did to a row. A deletion has no cells.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    view: WorkloadView,
    key: u64,
    event_micros: u64,
    cells: BTreeMap<FeatureId, Option<HexBytes>>,
}

/// The tables at the end of a run.
#[derive(Debug, Default)]
pub struct Tables {
    /// Each change with its write time.
    changes: Vec<(Change, u64)>,
    /// Periods in microseconds since 1970.
    gaps: Vec<RangeInclusive<u64>>,
    /// How many commits add each file. Tools that follow a table read a file each time.
    additions: BTreeMap<String, usize>,
    /// The number of commits, and the number of files that compaction wrote.
    commit_counts: (u64, usize),
}

/// Waits until the tables are complete, and reads them.
pub async fn read_tables(store: &SimulatedObjectStore) -> Result<Tables, Box<dyn Error>> {
    let mut admin = AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(0))?);
    let through_us = Some(shared_history::wall_micros().cast_signed());
    let mut problem = String::new();
    let flush = async {
        loop {
            let status = admin
                .flush_history(FlushHistoryRequest { through_us, ..Default::default() })
                .await?
                .into_inner();
            if status.regions[0].complete_through_us >= through_us {
                return Ok::<_, tonic::Status>(status);
            }
            problem.clone_from(&status.regions[0].problem);
        }
    };
    let status = timeout(FLUSH_TIMEOUT, flush).await;
    let status =
        status.map_err(|_| format!("the archive did not become complete: {problem}"))??;

    let root = ObjectLocation::in_store(Arc::clone(&store.objects) as _, STORE_URL);
    let folder = |url: &str| root.join(url.trim_start_matches(STORE_URL).trim_start_matches('/'));
    let mut tables = Tables::default();
    for row in tables.read(folder(&status.regions[0].url).join("gaps")).await? {
        tables.gaps.push(number(&row, "start_time")..=number(&row, "end_time"));
    }
    for view in WorkloadView::ALL {
        let table = status
            .tables
            .iter()
            .find(|table| table.view == view.name())
            .ok_or("a table is missing")?;
        let rows = tables.read(folder(&table.url)).await?;
        tables
            .changes
            .extend(rows.iter().map(|row| (to_change(view, row), number(row, "_write_time"))));
    }
    Ok(tables)
}

fn number(row: &Value, column: &str) -> u64 {
    row[column].as_u64().expect("each row has this column")
}

fn to_change(view: WorkloadView, row: &Value) -> Change {
    let cells = (0..).map(FeatureId).zip(view.features()).filter_map(|(id, (name, ty))| {
        let is_null =
            row["_nulls"].as_array().is_some_and(|names| names.iter().any(|null| null == name));
        let value = match ty {
            _ if is_null => return Some((id, None)),
            ScalarType::Int64 => row[name].as_i64()?.to_le_bytes().to_vec(),
            ScalarType::Float64 => row[name].as_u64()?.to_le_bytes().to_vec(),
            _ => row[name].as_str()?.into(),
        };
        Some((id, Some(HexBytes::from_slice(&value))))
    });
    Change {
        view,
        key: number(row, "probe_id"),
        event_micros: number(row, "event_time"),
        cells: cells.collect(),
    }
}

/// How often a change may be in its table.
#[derive(Default)]
struct Expectation {
    /// The rows of requests that have the change, by request and index.
    sent: BTreeSet<(RequestId, usize)>,
    /// Those that were acknowledged, with the time from their first attempt until then.
    acknowledged: BTreeMap<(RequestId, usize), RangeInclusive<u64>>,
}

impl Tables {
    async fn read(&mut self, folder: ObjectLocation) -> anyhow::Result<Vec<Value>> {
        let table = DeltaTable::open(folder).await?;
        self.commit_counts.0 += table.snapshot.version.context("a table does not exist")?;
        self.commit_counts.1 +=
            table.snapshot.files.values().filter(|file| !file.data_change).count();
        let log = table.folder.join("_delta_log");
        for name in log.list().await?.iter().filter(|name| name.ends_with(".json")) {
            let commit = log.join(name).get().await?.context("a commit was deleted")?;
            for action in serde_json::Deserializer::from_slice(&commit).into_iter::<Value>() {
                if let Some(path) = action?["add"]["path"].as_str() {
                    let file = format!("{}/{path}", table.folder.url());
                    *self.additions.entry(file).or_default() += 1;
                }
            }
        }
        let mut rows = Vec::new();
        for name in table.snapshot.files.keys() {
            let bytes = table.folder.join(name).get().await?;
            rows.extend(read_rows(
                bytes.with_context(|| format!("the table lists {name}, which is deleted"))?,
            )?);
        }
        Ok(rows)
    }

    /// Returns a summary, or the first violation.
    pub fn check(&self, history: &History) -> anyhow::Result<String> {
        let repeated = self.additions.iter().find(|(_, count)| **count > 1);
        ensure!(repeated.is_none(), "a file was added to its table more than once: {repeated:?}");
        let mut counts = BTreeMap::<&Change, usize>::new();
        self.changes.iter().for_each(|(change, _)| *counts.entry(change).or_default() += 1);
        let expectations = list_expectations(history);
        let clock_error = history.header().clock_error;
        for (change, expected) in &expectations {
            let is_in_gap = |period: &RangeInclusive<u64>| {
                self.gaps.iter().any(|gap| {
                    *period.start() <= gap.end() + clock_error && gap.start() <= period.end()
                })
            };
            let needed = expected.acknowledged.values().filter(|period| !is_in_gap(period)).count();
            let count = counts.get(change).copied().unwrap_or(0);
            ensure!(count >= needed, "an acknowledged change is not archived: {change:?}");
        }
        // A baseline repeats what is left of earlier changes.
        let baselines_until =
            self.gaps.iter().map(|gap| gap.end() + clock_error).max().unwrap_or(0);
        let mut counts = BTreeMap::<&Change, usize>::new();
        for (change, _) in self
            .changes
            .iter()
            .filter(|(_, write_time)| (write_time >> 16) * 1_000 > baselines_until)
        {
            let count = counts.entry(change).or_default();
            *count += 1;
            let sent = expectations.get(change).map_or(0, |expected| expected.sent.len());
            ensure!(
                *count <= sent,
                "a change was sent {sent} times, and is archived more often: {change:?}"
            );
        }
        self.check_final_rows(history)?;
        let (commits, merged_files) = self.commit_counts;
        let changes = self.changes.len();
        let gaps = self.gaps.len();
        Ok(format!(
            "{changes} changes archived in {commits} commits, {merged_files} merged files, {gaps} gaps"
        ))
    }

    fn check_final_rows(&self, history: &History) -> anyhow::Result<()> {
        let reads = history.entries().iter().filter_map(|line| match &line.event {
            HistoryEvent::FinalRead(read) => Some(read),
            _ => None,
        });
        for read in reads {
            let view = find_view(read.wanted.row.view);
            let key = SCHEMA.key_number(&read.wanted.row);
            for (feature, cell) in read.wanted.features.iter().zip(&read.cells) {
                let changes = self.changes.iter().filter(|(change, _)| {
                    (change.view, change.key) == (view, key)
                        && (change.cells.is_empty() || change.cells.contains_key(feature))
                });
                let winner =
                    changes.max_by_key(|(change, write_time)| (change.event_micros, *write_time));
                let archived = winner.and_then(|(change, _)| change.cells.get(feature).cloned());
                let served = match cell.status {
                    ReadCellStatus::Present | ReadCellStatus::NullValue => Some(cell.value.clone()),
                    ReadCellStatus::NotFound => None,
                    ReadCellStatus::OutsideMaxAge | ReadCellStatus::Unavailable => continue,
                };
                ensure!(
                    archived == served,
                    "feature {feature} of {view:?} {key} is {served:?}, but the archive ends with {winner:?}"
                );
            }
        }
        Ok(())
    }
}

fn find_view(id: ViewId) -> WorkloadView {
    WorkloadView::ALL
        .into_iter()
        .find(|view| SCHEMA.view_id(*view) == id)
        .expect("the workload has no other views")
}

fn list_expectations(history: &History) -> BTreeMap<Change, Expectation> {
    let mut expectations = BTreeMap::<Change, Expectation>::new();
    let mut calls = BTreeMap::new();
    let mut first_attempts = BTreeMap::new();
    for line in history.entries() {
        let now = history.header().wall_at_start + line.at.0;
        let (call, acknowledgement) = match &line.event {
            HistoryEvent::WriteIssued(call) => (*calls.entry(call.call).or_insert(call), None),
            HistoryEvent::WriteAnswered(response) => match &response.answer {
                WriteCallOutcome::Acknowledged(acknowledgement) => {
                    (calls[&response.call], Some(acknowledgement))
                }
                WriteCallOutcome::Refused(_) | WriteCallOutcome::Unknown(_) => continue,
            },
            _ => continue,
        };
        let first_attempt = *first_attempts.entry(call.request).or_insert(now);
        for (index, write) in call.rows.iter().enumerate() {
            let cells = match &write.change {
                RecordedRowChange::Set(cells) => cells.iter().cloned().collect(),
                RecordedRowChange::Delete => BTreeMap::new(),
            };
            let view = find_view(write.row.view);
            let key = SCHEMA.key_number(&write.row);
            let expected = expectations
                .entry(Change { view, key, event_micros: write.event_time.micros(), cells })
                .or_default();
            expected.sent.insert((call.request, index));
            let is_written = |acknowledgement: &&WriteAcknowledgement| {
                !acknowledgement.unknown.contains(&(index as u32))
                    && acknowledgement.rejected.iter().all(|row| row.row as usize != index)
            };
            if acknowledgement.filter(is_written).is_some() {
                expected.acknowledged.entry((call.request, index)).or_insert(first_attempt..=now);
            }
        }
    }
    expectations
}
