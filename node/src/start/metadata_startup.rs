//! Starts a node's metadata: the node joins or initializes a cluster, connects to the global group
//! and the group of its region, and initializes the regional group if it is the first voter there.
//!
//! A node that restarts begins with the state on its disk and waits for no quorum.

mod cluster_membership;
mod only_voter;

use crate::{
    components::Components,
    config::{ClusterConfig, NodeConfig, NodeRole},
    membership::{cluster_init::InitRequest, cluster_join::find_groups_through_seeds},
    start_error::{MetadataError, io},
    storage::NodeStorage,
};
use cluster_membership::GroupStartup;
use gateway::Readiness;
use metadata::{
    MetadataGroups,
    group::{LastReportFile, MetadataGroup},
    placement_policy,
    raft_groups::{LocalRaftGroups, MeshRaftNetwork},
};
use only_voter::{OnlyVoterCheck, other_seeds};
use peer::{LocalNode, Mesh};
use proto::{
    id::{NodeId, RegionId},
    injected_bug::InjectedBug,
    state_machine::StateMachine,
};
use raft::{
    group::{
        PeerAddress, RaftGroup, RaftGroupConfig, RaftGroupId, RaftGroupStorage, RaftTiming,
        state_machine::ApplyCommand,
    },
    placement::{Placement, PlacementCommand, PlacementOutcome},
};
use registry::{Registry, RegistryCommand, RegistryOutcome, RegistryRequest};
use runtime::workers::Workers;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use store::disk::Disk;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

/// How long each step waits for a group that is being initialized, which has one voter.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The readiness message of a node that belongs to no cluster.
const NO_CLUSTER_MESSAGE: &str = "no cluster yet: run `atoll init`, or set cluster.seeds";
/// How often seeds are called, and how often the node checks for groups that other nodes
/// initialize.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often seeds are called again while no known node sends the registry.
const SEED_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The inputs for starting metadata.
pub struct MetadataStartup<'a> {
    pub settings: &'a NodeConfig,
    /// The cluster's settings, if this node is to initialize the cluster without `atoll init`.
    pub cluster_config: Option<&'a ClusterConfig>,
    /// The clock, randomness and other system components.
    pub components: &'a Components,
    /// The disk with the Raft logs and snapshots.
    pub disk: Arc<dyn Disk>,
    /// The storage of the applied state.
    pub storage: &'a dyn NodeStorage,
    /// The connections to the other nodes.
    pub mesh: &'a Arc<Mesh>,
    pub me: &'a LocalNode,
    /// Reports why the node is not ready, until it is.
    pub readiness: &'a watch::Sender<Readiness>,
    /// Receives the group of the region once it has started.
    pub regional: Arc<OnceLock<MetadataGroup<Placement>>>,
}

/// The group of this node's region, as the registry names it.
#[derive(Clone, Copy)]
struct RegionalGroupEntry {
    region: RegionId,
    number: u32,
    /// Whether this process has added it, so that the group cannot exist yet.
    is_new: bool,
}

