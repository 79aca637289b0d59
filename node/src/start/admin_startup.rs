//! Creates the handler of each administrative subject, and starts the workers that use them.

use super::gateway_startup::start_stream_followers;
use crate::{
    admin::{
        access::{AccessHandler, tokens::TokenHandler},
        backfills::BackfillHandler,
        backups::BackupHandler,
        calls::CallHandlers,
        definitions::RegistryHandler,
        diagnostics::{DiagnosticsHandler, debug_bundle::DebugBundle, row_explainer::RowExplainer},
        erasures::{
            CheckErasedFiles, ErasureHandler, FindListEntries, ReportErasures,
            key_filter::{self, AnnounceErasure, ReadErasedHashes},
            lift::SettleEntries,
            replicas::ListReadableShards,
        },
        history::{
            ArchiveLookups, ArchiveReporter, ErasureFinder, HistoryHandler, ReportArchive,
            maintenance::ReportMaintenance,
            object_store::{ObjectStoreHandler, ProbeStore},
            sharing::{AccessTable, SharingHandler},
        },
        lag::{
            LagHandler,
            collector::LagCollector,
            staleness::{ReportRegionWaits, ReportStalenessWithout},
        },
        members::Members,
        monitoring::{
            activity::{ActivityHandler, ReportActivity, ReportLoad},
            drift::ReadMeasuredDrift,
            feature_statistics::StatisticsHandler,
            freshness::{FindNewestEventTimes, FreshnessChecker},
            models::ModelHandler,
            traffic::{CountServedValues, ReportTraffic, TrafficHandler},
            view_stats::{CountActivity, CountRows, SampleRows, ViewStatsHandler},
        },
        node_operations::NodeOperationHandler,
        recovery::{RecoveryHandler, lost_shards::ReportProcessRun},
        regions::{RegionHandler, health::ReportRegion},
        replacements::ReplacementHandler,
        status::{StatusHandler, replica_positions::PositionCollector},
        streams::{builds::BuildHandler, loads::LoadHandler, sources::SourceHandler},
        switch_news::AwaitRevision,
        training_plan::TrainingPlanner,
        upgrade::UpgradeHandler,
    },
    controllers::{
        erasure_recovery,
        period_serving::{self, PeriodServer},
        region_operations::RegionOperationDriver,
        stream_build::{self, StreamBuilder},
    },
    endpoints::{access_guard, catalog_feed::CatalogFeed},
    membership::{gossip::liveness::Liveness, survey::Survey},
    monitoring::{AddSummaries, Monitor, ReadSummaries, node_load::NodeLoad},
    node::Node,
    start_error::StartError,
    storage::NodeStorage,
};
use datapath::lookup::source_watermarks::SourceWatermarks;
use datapath::{lookup::LookupCounts, traffic::TrafficLog, write::writer::ShardWriter};
use gateway::access::AccessGuard;
use ingest::{SourceConnector, SourceOperator, SourceProgressTable};
use kafka::retention::TopicRetention;
use migrate::{erasures::ErasureInheritor, events::Importer};
use peer::Dispatcher;
use runtime::workers::Workers;
use shards::{
    backup::restore::{RestoreHandler, RestoreWriter},
    erasure::Eraser,
    event_stream::CountWaiter,
    maintenance::consistency_check::ConsistencyChecker,
    scans::BackupReader,
};
use std::sync::Arc;

/// What the handlers share with the gateway, the metrics and the sources, which start after them.
pub(super) struct SharedParts {
    pub members: Members,
    /// The catalog that this node's gateway serves requests with.
    pub catalog_feed: Arc<CatalogFeed>,
    pub lookup_counts: Arc<LookupCounts>,
    pub traffic: Arc<TrafficLog>,
    /// This node's part of the statistics of features.
    pub monitor: Arc<Monitor>,
    pub load: Arc<NodeLoad>,
    pub freshness: Arc<FreshnessChecker>,
    pub consistency_checker: ConsistencyChecker,
    pub lag: Arc<LagHandler>,
    pub lag_collector: LagCollector,
    pub count_waiter: CountWaiter,
    pub source_watermarks: Arc<SourceWatermarks>,
    pub source_operator: Arc<SourceOperator>,
    pub debug_bundle: Arc<DebugBundle>,
}

