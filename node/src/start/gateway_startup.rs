//! Starts the gateway with its listeners, the administrative calls, and the readers of the region's sources.

use super::{bound_listeners::ClientListeners, monitoring_startup};
use crate::{
    admin::{
        AdminHandler, AdminPeerHandler,
        access::tokens::TokenHandler,
        conversions::{ConfirmRevision, FlushOldTable, ReportConversionProblems},
        definitions::RegistryHandler,
        diagnostics::{debug_bundle::DebugBundle, row_explainer::RowExplainer},
        erasures::{
            CheckErasedFiles, FindListEntries, ReportErasures, erased_events::BlankingWriter,
        },
        history::{
            ArchiveLookups, ArchiveReporter, ErasureFinder, ReportArchive, ReportWholeArchive,
            object_store::ProbeStore, sharing::AccessTable,
        },
        lag::collector::LagCollector,
        monitoring::{
            freshness::FindNewestEventTimes,
            traffic::{CountServedValues, ReportTraffic},
            view_stats::{CountActivity, CountRows, SampleRows},
        },
        recovery::lost_shards::ReportProcessRun,
        regions::health::ReportRegion,
        replacements::{ReportStaleness, ReportStalenessWithout},
        status::replica_positions::PositionCollector,
    },
    config::{FeastCompat, NodeConfig, NodeRole},
    controllers::{
        conversion, erasure_recovery, region_operations::RegionOperationDriver, stream_build,
    },
    endpoints::{
        access_guard,
        catalog_feed::CatalogFeed,
        readiness::{self, ReadinessSources},
    },
    membership::{
        gossip::{liveness::Liveness, usage},
        survey::Survey,
    },
    metrics,
    monitoring::Monitor,
    node::Node,
    start_error::StartError,
    storage::NodeStorage,
};
use datapath::{
    lookup::{
        replicas::{
            CrossRegionFetchHandler, FetchClient, HedgeMetrics, RemoteRowCache,
            RemoteRowCacheCapacity, ReplicaFetcher,
        },
        source_watermarks::SourceWatermarks,
    },
    write::primaries::{
        confirmations::ConfirmationWaiter,
        forwarded_handler::ForwardedWriteHandler,
        router::{CrossRegionWrites, WriteRouter},
        rpc::{WriteClient, WriteForwarder},
    },
};
use gateway::{
    ClientTraffic, FeastCompatibility, FeastConfig, Gateway, GatewayConfig, GatewayDependencies,
    Observers, Readiness, access::AccessGuard,
};
use ingest::{
    IngestService, MAX_IN_FLIGHT_KIB, ReaderEnvironment, SourceConnector, SourceMetrics,
    SourceOperator, SourceProgressTable, WatermarkPoller, WatermarkReporter,
};
use replication::PrimaryId;
use runtime::{BlockingExecutor, workers::Workers};
use shards::{
    backup::restore::{RestoreHandler, RestoreWriter},
    erasure::Eraser,
    event_stream::{CountWaiter, FollowerEnvironment, StreamFollowers, StreamWriter},
    maintenance::consistency_check::ConsistencyChecker,
    scans::BackupReader,
};
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use web_console::Scheme;

