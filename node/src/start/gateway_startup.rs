//! Starts the handlers of administrative calls, the gateway and its listeners for clients.

use super::{
    JoinedCluster, NodeEnvironment, bound_listeners::ClientListeners, shard_runtime::ShardRuntime,
};
use crate::{
    admin::{
        AdminHandler, debug_bundle::DebugBundle, lag_collector::LagCollector,
        registry_handler::RegistryHandler, row_explainer::RowExplainer, tokens::TokenHandler,
    },
    components::Components,
    config::{FeastCompat, MemoryBudget, NodeConfig, NodeRole},
    controllers::region_operations::RegionOperationDriver,
    endpoints::{access_guard, catalog_feed::CatalogFeed},
    membership::gossip::liveness::Liveness,
    metrics,
    start_error::StartError,
    storage::NodeStorage,
};
use gateway::{
    ClientTraffic, FeastCompatibility, FeastConfig, Gateway, Readiness,
    access::AccessGuard,
    admission::CallMemory,
    lookup::replicas::{
        CrossRegionFetchHandler, FetchClient, HedgeMetrics, RemoteRowCache, RemoteRowCacheCapacity,
        ReplicaFetcher,
    },
    write::primaries::{
        confirmations::ConfirmationWaiter,
        forwarding::ForwardedWriteHandler,
        router::{CrossRegionWrites, WriteRouter},
        rpc::{WriteClient, WriteForwarder},
    },
};
use ingest::{
    IngestService, MAX_IN_FLIGHT_KIB, ReaderEnvironment, SourceConnector, SourceMetrics,
    SourceOperator, SourceProgressTable,
};
use metadata::{
    MetadataGroups, region_directory::RegionDirectory, registry_client::RegistryClient,
};
use proto::{id::ClusterId, limits::MESSAGE_BYTES};
use raft::group::BlockingExecutor;
use replication::PrimaryId;
use runtime::workers::Workers;
use shards::{
    backup::restore::{RestoreHandler, RestoreWriter},
    maintenance::consistency_check::ConsistencyChecker,
    scans::{BackupReader, ScanHandler, ShardScanner},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::{Semaphore, watch};
use wire::v1::admin_service_server::AdminServiceServer;

/// Builds and serves the gateway.
pub(super) struct GatewayStartup<'a> {
    settings: &'a NodeConfig,
    components: &'a Components,
    memory: &'a MemoryBudget,
    call_memory: &'a CallMemory,
    cluster: ClusterId,
    max_offset: Duration,
    guard: AccessGuard,
}

/// Starts access control and the handlers of administrative calls, which the gateway serves.
pub(super) fn prepare<'a>(
    environment: NodeEnvironment<'a>,
    cluster: &JoinedCluster,
    runtime: &ShardRuntime,
    liveness: Liveness,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<(GatewayStartup<'a>, Arc<AdminHandler>), StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let JoinedCluster { groups, global, region_directory, .. } = cluster;
    let (guard, audit_log, guard_revision) =
        access_guard::start(global, components, storage, workers);
    let gateway = GatewayStartup {
        settings,
        components,
        memory: environment.memory,
        call_memory: environment.call_memory,
        cluster: cluster.id,
        max_offset: global.catalog().max_offset(),
        guard,
    };
    let catalog_feed = CatalogFeed::start(global, runtime.shard_events.clone(), workers)?;
    let region_operation_driver = RegionOperationDriver::start(
        global,
        region_directory,
        &runtime.mesh,
        &runtime.peers,
        &runtime.shard_events,
        workers,
    );
    let (backup_reader, restore_writer) =
        gateway.register_backup_handlers(runtime, global, region_directory);
    let (consistency_checker, row_explainer) =
        register_row_handlers(runtime, global, region_directory, components, workers);
    let source_operator = register_source_handler(runtime, environment, global, groups);
    let admin = Arc::new(AdminHandler {
        tokens: TokenHandler::new(cluster.id, global, guard_revision),
        catalog_feed,
        clock_offsets: runtime.clocks.clone(),
        debug_bundle: DebugBundle::new(&environment.memory.fill_in(settings), &components.clock),
        global: Arc::clone(global),
        regional: groups.regional.clone(),
        region: runtime.region.clone(),
        other_regions: runtime.others.clone(),
        shard_status_table: runtime.table.clone(),
        store: Arc::clone(&runtime.store),
        liveness,
        region_operation_driver,
        backup_reader,
        restore_writer,
        consistency_checker,
        row_explainer,
        region_directory: region_directory.clone(),
        mesh: Arc::clone(&runtime.mesh),
        position_collector: runtime.positions.clone(),
        lag_collector: register_lag_handler(runtime, global, components),
        audit_log,
        source_operator,
        clock: Arc::clone(&components.clock),
    });
    Ok((gateway, admin))
}