/// Starts access control and the handlers. Restores and builds write their rows with `writer`.
pub(super) fn start(
    node: &Arc<Node>,
    liveness: &Liveness,
    survey: Survey,
    writer: Arc<dyn ShardWriter>,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<(AccessGuard, SharedParts, CallHandlers), StartError> {
    let Node { components, global, region, region_directory, mesh, peers, shard_events, .. } =
        &**node;
    let (guard, audit_log, guard_revision) = access_guard::start(node, storage, workers)?;
    let shared = start_shared_parts(node, liveness, workers)?;
    let SharedParts { members, catalog_feed, lookup_counts, monitor, source_operator, .. } =
        &shared;
    let started_at_millis = node.clock().now().wall_millis();
    let row_explainer = RowExplainer(shared.consistency_checker.clone());
    let position_collector = PositionCollector::new(
        shard_events.clone(),
        Arc::clone(mesh),
        node.snapshot_progress.clone(),
    );
    let backup_reader = BackupReader::new(
        Arc::new(node.new_scan_handler()),
        region.clone(),
        Arc::clone(global),
        Arc::clone(mesh),
        region_directory.clone(),
    );
    let restore_writer = RestoreWriter {
        writer,
        global: Arc::clone(global),
        region: region.clone(),
        mesh: Arc::clone(mesh),
        region_directory: region_directory.clone(),
        clock: node.clock(),
        entropy: Arc::clone(&components.entropy),
    };
    let eraser = Arc::new(Eraser::new(
        node.reader.clone(),
        region.clone(),
        shard_events.clone(),
        components.blocking,
    ));
    let region_operation_driver = RegionOperationDriver::start(node, workers);
    peers.register(RestoreHandler(restore_writer.clone()));
    peers.register(row_explainer.clone());
    peers.register(position_collector.clone());

    // These handlers come first, because other handlers use them.
    let lag = Arc::clone(&shared.lag);
    let view_stats = Arc::new(ViewStatsHandler {
        node: Arc::clone(node),
        members: members.clone(),
        catalog_feed: Arc::clone(catalog_feed),
        lookup_counts: Arc::clone(lookup_counts),
    });
    let registry = Arc::new(RegistryHandler::new(
        Arc::clone(global),
        Arc::clone(catalog_feed),
        source_operator.connector.clone(),
        Arc::clone(&view_stats),
        liveness.clone(),
        components,
    ));
    let training = Arc::new(TrainingPlanner {
        view_stats: Arc::clone(&view_stats),
        catalog_feed: Arc::clone(catalog_feed),
    });
    let regions = Arc::new(RegionHandler {
        node: Arc::clone(node),
        members: members.clone(),
        liveness: liveness.clone(),
        lag: Arc::clone(&lag),
        region_operation_driver,
    });
    let builds = Arc::new(BuildHandler {
        node: Arc::clone(node),
        catalog_feed: Arc::clone(catalog_feed),
        registry: Arc::clone(&registry),
    });
    let upgrade = Arc::new(UpgradeHandler {
        node: Arc::clone(node),
        survey: survey.clone(),
        catalog_feed: Arc::clone(catalog_feed),
    });

    let handlers = CallHandlers {
        access: Arc::new(AccessHandler {
            node: Arc::clone(node),
            survey: survey.clone(),
            audit_log,
        }),
        tokens: Arc::new(TokenHandler::new(node.cluster, global, guard_revision)),
        backups: Arc::new(BackupHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
            backup_reader: backup_reader.clone(),
            restore_writer: restore_writer.clone(),
            view_stats: Arc::clone(&view_stats),
        }),
        diagnostics: Arc::new(DiagnosticsHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
            consistency_checker: shared.consistency_checker.clone(),
            row_explainer,
            debug_bundle: Arc::clone(&shared.debug_bundle),
        }),
        erasures: Arc::new(ErasureHandler {
            node: Arc::clone(node),
            eraser: Arc::clone(&eraser),
            source_operator: Arc::clone(source_operator),
            parts: Default::default(),
            writer: restore_writer.clone(),
            position_collector: position_collector.clone(),
        }),
        history: Arc::new(HistoryHandler {
            node: Arc::clone(node),
            liveness: liveness.clone(),
            lag: Arc::clone(&lag),
            flush_limit: Default::default(),
        }),
        object_store: Arc::new(ObjectStoreHandler {
            node: Arc::clone(node),
            liveness: liveness.clone(),
        }),
        sharing: Arc::new(SharingHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
            sharing_limits: Default::default(),
        }),
        activity: Arc::new(ActivityHandler {
            node: Arc::clone(node),
            members: members.clone(),
            view_stats: Arc::clone(&view_stats),
            lookup_counts: Arc::clone(lookup_counts),
            monitor: Arc::clone(monitor),
            load: Arc::clone(&shared.load),
        }),
        statistics: Arc::new(StatisticsHandler {
            node: Arc::clone(node),
            members: members.clone(),
            catalog_feed: Arc::clone(catalog_feed),
            monitor: Arc::clone(monitor),
        }),
        models: Arc::new(ModelHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
            training: Arc::clone(&training),
        }),
        traffic: Arc::new(TrafficHandler {
            node: Arc::clone(node),
            members: members.clone(),
            traffic: Arc::clone(&shared.traffic),
            lookup_counts: Arc::clone(lookup_counts),
            started_at_millis,
        }),
        node_operations: Arc::new(NodeOperationHandler {
            node: Arc::clone(node),
            members: members.clone(),
        }),
        recovery: Arc::new(RecoveryHandler {
            node: Arc::clone(node),
            position_collector: position_collector.clone(),
        }),
        replacements: Arc::new(ReplacementHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
            registry: Arc::clone(&registry),
            lag: Arc::clone(&lag),
            view_stats: Arc::clone(&view_stats),
            restore_writer: restore_writer.clone(),
            replacement_checks: Default::default(),
        }),
        status: Arc::new(StatusHandler {
            node: Arc::clone(node),
            members: members.clone(),
            liveness: liveness.clone(),
            position_collector: position_collector.clone(),
            lag: Arc::clone(&lag),
            freshness: Arc::clone(&shared.freshness),
            regions: Arc::clone(&regions),
            builds: Arc::clone(&builds),
            upgrade: Arc::clone(&upgrade),
        }),
        loads: Arc::new(LoadHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
            lag: Arc::clone(&lag),
            restore_writer: restore_writer.clone(),
            load_checks: Default::default(),
        }),
        backfills: Arc::new(BackfillHandler {
            node: Arc::clone(node),
            catalog_feed: Arc::clone(catalog_feed),
        }),
        sources: Arc::new(SourceHandler {
            node: Arc::clone(node),
            source_operator: Arc::clone(source_operator),
        }),
        lag,
        view_stats,
        registry,
        training,
        regions,
        builds,
        upgrade,
    };
    answer_other_nodes(peers, &handlers);
    peers.register::<AwaitRevision>(Arc::clone(catalog_feed));
    answer_about_history(node);
    workers.spawn("erasure-parts", Arc::clone(&handlers.erasures), ErasureHandler::copy_to_parts);
    let builder = StreamBuilder::new(
        Arc::clone(node),
        Arc::clone(catalog_feed),
        restore_writer.clone(),
        Arc::clone(&handlers.lag),
        Arc::clone(&shared.source_watermarks),
    );
    let builder = Arc::new(builder);
    workers.spawn("stream-build", Arc::clone(&builder), stream_build::run);
    workers.spawn("stream-build-room", builder, stream_build::room::run);
    let period_server = PeriodServer {
        node: Arc::clone(node),
        catalog_feed: Arc::clone(&handlers.backfills.catalog_feed),
        restore_writer: restore_writer.clone(),
        lag: Arc::clone(&handlers.lag),
    };
    workers.spawn("period-serving", Arc::new(period_server), period_serving::run);
    start_erasure(node, eraser, restore_writer.clone(), workers);
    start_migration(node, backup_reader, restore_writer, Arc::clone(&handlers.lag), workers);
    Ok((guard, shared, handlers))
}

