//! The commands of the global Raft group, and their outcomes.
//!
//! The log stores commands for ever, and nodes of other versions read them. So variants are only
//! added, with a higher `VERSION`. A node stops at a command whose version it does not know.

use super::{
    access::{AccessToken, ClusterSecurity, JoinedNode, RotationChange},
    backfill::BackfillChange,
    batch::BatchChange,
    definition::{DefinitionFile, ViewDefinition},
    generation::GenerationChange,
    model::ModelChange,
    plan::RegistryPlan,
    proposal::{Person, ProposedChange, ReviewDecision},
    quota::Quota,
    region::{ClusterSettings, RegionConfig, RegionState},
    restore::RestoreSource,
    source::positions::TopicFact,
    state::{Registry, View},
    store_change::StoreChange,
    stream::{StreamChange, StreamDefinition, build::BuildChange},
};
use proto::{
    format::ClusterFormat,
    id::{NodeId, RegionId, Revision, RowSetId, SourceId, TokenId, ViewId},
    name::Name,
    reason::RequestError,
    state_machine::{self, IdempotencyKey},
    time::EventTime,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A request for a change, with its author and time: the state machine has no clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistryCommand {
    /// The caller, as the gateway identified them.
    pub author: String,
    /// When the gateway accepted the request, by its clock.
    pub at_millis: u64,
    /// Set if a client may repeat the request. Since version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<IdempotencyKey>,
    pub request: RegistryRequest,
}

/// Whether a change may break requests that work now. Commands of version 1 lack this field and
/// mean `Allowed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BreakingChanges {
    /// The caller confirmed that readers may break.
    #[default]
    Allowed,
    /// A change that breaks readers is refused, with all other changes of the command.
    Refused,
}

