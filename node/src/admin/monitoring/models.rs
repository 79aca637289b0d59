//! Registers models with their services, checks their manifests, and records skew reports.

mod manifest;

use crate::{
    admin::training_plan::TrainingPlanner, endpoints::catalog_feed::CatalogFeed, node::Node,
};
use datapath::error::ApiError;
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use metadata::registry_client::idempotency_key;
use proto::{
    plural::counted, reason::ErrorReason, state_machine::IdempotencyKey, suggestion::suggest_names,
};
use registry::{
    Catalog, RegistryRequest,
    catalog::CatalogService,
    model::{FeatureSkew, Model, ModelChange, SkewReport},
};
use statistics::{Bin, Distribution, Measure, Summary, drift::to_baseline_bins};
use std::{collections::BTreeMap, sync::Arc};
use wire::{TRAINING_PLAN_VERSION, v1};

const MAX_NAME_BYTES: usize = 128;
const MAX_GIVEN_BINS: usize = 64;
/// Larger counts could overflow their sums. No training set is summarized from this many rows.
const MAX_COUNT: u64 = 1 << 48;
const MAX_SKEWED_FEATURES: usize = 50;
const MAX_CAUSES: usize = 16;
/// The number of differences between a manifest and a service that a refusal names.
const QUOTED_DIFFERENCES: usize = 4;

/// Answers the calls about registered models.
pub struct ModelHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub training: Arc<TrainingPlanner>,
}

impl AdminCallHandler<v1::RegisterModelRequest> for ModelHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RegisterModelRequest,
    ) -> Result<v1::RegisteredModel, ApiError> {
        context.caller.require_in_project(Permission::Write, &request.project)?;
        self.register_model(context, request).await
    }
}

impl AdminCallHandler<v1::CheckManifestRequest> for ModelHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CheckManifestRequest,
    ) -> Result<v1::CheckManifestResponse, ApiError> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        let plan = request.plan.unwrap_or_default();
        self.check_manifest(&request.project, &request.service, &plan)?;
        Ok(v1::CheckManifestResponse {})
    }
}

impl AdminCallHandler<v1::UnregisterModelRequest> for ModelHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::UnregisterModelRequest,
    ) -> Result<v1::UnregisterModelResponse, ApiError> {
        context.caller.require_in_project(Permission::Write, &request.project)?;
        self.unregister_model(context, &request).await
    }
}

impl AdminCallHandler<v1::ListModelsRequest> for ModelHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListModelsRequest,
    ) -> Result<v1::ListModelsResponse, ApiError> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        self.list_models(&request)
    }
}

impl AdminCallHandler<v1::RecordSkewReportRequest> for ModelHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RecordSkewReportRequest,
    ) -> Result<v1::RecordSkewReportResponse, ApiError> {
        context.caller.require_in_project(Permission::Write, &request.project)?;
        self.record_skew_report(context, request).await?;
        Ok(v1::RecordSkewReportResponse {})
    }
}

impl ModelHandler {
    pub(super) async fn register_model(
        &self,
        context: &AdminContext,
        request: v1::RegisterModelRequest,
    ) -> Result<v1::RegisteredModel, ApiError> {
        let v1::RegisterModelRequest { project, service, name, version, .. } = &request;
        context.note.write(format!("model {name} {version} of {project}/{service}"));
        check_name("name", name)?;
        check_name("version", version)?;
        if let Some(plan) = &request.plan {
            self.check_manifest(project, service, plan)?;
        }
        let catalog = self.catalog_feed.current();
        let service = catalog.project(project)?.service(service)?;
        let model = Model {
            service: service.id,
            baseline: parse_baseline(service, &request)?,
            name: request.name,
            version: request.version,
            author: context.caller.author(),
            registered_at_millis: self.node.clock().now().wall_millis(),
        };
        let (name, version) = (model.name.clone(), model.version.clone());
        self.change_model(context, None, ModelChange::Register(model)).await?;
        // An earlier request may have registered it.
        let catalog = self.node.global.catalog();
        let model = find_model(&catalog, &request.project, &request.service, &name, &version)?;
        Ok(describe_model(&request.service, model))
    }