/// Serves clients until the node stops. Returns whether the node is ready for them, and the handler of
/// administrative calls.
pub(super) fn start(
    node: &Arc<Node>,
    liveness: Liveness,
    survey: Survey,
    listeners: ClientListeners,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<(watch::Receiver<Readiness>, Arc<AdminHandler>), StartError> {
    let readiness = readiness::watch(
        ReadinessSources {
            region: node.region.clone(),
            process_run: node.me().process_run,
            table: node.shard_status_table.clone(),
            store: Arc::clone(&node.store),
            catalogs: node.global.catalogs(),
            is_stopping: node.is_stopping.subscribe(),
            clocks: node.clock_offsets.clone(),
            regional: node.regional.clone(),
            when_cut_off: node.settings.node.when_cut_off,
        },
        workers,
    );
    let (guard, admin) = start_admin(node, liveness.clone(), survey, storage, workers)?;
    let hedges = HedgeMetrics::default();
    let remote_row_cache = new_remote_row_cache(node);
    let count_waiter = start_stream_followers(node, workers);
    let observers = monitoring_startup::start(&admin, guard.call_counts(), workers)?;
    let gateway = Arc::new(Gateway::new(GatewayDependencies {
        observers: observers.clone(),
        lookup_log: Some(Arc::clone(&node.history.lookup_log)),
        lookup_counts: Arc::clone(&admin.lookup_counts),
        source_watermarks: start_source_watermarks(node, &admin, workers),
        traffic: Arc::clone(&admin.traffic),
        region: node.region.name(),
        catalogs: admin.catalog_feed.subscribe(),
        metrics: new_metrics(&admin, &observers, &hedges, remote_row_cache.as_ref()),
        replicas: start_lookups(node, hedges, remote_row_cache),
        writer: Arc::new(StreamWriter {
            inner: BlankingWriter::wrap(node, start_writes(node)),
            waiter: count_waiter.clone(),
        }),
        scanner: Arc::new(node.new_scanner()),
        registry: admin.registry.clone(),
        cluster: admin.clone(),
        admin: admin.calls(),
        clock: node.clock(),
        entropy: Arc::clone(&node.components.entropy),
        memory: node.call_memory.clone(),
        quotas: Arc::clone(&node.quotas),
        injected_bug: node.components.injected_bug,
        guard: guard.clone(),
        readiness: readiness.clone(),
        settings: gateway_settings(&node.settings),
    }));
    admin.debug_bundle.set_gateway(&gateway);
    workers.spawn("load-pace", (liveness, Arc::clone(gateway.admission())), usage::pace_loads);
    start_sources(node, &gateway, &admin, &observers, count_waiter, workers);

    let ClientListeners { grpc, http, max_connections, .. } = listeners;
    let services = gateway::grpc::services(&gateway);
    let admission = Arc::clone(gateway.admission());
    let max_age = node.settings.listen.max_connection_age.map(|age| age.0);
    let policy = gateway::grpc::ConnectionPolicy { max_connections, max_age };
    workers.spawn_server(
        "grpc-server",
        grpc.serve_grpc(services, guard, admission, policy, workers.wait_for_stop()),
    );
    let scheme = if node.settings.tls.is_some() { Scheme::Https } else { Scheme::Http };
    let router = gateway::http::router(&gateway).merge(web_console::router(&gateway, scheme));
    workers.spawn_server(
        "http-server",
        http.serve_http(router, max_connections, workers.wait_for_stop()),
    );
    Ok((readiness, admin))
}

/// Starts access control and what the administrative calls use. Each part also answers the same part of other nodes.
fn start_admin(
    node: &Arc<Node>,
    liveness: Liveness,
    survey: Survey,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<(AccessGuard, Arc<AdminHandler>), StartError> {
    let Node { components, global, region, region_directory, mesh, peers, shard_events, .. } =
        &**node;
    let (guard, audit_log, guard_revision) = access_guard::start(node, storage, workers)?;

    let checker = ConsistencyChecker::new(
        node.reader.clone(),
        region.clone(),
        region_directory.clone(),
        Arc::clone(mesh),
        shard_events.clone(),
        node.clock(),
        components.blocking,
    );
    checker.clone().start_scrubber(Arc::clone(global), workers);

    let catalog_feed = CatalogFeed::start(global, shard_events.clone(), workers)?;
    let connector = SourceConnector {
        region: region.id(),
        settings: Arc::new(node.settings.clone()),
        topics: Arc::clone(&components.topics),
        catalogs: global.catalogs(),
        clock: node.clock(),
    };
    let admin = AdminHandler {
        eraser: Arc::new(Eraser::new(
            node.reader.clone(),
            region.clone(),
            shard_events.clone(),
            components.blocking,
        )),
        node: Arc::clone(node),
        liveness,
        survey,
        audit_log,
        lookup_counts: Arc::default(),
        sharing_limits: Default::default(),
        flush_limit: Default::default(),
        load_checks: Default::default(),
        conversions: Default::default(),
        replacement_checks: Default::default(),
        monitor: Arc::new(Monitor::new(Arc::clone(&node.disk))),
        load: Arc::default(),
        traffic: Arc::default(),
        started_at_millis: node.clock().now().wall_millis(),
        registry: Arc::new(RegistryHandler::new(
            Arc::clone(global),
            Arc::clone(&catalog_feed),
            connector.clone(),
            components,
        )),
        tokens: TokenHandler::new(node.cluster, global, guard_revision),
        catalog_feed,
        debug_bundle: DebugBundle::new(&node.memory.fill_in(&node.settings), &components.clock),
        region_operation_driver: RegionOperationDriver::start(
            global,
            region_directory,
            mesh,
            peers,
            shard_events,
            workers,
        ),
        backup_reader: BackupReader::new(
            Arc::new(node.new_scan_handler()),
            region.clone(),
            Arc::clone(global),
            Arc::clone(mesh),
            region_directory.clone(),
        ),
        restore_writer: RestoreWriter {
            writer: BlankingWriter::wrap(node, new_write_router(node)),
            global: Arc::clone(global),
            region: region.clone(),
            mesh: Arc::clone(mesh),
            region_directory: region_directory.clone(),
            clock: node.clock(),
            entropy: Arc::clone(&components.entropy),
        },
        row_explainer: RowExplainer(checker.clone()),
        consistency_checker: checker,
        position_collector: PositionCollector::new(
            shard_events.clone(),
            Arc::clone(mesh),
            node.snapshot_progress.clone(),
        ),
        lag_collector: LagCollector::new(
            region.id(),
            global.catalogs(),
            node.shard_status_table.clone(),
            node.streams.clone(),
            Arc::clone(mesh),
            node.clock(),
        ),
        source_operator: Arc::new(SourceOperator {
            global: Arc::clone(global),
            regional: node.regional.clone(),
            region: region.clone(),
            connector,
            table: SourceProgressTable::default(),
            mesh: Arc::clone(mesh),
        }),
    };
    peers.register(RestoreHandler(admin.restore_writer.clone()));
    peers.register(admin.consistency_checker.clone());
    peers.register(admin.row_explainer.clone());
    peers.register(admin.position_collector.clone());
    peers.register(admin.lag_collector.clone());
    peers.register(Arc::clone(&admin.source_operator));
    let admin = Arc::new(admin);
    peers.register::<ReportStaleness>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<ReportStalenessWithout>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<ReportProcessRun>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<CountActivity>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<FindNewestEventTimes>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<CountRows>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<SampleRows>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<ReportRegion>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<ReportTraffic>(AdminPeerHandler(Arc::downgrade(&admin)));
    peers.register::<CountServedValues>(AdminPeerHandler(Arc::downgrade(&admin)));
    admin.registry.set_admin(&admin);
    start_history_readers(&admin, workers);
    start_erasure(&admin, workers);
    Ok((guard, admin))
}

/// Starts to convert and build views, and answers the calls of other nodes about the history.
fn start_history_readers(admin: &Arc<AdminHandler>, workers: &Workers) {
    let node = &admin.node;
    node.peers.register::<ReportArchive>(ArchiveReporter(Arc::downgrade(node)));
    node.peers.register::<ReportWholeArchive>(ArchiveReporter(Arc::downgrade(node)));
    node.peers.register::<ArchiveLookups>(ArchiveReporter(Arc::downgrade(node)));
    node.peers.register(ErasureFinder(Arc::downgrade(node)));
    node.peers.register::<ProbeStore>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<AccessTable>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<ConfirmRevision>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<FlushOldTable>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<ReportConversionProblems>(AdminPeerHandler(Arc::downgrade(admin)));
    workers.spawn("view-conversion", Arc::clone(admin), conversion::run);
    workers.spawn("stream-build", Arc::clone(admin), stream_build::run);
}

/// Starts the workers that carry out erasures and keep their lists complete, and answers questions about them.
fn start_erasure(admin: &Arc<AdminHandler>, workers: &Workers) {
    let node = &admin.node;
    workers.spawn("eraser", Arc::clone(&admin.eraser), Eraser::run);
    let state = (Arc::clone(node), admin.backup_reader.clone(), admin.restore_writer.clone());
    workers.spawn("erasure-upgrade", state, |(node, reader, writer)| {
        erasure_recovery::inherit(node, reader, writer)
    });
    let state = (Arc::clone(node), admin.restore_writer.clone());
    workers.spawn("erasure-recovery", state, |(node, writer)| {
        erasure_recovery::restore_lost(node, writer)
    });
    node.peers.register::<ReportErasures>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<FindListEntries>(AdminPeerHandler(Arc::downgrade(admin)));
    node.peers.register::<CheckErasedFiles>(AdminPeerHandler(Arc::downgrade(admin)));
}

fn new_metrics(
    admin: &Arc<AdminHandler>,
    observers: &Observers,
    hedges: &HedgeMetrics,
    remote_row_cache: Option<&RemoteRowCache>,
) -> prometheus_client::registry::Registry {
    let node = &admin.node;
    let process = metrics::ProcessMetrics::new(&*node.components.clock, node.me().security.clone());
    let mut metrics = metrics::new_registry(
        process,
        &node.store,
        node.shard_status_table.clone(),
        node.snapshot_progress.clone(),
    );
    hedges.register(&mut metrics);
    metrics.register_collector(Box::new(metrics::CacheMetrics {
        store: Arc::clone(&node.store),
        keys: Arc::clone(node.reader.key_cache_counts()),
        remote_rows: remote_row_cache.map(RemoteRowCache::counts).cloned().unwrap_or_default(),
    }));
    metrics::register_region_metrics(&mut metrics, Arc::clone(admin));
    metrics.register_collector(Box::new(metrics::MonitoringMetrics {
        admin: Arc::clone(admin),
        observers: observers.clone(),
    }));
    metrics.register_collector(Box::new(SourceMetrics(Arc::clone(&admin.source_operator))));
    metrics
}

/// A simulated node caches no rows of other regions, because the cache library writes real files.
fn new_remote_row_cache(node: &Node) -> Option<RemoteRowCache> {
    (node.components.blocking == BlockingExecutor::Threads).then(|| {
        let capacity = RemoteRowCacheCapacity {
            memory_bytes: node.memory.remote_read_cache,
            disk_bytes: node.settings.remote_read_cache.disk.0,
        };
        let folder = node.settings.node.data_dir.join("cache");
        let erase_within = node.store.settings().erase_within;
        RemoteRowCache::new(capacity, folder, erase_within, node.clock(), node.cluster)
    })
}

/// Creates the reader of rows for clients, and accepts the fetches of other regions.
fn start_lookups(
    node: &Node,
    hedges: HedgeMetrics,
    cache: Option<RemoteRowCache>,
) -> Arc<ReplicaFetcher> {
    let replicas = ReplicaFetcher::new(
        node.cluster,
        node.region.clone(),
        Arc::new(node.reader.clone()),
        FetchClient::new(node.cluster, Arc::clone(&node.mesh)),
        node.other_regions.clone(),
        node.clock(),
        hedges,
    );
    let replicas = Arc::new(replicas.with_remote_row_cache(cache));
    node.peers.register(CrossRegionFetchHandler::new(
        Arc::clone(&replicas),
        Arc::clone(&node.call_memory.responses),
    ));
    replicas
}

/// Creates the write router for clients, and accepts the writes that other regions forward.
fn start_writes(node: &Node) -> Arc<WriteRouter> {
    let router = new_write_router(node);
    node.peers.register(ForwardedWriteHandler::new(
        Arc::clone(&router),
        node.global.catalogs(),
        node.clock(),
    ));
    router
}

/// Creates a router that writes only in this region.
fn new_regional_write_router(node: &Node) -> WriteRouter {
    WriteRouter::new(
        node.cluster,
        node.region.clone(),
        node.writer.clone(),
        WriteClient(Arc::clone(&node.mesh)),
        node.clock(),
        node.global.catalog().max_offset(),
    )
}

/// Creates a router that writes in other regions when this one cannot accept a write.
fn new_write_router(node: &Node) -> Arc<WriteRouter> {
    Arc::new(new_regional_write_router(node).with_other_regions(CrossRegionWrites {
        catalogs: node.global.catalogs(),
        forwarder: WriteForwarder {
            mesh: Arc::clone(&node.mesh),
            other_regions: node.other_regions.clone(),
        },
        confirmation_waiter: new_confirmation_waiter(node),
    }))
}

fn new_confirmation_waiter(node: &Node) -> ConfirmationWaiter {
    ConfirmationWaiter {
        region: node.region.clone(),
        confirmations: node.confirmations.clone(),
        mesh: Arc::clone(&node.mesh),
        catalogs: node.global.catalogs(),
        clock: node.clock(),
    }
}

/// Starts to carry the events of streams to their views, and lets writers wait for that.
fn start_stream_followers(node: &Node, workers: &Workers) -> CountWaiter {
    let history = Arc::clone(&node.history);
    let followers = Arc::new(StreamFollowers::new(FollowerEnvironment {
        cluster: node.cluster,
        process_run: node.me().process_run,
        region: node.region.clone(),
        catalogs: node.global.catalogs(),
        placements: node.regional.watch(),
        reader: node.reader.clone(),
        writer: Arc::new(new_regional_write_router(node)),
        confirmations: new_confirmation_waiter(node),
        has_history: Box::new(move || history.current().is_some()),
        clock: node.clock(),
        entropy: Arc::clone(&node.components.entropy),
        blocking: node.components.blocking,
        injected_bug: node.components.injected_bug,
    }));
    workers.spawn("stream-followers", Arc::clone(&followers), StreamFollowers::run);
    let waiter = CountWaiter {
        followers,
        mesh: Arc::clone(&node.mesh),
        regions: node.region_directory.clone(),
    };
    node.peers.register(waiter.clone());
    waiter
}

fn gateway_settings(settings: &NodeConfig) -> GatewayConfig {
    let is_gateway = settings.node.roles.contains(&NodeRole::Gateway);
    GatewayConfig {
        client_traffic: if is_gateway { ClientTraffic::Accepted } else { ClientTraffic::Refused },
        feast: FeastConfig {
            project: settings.feast.project.as_ref().map(ToString::to_string),
            compat: match settings.feast.compat {
                FeastCompat::Spec => FeastCompatibility::Spec,
                FeastCompat::Python => FeastCompatibility::Python,
            },
        },
        slow_lookup: settings.log.slow_lookup(),
        slow_write: settings.log.slow_write(),
        ..GatewayConfig::default()
    }
}

/// Starts to follow how far the sources of events are written, in all regions.
fn start_source_watermarks(
    node: &Node,
    admin: &AdminHandler,
    workers: &Workers,
) -> Arc<SourceWatermarks> {
    let watermarks = Arc::<SourceWatermarks>::default();
    let reporter = WatermarkReporter {
        progress: admin.source_operator.table.clone(),
        watermarks: Arc::clone(&watermarks),
        placements: node.regional.watch(),
        clock: node.clock(),
    };
    node.peers.register(reporter.clone());
    let poller = WatermarkPoller {
        node: node.me().node,
        region: node.region.id(),
        reporter,
        catalogs: node.global.catalogs(),
        regions: node.region_directory.clone(),
        mesh: Arc::clone(&node.mesh),
    };
    workers.spawn("source-watermarks", Arc::new(poller), WatermarkPoller::run);
    watermarks
}

/// Starts to read the sources of the region. Their rows are written like those of clients, but
/// never in another region, which could not tell a reader that was replaced.
fn start_sources(
    node: &Arc<Node>,
    gateway: &Gateway,
    admin: &AdminHandler,
    observers: &Observers,
    waiter: CountWaiter,
    workers: &Workers,
) {
    let operator = &admin.source_operator;
    let environment = ReaderEnvironment {
        writer: Arc::new(StreamWriter {
            inner: BlankingWriter::wrap(node, Arc::new(new_regional_write_router(node))),
            waiter,
        }),
        admission: Arc::clone(gateway.admission()),
        traffic: Arc::clone(&admin.traffic),
        violations: Arc::clone(&observers.violations),
        catalogs: node.global.catalogs(),
        clock: node.clock(),
        entropy: Arc::clone(&node.components.entropy),
        executor: node.components.blocking,
        in_flight_kib: Semaphore::new(MAX_IN_FLIGHT_KIB),
        injected_bug: node.components.injected_bug,
    };
    let service = Arc::new(IngestService {
        region: node.region.id(),
        own_id: PrimaryId { node: node.me().node, process_run: node.me().process_run },
        placements: node.regional.watch(),
        proposer: Arc::new(node.regional.clone()),
        connector: operator.connector.clone(),
        environment: Arc::new(environment),
        table: operator.table.clone(),
    });
    service.start(workers);
}