/// Registers the handlers with which other nodes compare this node's rows with theirs and read
/// single rows. Returns the checker and the explainer that do the same from this node.
fn register_row_handlers(
    runtime: &ShardRuntime,
    global: &Arc<RegistryClient>,
    region_directory: &RegionDirectory,
    components: &Components,
    workers: &Workers,
) -> (ConsistencyChecker, RowExplainer) {
    let checker = ConsistencyChecker::new(
        Arc::clone(&runtime.store),
        runtime.reader.clone(),
        runtime.region.clone(),
        region_directory.clone(),
        Arc::clone(&runtime.mesh),
        runtime.shard_events.clone(),
        Arc::clone(&components.clock),
        components.blocking,
    );
    runtime.peers.register(checker.clone());
    checker.clone().start_scrubber(Arc::clone(global), workers);
    let explainer = RowExplainer(checker.clone());
    runtime.peers.register(explainer.clone());
    (checker, explainer)
}

/// Registers the handler with which other nodes learn how far this node has read its sources.
/// Returns the operator of the region's sources.
fn register_source_handler(
    runtime: &ShardRuntime,
    environment: NodeEnvironment<'_>,
    global: &Arc<RegistryClient>,
    groups: &MetadataGroups,
) -> Arc<SourceOperator> {
    let NodeEnvironment { settings, components, .. } = environment;
    let operator = Arc::new(SourceOperator {
        global: Arc::clone(global),
        regional: groups.regional.clone(),
        region: runtime.region.clone(),
        connector: SourceConnector {
            region: runtime.region.id(),
            settings: Arc::new(settings.clone()),
            topics: Arc::clone(&components.topics),
            catalogs: global.catalogs(),
            clock: Arc::clone(&components.clock),
        },
        table: SourceProgressTable::default(),
        mesh: Arc::clone(&runtime.mesh),
    });
    let handler = Arc::clone(&operator);
    runtime.peers.register(handler);
    operator
}

/// Registers the handler with which other nodes read the staleness of this node's shards.
/// Returns a collector that requests it from all nodes.
fn register_lag_handler(
    runtime: &ShardRuntime,
    global: &RegistryClient,
    components: &Components,
) -> LagCollector {
    let lags = LagCollector::new(
        runtime.region.id(),
        global.catalogs(),
        runtime.table.clone(),
        runtime.streams.clone(),
        Arc::clone(&runtime.mesh),
        Arc::clone(&components.clock),
    );
    runtime.peers.register(lags.clone());
    lags
}