/// The requests to the global group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RegistryRequest {
    /// Creates the cluster, once.
    CreateCluster {
        /// The settings that never change.
        settings: ClusterSettings,
        regions: Vec<RegionConfig>,
        /// The certificate authority and the first token; an open cluster has neither.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        security: Option<ClusterSecurity>,
        /// Since version 11.
        #[serde(default, skip_serializing_if = "ClusterFormat::is_unnamed")]
        format: ClusterFormat,
    },
    /// Applies definition files. The plan is made again, for the present revision.
    Apply {
        /// Since version 8, services can have roles; since version 9, request features.
        definitions: Vec<DefinitionFile>,
        /// Whether objects that the files omit are removed.
        prune: bool,
        /// The command is refused if the definitions of its projects have changed since this revision.
        expect_revision: Option<Revision>,
        /// Whether requests that work now may fail afterwards. Since version 2.
        #[serde(default)]
        breaking_changes: BreakingChanges,
        /// Whether removed views keep their rows for a rollback. Only commands before version 9 lack it.
        #[serde(default)]
        keeps_removed_rows: bool,
    },
    /// Restores the definitions of an earlier revision, as a new revision.
    Rollback {
        /// The revision whose definitions are restored.
        target_revision: Revision,
        /// The command is refused if definitions have changed since this revision.
        expect_revision: Option<Revision>,
        /// Whether requests that work now may fail afterwards. Since version 2.
        #[serde(default)]
        breaking_changes: BreakingChanges,
    },
    /// Adds a region, which begins in the state `Joining`.
    AddRegion {
        settings: RegionConfig,
    },
    /// Changes the state of a region.
    SetRegionState {
        region: RegionId,
        /// The expected present state; the command is refused in any other.
        expected_state: RegionState,
        /// The new state.
        new_state: RegionState,
    },
    /// Creates the Raft group of a region, or replaces it by a new one.
    CreateRegionalGroup {
        region: RegionId,
        /// The expected present number of the group; `None` if the region has no group yet.
        expected_number: Option<u32>,
        created_by: NodeId,
    },
    /// Raises the expiry watermarks of views. Lower watermarks and unknown views are ignored.
    RaiseExpiryWatermarks {
        /// The views, each with the event time below which its data expires.
        watermarks: Vec<(ViewId, EventTime)>,
    },
    /// Changes the settings of a region.
    ChangeRegion {
        region: RegionId,
        /// The new settings; the name must stay the same.
        settings: RegionConfig,
    },
    /// Adds a token. Since version 10, it can have the role proposer; since version 11, it can
    /// let many nodes join.
    CreateToken {
        /// The token without its secret.
        token: AccessToken,
    },
    /// Revokes a token.
    RevokeToken {
        id: TokenId,
    },
    /// Records which node used a join token.
    UseJoinToken {
        id: TokenId,
        node: JoinedNode,
    },
    /// Records that a region has removed a node, so that all regions refuse it. Since version 6.
    RecordNodeRemoval {
        node: NodeId,
    },
    /// Records that a gateway has left and given up its id, so that all regions refuse its
    /// certificate. Since version 14.
    RetireGateway {
        node: NodeId,
    },
    /// Starts an operation on a region for an operator. Since version 4.
    StartRegionOperation {
        region: RegionId,
        change: RegionTransition,
    },
    /// Completes an operation on a region after its conditions are met. Since version 4.
    CompleteRegionOperation {
        region: RegionId,
        /// The revision in which the region entered its present state. If it differs, the
        /// conditions were those of another operation, and the command is refused.
        state_revision: Revision,
        /// The target state of the operation; the command is refused if it differs.
        target_state: RegionState,
    },
    /// Changes the request limits of a project. Since version 3.
    SetQuota {
        project: Name,
        /// The new limits; an absent field means no limit.
        quota: Quota,
    },
    /// Announces that a backup will be restored into this cluster, which never had definitions.
    /// Since version 4.
    AnnounceRestore {
        source: RestoreSource,
    },
    /// Restores the definitions of a backup, in a cluster that never had any. The rows follow.
    /// Since version 4.
    Restore {
        source: RestoreSource,
        /// The registry as the backup stores it, except that `is_copy` describes this cluster.
        registry: Box<Registry>,
    },
    /// Records how many parts of a backup are loaded, counted from the first. The last part
    /// completes the restore. Since version 4.
    RecordRestoreProgress {
        /// The id of the backup.
        backup_id: String,
        /// The number of loaded parts.
        loaded_parts: u32,
    },
    /// Takes a step in the replacement of a view's rows. Since version 8.
    ChangeGeneration {
        view: ViewId,
        change: GenerationChange,
    },
    /// Stores a proposal, unless an equal one is open. Since version 10.
    CreateProposal {
        change: ProposedChange,
    },
    /// Approves or rejects a proposal. Since version 10.
    ReviewProposal {
        id: Revision,
        decision: ReviewDecision,
        reviewer: Person,
        comment: String,
    },
    /// Says where the files of a project are, or that it is not managed by files. Since version 10.
    ManageProject {
        project: Name,
        files: Option<String>,
    },
    /// Lets all nodes write a newer format. The proposer has checked that all of them read it. Since
    /// version 11.
    RaiseFormat {
        format: ClusterFormat,
    },
    /// Takes a step in the rotation of the certificate authority. Since version 11.
    RotateAuthority {
        change: RotationChange,
    },
    /// Only release 0.3.0 sends this. It has no effect but a new revision, which each replay of the log must repeat.
    RecordReplacedBackfill {
        view: ViewId,
    },
    /// Takes one step in the change of a region's object store. Since version 13.
    ChangeStore {
        region: RegionId,
        /// The command is refused if the region has another one by now.
        store_epoch: u32,
        change: StoreChange,
    },
    /// Records a complete backup, for the metrics. Since version 13.
    RecordBackup {
        began_at_millis: u64,
        is_verified: bool,
    },
    /// Completes a load or a recovery of a stream. Since version 13.
    ChangeStream {
        stream: ViewId,
        change: StreamChange,
    },
    /// Takes a step in the build of a generation of a stream's view. Since version 13.
    ChangeBuild {
        view: ViewId,
        generation: RowSetId,
        /// The cut of the patch, if the step belongs to one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        patch: Option<Revision>,
        change: BuildChange,
    },
    /// Registers or unregisters a model, or records a skew report. Since version 13.
    ChangeModel {
        change: ModelChange,
    },
    /// Records that a region which is being evacuated has archived its last writes. Since version 14.
    RecordFinalArchive {
        region: RegionId,
        /// The command is refused if the region has entered another state since.
        state_revision: Revision,
    },
    /// Records where a source began in its topic, or accepts that Kafka has lost records. Since
    /// version 14.
    RecordTopicFact {
        source: SourceId,
        topic_id: String,
        fact: TopicFact,
    },
    /// Takes a step of a backfill. Since version 14.
    ChangeBackfills {
        view: ViewId,
        change: BackfillChange,
    },
    /// Records the progress of a batch source. Since version 14.
    ChangeBatch {
        view: ViewId,
        change: BatchChange,
    },
    /// This request and those after it are about old data. Only the crate `migrate` reads them.
    ConvertView(Value),
    #[serde(rename = "record_backfill")]
    RecordEventLoad(Value),
    #[serde(rename = "record_fill")]
    RecordWindowBuild(Value),
    RecordInheritedErasures,
    RecordInheritedDeletions(Value),
}