impl MetadataStartup<'_> {
    /// Starts both groups once the node belongs to a cluster, and waits until that cluster has a format
    /// in which the node can work.
    pub async fn start_groups(
        &self,
        groups: &LocalRaftGroups,
        init_requests: &mut mpsc::Receiver<InitRequest>,
        workers: &Workers,
    ) -> Result<MetadataGroups, MetadataError> {
        let global =
            self.join_or_init_cluster(GroupStartup { groups, workers }, init_requests).await?;
        self.connect_to_global_group(&global).await?;
        let registry = self.wait_for_registry(&global).await?;
        let group = self.wait_for_regional_group(&global, &registry).await?;
        let RegionalGroupEntry { region, number, .. } = group;
        let regional = self
            .start_group(
                RaftGroupId::Regional { region, number },
                Placement::apply,
                RaftTiming::within_a_region(),
                workers,
            )
            .await?;
        groups.set_regional(regional.member().cloned());
        self.regional.get_or_init(|| regional.clone());
        self.init_regional_group(&global, &regional, group).await?;
        self.connect_to_regional_group(&global, &regional).await?;
        let report = |reason| self.report_waiting(reason);
        migrate::format::upgrade(&global, &*self.components.clock, report).await;
        Ok(MetadataGroups { global, regional, region })
    }

    fn can_vote(&self) -> bool {
        self.settings.node.roles.contains(&NodeRole::Voter)
    }

    /// Sets the reason that `/readyz` gives, and logs it if it is a new one.
    fn report_waiting(&self, reason: String) {
        let previous = self.readiness.send_replace(Readiness::NotReady(reason.clone()));
        if !matches!(previous, Readiness::NotReady(previous) if previous == reason) {
            tracing::info!(%reason, "the node waits");
        }
    }

    /// Starts the global group. `regions` is the number of regions in the cluster, if it is known:
    /// the Raft timeouts depend on it.
    async fn start_global_group(
        &self,
        regions: Option<usize>,
        startup: &mut GroupStartup<'_>,
    ) -> Result<MetadataGroup<Registry>, MetadataError> {
        let timing = load_or_choose_timing(&*self.disk, regions).map_err(|error| {
            MetadataError::Disk(io("store the timing of the global group")(error).to_string())
        })?;
        let global = self
            .start_group(RaftGroupId::Global, migrate::registry::apply, timing, startup.workers)
            .await?;
        startup.groups.set_global(global.member().cloned());
        Ok(global)
    }

    /// Starts a group. If this node may vote, it runs a Raft member.
    async fn start_group<S: StateMachine>(
        &self,
        id: RaftGroupId,
        apply_command: ApplyCommand<S>,
        timing: RaftTiming,
        workers: &Workers,
    ) -> Result<MetadataGroup<S>, MetadataError> {
        let member = if self.can_vote() {
            Some(self.start_raft_member(id, apply_command, timing).await?)
        } else {
            None
        };
        let last_report = LastReportFile::open(
            Arc::clone(&self.disk),
            format!("raft/{id}"),
            self.components.blocking,
        );
        let group =
            MetadataGroup::start(id, member, self.own_address(), last_report, self.mesh, workers);
        workers.spawn_job(format!("{id}-only-voter"), self.only_voter_check().run(group.clone()));
        Ok(group)
    }

    fn only_voter_check(&self) -> OnlyVoterCheck {
        OnlyVoterCheck {
            settings: self.settings.clone(),
            components: self.components.clone(),
            me: self.me.clone(),
            regional: Arc::clone(&self.regional),
        }
    }

    /// Whether this is `atoll serve --single`, which starts without looking for other nodes.
    fn is_single(&self) -> bool {
        self.cluster_config.is_some() && other_seeds(self.settings).is_empty()
    }

    async fn start_raft_member<S: StateMachine>(
        &self,
        id: RaftGroupId,
        apply_command: ApplyCommand<S>,
        timing: RaftTiming,
    ) -> Result<RaftGroup<S>, MetadataError> {
        let files = RaftGroupStorage {
            disk: Arc::clone(&self.disk),
            directory: format!("raft/{id}"),
            applied: self.storage.applied_state(&id.to_string()),
            blocking: self.components.blocking,
        };
        let settings = RaftGroupConfig {
            timing,
            is_only_voter_confirmed_by_node: !self.is_single(),
            is_disk_trusted: (self.components.injected_bug)
                .has(InjectedBug::RestartedVoterIsTrusted),
            first_segment_bytes: self.components.first_segment_bytes,
            ..RaftGroupConfig::default()
        };
        let network = Arc::new(MeshRaftNetwork(Arc::clone(self.mesh)));
        Ok(RaftGroup::start(id, self.me.node, apply_command, files, settings, network).await?)
    }

    fn own_address(&self) -> PeerAddress {
        PeerAddress {
            address: self.settings.peer_address(),
            location: self.settings.node.region.to_string(),
        }
    }

    fn self_as_only_voter(&self) -> BTreeMap<NodeId, PeerAddress> {
        BTreeMap::from([(self.me.node, self.own_address())])
    }

    /// Connects to the global group through the seeds, if this node does not know its voters.
    async fn connect_to_global_group(
        &self,
        global: &MetadataGroup<Registry>,
    ) -> Result<(), MetadataError> {
        if knows_members(global).await? || global.is_reachable() {
            return Ok(());
        }
        if self.settings.cluster.seeds.is_empty() {
            return Err(MetadataError::NoSeeds);
        }
        let join_response = self.call_seeds_until_joined().await;
        global.set_nodes_with_state(join_response.nodes_with_registry());
        global.update_info(join_response.global());
        Ok(())
    }

    /// Waits until the node has the registry of an initialized cluster.
    async fn wait_for_registry(
        &self,
        global: &MetadataGroup<Registry>,
    ) -> Result<Arc<Registry>, MetadataError> {
        let mut states = global.watch();
        loop {
            if global.latest().cluster_settings.is_none() {
                self.report_waiting("the cluster's metadata has not reached this node yet".into());
            }
            let initialized = states.wait_for(|registry| registry.cluster_settings.is_some());
            if let Ok(registry) = timeout(SEED_RETRY_INTERVAL, initialized).await {
                return Ok(Arc::clone(&registry.expect("the group owns the sender and is alive")));
            }
            // The known nodes may have been removed meanwhile.
            if !global.is_reachable()
                && let Ok(join_response) =
                    find_groups_through_seeds(self.settings, self.components, self.me).await
            {
                global.set_nodes_with_state(join_response.nodes_with_registry());
                global.update_info(join_response.global());
            }
        }
    }

    /// Returns this node's region and the number of its regional group. If the region has no group
    /// yet and this node may vote, it registers itself as the node that initializes the group.
    async fn wait_for_regional_group(
        &self,
        global: &MetadataGroup<Registry>,
        registry: &Registry,
    ) -> Result<RegionalGroupEntry, MetadataError> {
        let name = self.settings.node.region.as_str();
        let no_region = || MetadataError::NoRegion(name.to_owned());
        let region_id = registry.region(name).ok_or_else(no_region)?.id;
        let mut is_new = false;
        loop {
            let registry = global.latest();
            let region = registry.regions.get(&region_id).ok_or_else(no_region)?;
            if let Some(group) = region.group {
                return Ok(RegionalGroupEntry { region: region_id, number: group.number, is_new });
            }
            self.report_waiting(format!("region {name} has no group yet"));
            if self.can_vote() {
                let request = RegistryRequest::CreateRegionalGroup {
                    region: region_id,
                    expected_number: None,
                    created_by: self.me.node,
                };
                match self.propose_change(global, "create the region's group", request).await {
                    Ok(true) => {
                        is_new = true;
                        continue;
                    }
                    // If another node was first, its group appears in the registry shortly.
                    Ok(false) | Err(MetadataError::Refused { .. }) => {}
                    Err(error) => {
                        tracing::info!(%error, "the region's group could not be created; retrying");
                    }
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Initializes the regional group if the registry names this node as its founder.
    async fn init_regional_group(
        &self,
        global: &MetadataGroup<Registry>,
        regional: &MetadataGroup<Placement>,
        entry: RegionalGroupEntry,
    ) -> Result<(), MetadataError> {
        let region_id = entry.region;
        let registry = global.latest();
        let region = registry.regions.get(&region_id);
        let group = region.and_then(|region| region.group);
        let Some(member) = regional
            .member()
            .filter(|_| group.is_some_and(|group| group.created_by == self.me.node))
        else {
            return Ok(());
        };
        if member.has_missing_segments() {
            return Ok(());
        }
        if !member.is_initialized().await? {
            let may_exist = !entry.is_new && !self.is_single();
            if may_exist && self.only_voter_check().find_existing_group(regional).await {
                return Ok(());
            }
            member.initialize(self.self_as_only_voter()).await?;
        }
        if regional.latest().policy.is_some() {
            return Ok(());
        }
        let Some(policy) = placement_policy(&registry, region_id) else {
            return Ok(());
        };
        let operation = "initialize the region's placement";
        let command = PlacementCommand::SetPolicy(policy);
        let applied = regional.propose(&command, INIT_TIMEOUT).await;
        match applied.map_err(|source| MetadataError::Propose { operation, source })?.outcome {
            PlacementOutcome::Done { .. } => Ok(()),
            PlacementOutcome::Refused { refusal, .. } => {
                Err(MetadataError::Refused { operation, reason: refusal.to_string() })
            }
        }
    }

    /// Connects to the regional group through the seeds, if this node does not know its voters.
    async fn connect_to_regional_group(
        &self,
        global: &MetadataGroup<Registry>,
        regional: &MetadataGroup<Placement>,
    ) -> Result<(), MetadataError> {
        while !knows_members(regional).await? && !regional.is_reachable() {
            self.report_waiting("no seed knows the region's group yet".into());
            if let Ok(join_response) =
                find_groups_through_seeds(self.settings, self.components, self.me).await
            {
                global.update_info(join_response.global());
                regional.update_info(join_response.regional());
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns whether the request has changed the registry.
    async fn propose_change(
        &self,
        global: &MetadataGroup<Registry>,
        operation: &'static str,
        request: RegistryRequest,
    ) -> Result<bool, MetadataError> {
        let at_millis = self.components.clock.now().wall_millis();
        let command =
            RegistryCommand { idempotency_key: None, author: "atoll".into(), at_millis, request };
        let applied = global.propose(&command, INIT_TIMEOUT).await;
        let outcome =
            applied.map_err(|source| MetadataError::Propose { operation, source })?.outcome;
        let refusals = match outcome {
            RegistryOutcome::Done { changed, .. } => return Ok(changed),
            RegistryOutcome::Refused { refusals, .. } => refusals,
        };
        let reasons: Vec<_> = refusals.iter().map(|error| error.message.as_str()).collect();
        let reason = reasons.join("; ");
        Err(MetadataError::Refused { operation, reason })
    }
}

/// Whether this node's Raft member has joined the group, so that it knows the voters.
async fn knows_members<S: StateMachine>(group: &MetadataGroup<S>) -> Result<bool, MetadataError> {
    match group.member() {
        Some(member) => Ok(member.is_initialized().await?),
        None => Ok(false),
    }
}

/// The folder of the marker file.
const MARKER_DIRECTORY: &str = "raft";
/// The marker file. It exists if the cluster has several regions.
const MARKER_FILE: &str = "between-regions";

/// Returns the timing for a cluster with this number of regions, or the stored timing if the number
/// is not known yet. A cluster that once had several regions retains the longer timeouts.
///
/// A member of the global group needs its Raft timeouts at its start, before it can read the
/// group's state, so a marker file stores the choice.
fn load_or_choose_timing(disk: &dyn Disk, regions: Option<usize>) -> std::io::Result<RaftTiming> {
    let has_marker = disk.list(MARKER_DIRECTORY)?.iter().any(|name| name == MARKER_FILE);
    if has_marker {
        return Ok(RaftTiming::between_regions());
    }
    if regions.is_none_or(|regions| regions < 2) {
        return Ok(RaftTiming::within_a_region());
    }
    disk.create_dir(MARKER_DIRECTORY)?;
    disk.create(&format!("{MARKER_DIRECTORY}/{MARKER_FILE}"), 0)?.sync()?;
    disk.sync_dir(MARKER_DIRECTORY)?;
    Ok(RaftTiming::between_regions())
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::disk::RealDisk;

    #[test]
    fn cluster_of_several_regions_retains_longer_timeouts() {
        let dir = tempfile::tempdir().unwrap();
        let check = |regions, expected| {
            // Reopens the disk, as another process run would.
            let disk = RealDisk::open(dir.path()).unwrap();
            assert_eq!(load_or_choose_timing(&disk, regions).unwrap(), expected);
        };
        check(None, RaftTiming::within_a_region());
        check(Some(1), RaftTiming::within_a_region());
        check(Some(3), RaftTiming::between_regions());
        check(None, RaftTiming::between_regions());
        check(Some(1), RaftTiming::between_regions());
    }
}
