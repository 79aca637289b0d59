//! The node's metrics. The gateway adds its own to the same registry.

mod caches;
mod erasure;
mod freshness;
mod history;
mod monitoring;
mod region;
mod replication;
mod streams;
mod workers;

use crate::{
    admin::{
        lag::collector::LagCollector, members::Members, monitoring::freshness::FreshnessChecker,
    },
    node::Node,
};
pub use caches::CacheMetrics;
pub use monitoring::MonitoringMetrics;
use peer::security::PeerSecurity;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};
use proto::environment::Clock;
use rustix::process::{Resource, getrlimit};
use shards::{
    background_pace::BackgroundPace, maintenance::consistency_check::ConsistencyChecker,
    shard::ShardStatusTable, snapshot_transfer::SnapshotProgressMap,
};
use std::{fmt, fs, sync::Arc};
use store::Store;
pub use streams::StreamMetrics;

/// Creates a registry with the metrics of the process, of the store and of the catch-up of replicas.
pub fn new_registry(
    process: ProcessMetrics,
    store: &Arc<Store>,
    table: ShardStatusTable,
    progress: SnapshotProgressMap,
) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(process));
    registry.register_collector(Box::new(StoreMetrics(Arc::clone(store))));
    registry.register_collector(Box::new(PaceMetrics(Arc::clone(table.background_pace()))));
    registry.register_collector(Box::new(CatchUpMetrics { table, progress }));
    registry
}

/// Adds the metrics of the region: metadata groups, shards, and replication between regions.
pub fn register_region_metrics(
    registry: &mut Registry,
    node: &Arc<Node>,
    members: Members,
    freshness: Arc<FreshnessChecker>,
    lag_collector: LagCollector,
    consistency_checker: ConsistencyChecker,
) {
    registry.register_collector(Box::new(history::HistoryMetrics(node.history.clone())));
    registry.register_collector(Box::new(erasure::ErasureMetrics(Arc::clone(node))));
    registry.register_collector(Box::new(freshness::FreshnessMetrics(freshness)));
    registry.register_collector(Box::new(workers::WorkerMetrics(Arc::clone(node))));
    registry
        .register_collector(Box::new(region::RegionMetrics { node: Arc::clone(node), members }));
    registry.register_collector(Box::new(replication::ReplicationMetrics {
        node: Arc::clone(node),
        lag_collector,
        consistency_checker,
    }));
}

#[derive(Debug)]
struct PaceMetrics(Arc<BackgroundPace>);

impl Collector for PaceMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let name = "atoll_background_slowdown";
        let help = "How many times as long background work takes, because it pauses for lookups \
                    that wait for the disk";
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(self.0.slowdown()).encode(metric)
    }
}

struct CatchUpMetrics {
    table: ShardStatusTable,
    progress: SnapshotProgressMap,
}

impl fmt::Debug for CatchUpMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CatchUp")
    }
}

impl Collector for CatchUpMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Bytes sent to replicas that catch up, by source: the log or a snapshot";
        let sources =
            [("log", self.table.catch_up_bytes()), ("snapshot", self.progress.sent_bytes())];
        let kind = ConstCounter::new(0_u64).metric_type();
        let mut family = encoder.encode_descriptor("atoll_catch_up_bytes", help, None, kind)?;
        for (source, bytes) in sources {
            ConstCounter::new(bytes).encode(family.encode_family(&[("way", source)])?)?;
        }
        Ok(())
    }
}

struct StoreMetrics(Arc<Store>);

impl fmt::Debug for StoreMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreMetrics")
    }
}

impl StoreMetrics {
    fn encode_work(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let counters = self.0.counters();
        let kind = ConstCounter::new(0_u64).metric_type();
        let help =
            "Rows read, by source: the row cache, the system's page cache, the disk, or absent";
        let mut family = encoder.encode_descriptor("atoll_store_rows_read", help, None, kind)?;
        for (tier, rows) in [
            ("memory", counters.rows_from_memory),
            ("page_cache", counters.rows_from_page_cache),
            ("disk", counters.rows_from_disk),
            ("absent", counters.rows_absent),
        ] {
            ConstCounter::new(rows).encode(family.encode_family(&[("tier", tier)])?)?;
        }
        let help = "Bytes that the store read from and wrote to its files. Reads served from memory are not counted";
        let mut family = encoder.encode_descriptor("atoll_store_io_bytes", help, None, kind)?;
        for (op, bytes) in [("read", counters.io.read), ("write", counters.io.written)] {
            ConstCounter::new(bytes).encode(family.encode_family(&[("op", op)])?)?;
        }
        let help = "Rows evicted from the row cache";
        let evictions = ConstCounter::new(counters.cache_evictions);
        evictions.encode(encoder.encode_descriptor(
            "atoll_cache_evictions",
            help,
            None,
            kind,
        )?)?;
        let help = "Bytes of live rows that compaction copied";
        let copied = ConstCounter::new(counters.compacted_bytes);
        let copied_as =
            encoder.encode_descriptor("atoll_store_compaction_bytes", help, None, kind)?;
        copied.encode(copied_as)
    }
}