    /// Fails unless a service returns the columns of the training set that had the plan `trained`.
    pub(super) fn check_manifest(
        &self,
        project: &str,
        service: &str,
        trained: &v1::DescribeTrainingSetResponse,
    ) -> Result<(), ApiError> {
        if trained.plan_version != TRAINING_PLAN_VERSION {
            let message = format!(
                "the manifest has a plan of version {}, but this server reads version \
                 {TRAINING_PLAN_VERSION}; send the plan unchanged, or upgrade the server",
                trained.plan_version
            );
            return Err(invalid("manifest", message));
        }
        let request = v1::DescribeTrainingSetRequest {
            project: project.to_owned(),
            service: service.to_owned(),
            plan_version: TRAINING_PLAN_VERSION,
            ..Default::default()
        };
        let served = self.training.describe_training_set(&request)?;
        let mut differences = manifest::list_differences(trained, &served)?;
        if differences.is_empty() {
            return Ok(());
        }
        let more = differences.len().saturating_sub(QUOTED_DIFFERENCES);
        if more > 0 {
            differences.truncate(QUOTED_DIFFERENCES);
            differences.push(format!("and {}", counted(more, "more difference")));
        }
        let message = format!(
            "service {service} would not give the model what it was trained on: {}. Train the model on \
             this service, or give it a service with the features, order and settings of its training set",
            differences.join("; ")
        );
        Err(invalid("manifest", message))
    }

    pub(super) async fn unregister_model(
        &self,
        context: &AdminContext,
        request: &v1::UnregisterModelRequest,
    ) -> Result<v1::UnregisterModelResponse, ApiError> {
        let v1::UnregisterModelRequest { project, service, name, version, request_id } = request;
        context.note.write(format!("model {name} {version} of {project}/{service}"));
        check_name("name", name)?;
        check_name("version", version)?;
        let id = self.catalog_feed.current().project(project)?.service(service)?.id;
        let change =
            ModelChange::Unregister { service: id, name: name.clone(), version: version.clone() };
        self.change_model(context, idempotency_key(request_id, request)?, change).await?;
        Ok(v1::UnregisterModelResponse {})
    }

    pub(super) fn list_models(
        &self,
        request: &v1::ListModelsRequest,
    ) -> Result<v1::ListModelsResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let id = catalog.project(&request.project)?.service(&request.service)?.id;
        let registry = catalog.registry();
        let models = registry.models_of(id).map(|model| describe_model(&request.service, model));
        Ok(v1::ListModelsResponse {
            models: models.collect(),
            skew_report: registry.skew_reports.get(&id).map(|report| describe_skew(report)),
        })
    }

    pub(super) async fn record_skew_report(
        &self,
        context: &AdminContext,
        request: v1::RecordSkewReportRequest,
    ) -> Result<(), ApiError> {
        context.note.write(format!("service {}/{}", request.project, request.service));
        let service =
            self.catalog_feed.current().project(&request.project)?.service(&request.service)?.id;
        let is_small = |feature: &v1::SkewedFeature| {
            let mut names = feature.causes.keys().chain([&feature.name]);
            feature.causes.len() <= MAX_CAUSES && names.all(|name| name.len() <= 4 * MAX_NAME_BYTES)
        };
        let given = request.report.filter(|report| {
            report.features.len() <= MAX_SKEWED_FEATURES && report.features.iter().all(is_small)
        });
        let given = given.ok_or_else(|| {
            let message = format!(
                "send a report with at most {MAX_SKEWED_FEATURES} features and {MAX_CAUSES} causes"
            );
            invalid("report", message)
        })?;
        let features = given.features.into_iter().map(|feature| FeatureSkew {
            name: feature.name,
            values: feature.values,
            causes: feature.causes.into_iter().collect(),
        });
        let report = SkewReport {
            author: context.caller.author(),
            start_micros: given.start_us,
            end_micros: given.end_us,
            values: given.values,
            differences: given.differences,
            unexplained: given.unexplained,
            features: features.collect(),
        };
        self.change_model(context, None, ModelChange::RecordSkewReport { service, report }).await
    }

    async fn change_model(
        &self,
        context: &AdminContext,
        key: Option<IdempotencyKey>,
        change: ModelChange,
    ) -> Result<(), ApiError> {
        let request = RegistryRequest::ChangeModel { change };
        self.node.global.change(&context.caller.author(), key, request).await.map(drop)
    }
}

fn invalid(field: &str, message: String) -> ApiError {
    ApiError::for_field(ErrorReason::InvalidRequest, field, message)
}