fn start_shared_parts(
    node: &Arc<Node>,
    liveness: &Liveness,
    workers: &Workers,
) -> Result<SharedParts, StartError> {
    let Node { components, global, region, region_directory, mesh, peers, shard_events, .. } =
        &**node;
    let consistency_checker = ConsistencyChecker::new(
        node.reader.clone(),
        region.clone(),
        region_directory.clone(),
        Arc::clone(mesh),
        shard_events.clone(),
        node.clock(),
        components.blocking,
    );
    consistency_checker.clone().start_scrubber(Arc::clone(global), workers);

    let catalog_feed = CatalogFeed::start(global, shard_events.clone(), workers)?;
    let connector = SourceConnector {
        region: region.id(),
        settings: Arc::new(node.settings.clone()),
        topics: Arc::clone(&components.topics),
        catalogs: global.catalogs(),
        clock: node.clock(),
        dead_letter_retention: TopicRetention::for_dead_letters(node.settings.store.erase_within.0),
    };
    let source_operator = Arc::new(SourceOperator {
        global: Arc::clone(global),
        regional: node.regional.clone(),
        region: region.clone(),
        connector,
        table: SourceProgressTable::default(),
        mesh: Arc::clone(mesh),
    });
    let lag_collector = LagCollector::new(
        region.id(),
        global.catalogs(),
        node.shard_status_table.clone(),
        node.streams.clone(),
        Arc::clone(mesh),
        node.clock(),
    );
    let members = Members { node: Arc::clone(node), liveness: liveness.clone() };
    let lag = Arc::new(LagHandler {
        node: Arc::clone(node),
        members: members.clone(),
        lag_collector: lag_collector.clone(),
        region_waits: Default::default(),
    });
    let count_waiter = start_stream_followers(node, Arc::clone(&lag), workers);
    let followers = Arc::clone(&count_waiter.followers);
    let freshness =
        Arc::new(FreshnessChecker { node: Arc::clone(node), members: members.clone(), followers });
    peers.register(consistency_checker.clone());
    peers.register(lag_collector.clone());
    peers.register(Arc::clone(&source_operator));
    peers.register::<FindNewestEventTimes>(Arc::clone(&freshness));
    let settings = node.memory.fill_in(&node.settings);
    Ok(SharedParts {
        members,
        catalog_feed,
        lookup_counts: Arc::default(),
        traffic: Arc::default(),
        monitor: Arc::new(Monitor::new(Arc::clone(&node.disk))),
        load: Arc::default(),
        freshness,
        consistency_checker,
        lag,
        lag_collector,
        count_waiter,
        source_watermarks: Arc::default(),
        source_operator,
        debug_bundle: Arc::new(DebugBundle::new(&settings, &components.clock)),
    })
}

