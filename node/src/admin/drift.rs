//! Compares what a service has served with the training data of its models.
//!
//! That takes a while for a service with thousands of columns. The service's owner does it in each
//! round anyway, for the alerts, so the console shows the owner's result.

use super::{
    AdminHandler, AdminPeerHandler,
    feature_statistics::describe_summary,
    models::{describe_model, find_model},
};
use crate::monitoring::Columns;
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
    drift::{self, Bound, DriftState, ValueClass},
};
use std::{collections::BTreeMap, sync::Arc};
use wire::v1;

/// Drift covers a whole day by default, because most traffic differs between day and night.
const DRIFT_HOURS: u32 = 24;
/// How many columns `largest_only` returns.
const LARGEST_COLUMNS: usize = 30;

/// Asks for the drift that the callee has measured in its last round.
#[derive(Serialize, Deserialize)]
pub struct ReadMeasuredDrift {
    service: ServiceId,
    model: String,
    version: String,
    /// Tells the model from an earlier one with the same name and version.
    registered_at_us: i64,
}

impl Call for ReadMeasuredDrift {
    const NUMBER: u8 = 80;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    /// An encoded [`v1::DriftResponse`].
    type Response = Option<Vec<u8>>;
    type Encoding = Postcard;
}

/// For each service, the largest drifts of the newest version of each of its models.
pub type MeasuredDrift = BTreeMap<ServiceId, Vec<v1::DriftResponse>>;

#[async_trait]
impl Handler<ReadMeasuredDrift> for AdminPeerHandler {
    async fn call(
        &self,
        _: NodeId,
        request: ReadMeasuredDrift,
    ) -> Result<Option<Vec<u8>>, PeerHandlerError> {
        Ok(self.admin()?.read_measured_drift(&request))
    }
}

impl AdminHandler {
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
        let models = vec![Arc::clone(model)];
        let response = self.compare_models(&catalog, service.id, models, hours).await?.remove(0);
        Ok(if request.largest_only { keep_largest(response) } else { response })
    }

    /// Compares the last day of a service with the newest version of each of its models.
    pub(crate) async fn measure_drift(
        &self,
        catalog: &Arc<Catalog>,
        service: ServiceId,
    ) -> Result<Vec<v1::DriftResponse>, ApiError> {
        let models = catalog.registry().newest_models_of(service).cloned().collect();
        let responses = self.compare_models(catalog, service, models, DRIFT_HOURS).await?;
        Ok(responses.into_iter().map(keep_largest).collect())
    }

    /// Returns a response for each of some models of one service.
    async fn compare_models(
        &self,
        catalog: &Arc<Catalog>,
        service: ServiceId,
        models: Vec<Arc<Model>>,
        hours: u32,
    ) -> Result<Vec<v1::DriftResponse>, ApiError> {
        let (served, unreachable_nodes) = self.read_served(service, hours).await?;
        let catalog = Arc::clone(catalog);
        let compare = move || {
            let registry = catalog.registry();
            let definition = &registry.services[&service];
            let project = catalog.project(registry.projects[&definition.project].as_str())?;
            let name = definition.name.as_str();
            let service = project.service(name)?;
            let responses = models.iter().map(|model| v1::DriftResponse {
                model: Some(describe_model(name, model)),
                unreachable_nodes: unreachable_nodes.clone(),
                ..compare_columns(service, model, &served)
            });
            Ok(responses.collect())
        };
        self.node.components.blocking.run(compare).await
    }

    async fn ask_for_measured_drift(&self, model: &Model) -> Option<v1::DriftResponse> {
        let request = ReadMeasuredDrift {
            service: model.service,
            model: model.name.clone(),
            version: model.version.clone(),
            registered_at_us: model.registered_at_millis.cast_signed() * 1_000,
        };
        let answers = self.ask_live_nodes(&request, || self.read_measured_drift(&request)).await;
        v1::DriftResponse::decode(&*answers.into_values().flatten().next()?).ok()
    }

    fn read_measured_drift(&self, request: &ReadMeasuredDrift) -> Option<Vec<u8>> {
        let is_wanted = |model: &v1::RegisteredModel| {
            (&model.name, &model.version, model.registered_at_us)
                == (&request.model, &request.version, request.registered_at_us)
        };
        let measured = self.monitor.measured_drift.lock();
        let mut responses = measured.get(&request.service)?.iter();
        let response = responses.find(|response| response.model.as_ref().is_some_and(is_wanted))?;
        Some(response.encode_to_vec())
    }
}

fn compare_columns(service: &CatalogService, model: &Model, served: &Columns) -> v1::DriftResponse {
    let columns = service.columns.iter().filter_map(|column| {
        let baseline = model.baseline.get(&*column.label)?;
        let nothing = Summary::new(baseline.measure);
        Some(describe_drift(column, baseline, served.get(&*column.label).unwrap_or(&nothing)))
    });
    let columns: Vec<_> = columns.collect();
    let drifted = columns.iter().filter(|column| column.state == DriftState::Drifted.as_str());
    v1::DriftResponse {
        column_count: columns.len() as u32,
        drifted_count: drifted.count() as u32,
        columns,
        ..Default::default()
    }
}

fn keep_largest(mut response: v1::DriftResponse) -> v1::DriftResponse {
    let index_of = |column: &v1::ColumnDrift| column.psi.unwrap_or(-1.0);
    response.columns.sort_by(|one, other| index_of(other).total_cmp(&index_of(one)));
    response.columns.truncate(LARGEST_COLUMNS);
    response.columns.shrink_to_fit();
    response
}

fn describe_drift(column: &CatalogColumn, baseline: &Summary, served: &Summary) -> v1::ColumnDrift {
    let drift = drift::compare(baseline, served);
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
