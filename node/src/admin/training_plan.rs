//! The plan of a training set: the tables of its views, and the steps that compute each column. Clients
//! pass the steps to the crate `training`, so they need to know nothing about definitions.

mod computed;
mod erased_keys;
mod steps;
mod stream;
mod trial;

use crate::{
    admin::monitoring::view_stats::ViewStatsHandler, endpoints::catalog_feed::CatalogFeed,
};
use datapath::error::ApiError;
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use history::table::{column_name, owner_columns, view_path};
use proto::{
    backfill::{BackfillRules, ReplacedPeriod},
    conversion::value_json,
    reason::ErrorReason,
};
use registry::{
    Catalog,
    backfill::Backfills,
    catalog::{CatalogColumn, CatalogView, FeatureSource},
    earlier_history::EarlierView,
    expiry::EarlierSettings,
    generation::{Generations, Switch},
    region::Region,
};
use std::{collections::BTreeSet, sync::Arc};
use wire::{TRAINING_PLAN_VERSION, v1};

/// Plans training sets.
pub struct TrainingPlanner {
    pub view_stats: Arc<ViewStatsHandler>,
    pub catalog_feed: Arc<CatalogFeed>,
}

impl AdminCallHandler<v1::DescribeTrainingSetRequest> for TrainingPlanner {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::DescribeTrainingSetRequest,
    ) -> Result<v1::DescribeTrainingSetResponse, ApiError> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        let applied = self.catalog_feed.current();
        let drafted = trial::draft_catalog(&applied, &request)?;
        let response = Self::describe(&request, &applied, drafted.as_ref())?;
        if let Some(drafted) = &drafted {
            self.view_stats.check_corrected_keys(applied.registry(), drafted.registry()).await?;
        }
        let project = drafted.as_ref().unwrap_or(&applied).project(&request.project)?;
        for described in &response.views {
            let view = project.view(&described.name)?;
            erased_keys::check_are_blanked(&self.view_stats, view, &applied, drafted.as_ref())
                .await?;
        }
        Ok(response)
    }
}

impl TrainingPlanner {
    /// Plans a request without definitions, for a caller that reads no history.
    pub(super) fn describe_training_set(
        &self,
        request: &v1::DescribeTrainingSetRequest,
    ) -> Result<v1::DescribeTrainingSetResponse, ApiError> {
        Self::describe(request, &self.catalog_feed.current(), None)
    }

    fn describe(
        request: &v1::DescribeTrainingSetRequest,
        applied: &Catalog,
        drafted: Option<&Catalog>,
    ) -> Result<v1::DescribeTrainingSetResponse, ApiError> {
        if request.plan_version < TRAINING_PLAN_VERSION {
            let message = format!(
                "this client is too old to compute training sets, because it does not ask for \
                 `plan_version` {TRAINING_PLAN_VERSION}; upgrade the client to the cluster's release"
            );
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "plan_version", message));
        }
        let catalog = drafted.unwrap_or(applied);
        let project = catalog.project(&request.project)?;
        if let Some(progress) = &catalog.registry().restore_progress {
            return Err(ApiError::new(ErrorReason::NotReady, progress.describe()));
        }

        let mut response = v1::DescribeTrainingSetResponse {
            plan_version: TRAINING_PLAN_VERSION,
            ..Default::default()
        };
        let (columns, inputs) = match (request.service.as_str(), &request.features[..]) {
            ("", features @ [_, ..]) => (project.features(features)?, Vec::new()),
            (name, []) if !name.is_empty() => {
                let service = project.service(name)?;
                let definition = catalog.registry().service(project.id, name);
                let definition = definition.expect("a catalog has the services of its registry");
                if let Some(program) = &service.program {
                    response.computed = computed::describe_columns(&definition.computed, program);
                    response.expression_steps = computed::describe_steps(program);
                }
                (service.columns.clone(), service.inputs.clone())
            }
            _ => {
                return Err(ApiError::new(
                    ErrorReason::InvalidRequest,
                    "name either a feature service or features",
                ));
            }
        };
        let mut reads = Vec::<&FeatureSource>::new();
        for (position, column) in columns.iter().chain(&inputs).enumerate() {
            let is_hidden = position >= columns.len();
            let view = match &column.source {
                FeatureSource::View { view, .. } => view,
                FeatureSource::Computed(_) => continue,
                FeatureSource::Request(features) => {
                    let feature = &features[column.feature];
                    response.request.push(v1::TrainingColumn {
                        name: column.label.to_string(),
                        table_column: feature.name.to_string(),
                        r#type: column.ty.to_string(),
                        categories: column.categories().to_vec(),
                        is_hidden,
                        ..Default::default()
                    });
                    continue;
                }
            };
            if drafted.is_some() {
                trial::check_has_history(view, column.feature, applied, catalog)?;
            }
            let known = reads.iter().position(|read| read.is_same_read(&column.source));
            let index = known.unwrap_or(reads.len());
            if known.is_none() {
                stream::check_is_not_importing(view, catalog)?;
                reads.push(&column.source);
                let mut described = describe_view(view, &column.source, catalog);
                trial::postpone_new_ids(&mut described, view, applied);
                response.views.push(described);
            }
            response.columns.push(v1::TrainingColumn {
                view: index as u32,
                is_hidden,
                ..describe_column(column, view, catalog)
            });
        }
        Ok(response)
    }
}

