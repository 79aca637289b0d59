//! Collects the hourly summaries of a view or a service from all nodes of the region.

use crate::{
    admin::{members::Members, node_name},
    endpoints::catalog_feed::CatalogFeed,
    monitoring::{
        AddSummaries, BLOCK_COLUMNS, ColumnSelection, Columns, Monitor, Periods, RETAINED_DAYS,
        ReadSummaries, Subject, to_hour,
    },
    node::Node,
};
use async_trait::async_trait;
use datapath::{error::ApiError, lookup::samples::HOUR_MICROS};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use peer::{Handler, PeerHandlerError};
use proto::{
    id::{NodeId, ServiceId},
    reason::ErrorReason,
};
use registry::catalog::CatalogProject;
use statistics::{Measure, Summary};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::v1;

/// A column of a view or a service.
struct DescribedColumn {
    name: String,
    measure: Measure,
    /// Where its summaries are, and their name there.
    subject: Subject,
    stored_name: String,
}

/// Reports the statistics of features, and the drift that follows from them.
pub struct StatisticsHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub catalog_feed: Arc<CatalogFeed>,
    pub monitor: Arc<Monitor>,
}

#[async_trait]
impl Handler<AddSummaries> for StatisticsHandler {
    async fn call(&self, _: NodeId, request: AddSummaries) -> Result<(), PeerHandlerError> {
        let monitor = Arc::clone(&self.monitor);
        self.node.components.blocking.run(move || monitor.add(request)).await;
        Ok(())
    }
}

#[async_trait]
impl Handler<ReadSummaries> for StatisticsHandler {
    async fn call(&self, _: NodeId, request: ReadSummaries) -> Result<Periods, PeerHandlerError> {
        let periods = self.read_local_summaries(request).await;
        periods.map_err(|error| PeerHandlerError(error.message))
    }
}

impl AdminCallHandler<v1::FeatureStatisticsRequest> for StatisticsHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FeatureStatisticsRequest,
    ) -> Result<v1::FeatureStatisticsResponse, ApiError> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        self.feature_statistics(&request).await
    }
}

impl AdminCallHandler<v1::DriftRequest> for StatisticsHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::DriftRequest,
    ) -> Result<v1::DriftResponse, ApiError> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        self.drift(&request).await
    }
}

impl StatisticsHandler {
    pub(super) async fn feature_statistics(
        &self,
        request: &v1::FeatureStatisticsRequest,
    ) -> Result<v1::FeatureStatisticsResponse, ApiError> {
        let catalog = self.catalog_feed.current();
        let columns = self.describe_columns(catalog.project(&request.project)?, request)?;
        let page = || columns.iter().skip(request.offset as usize).take(BLOCK_COLUMNS);
        let mut names_by_subject = BTreeMap::<_, BTreeSet<_>>::new();
        for column in page() {
            names_by_subject.entry(column.subject).or_default().insert(column.stored_name.clone());
        }
        let mut periods = Periods::default();
        let mut unreachable_nodes = BTreeSet::new();
        for (subject, names) in names_by_subject {
            let (found, unreachable) = self
                .read_summaries(subject, request.hours, ColumnSelection::OverTime(names))
                .await?;
            found.0.into_iter().for_each(|(hour, period)| periods.merge(hour, period));
            unreachable_nodes.extend(unreachable);
        }
        let to_history = |column: &DescribedColumn| {
            let periods = periods.0.iter().filter_map(|(hour, period)| {
                let summary = period.columns.get(&column.stored_name)?;
                (summary.measure == column.measure).then(|| v1::PeriodSummary {
                    start_us: (hour * HOUR_MICROS).cast_signed(),
                    hours: if period.is_day { 24 } else { 1 },
                    histogram: if request.histograms { to_histogram(summary) } else { Vec::new() },
                    ..describe_summary(summary)
                })
            });
            v1::ColumnHistory {
                name: column.name.clone(),
                measure: column.measure.as_str().into(),
                periods: periods.collect(),
            }
        };
        Ok(v1::FeatureStatisticsResponse {
            columns: page().map(to_history).collect(),
            total: columns.len() as u32,
            unreachable_nodes: unreachable_nodes.into_iter().collect(),
        })
    }

