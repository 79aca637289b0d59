//! Answers `atoll ingest …`: shows the sources of a region, pauses, resumes and replays them, and
//! decodes their next records without writing them. The node has checked the caller's permissions before.

use super::{
    assignment::plan_source,
    batch::RecordResult,
    connector::{SourceConnector, dead_letter_topic},
    losses::{FoundLosses, LOSS_REASON, find_losses, is_stopped_by_loss},
    progress::{
        PartitionProblem, REPORTED_REFUSALS, SourceProgress, SourceProgressTable, SourceReport,
    },
    sample::read_sample,
};
use crate::{record::RecordExplanation, topic::TopicRecord};
use async_trait::async_trait;
use datapath::{error::ApiError, routing::region_view::RegionView};
use futures::future::join_all;
use metadata::{
    group::MetadataGroup,
    registry_client::{RegistryClient, idempotency_key},
};
use peer::{Call, Handler, Json, Mesh, PeerHandlerError, TrafficClass};
use proto::{
    id::{NodeId, SourceId, SourcePartition},
    reason::ErrorReason,
    time::EventTime,
    version::OrderBy,
};
use raft::placement::{
    Placement, PlacementCommand, PlacementOutcome,
    source::{SourceCommand, SourcePause, SourceState},
};
use registry::{Catalog, source::Source};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};
use tokio::time::timeout;
use wire::v1;

/// How long a node may take to report its progress.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a command waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the search for lost records may take.
const LOSS_SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const DEFAULT_PEEK_RECORDS: usize = 10;
const MAX_PEEK_RECORDS: usize = 100;

type NodeReports = BTreeMap<NodeId, BTreeMap<SourceId, SourceReport>>;

/// Carries out operators' commands for sources.
pub struct SourceOperator {
    pub global: Arc<RegistryClient>,
    pub regional: MetadataGroup<Placement>,
    pub region: RegionView,
    pub connector: SourceConnector,
    pub table: SourceProgressTable,
    pub mesh: Arc<Mesh>,
}

impl SourceOperator {
    /// Returns the status of each of the sources, from the reports of all nodes of the region.
    pub async fn list(&self, catalog: &Catalog, sources: &[&Arc<Source>]) -> Vec<v1::SourceStatus> {
        let reports = self.collect_reports().await;
        sources.iter().map(|source| self.describe(source, catalog, &reports)).collect()
    }

    /// Pauses, resumes or replays a source of this region.
    pub async fn operate(
        &self,
        catalog: &Catalog,
        source: &Arc<Source>,
        request: &v1::OperateSourceRequest,
    ) -> Result<v1::SourceStatus, ApiError> {
        let key = idempotency_key(&request.request_id, request)?;
        let command = match request.operation.as_str() {
            "pause" => SourceCommand::Pause,
            "resume" => SourceCommand::Resume {
                accepted_refusals: if request.skip_invalid {
                    self.find_end_offsets(catalog, source).await?
                } else {
                    BTreeMap::new()
                },
            },
            "replay" => {
                check_replay(catalog, source, request)?;
                SourceCommand::Replay {
                    from_millis: u64::try_from(request.from_us / 1_000).unwrap_or(0),
                }
            }
            other => {
                let message = format!("operation must be pause, resume or replay, not {other:?}");
                return Err(ApiError::for_field(ErrorReason::InvalidRequest, "operation", message));
            }
        };
        let command = PlacementCommand::ChangeSource { source: source.id, command }.with_key(key);
        let proposed = self.regional.propose(&command, PROPOSE_TIMEOUT);
        let applied = proposed.await.map_err(unavailable)?;
        let (PlacementOutcome::Done { revision, .. } | PlacementOutcome::Refused { revision, .. }) =
            applied.outcome;
        let mut placements = self.regional.watch();
        let is_applied = placements.wait_for(|placement| placement.revision >= revision);
        // The change is committed in any case. Without it, the response shows the previous state.
        let _ = timeout(PROPOSE_TIMEOUT, is_applied).await;
        Ok(self.describe(source, catalog, &self.collect_reports().await))
    }

    /// Fails unless the dead letters of a source expire within `store.erase_within`. Returns whether
    /// there may be any.
    pub async fn limit_dead_letter_retention(
        &self,
        catalog: &Catalog,
        source: &Arc<Source>,
    ) -> anyhow::Result<bool> {
        let topic = self.connector.open_topic(&plan_source(catalog, source))?;
        let exists = topic.limit_dead_letter_retention().await?;
        // An earlier named topic got letters only after its check, but the default one gets them anyway.
        if source.has_moved_dead_letters && source.settings.dead_letter_topic.is_some() {
            let mut earlier = Source::clone(source);
            earlier.settings.dead_letter_topic = None;
            let topic = self.connector.open_topic(&plan_source(catalog, &Arc::new(earlier)))?;
            topic.limit_dead_letter_retention().await?;
        }
        Ok(exists || source.has_moved_dead_letters)
    }