/// A decommissioned region no longer holds the view, but its tables have what it accepted.
pub(super) fn list_archiving_regions<'a>(
    view: &CatalogView,
    catalog: &'a Catalog,
) -> Vec<&'a Region> {
    let residency = catalog.registry().residencies.get(&view.definition.residency);
    let regions = catalog.registry().regions.values().map(|region| &**region);
    regions.filter(|region| residency.is_none_or(|set| set.contains(&region.id))).collect()
}

fn list_periods(
    view: &CatalogView,
    differs: impl Fn(&EarlierSettings) -> bool,
) -> Vec<v1::TrainingPeriod> {
    let to_period = |earlier: &EarlierSettings| v1::TrainingPeriod {
        since_us: earlier.since_millis.cast_signed() * 1_000,
        until_us: earlier.until_millis.cast_signed() * 1_000,
    };
    view.definition
        .earlier_settings
        .iter()
        .filter(|earlier| differs(earlier))
        .map(to_period)
        .collect()
}

/// The period between a backup and its restore, if the old cluster has changed a setting in it.
fn find_lost_period(
    view: &CatalogView,
    catalog: &Catalog,
    has_changed: impl Fn(&EarlierView) -> bool,
) -> Option<v1::TrainingPeriod> {
    let earlier = catalog.registry().earlier_history.as_ref()?;
    let period = v1::TrainingPeriod {
        since_us: earlier.backup_began_millis.cast_signed() * 1_000,
        until_us: earlier.restored_at_millis?.cast_signed() * 1_000,
    };
    has_changed(earlier.views.get(&view.definition.id)?).then_some(period)
}

/// What the served generation lacks changes when a TTL grows, and when another generation is served.
fn describe_purges(view: &CatalogView) -> Vec<v1::TrainingPurge> {
    let generations = view.generations.as_deref();
    let switches = generations.into_iter().flat_map(Generations::switches);
    let purges = view.definition.purges.iter().map(|purge| purge.at_millis);
    let times: BTreeSet<u64> = switches.map(|switch| switch.at_millis).chain(purges).collect();
    let mut steps = Vec::<v1::TrainingPurge>::new();
    for millis in times {
        let generation = generations.map_or(view.row_set, |generations| {
            generations.switch_before(millis).original_generation()
        });
        let purged_before_us =
            view.definition.purged_before(generation, millis).micros().cast_signed();
        if purged_before_us != steps.last().map_or(0, |last| last.purged_before_us) {
            steps.push(v1::TrainingPurge { at_us: millis.cast_signed() * 1_000, purged_before_us });
        }
    }
    steps
}

fn describe_restore(view: &CatalogView, catalog: &Catalog) -> Option<v1::TrainingRestore> {
    let earlier = catalog.registry().earlier_history.as_ref()?;
    let copies = earlier.assign_copies(&view.definition, catalog.registry());
    let restore = v1::TrainingRestore {
        at_us: earlier.restored_at_millis?.cast_signed() * 1_000,
        transactions: copies.into_keys().map(history::copy_transaction_id).collect(),
    };
    (!restore.transactions.is_empty()).then_some(restore)
}

/// The table of a stream records a gap instead.
fn find_restore_without_history(
    view: &CatalogView,
    catalog: &Catalog,
) -> Option<v1::TrainingPeriod> {
    let restore = catalog.registry().restore_without_history?;
    if view.definition.events().is_some() || view.definition.revisions.created > restore.revision {
        return None;
    }
    Some(v1::TrainingPeriod {
        since_us: restore.began_at_millis.cast_signed() * 1_000,
        until_us: restore.ended_at_millis.cast_signed() * 1_000,
    })
}

fn describe_keys(read: &FeatureSource) -> Vec<v1::TrainingKey> {
    let FeatureSource::View { view, entity, .. } = read else { return Vec::new() };
    let renamed = view.definition.renamed_keys();
    let keys = view.entity.keys.iter().zip(&entity.keys).enumerate();
    keys.map(|(index, (key, in_lookups))| {
        let feature = read.feature_keys().and_then(|keys| keys.labels[index].as_deref());
        v1::TrainingKey {
            name: in_lookups.name.to_string(),
            table_column: key.name.to_string(),
            r#type: key.ty.as_str().into(),
            feature: feature.unwrap_or_default().to_owned(),
            event_field: renamed.get(&key.name).map_or_default(ToString::to_string),
        }
    })
    .collect()
}

