//! Compares what a service has served with the training data of its models.
//!
//! Most of the work is to merge the summaries of a day's hours. The service's owner does that in each
//! round anyway, for the alerts, and keeps the result. The console therefore asks the owner.

use super::{
    feature_statistics::{StatisticsHandler, describe_summary},
    models::{describe_model, find_model},
};
use crate::monitoring::{Columns, ModelHealth};
use async_trait::async_trait;
use datapath::error::ApiError;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use prost::Message as _;
use proto::id::{NodeId, ServiceId};
use registry::{
    Catalog,
    catalog::{CatalogColumn, CatalogService},
    model::Model,
};
use serde::{Deserialize, Serialize};
use statistics::{
    Measure, Summary,
    drift::{self, Bound, Drift, DriftState, ValueClass},
};
use std::{borrow::Cow, sync::Arc};
use wire::v1;

/// Drift covers a whole day by default, because most traffic differs between day and night.
const DRIFT_HOURS: u32 = 24;
/// How many columns `largest_only` returns.
const LARGEST_COLUMNS: usize = 30;

/// Asks for a model's largest drifts, by the summaries that the callee has merged in its last round.
#[derive(Serialize, Deserialize)]
pub struct ReadMeasuredDrift {
    service: ServiceId,
    model: String,
    version: String,
    /// Tells the model from an earlier one with the same name and version.
    registered_at_millis: u64,
}

impl Call for ReadMeasuredDrift {
    const NUMBER: u8 = 80;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    /// An encoded [`v1::DriftResponse`].
    type Response = Option<Vec<u8>>;
    type Encoding = Postcard;
}

/// What a service has served in some hours.
pub struct Served {
    columns: Columns,
    unreachable_nodes: Vec<String>,
}

/// Which columns a response describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    AllColumns,
    LargestDrifts,
}

#[async_trait]
impl Handler<ReadMeasuredDrift> for StatisticsHandler {
    async fn call(
        &self,
        _: NodeId,
        request: ReadMeasuredDrift,
    ) -> Result<Option<Vec<u8>>, PeerHandlerError> {
        Ok(self.read_measured_drift(&request).await)
    }
}

impl StatisticsHandler {
    pub(super) async fn drift(
        &self,
        request: &v1::DriftRequest,
    ) -> Result<v1::DriftResponse, ApiError> {
        let v1::DriftRequest { project, service: service_name, model, version, .. } = request;
        let catalog = self.node.global.catalog();
        let service = catalog.project(project)?.service(service_name)?;
        let model = find_model(&catalog, project, service_name, model, version)?;
        let hours = request.hours.unwrap_or(DRIFT_HOURS);
        if request.largest_only
            && hours == DRIFT_HOURS
            && let Some(measured) = self.ask_for_measured_drift(model).await
        {
            return Ok(measured);
        }
        let served = self.summarize_served(service.id, hours).await?;
        let detail = if request.largest_only { Detail::LargestDrifts } else { Detail::AllColumns };
        self.compare_model(&catalog, model, &served, detail).await
    }

    /// Compares the last day of a service with the newest version of each of its models.
    pub(crate) async fn measure_drift(
        &self,
        catalog: &Arc<Catalog>,
        service: ServiceId,
    ) -> Result<(Arc<Served>, Vec<ModelHealth>), ApiError> {
        let served = self.summarize_served(service, DRIFT_HOURS).await?;
        let models: Vec<_> = catalog.registry().newest_models_of(service).collect();
        let mut health = Vec::new();
        for model in models {
            let drift = self.compare_model(catalog, model, &served, Detail::LargestDrifts).await?;
            health.push(ModelHealth::new(&drift));
        }
        Ok((served, health))
    }

    async fn summarize_served(
        &self,
        service: ServiceId,
        hours: u32,
    ) -> Result<Arc<Served>, ApiError> {
        let (columns, unreachable_nodes) = self.read_served(service, hours).await?;
        Ok(Arc::new(Served { columns, unreachable_nodes }))
    }

    async fn compare_model(
        &self,
        catalog: &Arc<Catalog>,
        model: &Arc<Model>,
        served: &Arc<Served>,
        detail: Detail,
    ) -> Result<v1::DriftResponse, ApiError> {
        let (catalog, model, served) = (Arc::clone(catalog), Arc::clone(model), Arc::clone(served));
        let compare = move || {
            let registry = catalog.registry();
            let definition = &registry.services[&model.service];
            let project = catalog.project(registry.projects[&definition.project].as_str())?;
            let name = definition.name.as_str();
            Ok(v1::DriftResponse {
                model: Some(describe_model(name, &model)),
                unreachable_nodes: served.unreachable_nodes.clone(),
                ..compare_columns(project.service(name)?, &model, &served.columns, detail)
            })
        };
        self.node.components.blocking.run(compare).await
    }

    async fn ask_for_measured_drift(&self, model: &Model) -> Option<v1::DriftResponse> {
        let request = ReadMeasuredDrift {
            service: model.service,
            model: model.name.clone(),
            version: model.version.clone(),
            registered_at_millis: model.registered_at_millis,
        };
        let local = self.read_measured_drift(&request).await;
        let answers = self.members.ask_live_nodes(&request, || local).await;
        v1::DriftResponse::decode(&*answers.into_values().flatten().next()?).ok()
    }