    /// The losses that resuming a source would accept. There are none unless a loss has stopped it,
    /// so that nobody accepts a loss without having heard of it.
    pub async fn find_losses(
        &self,
        catalog: &Catalog,
        source: &Arc<Source>,
    ) -> Result<Option<FoundLosses>, ApiError> {
        let state = self.regional.latest().sources.get(&source.id).cloned().unwrap_or_default();
        if !is_stopped_by_loss(&state) {
            return Ok(None);
        }
        let topic =
            self.connector.open_topic(&plan_source(catalog, source)).map_err(unavailable)?;
        let found = timeout(LOSS_SEARCH_TIMEOUT, find_losses(&*topic, source, &state)).await;
        found
            .map_err(|_| unavailable("the brokers did not answer in time; try again"))?
            .map_err(unavailable)
    }

    /// The offset after the last record of each partition.
    async fn find_end_offsets(
        &self,
        catalog: &Catalog,
        source: &Arc<Source>,
    ) -> Result<BTreeMap<SourcePartition, u64>, ApiError> {
        let topic = self.connector.open_topic(&plan_source(catalog, source));
        let topic = topic.map_err(unavailable)?;
        let description = topic.describe().await;
        let description = description.map_err(unavailable)?;
        let mut end_offsets = BTreeMap::new();
        for partition in (0..description.partitions).map(SourcePartition) {
            let offsets = topic.offsets(partition).await;
            let offsets = offsets.map_err(unavailable)?;
            end_offsets.insert(partition, offsets.end);
        }
        Ok(end_offsets)
    }

    /// Decodes the next records of a source, and says what they would change.
    pub async fn peek(
        &self,
        catalog: &Catalog,
        source: &Arc<Source>,
        request: &v1::PeekSourceRequest,
    ) -> Result<v1::PeekSourceResponse, ApiError> {
        let plan = plan_source(catalog, source);
        let limit = match request.limit as usize {
            0 => DEFAULT_PEEK_RECORDS,
            limit => limit.min(MAX_PEEK_RECORDS),
        };
        let topic = self.connector.open_topic(&plan).map_err(unavailable)?;
        let decoder = self.connector.open_decoder(&plan)?;
        let state = self.regional.latest().sources.get(&source.id).cloned().unwrap_or_default();
        for checkpoint in state.checkpoints.values() {
            decoder.record_checkpoint(checkpoint);
        }
        let records = read_sample(&*topic, Some(&state), limit).await;
        let records = records.map_err(unavailable)?;
        let now = EventTime::saturating(self.connector.clock.now().wall_micros);
        let contents: Vec<_> = records.iter().map(|(_, record)| record).collect();
        let explanations = decoder.explain(&contents, catalog, now).await;
        let records = records
            .iter()
            .zip(explanations.map_err(unavailable)?)
            .map(|((partition, record), views)| describe_record(*partition, record, views));
        Ok(v1::PeekSourceResponse { records: records.collect() })
    }