/// Names become labels of metrics, and parts of addresses and of sentences.
fn check_name(field: &str, name: &str) -> Result<(), ApiError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-+/:".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let message = format!(
        "a model's {field} must have 1 to {MAX_NAME_BYTES} characters, which can be ASCII letters, \
         digits and . _ - + / :"
    );
    Err(invalid(field, message))
}

/// An empty name or version is left open.
pub(super) fn find_model<'a>(
    catalog: &'a Catalog,
    project: &str,
    service: &str,
    name: &str,
    version: &str,
) -> Result<&'a Arc<Model>, ApiError> {
    let registry = catalog.registry();
    let service = &registry.services[&catalog.project(project)?.service(service)?.id];
    let [name, version] = [name, version].map(|text| Some(text).filter(|text| !text.is_empty()));
    Ok(registry.find_model(service, name, version)?)
}

fn parse_baseline(
    service: &CatalogService,
    request: &v1::RegisterModelRequest,
) -> Result<BTreeMap<String, Summary>, ApiError> {
    let served: BTreeMap<_, _> =
        service.columns.iter().map(|column| (&*column.label, column)).collect();
    let mut baseline = BTreeMap::new();
    for given in &request.columns {
        let name = &given.name;
        let refuse = |problem: String| {
            invalid("columns", format!("the training data's column {name} {problem}"))
        };
        let column = served.get(name.as_str()).ok_or_else(|| {
            let hint = suggest_names(name, served.keys().copied(), "columns of the service");
            refuse(format!("is not returned by service {}; {hint}", request.service))
        })?;
        let measure = Measure::for_column(column.ty, column.categories());
        if Measure::from_name(&given.measure) != Some(measure) {
            return Err(refuse(format!(
                "is summarized by its {:?}, but the service's column by its {:?}; build the \
                 training set from the service",
                given.measure,
                measure.as_str()
            )));
        }
        if !given.categories.is_empty() && given.categories != column.categories() {
            return Err(refuse(format!(
                "has other categories than in service {}, so its codes mean other values; build the \
                 training set from that service",
                request.service
            )));
        }
        let summary = parse_summary(given, measure).ok_or_else(|| {
            refuse(format!("needs at least one value, and at most {MAX_GIVEN_BINS} bins with finite bounds in order"))
        })?;
        if baseline.insert(name.clone(), summary).is_some() {
            return Err(refuse("is given twice".to_owned()));
        }
    }
    if baseline.is_empty() {
        return Err(invalid(
            "columns",
            "summarize at least one column of the training data".into(),
        ));
    }
    Ok(baseline)
}

fn parse_summary(given: &v1::BaselineColumn, measure: Measure) -> Option<Summary> {
    let mut counts =
        given.histogram.iter().map(|bin| bin.count).chain([given.nulls, given.non_finite]);
    if given.histogram.len() > MAX_GIVEN_BINS || counts.any(|count| count > MAX_COUNT) {
        return None;
    }
    let bins =
        given.histogram.iter().map(|bin| Bin { low: bin.low, high: bin.high, count: bin.count });
    let numbers = to_baseline_bins(measure, &Distribution::from_bins(bins)?);
    let mut summary = Summary {
        nulls: given.nulls,
        non_finite: given.non_finite,
        numbers,
        ..Summary::new(measure)
    };
    let total = summary.total();
    summary.samples = if given.samples == 0 { total } else { given.samples.min(total) };
    (summary.samples > 0).then_some(summary)
}

pub(super) fn describe_model(service: &str, model: &Model) -> v1::RegisteredModel {
    v1::RegisteredModel {
        service: service.to_owned(),
        name: model.name.clone(),
        version: model.version.clone(),
        author: model.author.clone(),
        registered_at_us: model.registered_at_millis.cast_signed() * 1_000,
        columns: model.baseline.len() as u32,
        examples: model.baseline.values().map(Summary::total).max().unwrap_or(0),
    }
}

fn describe_skew(report: &SkewReport) -> v1::SkewSummary {
    let features = report.features.iter().map(|feature| v1::SkewedFeature {
        name: feature.name.clone(),
        values: feature.values,
        causes: feature.causes.clone().into_iter().collect(),
    });
    v1::SkewSummary {
        start_us: report.start_micros,
        end_us: report.end_micros,
        values: report.values,
        differences: report.differences,
        unexplained: report.unexplained,
        features: features.collect(),
        author: report.author.clone(),
    }
}