impl GatewayStartup<'_> {
    /// Creates the components that the gateway uses.
    fn gateway_dependencies(
        &self,
        runtime: &ShardRuntime,
        readiness: watch::Receiver<Readiness>,
        admin: Arc<AdminHandler>,
    ) -> gateway::GatewayDependencies {
        let clock = &self.components.clock;
        let (global, catalog_feed) = (&admin.global, &admin.catalog_feed);
        let fetch_client = FetchClient::new(self.cluster, Arc::clone(&runtime.mesh));
        let hedges = HedgeMetrics::default();
        let security = runtime.mesh.local_node().security.clone();
        let mut metrics = metrics::new_registry(
            metrics::ProcessMetrics::new(&**clock, security),
            &runtime.store,
            runtime.table.clone(),
            runtime.progress.clone(),
        );
        hedges.register(&mut metrics);
        metrics::register_region_metrics(&mut metrics, Arc::clone(&admin));
        let sources = SourceMetrics(Arc::clone(&admin.source_operator));
        metrics.register_collector(Box::new(sources));
        let replicas = ReplicaFetcher::new(
            self.cluster,
            runtime.region.clone(),
            Arc::new(runtime.reader.clone()),
            fetch_client,
            runtime.others.clone(),
            Arc::clone(clock),
            hedges,
        );
        let replicas = Arc::new(replicas.with_remote_row_cache(self.remote_row_cache(runtime)));
        runtime.peers.register(CrossRegionFetchHandler::new(
            Arc::clone(&replicas),
            Arc::clone(&self.call_memory.responses),
        ));
        gateway::GatewayDependencies {
            region: runtime.region.name(),
            catalogs: catalog_feed.subscribe(),
            replicas,
            writer: self.client_write_router(runtime, global),
            scanner: Arc::new(ShardScanner::new(
                Arc::clone(&runtime.store),
                runtime.reader.clone(),
                runtime.region.clone(),
                Arc::clone(&runtime.mesh),
                self.components.blocking,
            )),
            registry: Arc::new(RegistryHandler::new(
                Arc::clone(global),
                Arc::clone(catalog_feed),
                admin.source_operator.connector.clone(),
            )),
            cluster: admin,
            clock: Arc::clone(clock),
            entropy: Arc::clone(&self.components.entropy),
            memory: self.call_memory.clone(),
            guard: self.guard.clone(),
            readiness,
            metrics,
            settings: self.gateway_settings(),
        }
    }

    /// The cache for rows of views that this region does not hold. A simulated node has none,
    /// because the cache library writes real files.
    fn remote_row_cache(&self, runtime: &ShardRuntime) -> Option<RemoteRowCache> {
        let folder = self.settings.node.data_dir.join("cache");
        let erase_within = runtime.store.settings().erase_within;
        let open_cache = || {
            RemoteRowCache::new(
                RemoteRowCacheCapacity {
                    memory_bytes: self.memory.remote_read_cache,
                    disk_bytes: self.settings.remote_read_cache.disk.0,
                },
                folder,
                erase_within,
                Arc::clone(&self.components.clock),
                self.cluster,
            )
        };
        (self.components.blocking == BlockingExecutor::Threads).then(open_cache)
    }

    /// Returns the reader that a backup uses for rows, and the writer that a restore uses. Also
    /// registers the handler with which other regions write rows that only this region holds.
    fn register_backup_handlers(
        &self,
        runtime: &ShardRuntime,
        global: &Arc<RegistryClient>,
        region_directory: &RegionDirectory,
    ) -> (BackupReader, RestoreWriter) {
        let restore_writer = RestoreWriter {
            writer: self.new_write_router(runtime, global),
            global: Arc::clone(global),
            region: runtime.region.clone(),
            mesh: Arc::clone(&runtime.mesh),
            region_directory: region_directory.clone(),
            clock: Arc::clone(&self.components.clock),
            entropy: Arc::clone(&self.components.entropy),
        };
        let handler = RestoreHandler(restore_writer.clone());
        runtime.peers.register(handler);
        let scans = ScanHandler::new(
            Arc::clone(&runtime.store),
            runtime.reader.clone(),
            Arc::clone(&self.components.clock),
            self.components.blocking,
        );
        let backup_reader = BackupReader::new(
            Arc::new(scans),
            runtime.region.clone(),
            Arc::clone(global),
            Arc::clone(&runtime.mesh),
            region_directory.clone(),
        );
        (backup_reader, restore_writer)
    }

    /// Creates a router that writes only in this region.
    fn new_regional_write_router(&self, runtime: &ShardRuntime) -> WriteRouter {
        WriteRouter::new(
            self.cluster,
            runtime.region.clone(),
            runtime.shard_writer.clone(),
            WriteClient(Arc::clone(&runtime.mesh)),
            Arc::clone(&self.components.clock),
            self.max_offset,
        )
    }

    /// Creates a router that writes in this region, and in other regions when this one cannot
    /// accept a write.
    fn new_write_router(
        &self,
        runtime: &ShardRuntime,
        global: &Arc<RegistryClient>,
    ) -> Arc<WriteRouter> {
        let clock = &self.components.clock;
        let write_router = self.new_regional_write_router(runtime);
        Arc::new(write_router.with_other_regions(CrossRegionWrites {
            catalogs: global.catalogs(),
            forwarder: WriteForwarder {
                mesh: Arc::clone(&runtime.mesh),
                other_regions: runtime.others.clone(),
            },
            confirmation_waiter: ConfirmationWaiter {
                region: runtime.region.clone(),
                confirmations: runtime.confirmations.clone(),
                mesh: Arc::clone(&runtime.mesh),
                catalogs: global.catalogs(),
                clock: Arc::clone(clock),
            },
        }))
    }

    /// Creates the write router for clients, and accepts writes that other regions forward.
    fn client_write_router(
        &self,
        runtime: &ShardRuntime,
        global: &Arc<RegistryClient>,
    ) -> Arc<WriteRouter> {
        let write_router = self.new_write_router(runtime, global);
        let clock = Arc::clone(&self.components.clock);
        let forwarded_write_handler =
            ForwardedWriteHandler::new(Arc::clone(&write_router), global.catalogs(), clock);
        runtime.peers.register(forwarded_write_handler);
        write_router
    }

    fn gateway_settings(&self) -> gateway::GatewayConfig {
        let feast = &self.settings.feast;
        let is_gateway = self.settings.node.roles.contains(&NodeRole::Gateway);
        gateway::GatewayConfig {
            client_traffic: match is_gateway {
                true => ClientTraffic::Accepted,
                false => ClientTraffic::Refused,
            },
            feast: FeastConfig {
                project: feast.project.as_ref().map(ToString::to_string),
                compat: match feast.compat {
                    FeastCompat::Spec => FeastCompatibility::Spec,
                    FeastCompat::Python => FeastCompatibility::Python,
                },
            },
            slow_lookup: self.settings.log.slow_lookup(),
            slow_write: self.settings.log.slow_write(),
            ..gateway::GatewayConfig::default()
        }
    }

    /// Starts to read the sources of the region. Their rows are written like those of clients, but
    /// never in another region, which could not tell a reader that was replaced.
    fn start_ingestion(
        &self,
        gateway: &Gateway,
        runtime: &ShardRuntime,
        operator: &SourceOperator,
        workers: &Workers,
    ) {
        let environment = ReaderEnvironment {
            injected_bug: self.components.injected_bug,
            writer: Arc::new(self.new_regional_write_router(runtime)),
            admission: Arc::clone(gateway.admission()),
            catalogs: operator.global.catalogs(),
            clock: Arc::clone(&self.components.clock),
            entropy: Arc::clone(&self.components.entropy),
            executor: self.components.blocking,
            in_flight_kib: Semaphore::new(MAX_IN_FLIGHT_KIB),
        };
        let me = runtime.mesh.local_node();
        let service = Arc::new(IngestService {
            region: runtime.region.id(),
            own_id: PrimaryId { node: me.node, process_run: me.process_run },
            placements: operator.regional.watch(),
            proposer: Arc::new(operator.regional.clone()),
            connector: operator.connector.clone(),
            environment: Arc::new(environment),
            table: operator.table.clone(),
        });
        service.start(workers);
    }

    /// Starts the gateway, which serves clients until the node stops. Returns the addresses of its
    /// gRPC and HTTP listeners.
    pub(super) fn serve(
        &self,
        listeners: ClientListeners,
        runtime: &ShardRuntime,
        readiness: watch::Receiver<Readiness>,
        admin: Arc<AdminHandler>,
        workers: &Workers,
    ) -> (SocketAddr, SocketAddr) {
        let ClientListeners { grpc, http, max_connections, .. } = listeners;
        let dependencies = self.gateway_dependencies(runtime, readiness, Arc::clone(&admin));
        let gateway = &Arc::new(Gateway::new(dependencies));
        let addresses = (grpc.address(), http.address());
        admin.debug_bundle.set_gateway(gateway);
        self.start_ingestion(gateway, runtime, &admin.source_operator, workers);
        // A backup's definitions may be larger than the library's default limit.
        let admin = AdminServiceServer::from_arc(admin).max_decoding_message_size(MESSAGE_BYTES);
        let services = gateway::grpc::services(gateway).add_service(admin);
        let router = gateway::http::router(gateway);
        let (guard, admission) = (self.guard.clone(), Arc::clone(gateway.admission()));
        let (stop_grpc, stop_http) = (workers.wait_for_stop(), workers.wait_for_stop());
        workers.spawn_server(
            "grpc-server",
            grpc.serve_grpc(services, guard, admission, max_connections, stop_grpc),
        );
        workers.spawn_server("http-server", http.serve_http(router, max_connections, stop_http));
        addresses
    }
}
