//! Executes commands, which are the only way to change the registry. The outcome is the same on
//! every node.

use super::{
    backfill::{BackfillChange, BackfillScope},
    command::{RegistryCommand, RegistryOutcome, RegistryRequest},
    generation::GenerationChange,
    model::ModelChange,
    plan::{OmittedObjects, RegistryPlan},
    quota::Quota,
    region::{ClusterSettings, Region, RegionConfig, RegionState, RegionalGroup},
    rules::{PresentRules, Rules},
    state::{HistoryEntry, Registry, View},
    stream::{StreamChange, build::BuildChange},
};
use proto::{
    conversion::value_text::format_micros,
    id::{NodeId, ProjectId, RegionId, Revision, ViewId},
    limits::REGIONS,
    name::Name,
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use std::sync::Arc;

/// Descriptions of the changes, and the plan if the command applied definitions.
pub(super) type ChangeSummary = (Vec<String>, Option<RegistryPlan>);

impl Registry {
    /// Executes a command, or returns the reasons for its refusal. A repeated request gets the
    /// outcome of the first attempt. Only changes count as attempts: a request without effect may
    /// be executed again.
    pub fn apply(&mut self, command: RegistryCommand) -> RegistryOutcome {
        self.apply_by(&PresentRules, command)
    }

    /// Like [`Self::apply`], for a command that may be older than the present rules.
    pub fn apply_by(
        &mut self,
        rules: &'static dyn Rules,
        command: RegistryCommand,
    ) -> RegistryOutcome {
        let first_outcome = command.idempotency_key.and_then(|key| self.find_outcome(key));
        if let Some(outcome) = first_outcome {
            return outcome;
        }
        let mut next = self.clone();
        // The system itself sends these commands regularly. In the history, they would replace the
        // changes of people.
        let is_regular = matches!(
            command.request,
            RegistryRequest::RecordRestoreProgress { .. }
                | RegistryRequest::RecordBackup { .. }
                | RegistryRequest::RecordTopicFact { .. }
                | RegistryRequest::RetireGateway { .. }
                | RegistryRequest::ChangeBatch { .. }
                | RegistryRequest::ChangeBackfills { change: BackfillChange::Begin { .. }, .. }
                | RegistryRequest::ChangeStream {
                    change: StreamChange::RaiseIdCutoff { .. }
                        | StreamChange::RecordOffsetsBeforeIds { .. },
                    ..
                }
                | RegistryRequest::ChangeModel { change: ModelChange::RecordSkewReport { .. } }
                | RegistryRequest::ChangeBuild {
                    change: BuildChange::FinishSlices { .. } | BuildChange::ReportProblem { .. },
                    ..
                }
                | RegistryRequest::ChangeGeneration {
                    change: GenerationChange::Renew { .. } | GenerationChange::Expire,
                    ..
                }
        ) || self.finishes_period(&command.request);
        let raises_watermarks =
            matches!(command.request, RegistryRequest::RaiseExpiryWatermarks { .. });
        let is_of_data = matches!(
            command.request,
            RegistryRequest::ChangeStream { .. } | RegistryRequest::ChangeBackfills { .. }
        );
        let changes_definitions = command.request.changes_definitions();
        let result = next.execute(rules, command.request, command.at_millis);
        match result {
            Err(refusals) => RegistryOutcome::Refused { revision: self.revision, refusals },
            Ok((changes, plan)) if changes.is_empty() => {
                RegistryOutcome::Done { revision: self.revision, changed: false, plan }
            }
            Ok((changes, plan)) => {
                let changes_streams = next.settle_streams(self, command.at_millis);
                next.revision = next.next_revision();
                if changes_definitions || changes_streams {
                    next.definitions_revision = next.revision;
                    next.forget_removed_services();
                    next.add_erasure_lists(self.next_ids.entity);
                    next.record_changed_settings(self, command.at_millis);
                    next.separate_kafka_names();
                    let sources = next.sources.values_mut();
                    for source in sources.filter(|source| source.topic_since_millis.is_none()) {
                        Arc::make_mut(source).topic_since_millis = Some(command.at_millis);
                    }
                }
                let completes_restore =
                    self.restore_progress.is_some() && next.restore_progress.is_none();
                if !is_regular || completes_restore {
                    let revision = next.revision;
                    // A rollback does not bring expired rows back, and takes no load back.
                    let previous_objects = if raises_watermarks || is_of_data {
                        Vec::new()
                    } else {
                        self.previous_objects(&next)
                    };
                    let RegistryCommand { author, at_millis, idempotency_key, .. } = command;
                    next.record_history(HistoryEntry {
                        revision,
                        author,
                        at_millis,
                        changes,
                        plan: plan.clone(),
                        idempotency_key,
                        previous_objects,
                        raises_watermarks,
                        bytes: 0,
                    });
                }
                *self = next;
                RegistryOutcome::Done { revision: self.revision, changed: true, plan }
            }
        }
    }

    /// Whether the request is one of many that a sync sends, for a period of a batch source.
    fn finishes_period(&self, request: &RegistryRequest) -> bool {
        match request {
            RegistryRequest::ChangeStream { change: StreamChange::CompleteLoad(load), .. } => {
                load.synced.is_some()
            }
            RegistryRequest::ChangeBackfills {
                view,
                change: BackfillChange::Complete { id, .. },
            } => {
                let open = self.views.get(view).and_then(|view| view.backfills.open.get(id));
                open.is_some_and(|open| matches!(open.scope, BackfillScope::Period(_)))
            }
            _ => false,
        }
    }

    fn execute(
        &mut self,
        rules: &'static dyn Rules,
        request: RegistryRequest,
        at_millis: u64,
    ) -> Result<ChangeSummary, Vec<RequestError>> {
        if self.cluster_settings.is_none()
            && !matches!(request, RegistryRequest::CreateCluster { .. })
        {
            return Err(vec![RequestError::new(
                ErrorReason::NotReady,
                "there is no cluster yet; create it with atoll init",
            )]);
        }
        let descriptions = match request {
            RegistryRequest::Apply {
                definitions,
                prune,
                expect_revision,
                breaking_changes,
                keeps_removed_rows,
            } => {
                self.check_not_restoring().map_err(|error| vec![error])?;
                self.check_revision_of_files(expect_revision, &definitions)
                    .map_err(|error| vec![error])?;
                let omitted_objects =
                    if prune { OmittedObjects::Remove } else { OmittedObjects::Keep };
                let (plan, mut next) = self.draft_by(rules, &definitions, omitted_objects);
                if keeps_removed_rows {
                    next.keep_removed_views(self, at_millis);
                }
                return self.apply_plan(plan, next, breaking_changes);
            }
            RegistryRequest::Rollback { target_revision, expect_revision, breaking_changes } => {
                self.check_not_restoring().map_err(|error| vec![error])?;
                self.check_revision(expect_revision).map_err(|error| vec![error])?;
                let (plan, next) =
                    self.draft_rollback_by(rules, target_revision).map_err(|error| vec![error])?;
                return self.apply_plan(plan, next, breaking_changes);
            }
            RegistryRequest::ReviewProposal { id, decision, reviewer, comment } => {
                return self.review_proposal(rules, id, decision, reviewer, comment, at_millis);
            }
            RegistryRequest::CreateProposal { change } => self.create_proposal(change, at_millis),
            RegistryRequest::ManageProject { project, files } => {
                self.manage_project(&project, files)
            }
            RegistryRequest::CreateCluster { settings: cluster, regions, security, format } => {
                self.format = format;
                self.create_cluster(cluster, regions).map(|mut descriptions| {
                    descriptions
                        .extend(security.map_or_default(|security| self.access.enable(security)));
                    descriptions
                })
            }
            RegistryRequest::AddRegion { settings } => self.add_joining_region(settings, at_millis),
            RegistryRequest::ChangeRegion { region, settings } => {
                self.change_region(region, settings)
            }
            RegistryRequest::SetRegionState { region, expected_state, new_state } => {
                self.set_region_state(region, expected_state, new_state)
            }
            RegistryRequest::StartRegionOperation { region, change } => {
                self.start_region_operation(region, change, at_millis)
            }
            RegistryRequest::CompleteRegionOperation { region, state_revision, target_state } => {
                self.complete_region_operation(region, state_revision, target_state)
            }
            RegistryRequest::RecordFinalArchive { region, state_revision } => {
                self.record_final_archive(region, state_revision)
            }
            RegistryRequest::CreateRegionalGroup { region, expected_number, created_by } => {
                self.create_regional_group(region, expected_number, created_by)
            }
            RegistryRequest::RaiseExpiryWatermarks { watermarks } => {
                Ok(self.raise_expiry_watermarks(&watermarks, at_millis))
            }
            RegistryRequest::RaiseFormat { format } => {
                let is_newer = format > self.format;
                self.format = self.format.max(format);
                self.add_erasure_lists(self.next_ids.entity);
                Ok(is_newer
                    .then(|| format!("use cluster format {format}"))
                    .into_iter()
                    .collect::<Vec<_>>())
            }
            RegistryRequest::RotateAuthority { change } => self.access.rotate_authority(change),
            RegistryRequest::CreateToken { token } => self.access.create_token(token, at_millis),
            RegistryRequest::RevokeToken { id } => self.access.revoke_token(id),
            RegistryRequest::SetQuota { project, quota } => self.set_quota(&project, quota),
            RegistryRequest::AnnounceRestore { source } => self.announce_restore(source),
            RegistryRequest::Restore { source, registry } => {
                self.begin_restore(source, *registry, at_millis)
            }
            RegistryRequest::RecordRestoreProgress { backup_id, loaded_parts } => {
                self.record_restore_progress(&backup_id, loaded_parts, at_millis)
            }
            RegistryRequest::ChangeGeneration { view, change } => {
                self.change_generation(view, change, at_millis)
            }
            RegistryRequest::RecordReplacedBackfill { view } => {
                Ok(self.record_replaced_backfill(view))
            }
            RegistryRequest::ChangeBackfills { view, change } => {
                self.change_backfills(view, change, at_millis)
            }
            RegistryRequest::ChangeBatch { view, change } => {
                self.change_batch(view, change, at_millis)
            }
            RegistryRequest::ChangeStore { region, store_epoch, change } => {
                self.change_store(region, store_epoch, change, at_millis)
            }
            RegistryRequest::RecordBackup { began_at_millis, is_verified } => {
                Ok(self.last_backups.record(began_at_millis, is_verified))
            }
            RegistryRequest::ChangeStream { stream, change } => {
                self.change_stream(stream, change, at_millis)
            }
            RegistryRequest::ChangeBuild { view, generation, patch, change } => Ok(self
                .change_build(view, generation, patch, change, at_millis)
                .into_iter()
                .collect()),
            RegistryRequest::RecordTopicFact { source, topic_id, fact } => {
                Ok(self.record_topic_fact(source, topic_id, fact))
            }
            RegistryRequest::ChangeModel { change } => self.change_model(change),
            RegistryRequest::ConvertView(_)
            | RegistryRequest::RecordEventLoad(_)
            | RegistryRequest::RecordWindowBuild(_)
            | RegistryRequest::RecordInheritedErasures
            | RegistryRequest::RecordInheritedDeletions(_) => {
                rules.execute_migration(self, request, at_millis)
            }
            RegistryRequest::RecordNodeRemoval { node } => Ok(self.access.record_removal(node)),
            RegistryRequest::RetireGateway { node } => {
                Ok(self.access.retire_gateway(node, at_millis))
            }
            RegistryRequest::UseJoinToken { id, node } => {
                self.access.use_join_token(id, node, at_millis)
            }
        };
        descriptions.map(|words| (words, None)).map_err(|error| vec![error])
    }

    fn record_replaced_backfill(&mut self, id: ViewId) -> Vec<String> {
        let Some(view) = self.views.get_mut(&id).filter(|view| !view.has_replaced_backfills) else {
            return Vec::new();
        };
        Arc::make_mut(view).has_replaced_backfills = true;
        let project = &self.projects[&view.project];
        vec![format!("replace backfilled rows of view {project}/{}", view.label())]
    }

    fn create_cluster(
        &mut self,
        cluster: ClusterSettings,
        regions: Vec<RegionConfig>,
    ) -> Result<Vec<String>, RequestError> {
        if let Some(present) = &self.cluster_settings {
            let message = format!(
                "cluster {} ({}) exists already; a cluster is created only once",
                present.name, present.id
            );
            return Err(RequestError::new(ErrorReason::InvalidRequest, message));
        }
        cluster.check()?;
        if regions.is_empty() {
            return Err(RequestError::for_field(
                ErrorReason::InvalidDefinition,
                "region",
                "a cluster needs at least one region",
            ));
        }
        let mut descriptions = vec![format!(
            "create cluster {} with {} shards",
            cluster.name, cluster.sharding.shards
        )];
        self.cluster_settings = Some(Arc::new(cluster));
        // A single region is active at once. With several regions, each one reports when it can
        // serve.
        let state = match regions.len() {
            1 => RegionState::Active,
            _ => RegionState::Joining,
        };
        for settings in regions {
            descriptions.extend(self.add_region(settings, state)?);
        }
        Ok(descriptions)
    }

    pub(super) fn add_region(
        &mut self,
        settings: RegionConfig,
        state: RegionState,
    ) -> Result<Vec<String>, RequestError> {
        settings.check()?;
        let name = settings.name.clone();
        if self.region(name.as_str()).is_some() {
            let message =
                format!("region {name} already exists; choose a name that no region ever had");
            return Err(RequestError::for_field(
                ErrorReason::InvalidDefinition,
                "region.name",
                message,
            ));
        }
        if self.regions.len() >= REGIONS {
            let message = format!("a cluster can have at most {REGIONS} regions");
            return Err(RequestError::for_field(ErrorReason::InvalidDefinition, "region", message));
        }
        let id = self.next_ids.region;
        self.check_store_is_not_moving(id, settings.objects.as_ref())?;
        self.next_ids.region = RegionId(id.0 + 1);
        self.regions.insert(
            id,
            Arc::new(Region {
                id,
                settings,
                state,
                group: None,
                state_revision: Revision(self.revision.0 + 1),
                operation: None,
                store_epoch: 0,
                store_move: None,
                emptied_stores: std::collections::BTreeMap::new(),
                fully_archived_at: None,
            }),
        );
        Ok(vec![format!("add region {name}")])
    }

    pub(super) fn region_mut(&mut self, id: RegionId) -> Result<&mut Region, RequestError> {
        let unknown = || {
            RequestError::for_field(
                ErrorReason::InvalidRequest,
                "region",
                format!("there is no region {id}"),
            )
        };
        self.regions.get_mut(&id).map(Arc::make_mut).ok_or_else(unknown)
    }

    fn change_region(
        &mut self,
        id: RegionId,
        settings: RegionConfig,
    ) -> Result<Vec<String>, RequestError> {
        settings.check()?;
        let region = self.region_mut(id)?;
        if region.settings.name != settings.name {
            return Err(RequestError::for_field(
                ErrorReason::InvalidDefinition,
                "region.name",
                "the name of a region cannot change",
            ));
        }
        if region.settings == settings {
            return Ok(Vec::new());
        }
        let summary = format!("change the settings of region {}", settings.name);
        region.settings = settings;
        Ok(vec![summary])
    }

    fn create_regional_group(
        &mut self,
        id: RegionId,
        expected_number: Option<u32>,
        created_by: NodeId,
    ) -> Result<Vec<String>, RequestError> {
        let region = self.region_mut(id)?;
        let present_number = region.group.map(|group| group.number);
        let number = expected_number.map_or(1, |number| number.saturating_add(1));
        if present_number == Some(number)
            && region.group.is_some_and(|group| group.created_by == created_by)
        {
            // The node repeats its request because the response was lost.
            return Ok(Vec::new());
        }
        if present_number != expected_number {
            let message = format!(
                "another node has created the group of region {}; join that group",
                region.settings.name
            );
            return Err(RequestError::for_field(ErrorReason::RevisionChanged, "region", message));
        }
        region.group = Some(RegionalGroup { number, created_by });
        Ok(vec![format!(
            "group {number} of region {} created by node {created_by}",
            region.settings.name
        )])
    }

    pub(super) fn known_project(&self, project: &Name) -> Result<ProjectId, RequestError> {
        self.project(project.as_str()).ok_or_else(|| {
            let message =
                format!("there is no project {project}; `atoll registry list` shows all projects");
            RequestError::for_field(ErrorReason::UnknownProject, "project", message)
        })
    }

    fn set_quota(&mut self, project: &Name, quota: Quota) -> Result<Vec<String>, RequestError> {
        quota.check()?;
        let id = self.known_project(project)?;
        let before = self.quota(id);
        if before == quota {
            return Ok(Vec::new());
        }
        if quota.is_unlimited() {
            self.quotas.remove(&id);
        } else {
            self.quotas.insert(id, Arc::new(quota));
        }
        Ok(vec![format!("quota of project {project}: {quota}, before {before}")])
    }

    /// Raises expiry watermarks, but only over data that the present TTL and `purge_after` no
    /// longer need, and only by one step.
    fn raise_expiry_watermarks(
        &mut self,
        watermarks: &[(ViewId, EventTime)],
        at_millis: u64,
    ) -> Vec<String> {
        let now = EventTime::saturating(at_millis.saturating_mul(1_000));
        let mut descriptions = Vec::new();
        for (id, watermark) in watermarks {
            let Some(view) = self.views.get_mut(id) else {
                continue;
            };
            let Some(retention) = view.retention_at(now) else {
                continue;
            };
            if *watermark > view.expiry_watermark
                && *watermark <= view.largest_next_watermark(retention, now)
            {
                let view: &mut View = Arc::make_mut(view);
                view.expiry_watermark = *watermark;
                if view.retention() == Some(retention) {
                    view.retention_cut = std::time::Duration::ZERO;
                }
                descriptions.push(format!(
                    "drop the expired rows of view {}/{} with event times before {}",
                    self.projects[&view.project],
                    view.label(),
                    format_time(*watermark)
                ));
            }
        }
        descriptions
    }
}

fn format_time(time: EventTime) -> String {
    format_micros(time.micros().cast_signed())
}