    fn describe(
        &self,
        source: &Arc<Source>,
        catalog: &Catalog,
        reports: &NodeReports,
    ) -> v1::SourceStatus {
        let registry = catalog.registry();
        let placement = self.regional.latest();
        let views = registry.views_of_source(source.id);
        let mut status = v1::SourceStatus {
            project: registry.projects[&source.project].to_string(),
            name: source.name.to_string(),
            topic: source.settings.topic.clone(),
            region: registry.regions[&source.region].settings.name.to_string(),
            views: views.map(|view| view.label()).collect(),
            lag_records: Some(0),
            dead_letter_topic: dead_letter_topic(source, catalog),
            ..Default::default()
        };
        let state = placement.sources.get(&source.id);
        let is_remote = source.region != self.region.id();
        let (state, reason) = describe_state(state, is_remote, status.views.is_empty());
        state.clone_into(&mut status.state);
        status.reason = reason.map_or_default(|reason| advise(reason, &status));
        if state == "reading" && plan_source(catalog, source).awaits_recovery(catalog, &placement) {
            "recovering".clone_into(&mut status.state);
            let message = "the events are being recovered after a data loss, a restore, an upgrade \
                           or the removal of a region; reading continues by itself once they are \
                           archived";
            let node = placement.nodes.get(&self.region.node_id());
            status.problems.push(v1::SourceProblem {
                node: node.map_or_default(|member| member.name.clone()),
                message: message.to_owned(),
                ..Default::default()
            });
        }
        let of_source = reports.iter().filter_map(|(node, sources)| {
            let name = placement.nodes.get(node).map(|member| member.name.clone());
            Some((name.unwrap_or_else(|| node.to_string()), sources.get(&source.id)?))
        });
        for (node, report) in of_source.clone() {
            add_report(&mut status, &node, report);
        }
        let refusals = of_source.flat_map(|(node, report)| {
            report.refusals.iter().map(move |refusal| (node.clone(), refusal))
        });
        let mut refusals: Vec<_> = refusals.into_iter().collect();
        refusals.sort_by_key(|(_, refusal)| refusal.refused_at_millis);
        for (node, refusal) in refusals.into_iter().rev().take(REPORTED_REFUSALS) {
            status.recent_refusals.push(describe_problem(&node, &refusal.record));
        }
        status.last_refusal = status.recent_refusals.first().cloned();
        if is_remote {
            status.lag_records = None;
        } else {
            add_missing_reports(&mut status, &placement, reports);
        }
        status
    }