    async fn read_measured_drift(&self, request: &ReadMeasuredDrift) -> Option<Vec<u8>> {
        let served = Arc::clone(self.monitor.last_days.lock().get(&request.service)?);
        let catalog = self.node.global.catalog();
        let model = catalog.registry().models_of(request.service).find(|model| {
            (&model.name, &model.version, model.registered_at_millis)
                == (&request.model, &request.version, request.registered_at_millis)
        })?;
        let response = self.compare_model(&catalog, model, &served, Detail::LargestDrifts).await;
        Some(response.ok()?.encode_to_vec())
    }
}

/// One column of a service, with the two summaries that its drift compares.
struct Comparison<'a> {
    column: &'a CatalogColumn,
    baseline: &'a Summary,
    served: Cow<'a, Summary>,
    drift: Drift,
}

fn compare_columns(
    service: &CatalogService,
    model: &Model,
    served: &Columns,
    detail: Detail,
) -> v1::DriftResponse {
    let comparisons = service.columns.iter().filter_map(|column| {
        let baseline = model.baseline.get(&*column.label)?;
        let nothing = || Cow::Owned(Summary::new(baseline.measure));
        let served = served.get(&*column.label).map_or_else(nothing, Cow::Borrowed);
        Some(Comparison { column, baseline, drift: drift::compare(baseline, &served), served })
    });
    let mut comparisons: Vec<_> = comparisons.collect();
    let column_count = comparisons.len() as u32;
    let has_drifted = |comparison: &&Comparison<'_>| comparison.drift.state == DriftState::Drifted;
    let drifted_count = comparisons.iter().filter(has_drifted).count() as u32;
    if detail == Detail::LargestDrifts {
        let index_of = |comparison: &Comparison<'_>| comparison.drift.index.unwrap_or(-1.0);
        comparisons.sort_by(|one, other| index_of(other).total_cmp(&index_of(one)));
        comparisons.truncate(LARGEST_COLUMNS);
    }
    let columns = comparisons.iter().map(describe_drift).collect();
    v1::DriftResponse { column_count, drifted_count, columns, ..Default::default() }
}

fn describe_drift(comparison: &Comparison<'_>) -> v1::ColumnDrift {
    let Comparison { column, baseline, served, drift } = comparison;
    let classes = drift.classes.iter().map(|shares| v1::DriftClass {
        label: label_class(shares.class, baseline.measure, column.categories()),
        baseline_share: shares.baseline,
        served_share: shares.served,
    });
    v1::ColumnDrift {
        name: column.label.to_string(),
        measure: baseline.measure.as_str().into(),
        state: drift.state.as_str().into(),
        psi: drift.index,
        served: Some(describe_summary(served)),
        baseline: Some(describe_summary(baseline)),
        classes: classes.collect(),
    }
}

fn label_class(class: ValueClass, measure: Measure, categories: &[String]) -> String {
    use Bound::{After, Before};
    let (lower, upper) = match class {
        ValueClass::Null => return "null".to_owned(),
        ValueClass::NonFinite => return "NaN or infinite".to_owned(),
        ValueClass::Range(lower, upper) => (lower, upper),
    };
    if measure == Measure::Category {
        return label_categories(lower, upper, categories);
    }
    let range = match (lower, upper) {
        (None, None) => "any number".to_owned(),
        (None, Some(Before(high))) => format!("under {high}"),
        (None, Some(After(high))) => format!("up to {high}"),
        (Some(Before(low)), None) => format!("{low} or more"),
        (Some(After(low)), None) => format!("over {low}"),
        (Some(Before(low)), Some(After(high))) if low == high => low.to_string(),
        (Some(Before(low)), Some(After(high))) => format!("{low} to {high}"),
        (Some(Before(low)), Some(Before(high))) => format!("{low} to under {high}"),
        (Some(After(low)), Some(After(high))) => format!("over {low} to {high}"),
        (Some(After(low)), Some(Before(high))) => format!("between {low} and {high}"),
    };
    match measure {
        Measure::Age => format!("age in seconds: {range}"),
        Measure::Hash => format!("hash group: {range}"),
        Measure::Value | Measure::Category | Measure::Length | Measure::Norm => range,
    }
}

/// Names the categories whose codes lie between two bounds.
fn label_categories(lower: Option<Bound>, upper: Option<Bound>, categories: &[String]) -> String {
    let is_above = |code: f32, bound| match bound {
        Bound::Before(number) => code >= number,
        Bound::After(number) => code > number,
    };
    let all = ["other values"].into_iter().chain(categories.iter().map(String::as_str)).zip(-1..);
    let names: Vec<_> = all
        .filter(|(_, code)| lower.is_none_or(|bound| is_above(*code as f32, bound)))
        .filter(|(_, code)| upper.is_none_or(|bound| !is_above(*code as f32, bound)))
        .map(|(name, _)| name)
        .collect();
    match names[..] {
        [] => "neighboring categories".to_owned(),
        [first, _, _, _, ..] => format!("{first} and {} more", names.len() - 1),
        _ => names.join(", "),
    }
}