impl RegistryRequest {
    /// Whether the request is about definitions. All others leave the plans and caches valid that
    /// are based on definitions.
    pub(super) fn changes_definitions(&self) -> bool {
        match self {
            Self::CreateCluster { .. }
            | Self::Apply { .. }
            | Self::Rollback { .. }
            | Self::ConvertView(_)
            | Self::RaiseFormat { .. }
            | Self::Restore { .. } => true,
            Self::ChangeStream { change, .. } => {
                !matches!(change, StreamChange::RaiseIdCutoff { .. })
            }
            Self::ChangeBuild { change, .. } => matches!(
                change,
                BuildChange::Complete { .. }
                    | BuildChange::Withhold { .. }
                    | BuildChange::Suspend { .. }
            ),
            Self::ChangeGeneration { change, .. } => {
                !matches!(change, GenerationChange::Renew { .. })
            }
            Self::ReviewProposal { decision, .. } => *decision != ReviewDecision::Reject,
            Self::CreateProposal { .. }
            | Self::ManageProject { .. }
            | Self::ChangeModel { .. }
            | Self::RecordInheritedErasures
            | Self::RecordInheritedDeletions(_)
            | Self::ChangeStore { .. }
            | Self::RecordBackup { .. }
            | Self::RecordTopicFact { .. }
            | Self::RecordEventLoad(_)
            | Self::RecordWindowBuild(_)
            | Self::RecordReplacedBackfill { .. }
            | Self::ChangeBackfills { .. }
            | Self::ChangeBatch { .. }
            | Self::RotateAuthority { .. }
            | Self::AddRegion { .. }
            | Self::SetRegionState { .. }
            | Self::CreateRegionalGroup { .. }
            | Self::RaiseExpiryWatermarks { .. }
            | Self::ChangeRegion { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::UseJoinToken { .. }
            | Self::RecordNodeRemoval { .. }
            | Self::RetireGateway { .. }
            | Self::StartRegionOperation { .. }
            | Self::CompleteRegionOperation { .. }
            | Self::RecordFinalArchive { .. }
            | Self::SetQuota { .. }
            | Self::AnnounceRestore { .. }
            | Self::RecordRestoreProgress { .. } => false,
        }
    }
}

/// An operation on a region, as an operator requests it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionTransition {
    /// The expected present state; the command is refused in any other.
    pub expected_state: RegionState,
    /// The state that the region enters at once.
    pub new_state: RegionState,
    /// The state that the region enters after the conditions of the operation are met.
    pub target_state: RegionState,
    /// The reason in the operator's words.
    pub reason: String,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegistryOutcome {
    /// The command succeeded. `revision` is the new revision, or the present one if nothing had to
    /// change.
    Done {
        revision: Revision,
        /// Whether this command created the revision.
        changed: bool,
        /// The changes, for commands about definitions.
        plan: Option<RegistryPlan>,
    },
    /// The command was refused and changed nothing.
    Refused {
        /// The present revision.
        revision: Revision,
        /// The reasons.
        refusals: Vec<RequestError>,
    },
}

impl state_machine::VersionedCommand for RegistryCommand {
    const VERSION: u8 = 14;