/// Each handler also answers the same handler of other nodes.
fn answer_other_nodes(peers: &Dispatcher, handlers: &CallHandlers) {
    peers.register::<ReportErasures>(Arc::clone(&handlers.erasures));
    peers.register::<SettleEntries>(Arc::clone(&handlers.erasures));
    peers.register::<FindListEntries>(Arc::clone(&handlers.erasures));
    peers.register::<CheckErasedFiles>(Arc::clone(&handlers.erasures));
    peers.register::<ReadErasedHashes>(Arc::clone(&handlers.erasures));
    peers.register::<AnnounceErasure>(Arc::clone(&handlers.erasures));
    peers.register::<ListReadableShards>(Arc::clone(&handlers.erasures));
    peers.register::<ProbeStore>(Arc::clone(&handlers.object_store));
    peers.register::<AccessTable>(Arc::clone(&handlers.sharing));
    peers.register::<ReportStalenessWithout>(Arc::clone(&handlers.lag));
    peers.register::<ReportRegionWaits>(Arc::clone(&handlers.lag));
    peers.register::<ReportActivity>(Arc::clone(&handlers.activity));
    peers.register::<ReportLoad>(Arc::clone(&handlers.activity));
    peers.register::<AddSummaries>(Arc::clone(&handlers.statistics));
    peers.register::<ReadSummaries>(Arc::clone(&handlers.statistics));
    peers.register::<ReadMeasuredDrift>(Arc::clone(&handlers.statistics));
    peers.register::<ReportTraffic>(Arc::clone(&handlers.traffic));
    peers.register::<CountServedValues>(Arc::clone(&handlers.traffic));
    peers.register::<CountActivity>(Arc::clone(&handlers.view_stats));
    peers.register::<CountRows>(Arc::clone(&handlers.view_stats));
    peers.register::<SampleRows>(Arc::clone(&handlers.view_stats));
    peers.register::<ReportProcessRun>(Arc::clone(&handlers.recovery));
    peers.register::<ReportRegion>(Arc::clone(&handlers.regions));
}

/// Answers the calls of other nodes about the history.
fn answer_about_history(node: &Arc<Node>) {
    node.peers.register::<ReportArchive>(ArchiveReporter(Arc::downgrade(node)));
    node.peers.register::<ArchiveLookups>(ArchiveReporter(Arc::downgrade(node)));
    node.peers.register::<ReportMaintenance>(ArchiveReporter(Arc::downgrade(node)));
    node.peers.register(ErasureFinder(Arc::downgrade(node)));
}

/// Starts the workers that carry out erasures and keep their lists complete.
fn start_erasure(node: &Arc<Node>, eraser: Arc<Eraser>, writer: RestoreWriter, workers: &Workers) {
    workers.spawn("eraser", eraser, Eraser::run);
    workers.spawn("erased-key-filter", Arc::clone(node), key_filter::run);
    workers.spawn("erasure-recovery", (Arc::clone(node), writer), |(node, writer)| {
        erasure_recovery::restore_lost(node, writer)
    });
}

/// Starts the workers that finish the migration of old data. Without any, they only wait.
fn start_migration(
    node: &Node,
    reader: BackupReader,
    writer: RestoreWriter,
    lag: Arc<LagHandler>,
    workers: &Workers,
) {
    let inheritor = ErasureInheritor { regional: node.regional.clone(), reader, writer };
    workers.spawn("erasure-upgrade", inheritor, ErasureInheritor::run);
    let importer = Importer {
        region: node.region.id(),
        global: Arc::clone(&node.global),
        regional: node.regional.clone(),
        history: Arc::clone(&node.history),
        replication: lag,
    };
    workers.spawn(Importer::WORKER, importer, Importer::run);
}
