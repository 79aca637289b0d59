//! Starts the gateway with its listeners, and the readers of the region's sources.

use super::{
    admin_startup::{self, SharedParts},
    bound_listeners::ClientListeners,
    monitoring_startup,
};
use crate::admin::lag::LagHandler;
use crate::{
    admin::{cluster_backend::ClusterQueries, erasures::erased_events::BlankingWriter},
    config::{FeastCompat, NodeConfig, NodeRole},
    endpoints::readiness::{self, ReadinessSources},
    kubernetes::RegionAdmin,
    membership::{
        gossip::{liveness::Liveness, usage},
        survey::Survey,
    },
    metrics,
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
    Observers, Readiness,
};
use ingest::{
    IngestService, MAX_IN_FLIGHT_KIB, ReaderEnvironment, SourceMetrics, WatermarkPoller,
    WatermarkReporter,
};
use replication::PrimaryId;
use runtime::{BlockingExecutor, workers::Workers};
use shards::event_stream::{CountWaiter, FollowerEnvironment, StreamFollowers, StreamWriter};
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use web_console::Scheme;

/// Serves clients until the node stops. Returns whether the node is ready for them, and what the
/// workers for Kubernetes need.
pub(super) fn start(
    node: &Arc<Node>,
    liveness: Liveness,
    survey: Survey,
    listeners: ClientListeners,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<(watch::Receiver<Readiness>, RegionAdmin), StartError> {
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
    let restore_writer = BlankingWriter::wrap(node, new_write_router(node));
    let (guard, shared, handlers) =
        admin_startup::start(node, &liveness, survey, restore_writer, storage, workers)?;
    let count_waiter = shared.count_waiter.clone();
    let region_admin = RegionAdmin {
        node: Arc::clone(node),
        liveness: liveness.clone(),
        tokens: Arc::clone(&handlers.tokens),
        object_store: Arc::clone(&handlers.object_store),
    };
    let hedges = HedgeMetrics::default();
    let remote_row_cache = new_remote_row_cache(node);
    let observers =
        monitoring_startup::start(node, &shared, &handlers, guard.call_counts(), workers)?;
    let gateway = Arc::new(Gateway::new(GatewayDependencies {
        observers: observers.clone(),
        lookup_log: Some(Arc::clone(&node.history.lookup_log)),
        lookup_counts: Arc::clone(&shared.lookup_counts),
        source_watermarks: start_source_watermarks(node, &shared, workers),
        traffic: Arc::clone(&shared.traffic),
        region: node.region.name(),
        catalogs: shared.catalog_feed.subscribe(),
        metrics: new_metrics(node, &shared, &observers, &hedges, remote_row_cache.as_ref()),
        replicas: start_lookups(node, hedges, remote_row_cache),
        writer: Arc::new(StreamWriter {
            inner: BlankingWriter::wrap(node, start_writes(node)),
            waiter: count_waiter.clone(),
        }),
        scanner: Arc::new(node.new_scanner()),
        registry: handlers.registry.clone(),
        cluster: Arc::new(ClusterQueries {
            status: Arc::clone(&handlers.status),
            lag: Arc::clone(&handlers.lag),
            regions: Arc::clone(&handlers.regions),
            history: Arc::clone(&handlers.history),
            erasures: Arc::clone(&handlers.erasures),
        }),
        admin: handlers.into_calls(),
        clock: node.clock(),
        entropy: Arc::clone(&node.components.entropy),
        memory: node.call_memory.clone(),
        quotas: Arc::clone(&node.quotas),
        guard: guard.clone(),
        readiness: readiness.clone(),
        settings: gateway_settings(&node.settings),
    }));
    shared.debug_bundle.set_gateway(&gateway);
    workers.spawn("load-pace", (liveness, Arc::clone(gateway.admission())), usage::pace_loads);
    start_sources(node, &gateway, &shared, &observers, count_waiter, workers);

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
    let mut router = gateway::http::router(&gateway).merge(web_console::router(&gateway, scheme));
    let is_open = node.global.catalog().registry().access.authority.is_none();
    if is_open && node.settings.listen.http.ip().is_loopback() {
        router = gateway::http::accept_only_local_hosts(router, node.settings.host_names());
    }
    workers.spawn_server(
        "http-server",
        http.serve_http(
            router,
            max_connections,
            node.settings.listen.http_idle_timeout.0,
            workers.wait_for_stop(),
        ),
    );
    Ok((readiness, region_admin))
}

fn new_metrics(
    node: &Arc<Node>,
    shared: &SharedParts,
    observers: &Observers,
    hedges: &HedgeMetrics,
    remote_row_cache: Option<&RemoteRowCache>,
) -> prometheus_client::registry::Registry {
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
    metrics::register_region_metrics(
        &mut metrics,
        node,
        shared.members.clone(),
        Arc::clone(&shared.freshness),
        shared.lag_collector.clone(),
        shared.consistency_checker.clone(),
    );
    metrics.register_collector(Box::new(metrics::MonitoringMetrics {
        node: Arc::clone(node),
        monitor: Arc::clone(&shared.monitor),
        lookup_counts: Arc::clone(&shared.lookup_counts),
        observers: observers.clone(),
    }));
    metrics.register_collector(Box::new(metrics::StreamMetrics {
        node: Arc::clone(node),
        followers: Arc::clone(&shared.freshness.followers),
    }));
    metrics.register_collector(Box::new(SourceMetrics(Arc::clone(&shared.source_operator))));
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
pub(super) fn start_stream_followers(
    node: &Node,
    lag: Arc<LagHandler>,
    workers: &Workers,
) -> CountWaiter {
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
        lag,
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
    shared: &SharedParts,
    workers: &Workers,
) -> Arc<SourceWatermarks> {
    let watermarks = Arc::clone(&shared.source_watermarks);
    let reporter = WatermarkReporter {
        progress: shared.source_operator.table.clone(),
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
    shared: &SharedParts,
    observers: &Observers,
    waiter: CountWaiter,
    workers: &Workers,
) {
    let operator = &shared.source_operator;
    let environment = ReaderEnvironment {
        writer: Arc::new(StreamWriter {
            inner: BlankingWriter::wrap(node, Arc::new(new_regional_write_router(node))),
            waiter,
        }),
        filler: gateway.field_filler(),
        admission: Arc::clone(gateway.admission()),
        traffic: Arc::clone(&shared.traffic),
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
        facts: Arc::clone(&operator.global) as _,
        connector: operator.connector.clone(),
        environment: Arc::new(environment),
        table: operator.table.clone(),
    });
    service.start(workers);
}