impl Collector for StoreMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (used, live) = self.0.used_and_live_bytes();
        let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let help = "Size of the store in bytes, by kind: its segment files (used), the live rows in \
             those files, and the newest log entries in memory (tail)";
        let bytes = gauge(used);
        let mut family =
            encoder.encode_descriptor("atoll_store_bytes", help, None, bytes.metric_type())?;
        for (kind, value) in [("used", used), ("live", live), ("tail", self.0.tail_bytes())] {
            gauge(value).encode(family.encode_family(&[("kind", kind)])?)?;
        }
        let (free, total) = self.0.free_and_total_bytes();
        let help = "Bytes that the store can still write before it fills the disk or reaches store.max_bytes";
        let free = gauge(free);
        free.encode(encoder.encode_descriptor(
            "atoll_store_free_bytes",
            help,
            None,
            free.metric_type(),
        )?)?;
        let help = "The store's limits in bytes: the maximum size of its files (disk) and the maximum \
             memory of its index (index)";
        let name = "atoll_store_limit_bytes";
        let mut family = encoder.encode_descriptor(name, help, None, bytes.metric_type())?;
        for (kind, limit) in [("disk", total), ("index", self.0.settings().index_memory_bytes)] {
            gauge(limit).encode(family.encode_family(&[("kind", kind)])?)?;
        }
        let index = gauge(self.0.index_bytes());
        let help = "Bytes of memory that the store's index uses";
        index.encode(encoder.encode_descriptor(
            "atoll_store_index_bytes",
            help,
            None,
            index.metric_type(),
        )?)?;
        let progress = self.0.load_progress();
        let unloaded = gauge((progress.total_shards - progress.loaded_shards) as u64);
        let help = "Shards whose index this node has yet to load after starting. The node cannot serve \
             lookups from these shards";
        let name = "atoll_store_unloaded_shards";
        unloaded.encode(encoder.encode_descriptor(name, help, None, unloaded.metric_type())?)?;
        let deletions = gauge(self.0.tombstone_count());
        let help = "Tombstones (records of deleted rows) in the store";
        deletions.encode(encoder.encode_descriptor(
            "atoll_store_tombstones",
            help,
            None,
            deletions.metric_type(),
        )?)?;
        self.encode_work(&mut encoder)?;
        let counts = self.0.repair_counts();
        let damage = ConstCounter::new(counts.found);
        let help = "Corrupt rows found on disk since the node started";
        damage.encode(encoder.encode_descriptor(
            "atoll_store_corrupt_rows",
            help,
            None,
            damage.metric_type(),
        )?)?;
        let help =
            "Corrupt rows that were replaced with another replica's copy, and failed attempts";
        let kind = damage.metric_type();
        let mut family = encoder.encode_descriptor("atoll_store_repairs", help, None, kind)?;
        for (result, count) in [("repaired", counts.repaired), ("failed", counts.failed)] {
            ConstCounter::new(count).encode(family.encode_family(&[("result", result)])?)?;
        }
        Ok(())
    }
}

/// Encodes the metrics from the state of the process.
pub struct ProcessMetrics {
    start_seconds: f64,
    security: PeerSecurity,
}

impl fmt::Debug for ProcessMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProcessMetrics")
    }
}

impl ProcessMetrics {
    /// Creates the metrics of a node that starts now.
    pub fn new(clock: &dyn Clock, security: PeerSecurity) -> Self {
        Self { start_seconds: clock.now().wall_millis() as f64 / 1e3, security }
    }
}

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encode = |name, help, value: Option<f64>| {
            let family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            value.map_or(Ok(()), |value| ConstGauge::new(value).encode(family))
        };
        encode(
            "process_start_time_seconds",
            "When the node started, in seconds since 1970",
            Some(self.start_seconds),
        )?;
        encode(
            "process_open_fds",
            "Open file descriptors: files, connections and listeners",
            count_open_descriptors(),
        )?;
        encode(
            "process_max_fds",
            "The maximum number of open file descriptors",
            getrlimit(Resource::Nofile).current.map(|limit| limit as f64),
        )?;
        encode(
            "atoll_certificate_expiry_timestamp_seconds",
            "When the node's certificate expires, in seconds since 1970; absent in an insecure cluster",
            self.security.certificate_expiry_millis().map(|millis| millis as f64 / 1e3),
        )
    }
}

/// Returns `None` on a system without `/proc`.
fn count_open_descriptors() -> Option<f64> {
    let descriptors = fs::read_dir("/proc/self/fd").ok()?.count();
    // Reading the directory needs a descriptor too.
    Some(descriptors.saturating_sub(1) as f64)
}