    fn describe_columns(
        &self,
        project: &CatalogProject,
        request: &v1::FeatureStatisticsRequest,
    ) -> Result<Vec<DescribedColumn>, ApiError> {
        if request.view.is_empty() == request.service.is_empty() {
            let message = "name either a view or a service";
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "view", message));
        }
        if request.view.is_empty() {
            let service = project.service(&request.service)?;
            let columns = service.columns.iter().map(|column| DescribedColumn {
                name: column.label.to_string(),
                measure: Measure::for_column(column.ty, column.categories()),
                subject: Subject::Service(service.id),
                stored_name: column.label.to_string(),
            });
            return Ok(columns.collect());
        }
        let view = project.view(&request.view)?;
        view.definition.check_has_features()?;
        if !view.regions.contains(&self.node.region.id()) {
            let label = view.definition.label();
            let message = format!("this region does not hold view {label}; call one that does");
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }
        let columns = view.features.iter().map(|(id, feature)| DescribedColumn {
            name: feature.name.to_string(),
            measure: Measure::for_column(view.features.type_of(id), &feature.categories),
            subject: Subject::View {
                id: view.definition.id,
                block: usize::from(id.0) / BLOCK_COLUMNS,
            },
            stored_name: id.0.to_string(),
        });
        Ok(columns.collect())
    }

    /// Summarizes what a service has served in the present hour and in some hours before it. Also
    /// returns the names of the nodes that did not answer.
    pub(crate) async fn read_served(
        &self,
        service: ServiceId,
        hours: u32,
    ) -> Result<(Columns, Vec<String>), ApiError> {
        let (periods, unreachable_nodes) =
            self.read_summaries(Subject::Service(service), hours, ColumnSelection::Total).await?;
        Ok((periods.into_total(), unreachable_nodes))
    }

    async fn read_summaries(
        &self,
        subject: Subject,
        hours: u32,
        selection: ColumnSelection,
    ) -> Result<(Periods, Vec<String>), ApiError> {
        if u64::from(hours) > 24 * RETAINED_DAYS {
            let message =
                format!("statistics are kept for {RETAINED_DAYS} days; ask for a shorter period");
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "hours", message));
        }
        let last_hour = to_hour(self.node.clock().now().wall_micros);
        let first_hour = last_hour.saturating_sub(hours.into());
        let request = ReadSummaries { subject, first_hour, last_hour, selection };
        let local = self.read_local_summaries(request.clone()).await?;
        let reports = self.members.ask_live_nodes(&request, || local).await;
        let placement = self.node.region.placement();
        let silent = placement.nodes.keys().filter(|node| !reports.contains_key(node));
        let unreachable_nodes = silent.map(|node| node_name(*node, &placement)).collect();
        let mut periods = Periods::default();
        for (hour, period) in reports.into_values().flat_map(|report| report.0) {
            periods.merge(hour, period);
        }
        Ok((periods, unreachable_nodes))
    }

    async fn read_local_summaries(&self, request: ReadSummaries) -> Result<Periods, ApiError> {
        let monitor = Arc::clone(&self.monitor);
        let periods = self.node.components.blocking.run(move || monitor.read(&request)).await;
        periods.map_err(|error| ApiError::internal(format!("statistics cannot be read: {error}")))
    }
}

/// Converts all of a summary but its histogram.
pub(super) fn describe_summary(summary: &Summary) -> v1::PeriodSummary {
    let quartiles = summary.numbers.quantiles([0.25, 0.5, 0.75]);
    let [lower_quartile, median, upper_quartile] = quartiles.map_or([None; 3], |all| all.map(Some));
    v1::PeriodSummary {
        samples: summary.samples,
        null_share: summary.share(summary.nulls),
        default_share: summary.share(summary.defaults),
        non_finite_share: summary.share(summary.non_finite),
        lower_quartile,
        median,
        upper_quartile,
        ..Default::default()
    }
}

fn to_histogram(summary: &Summary) -> Vec<v1::SummaryBin> {
    const MAX_BINS: usize = 32;
    let mut numbers = summary.numbers.clone();
    numbers.compress(MAX_BINS);
    let bins = numbers.bins().iter();
    bins.map(|bin| v1::SummaryBin { low: bin.low, high: bin.high, count: bin.count }).collect()
}
