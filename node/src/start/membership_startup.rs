//! Connects a node to the others, and starts what lets nodes join the cluster, find each other and leave.

use crate::{
    components::Components,
    config::NodeConfig,
    membership::{
        address_exchange::AddressExchange,
        clock_offsets::ClockHandler,
        cluster_format,
        cluster_init::{self, InitOptions, RepeatedInitHandler},
        cluster_join::{JoinHandler, JoinRequest},
        enrollment::{self, CertificateIssuer, EnrollmentRequest, SigningAuthority},
        node_registration,
        node_removal::RemovalEnforcer,
        survey::Survey,
    },
    node::Node,
    start_error::StartError,
    storage::NodeStorage,
};
use metadata::{
    group::MetadataStateHandler, raft_groups::LocalRaftGroups, region_directory::DirectoryHandler,
};
use peer::{ClusterMembership, Dispatcher, LocalNode, Mesh, NonMember, security::PeerSecurity};
use proto::id::ProcessRunId;
use runtime::workers::Workers;
use std::{sync::Arc, time::Duration};

/// Creates the connections to other nodes. If the data directory belongs to a cluster, the node connects as a
/// member of it.
pub(super) fn connect(
    settings: &NodeConfig,
    components: &Components,
    storage: &Arc<dyn NodeStorage>,
    peers: &Arc<Dispatcher>,
    raft_groups: &Arc<LocalRaftGroups>,
    workers: &Workers,
) -> Result<Arc<Mesh>, StartError> {
    let me = LocalNode {
        cluster: ClusterMembership::default(),
        node: storage.node(),
        process_run: ProcessRunId(components.entropy.id()),
        security: PeerSecurity::new(components.injected_bug),
    };
    enrollment::load_credentials(&me.security, &**storage, &components.clock)?;
    if settings.cluster.join_token_file.is_some() {
        let state = (settings.clone(), components.clone(), me.clone(), Arc::downgrade(storage));
        workers.spawn("reenrollment", state, enrollment::run_reenrollment);
    }
    peers.open_to::<EnrollmentRequest>(NonMember::Unauthenticated);
    peers.open_to::<JoinRequest>(NonMember::Authenticated);
    peers.open_to::<InitOptions>(NonMember::Authenticated);
    let check = cluster_init::remote_init_check(settings, me.cluster.clone());
    peers.check_remote_calls::<InitOptions>(check);
    let mesh = Arc::new(Mesh::new(me, Arc::clone(&components.network), peers.clone()));
    let exchange = Arc::new(AddressExchange::new(
        settings,
        Arc::clone(&components.network),
        Arc::clone(&mesh),
    ));
    peers.register(Arc::clone(&exchange));
    workers.spawn("address-exchange", (exchange, Arc::clone(raft_groups)), |(exchange, groups)| {
        exchange.run(groups)
    });
    Ok(mesh)
}

/// Lets other nodes find the metadata groups here, and join the cluster through this node.
pub(super) fn start(
    node: &Arc<Node>,
    storage: &Arc<dyn NodeStorage>,
    workers: &Workers,
) -> Result<Survey, StartError> {
    let Node { settings, peers, regional, region_directory, .. } = &**node;
    let me = node.me();
    let global = node.global.group();
    peers.register(MetadataStateHandler { global: global.clone(), regional: regional.clone() });
    peers.register(JoinHandler {
        me: me.clone(),
        global: global.clone(),
        regional: regional.clone(),
        region: node.region.name(),
        region_directory: region_directory.clone(),
        clock: node.clock(),
    });
    peers.register(RepeatedInitHandler {
        global: global.clone(),
        node: me.node,
        gateway: cluster_init::gateway_address(settings),
    });

    let clock = node.clock_offsets.clock();
    if let Some(cluster) = &global.latest().cluster_settings {
        clock.set_max_offset(Duration::from_millis(cluster.max_offset_millis));
    }
    peers.register(ClockHandler(Arc::clone(clock)));
    workers.spawn("clock-offsets", Arc::clone(node), |node| {
        node.clock_offsets.clone().run(node.regional.clone(), Arc::clone(&node.mesh))
    });

    peers.register(DirectoryHandler(region_directory.clone()));
    workers.spawn("region-directory", Arc::clone(node), |node| {
        node.region_directory.clone().run_exchange(Arc::clone(&node.mesh))
    });
    workers.spawn("region-latency", Arc::clone(node), |node| {
        node.region_directory.clone().measure(node.other_regions.clone())
    });

    let removals = RemovalEnforcer {
        global: global.clone(),
        regional: regional.clone(),
        removed_nodes: me.security.removed_nodes().clone(),
        clock: node.clock(),
    };
    workers.spawn("node-removals", removals, RemovalEnforcer::run);
    workers.spawn("peer-addresses", Arc::clone(node), |node| {
        node_registration::update_mesh_addresses(node.regional.clone(), Arc::clone(&node.mesh))
    });
    workers.spawn("peer-voters", Arc::clone(node), node_registration::update_mesh_voters);
    workers.spawn("group-discovery", Arc::clone(node), node_registration::run_group_discovery);

    let state = (global.clone(), me.clone(), Arc::downgrade(storage));
    workers.spawn("cluster-format", state, cluster_format::follow);
    start_certificates(node, storage, workers)
}

/// Signs and renews certificates. Returns the way to ask all nodes for theirs.
fn start_certificates(
    node: &Node,
    storage: &Arc<dyn NodeStorage>,
    workers: &Workers,
) -> Result<Survey, StartError> {
    let Node { settings, peers, regional, region_directory, .. } = node;
    let me = node.me();
    let global = node.global.group();
    let survey = Survey {
        global: global.clone(),
        region_directory: region_directory.clone(),
        mesh: Arc::clone(&node.mesh),
        signing: SigningAuthority::load(&**storage)?,
    };
    peers.register(survey.clone());
    if me.security.has_certificate() {
        let issuer = CertificateIssuer {
            me: me.clone(),
            global: global.clone(),
            regional: regional.clone(),
            region_directory: region_directory.clone(),
            mesh: Arc::clone(&node.mesh),
            clock: node.clock(),
            signing: survey.signing.clone(),
        };
        issuer.register(peers);
        workers.spawn(
            "decommissioned-nodes",
            issuer.clone(),
            CertificateIssuer::remove_decommissioned_nodes,
        );
        let state = (issuer.clone(), settings.node.lock_out_gateways_after.0);
        workers.spawn("departed-gateways", state, |(issuer, limit)| {
            issuer.lock_out_departed_gateways(limit)
        });
        workers.spawn_consumer(
            "certificate-renewal",
            issuer.run_renewal(Arc::downgrade(storage), settings.clone()),
        );
    }
    Ok(survey)
}