/// Older clients refuse a plan with this field, because they would count every row.
fn describe_backfills(backfills: &Backfills) -> Option<v1::TrainingBackfills> {
    if backfills.is_empty() {
        return None;
    }
    let BackfillRules { last_id, void, replacing, periods } = backfills.rules();
    let describe_period =
        |ReplacedPeriod { start, end, id }| v1::ReplacedPeriod { start_us: start, end_us: end, id };
    Some(v1::TrainingBackfills {
        last_id,
        void: void.into_iter().collect(),
        replacing: replacing.into_iter().collect(),
        periods: periods.into_iter().map(describe_period).collect(),
    })
}

fn describe_view(view: &CatalogView, read: &FeatureSource, catalog: &Catalog) -> v1::TrainingView {
    let regions = list_archiving_regions(view, catalog);
    let archived = stream::find_stream(view, catalog).unwrap_or(view);
    let switches = archived.generations.as_deref().into_iter().flat_map(Generations::switches);
    let describe_switch = |switch: &Switch| v1::TrainingSwitch {
        generation: switch.generation.0,
        at_us: switch.at_millis.cast_signed() * 1_000,
        revision: switch.revision.0,
    };
    let history = catalog.registry().training_history(&archived.definition);
    v1::TrainingView {
        name: view.definition.label(),
        id: archived.definition.id.0,
        path: history.map_or_default(|_| view_path(archived, catalog)),
        keys: describe_keys(read),
        ttl_us: view.definition.settings.ttl.span().map(|ttl| ttl.millis() * 1_000),
        regions: regions.iter().map(|region| region.settings.name.to_string()).collect(),
        residency: view.definition.residency.0.into(),
        role: read.role().map_or_default(ToString::to_string),
        switches: switches.map(describe_switch).collect(),
        owner_columns: owner_columns(view)
            .into_iter()
            .map(|index| view.entity.keys[index].name.to_string())
            .collect(),
        purges: describe_purges(view),
        restore: describe_restore(archived, catalog),
        restore_without_history: find_restore_without_history(view, catalog),
        stream: stream::describe_stream(view, catalog),
        backfills: describe_backfills(&view.definition.backfills),
        other_ttls: list_periods(view, |earlier| earlier.ttl != view.definition.settings.ttl)
            .into_iter()
            .chain(find_lost_period(view, catalog, |earlier| earlier.had_other_ttl))
            .collect(),
        events: view.definition.aggregation.as_ref().map(|aggregation| v1::TrainingEvents {
            fields: aggregation
                .events
                .fields
                .iter()
                .map(|field| (field.name.to_string(), field.ty.as_str().into()))
                .collect(),
            max_future_us: (catalog.max_future() + catalog.max_offset()).as_micros() as u64,
            known_after_us: aggregation
                .load
                .as_ref()
                .and_then(|load| load.known_after_micros)
                .unwrap_or(0),
            expressions: stream::describe_expressions(&aggregation.events).collect(),
            has_plain_float_sums: aggregation.float_sums.is_plain(),
            has_full_precision: stream::serves_full_precision(view, catalog),
        }),
    }
}

fn describe_column(
    column: &CatalogColumn,
    view: &CatalogView,
    catalog: &Catalog,
) -> v1::TrainingColumn {
    let feature = &view.definition.features[usize::from(column.feature.0)];
    let default = feature.default.as_ref().and_then(|default| default.value(feature.ty()).ok());
    let windows = view.definition.window_computations(&feature.name);
    v1::TrainingColumn {
        other_defaults: list_periods(view, |earlier| {
            view.definition.had_other_default_at(column.feature, earlier.since_millis)
        })
        .into_iter()
        .chain(find_lost_period(view, catalog, |earlier| {
            earlier.other_defaults.contains(&column.feature)
        }))
        .collect(),
        name: column.label.to_string(),
        view: 0,
        is_hidden: false,
        expression_step: 0,
        table_column: column_name(feature).to_string(),
        r#type: column.ty.to_string(),
        stored_type: feature.ty().to_string(),
        default_json: default
            .map(|value| value_json::render(&value))
            .filter(|json| !json.is_null())
            .map(|json| json.to_string()),
        default_for_null: feature.default_for_null,
        categories: column.categories().to_vec(),
        feature: feature.name.to_string(),
        steps: steps::plan_steps(view, column.feature),
        lacks_inherited_events: stream::lacks_inherited_events(view, &windows, catalog),
    }
}