    /// Asks all nodes of the region for their progress. Nodes that do not answer are omitted.
    async fn collect_reports(&self) -> NodeReports {
        let placement = self.regional.latest();
        let requests = placement.nodes.keys().copied().map(|node| async move {
            if node == self.mesh.local_node().node {
                return Some((node, self.local_reports()));
            }
            Some((node, self.mesh.call(node, &ReportSources, REPORT_TIMEOUT).await.ok()?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// How far this node has read its sources.
    pub fn local_reports(&self) -> BTreeMap<SourceId, SourceReport> {
        let now = self.connector.clock.now().wall_millis();
        // A refusal is a copy of a dead letter, so it expires with the letter.
        let retention_millis = self.connector.dead_letter_retention.0.as_millis() as u64;
        let report = |(id, progress): (SourceId, Arc<SourceProgress>)| {
            progress.forget_refusals(now.saturating_sub(retention_millis));
            (id, progress.report(now))
        };
        self.table.sources().into_iter().map(report).collect()
    }
}

/// Asks how far the callee has read the sources of its region.
#[derive(Serialize, Deserialize)]
pub struct ReportSources;

impl Call for ReportSources {
    const NUMBER: u8 = 25;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = BTreeMap<SourceId, SourceReport>;
    type Encoding = Json;
}

#[async_trait]
impl Handler<ReportSources> for SourceOperator {
    async fn call(
        &self,
        _: NodeId,
        _: ReportSources,
    ) -> Result<BTreeMap<SourceId, SourceReport>, PeerHandlerError> {
        Ok(self.local_reports())
    }
}

fn describe_record(
    partition: SourcePartition,
    record: &TopicRecord,
    explanations: Vec<(String, RecordExplanation)>,
) -> v1::PeekedRecord {
    let first = explanations.first();
    v1::PeekedRecord {
        partition: partition.0,
        offset: record.offset,
        timestamp_us: record.timestamp_millis.map(|millis| millis * 1_000),
        format: first.map_or_else(String::new, |(_, first)| first.format.clone()),
        value: first.map_or_else(String::new, |(_, first)| first.value.to_string()),
        rows: explanations
            .into_iter()
            .map(|(view, explanation)| v1::PeekedRow {
                view,
                result: explanation.result.to_string(),
            })
            .collect(),
    }
}

fn unavailable(error: impl Display) -> ApiError {
    ApiError::new(ErrorReason::NotReady, error.to_string())
}

/// Refuses a replay that would bring old values back for a while.
fn check_replay(
    catalog: &Catalog,
    source: &Source,
    request: &v1::OperateSourceRequest,
) -> Result<(), ApiError> {
    let mut views = catalog.registry().views_of_source(source.id);
    let by_write_time =
        views.find(|view| view.order_by == OrderBy::WriteTime && view.events().is_none());
    match by_write_time.filter(|_| !request.accept_old_values) {
        None => Ok(()),
        Some(view) => Err(ApiError::for_field(
            ErrorReason::IncompatibleChange,
            "operation",
            format!(
                "view {} is ordered by write time, so it returns old values until the replay is complete; add \
                 --accept-old-values if that is acceptable",
                view.label()
            ),
        )),
    }
}

/// Adds the remedy to the reason for which a source is stopped.
fn advise(reason: &str, status: &v1::SourceStatus) -> String {
    let resume = format!("`atoll ingest resume {} --project {}`", status.name, status.project);
    if reason.starts_with(LOSS_REASON) {
        return format!(
            "{reason}. Run {resume} to continue without them, which records a gap in the history, \
             and load the missing data with `atoll load`"
        );
    }
    format!(
        "{reason}. Correct the definitions, then run {resume}. Add --skip-invalid to send the \
         invalid records to {}",
        status.dead_letter_topic
    )
}

/// Names the nodes that may have read records and did not answer. If one of them is a primary, it
/// may be responsible for partitions, whose lag nobody has reported.
fn add_missing_reports(
    status: &mut v1::SourceStatus,
    placement: &Placement,
    reports: &NodeReports,
) {
    for (id, node) in &placement.nodes {
        if node.store.is_some() && !reports.contains_key(id) {
            status.silent_nodes.push(node.name.clone());
        }
    }
    if placement.shards.values().any(|config| !reports.contains_key(&config.primary.node)) {
        status.lag_records = None;
    }
}

/// The state of a source, and the reason if it is stopped.
fn describe_state(
    state: Option<&Arc<SourceState>>,
    is_remote: bool,
    is_unused: bool,
) -> (&'static str, Option<&str>) {
    let pause = state.and_then(|state| state.pause.as_ref());
    match pause {
        _ if is_remote => ("remote", None),
        Some(SourcePause::Requested) => ("paused", None),
        Some(SourcePause::Refused { reason }) => ("stopped", Some(reason.as_str())),
        None if is_unused => ("unused", None),
        None => ("reading", None),
    }
}

/// Adds one node's report to the state of a source.
fn add_report(status: &mut v1::SourceStatus, node: &str, report: &SourceReport) {
    status.partitions += report.partitions;
    status.lag_records = status.lag_records.zip(report.lag_records).map(|(one, other)| one + other);
    if report.error.is_some() {
        status.lag_records = None;
        if status.state == "reading" {
            "unreachable".clone_into(&mut status.state);
        }
    }
    status.lag_seconds = status.lag_seconds.max(report.lag_seconds);
    status.records_per_second += report.records_per_second;
    for (result, count) in &report.records {
        let total = match result {
            RecordResult::Written => &mut status.written,
            RecordResult::Deleted => &mut status.deleted,
            RecordResult::Skipped => &mut status.skipped,
            RecordResult::Refused => &mut status.refused,
        };
        *total += count;
    }
    status.superseded += report.unserved.superseded;
    status.expired += report.unserved.expired;
    status.erased += report.unserved.erased;
    status.duplicates += report.unserved.duplicates;
    let ages = status.newest_event_age_seconds.into_iter().chain(report.newest_event_age_seconds);
    status.newest_event_age_seconds = ages.reduce(f64::min);
    let of_topic = report.error.iter().chain(&report.warnings).map(|message| v1::SourceProblem {
        node: node.to_owned(),
        message: message.clone(),
        ..Default::default()
    });
    status.problems.extend(of_topic);
    let of_partitions = report.problems.iter().map(|problem| describe_problem(node, problem));
    status.problems.extend(of_partitions);
}

fn describe_problem(node: &str, problem: &PartitionProblem) -> v1::SourceProblem {
    v1::SourceProblem {
        node: node.to_owned(),
        partition: Some(problem.partition.0),
        offset: Some(problem.offset),
        message: problem.message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::region::new_placement;

    fn reading() -> v1::SourceStatus {
        v1::SourceStatus { state: "reading".into(), lag_records: Some(87), ..Default::default() }
    }

    #[test]
    fn silent_nodes_are_named_and_a_silent_primary_makes_the_lag_unknown() {
        let check = |answering: [u64; 2]| {
            let reports: NodeReports = answering.map(|node| (NodeId(node), BTreeMap::new())).into();
            let mut status = reading();
            add_missing_reports(&mut status, &new_placement(), &reports);
            (status.silent_nodes, status.lag_records)
        };
        assert_eq!(check([0, 1]), (vec!["n2".to_owned()], Some(87)));
        assert_eq!(check([1, 2]), (vec!["n0".to_owned()], None));
    }

    #[test]
    fn source_whose_brokers_are_down_is_not_reading() {
        let mut status = reading();
        let error = Some("all brokers are down".to_owned());
        let report = SourceReport { error, lag_records: Some(0), ..SourceReport::default() };
        add_report(&mut status, "n0", &report);
        assert_eq!((status.state.as_str(), status.lag_records), ("unreachable", None));
    }
}