    fn required_format(&self) -> ClusterFormat {
        match &self.request {
            RegistryRequest::Restore { registry, .. } => format_of_backup(registry),
            RegistryRequest::AddRegion { settings }
            | RegistryRequest::ChangeRegion { settings, .. }
                if settings.has_store_with_scope() =>
            {
                ClusterFormat::SAFE_DEFAULTS
            }
            RegistryRequest::ChangeStore { change, .. } if change.needs_safe_defaults() => {
                ClusterFormat::SAFE_DEFAULTS
            }
            RegistryRequest::AddRegion { settings }
            | RegistryRequest::ChangeRegion { settings, .. }
                if settings.has_newer_kafka_settings() =>
            {
                ClusterFormat::SAFE_DEFAULTS
            }
            RegistryRequest::Apply { definitions, .. }
            | RegistryRequest::ReviewProposal {
                decision: ReviewDecision::Approve { definitions, .. },
                ..
            } => format_of_definitions(definitions),
            RegistryRequest::RecordTopicFact { .. }
            | RegistryRequest::RetireGateway { .. }
            | RegistryRequest::ChangeBackfills { .. }
            | RegistryRequest::ChangeBatch { .. }
            | RegistryRequest::RecordFinalArchive { .. } => ClusterFormat::SAFE_DEFAULTS,
            RegistryRequest::ChangeBuild { patch: Some(_), .. }
            | RegistryRequest::ChangeBuild {
                change: BuildChange::Suspend { .. } | BuildChange::Resume,
                ..
            } => ClusterFormat::SAFE_DEFAULTS,
            RegistryRequest::ChangeBuild {
                change: BuildChange::FinishSlices { lists_with_long_texts, .. },
                ..
            } if !lists_with_long_texts.is_empty() => ClusterFormat::SAFE_DEFAULTS,
            RegistryRequest::ChangeStream { change: StreamChange::CompleteLoad(load), .. }
                if load.needs_safe_defaults() =>
            {
                ClusterFormat::SAFE_DEFAULTS
            }
            _ => ClusterFormat::EVENT_STREAMS,
        }
    }

    fn version(&self) -> u8 {
        let format = match self.request {
            RegistryRequest::CreateCluster { format, .. }
            | RegistryRequest::RaiseFormat { format } => format,
            _ => self.required_format(),
        };
        if format >= ClusterFormat::SAFE_DEFAULTS { Self::VERSION } else { 13 }
    }
}

/// The format in which all nodes can read these files.
fn format_of_definitions(files: &[DefinitionFile]) -> ClusterFormat {
    let mut sources = files.iter().flat_map(|file| &file.sources);
    let mut streams = files.iter().flat_map(|file| &file.streams);
    if sources.any(|source| source.dead_letter_topic.is_some())
        || streams.any(StreamDefinition::needs_safe_defaults)
        || files.iter().flat_map(|file| &file.views).any(ViewDefinition::needs_safe_defaults)
    {
        return ClusterFormat::SAFE_DEFAULTS;
    }
    ClusterFormat::EVENT_STREAMS
}

fn has_newer_definitions(registry: &Registry) -> bool {
    let is_newer_view = |view: &View| {
        registry.view_definition(view).needs_safe_defaults()
            || registry.stream_definition(view).is_some_and(|stream| stream.needs_safe_defaults())
            || view.stream.as_ref().is_some_and(|stream| !stream.key_roles.is_empty())
    };
    let mut services = registry.services.values();
    let mut programs =
        services.clone().filter_map(|service| registry.compile_service(service).ok()?);
    registry.views.values().any(|view| is_newer_view(view))
        || services.any(|service| service.has_computed_key())
        || programs.any(|program| !program.is_known_to_old_release())
}

/// The format that a cluster needs to restore the definitions of a backup.
fn format_of_backup(registry: &Registry) -> ClusterFormat {
    let mut builds =
        registry.generations.values().flat_map(|generations| generations.builds.values());
    if registry.is_copy
        || registry.restore_without_history.is_some()
        || registry.earlier_history.as_ref().is_some_and(|earlier| earlier.divides_by_origin)
        || builds
            .any(|build| !build.lists_with_long_texts.is_empty() || !build.patches.is_default())
        || registry.views.values().any(|view| !view.backfills.is_empty())
        || registry.views.values().any(|view| !view.feature_order.is_empty())
        || registry.is_consistent() && has_newer_definitions(registry)
        || registry.entities.values().any(|entity| entity.has_no_owner)
        || registry.erasure_lists.values().any(|list| !list.distant_owner_keys.is_empty())
        || registry.regions.values().any(|region| region.settings.has_newer_kafka_settings())
        || registry.regions.values().any(|region| region.settings.has_store_with_scope())
        || registry
            .earlier_history
            .iter()
            .flat_map(|earlier| &earlier.related)
            .any(|folder| folder.scope.is_some())
        || registry.sources.values().any(|source| {
            source.requires_time_zone
                || source.qualified_name.is_some()
                || !source.positions.is_empty()
                || source.settings.dead_letter_topic.is_some()
                || source.has_moved_dead_letters
        })
    {
        return ClusterFormat::SAFE_DEFAULTS;
    }
    ClusterFormat::EVENT_STREAMS
}
