//! Estimates the resources that a cluster needs for a given load, and names the source of each
//! number.
//!
//! Limits and sizes come from the code. The costs of a lookup and of a write were measured on one
//! machine with one kind of row, so other machines and rows cost more or less. Every region is
//! assumed to hold all rows and to answer its own lookups.

mod measurements;

use datapath::admission::MAX_PENDING_RESPONSE_BYTES;
use measurements::{
    APPEND_SECONDS, EVENT_LINK_BYTES, EVENT_LOG_BYTES, EVENT_SECONDS, RANKER_FETCHED_BYTES,
    REMOTE_LOOKUP_FACTOR, REPORT, UPSERT_SECONDS, lookup_seconds, ranker_seconds,
};
use proto::plural::counted;
use registry::stream::ids::STEPS_PER_MAX_LATE;
use replication::limits::MAX_UNCOMMITTED_BYTES;
use std::time::Duration;
use store::{StoreConfig, sizing};

/// A build stores a view's new totals beside the served ones, and a load builds all views of its
/// stream at once.
const GENERATIONS: f64 = 2.0;
/// About what a chunk stores for an event besides its values: its time, offset and field numbers.
const EVENT_OVERHEAD_BYTES: usize = 24;
/// About what the row of an event's id takes, however long the id is.
const EVENT_ID_BYTES: f64 = 110.0;
/// How long the shards keep an event before it is archived: the default of `history.interval`.
const ARCHIVE_MINUTES: f64 = 5.0;

/// What a lookup reads for each of its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LookupKind {
    /// Stored and windowed features from several views, with the items on every node
    Ranker,
    /// Stored features from one view
    Stored,
}

/// The load of a cluster.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SizingInput {
    /// Rows of all views together.
    pub rows: f64,
    /// Further rows, of which every node has a copy.
    pub item_rows: f64,
    /// Size of a row's values.
    pub row_bytes: usize,
    /// Size of a row's key.
    pub key_bytes: usize,
    /// The fraction of the rows that is read often.
    pub hot_fraction: f64,
    /// Replicas of each row in each region.
    pub copies: f64,
    pub regions: f64,
    /// The zones over which the nodes of a region are spread.
    pub zones: f64,
    /// Rows written per second, in all regions together.
    pub writes_per_second: f64,
    /// Lookups per second in each region.
    pub lookups_per_second: f64,
    /// Rows per lookup, without the shared one.
    pub rows_per_lookup: f64,
    pub lookup_kind: LookupKind,
    /// Keys of all aggregate views that have events in a window.
    pub event_keys: f64,
    /// What all regions together store for such a key.
    pub event_key_bytes: usize,
    /// Events per second, in all regions together.
    pub events_per_second: f64,
    /// Size of an event's fields.
    pub event_bytes: usize,
    /// The number of aggregate views that each event feeds.
    pub views_per_event: f64,
    /// Set if the events have ids.
    pub max_late: Option<Duration>,
    /// The fraction of the cores' time that may be used.
    pub cpu_utilization: f64,
}

/// The resources of a node, as far as they are known.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct MachineSpec {
    pub memory_bytes: Option<f64>,
    pub disk_bytes: Option<f64>,
    pub cores: Option<f64>,
}

/// The required amount of one resource.
#[derive(Debug, Clone, PartialEq)]
pub struct ResourceRequirement {
    /// Identifies the resource in machine-readable output.
    pub name: &'static str,
    /// The label that people see.
    pub label: &'static str,
    pub amount: Amount,
    /// How the amount is computed, and the files with its numbers.
    pub source: String,
}

/// A number with its unit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Amount {
    Bytes(f64),
    BytesPerSecond(f64),
    Cores(f64),
    Nodes(f64),
}

/// A node has less of a resource than each node needs besides its share of the sharded rows.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error(
    "each node needs {required_gib:.1} GiB of {resource} besides its share of --rows, for its buffers \
     and for all of --item-rows; choose larger nodes, or shard the items and count them in --rows"
)]
pub struct MachineTooSmallError {
    resource: &'static str,
    required_gib: f64,
}

/// Estimates what each region needs and, if the size of a node is known, how many nodes that makes.
pub fn estimate_requirements(
    load: &SizingInput,
    machine: &MachineSpec,
) -> Result<Vec<ResourceRequirement>, MachineTooSmallError> {
    let mut needs = [memory(load), disk(load), cores(load), network(load)].concat();
    let subjects = [
        ("items", items(load)),
        ("streams", streams(load)),
        ("event ids", event_ids(load)),
        ("aggregate views", views(load)),
    ];
    for (subject, additions) in subjects {
        for (name, amount, source) in additions.into_iter().filter(|(_, amount, _)| *amount > 0.0) {
            let need = needs.iter_mut().find(|need| need.name == name).expect("rows need it too");
            *need.amount.number_mut() += amount;
            need.source += &format!("; for {subject}, {source}");
        }
    }
    let nodes = nodes(load, machine, &needs)?;
    Ok([needs, nodes].concat())
}

impl ResourceRequirement {
    fn new(name: &'static str, label: &'static str, amount: Amount, source: String) -> Self {
        Self { name, label, amount, source }
    }
}

impl SizingInput {
    /// Rows stored in a region, counting every replica.
    fn replicated_rows(&self) -> f64 {
        self.rows * self.copies
    }

    fn stored_row_bytes(&self) -> f64 {
        sizing::row_bytes(self.key_bytes, self.row_bytes) as f64
    }

    fn sent_row_bytes(&self) -> f64 {
        sizing::entry_bytes(self.key_bytes, self.row_bytes) as f64
    }
}

fn memory(load: &SizingInput) -> Vec<ResourceRequirement> {
    let index =
        load.replicated_rows() * sizing::INDEX_ROW_BYTES as f64 / sizing::INDEX_FULL_FRACTION;
    let cache = load.replicated_rows() * load.stored_row_bytes() * load.hot_fraction;
    let node_memory = StoreConfig::default().tail_bytes
        + (MAX_UNCOMMITTED_BYTES + 2 * MAX_PENDING_RESPONSE_BYTES) as u64;
    vec![
        ResourceRequirement::new(
            "index_memory",
            "memory for the index",
            Amount::Bytes(index),
            format!(
                "at most {} bytes per row and replica, {:.0} % of store.index_memory used: store/src/sizing.rs",
                sizing::INDEX_ROW_BYTES,
                sizing::INDEX_FULL_FRACTION * 100.0
            ),
        ),
        ResourceRequirement::new(
            "row_cache",
            "memory for hot rows",
            Amount::Bytes(cache),
            format!(
                "{:.0} % of the rows (--hot), {} bytes each, in store.row_cache or the page cache: store/src/sizing.rs",
                load.hot_fraction * 100.0,
                load.stored_row_bytes()
            ),
        ),
        ResourceRequirement::new(
            "node_memory",
            "other memory per node",
            Amount::Bytes(node_memory as f64),
            "newest entries, uncommitted entries, buffered responses: store/src/config.rs, \
             replication/src/limits.rs, docs/reference/limits.md"
                .into(),
        ),
    ]
}

fn disk(load: &SizingInput) -> Vec<ResourceRequirement> {
    let row_bytes = sizing::disk_row_bytes(load.key_bytes, load.row_bytes);
    let rows = load.replicated_rows() * row_bytes as f64 / sizing::COMPACTION_LIVE_FRACTION;
    let StoreConfig { deduplication_window, log_retention_bytes, .. } = StoreConfig::default();
    let log = load.writes_per_second
        * load.copies
        * load.sent_row_bytes()
        * deduplication_window.as_secs_f64();
    vec![
        ResourceRequirement::new(
            "rows_disk",
            "disk for rows",
            Amount::Bytes(rows),
            format!(
                "at most {row_bytes} bytes per row and replica, less with zeros and small integers; files are compacted below {:.0} % in use: store/src/sizing.rs",
                sizing::COMPACTION_LIVE_FRACTION * 100.0
            ),
        ),
        ResourceRequirement::new(
            "log_disk",
            "disk for the newest log",
            Amount::Bytes(log),
            format!(
                "{:.0} minutes of writes, kept for request deduplication: store/src/config.rs",
                deduplication_window.as_secs_f64() / 60.0
            ),
        ),
        ResourceRequirement::new(
            "node_disk",
            "other disk space per node",
            Amount::Bytes(log_retention_bytes as f64),
            "log retained for unreachable nodes and regions, at most: store/src/config.rs".into(),
        ),
    ]
}

fn cores(load: &SizingInput) -> Vec<ResourceRequirement> {
    let (lookup_time, workload) = match load.lookup_kind {
        LookupKind::Ranker => (
            ranker_seconds(load.rows_per_lookup),
            "94 features from six views, with the items on every node (--item-rows)",
        ),
        LookupKind::Stored => {
            (lookup_seconds(load.rows_per_lookup) * REMOTE_LOOKUP_FACTOR, "58 stored features")
        }
    };
    let lookups = load.lookups_per_second * lookup_time / load.cpu_utilization;
    let writes = load.writes_per_second * load.copies * UPSERT_SECONDS / load.cpu_utilization;
    let busy = load.cpu_utilization * 100.0;
    vec![
        ResourceRequirement::new(
            "lookup_cores",
            "cores for lookups",
            Amount::Cores(lookups),
            format!(
                "{:.0} µs per lookup (--lookup) of {workload}, {busy:.0} % busy (--busy): {REPORT}",
                lookup_time * 1e6
            ),
        ),
        ResourceRequirement::new(
            "write_cores",
            "cores for writes",
            Amount::Cores(writes),
            format!(
                "{:.1} µs per row and replica, {busy:.0} % busy: {REPORT}; the \
                 cost of replication was not measured",
                UPSERT_SECONDS * 1e6
            ),
        ),
    ]
}

fn network(load: &SizingInput) -> Vec<ResourceRequirement> {
    let replicas = load.writes_per_second * (load.copies - 1.0) * load.sent_row_bytes();
    let (fetched_bytes, fetched_rows) = match load.lookup_kind {
        LookupKind::Ranker => (RANKER_FETCHED_BYTES, "the user's rows"),
        LookupKind::Stored => {
            let row_bytes = (load.row_bytes + load.key_bytes) as f64;
            ((load.rows_per_lookup + 1.0) * row_bytes, "all looked-up rows")
        }
    };
    let lookups = load.lookups_per_second * fetched_bytes;
    let requirement = ResourceRequirement::new(
        "node_network",
        "network between nodes",
        Amount::BytesPerSecond(replicas + lookups),
        format!(
            "{} bytes per row to each other replica (store/src/sizing.rs), and {fetched_rows} from other nodes",
            load.sent_row_bytes()
        ),
    );
    let region_bytes =
        load.writes_per_second / load.regions * (load.regions - 1.0) * load.sent_row_bytes();
    let cross_region = ResourceRequirement::new(
        "region_network",
        "network to other regions",
        Amount::BytesPerSecond(region_bytes),
        "a region sends its own writes to each other region and receives about as much; a record is no larger than its log entry: proto/src/limits.rs"
            .into(),
    );
    vec![requirement, cross_region]
}

/// What the entities with `copies: every_node` add to each node. Lookups read all of their rows often.
fn items(load: &SizingInput) -> Vec<(&'static str, f64, String)> {
    let index_bytes = sizing::INDEX_ROW_BYTES as f64 / sizing::INDEX_FULL_FRACTION;
    let disk_bytes = sizing::disk_row_bytes(load.key_bytes, load.row_bytes) as f64;
    let source = || "a copy of all their rows (--item-rows)".to_owned();
    vec![
        ("node_memory", load.item_rows * (index_bytes + load.stored_row_bytes()), source()),
        ("node_disk", load.item_rows * disk_bytes / sizing::COMPACTION_LIVE_FRACTION, source()),
    ]
}

/// What streams add to each requirement. Every region stores and archives each event once.
fn streams(load: &SizingInput) -> Vec<(&'static str, f64, String)> {
    let bytes = load.event_bytes + EVENT_OVERHEAD_BYTES;
    let bytes_per_second = load.events_per_second * bytes as f64;
    let unarchived = bytes_per_second * load.copies * ARCHIVE_MINUTES * 60.0;
    let window = StoreConfig::default().deduplication_window;
    let size = format!("about {bytes} bytes per event (--event-bytes)");
    vec![
        (
            "rows_disk",
            unarchived / sizing::COMPACTION_LIVE_FRACTION,
            format!("{ARCHIVE_MINUTES} minutes of events (history.interval)"),
        ),
        ("log_disk", bytes_per_second * load.copies * window.as_secs_f64(), size.clone()),
        (
            "write_cores",
            load.events_per_second * load.copies * APPEND_SECONDS / load.cpu_utilization,
            format!(
                "{:.1} µs per event and replica, in batches of 1,000: {REPORT}",
                APPEND_SECONDS * 1e6
            ),
        ),
        (
            "node_network",
            bytes_per_second * (load.copies - 1.0 + load.views_per_event / load.regions),
            format!("{size} to each other replica and each view"),
        ),
        ("region_network", bytes_per_second / load.regions * (load.regions - 1.0), size),
    ]
}

/// What the ids of events add to each requirement. Every region stores the ids of all regions.
fn event_ids(load: &SizingInput) -> Vec<(&'static str, f64, String)> {
    let Some(max_late) = load.max_late else { return Vec::new() };
    // The cutoff rises in steps, and ids are dropped one step after it has passed them.
    let kept_seconds = max_late.as_secs_f64() * (1.0 + 2.0 / f64::from(STEPS_PER_MAX_LATE));
    let ids = load.events_per_second * kept_seconds * load.copies;
    let bytes_per_second = load.events_per_second * EVENT_ID_BYTES;
    let window = StoreConfig::default().deduplication_window;
    let kept =
        format!("one row per event for up to {:.1} hours (--max-late)", kept_seconds / 3_600.0);
    let size = format!("about {EVENT_ID_BYTES} bytes per event");
    vec![
        (
            "index_memory",
            ids * sizing::INDEX_ROW_BYTES as f64 / sizing::INDEX_FULL_FRACTION,
            kept.clone(),
        ),
        ("rows_disk", ids * EVENT_ID_BYTES / sizing::COMPACTION_LIVE_FRACTION, kept),
        ("log_disk", bytes_per_second * load.copies * window.as_secs_f64(), size.clone()),
        ("node_network", bytes_per_second * (load.copies - 1.0), size.clone()),
        ("region_network", bytes_per_second / load.regions * (load.regions - 1.0), size),
    ]
}

/// What aggregate views add to each requirement. For bytes, each event is assumed to need an update of its own.
fn views(load: &SizingInput) -> Vec<(&'static str, f64, String)> {
    let keys = load.event_keys * load.copies;
    let bytes = load.event_key_bytes;
    let key_bytes =
        (sizing::row_bytes(load.key_bytes, bytes) + sizing::row_bytes(load.key_bytes, 0)) as f64;
    let events = load.events_per_second * load.views_per_event;
    let window = StoreConfig::default().deduplication_window;
    let logged = format!("at most {EVENT_LOG_BYTES} bytes per event and view: {REPORT}");
    let stored = format!("{bytes} bytes per key (--event-key-bytes)");
    vec![
        (
            "index_memory",
            GENERATIONS * 2.0 * keys * sizing::INDEX_ROW_BYTES as f64 / sizing::INDEX_FULL_FRACTION,
            "two rows per key, and as many for a build".into(),
        ),
        ("row_cache", keys * key_bytes * load.hot_fraction, stored.clone()),
        (
            "rows_disk",
            GENERATIONS * keys * key_bytes / sizing::COMPACTION_LIVE_FRACTION,
            format!("{stored}, and as many for a build"),
        ),
        ("log_disk", events * load.copies * EVENT_LOG_BYTES * window.as_secs_f64(), logged.clone()),
        (
            "write_cores",
            events * load.copies * EVENT_SECONDS / load.cpu_utilization,
            format!(
                "{:.1} µs per event, view and replica, in batches of 1,000: {REPORT}",
                EVENT_SECONDS * 1e6
            ),
        ),
        ("node_network", events * (load.copies - 1.0) * EVENT_LOG_BYTES, logged),
        (
            "region_network",
            events / load.regions * (load.regions - 1.0) * EVENT_LINK_BYTES,
            format!("at most {EVENT_LINK_BYTES} bytes per event and view: {REPORT}"),
        ),
    ]
}

/// Computes how many nodes a region needs by each known resource of a node, and takes the largest
/// number.
fn nodes(
    load: &SizingInput,
    machine: &MachineSpec,
    needs: &[ResourceRequirement],
) -> Result<Vec<ResourceRequirement>, MachineTooSmallError> {
    let sum = |names: &[&str]| -> f64 {
        needs
            .iter()
            .filter(|need| names.contains(&need.name))
            .map(|need| need.amount.number())
            .sum()
    };
    let remaining = |resource, all: f64, reserved: f64| {
        if all > reserved {
            Ok(all - reserved)
        } else {
            Err(MachineTooSmallError { resource, required_gib: reserved / f64::from(1 << 30) })
        }
    };
    let mut nodes_by_resource = Vec::new();
    if let Some(memory) = machine.memory_bytes {
        let remaining = remaining("memory", memory, sum(&["node_memory"]))?;
        nodes_by_resource.push(("memory", sum(&["index_memory", "row_cache"]) / remaining));
    }
    if let Some(disk) = machine.disk_bytes {
        let remaining =
            remaining("disk", disk * (1.0 - sizing::DISK_RESERVE_FRACTION), sum(&["node_disk"]))?;
        nodes_by_resource.push(("disk", sum(&["rows_disk", "log_disk"]) / remaining));
    }
    if let Some(cores) = machine.cores {
        nodes_by_resource.push(("cores", sum(&["lookup_cores", "write_cores"]) / cores));
    }
    if nodes_by_resource.is_empty() {
        return Ok(Vec::new());
    }
    let needed = nodes_by_resource.iter().map(|(_, nodes)| nodes.ceil()).fold(1.0, f64::max);
    let (nodes, rule) = if load.zones > 1.0 {
        // The replicas of a shard go to different zones, so a zone with fewer nodes would fill up first.
        let per_zone = ((needed + 1.0).max(load.copies) / load.zones).ceil();
        (
            per_zone * load.zones,
            format!(
                "one more so that a node may fail, and as many in each of {} zones (--zones)",
                load.zones
            ),
        )
    } else {
        (
            needed.max(load.copies) + 1.0,
            "at least one per replica, and one more so that a node may fail".into(),
        )
    };
    let reasons: Vec<String> = nodes_by_resource
        .iter()
        .map(|(resource, nodes)| format!("{nodes:.1} by {resource}"))
        .collect();
    let source = format!("{}; {rule}", reasons.join(", "));
    let per_region = ResourceRequirement::new("nodes", "nodes", Amount::Nodes(nodes), source);
    let source = counted(load.regions, "region");
    let all_regions = ResourceRequirement::new(
        "all_nodes",
        "nodes of all regions",
        Amount::Nodes(nodes * load.regions),
        source,
    );
    Ok(vec![per_region, all_regions])
}

impl Amount {
    /// The number without its unit.
    pub const fn number(mut self) -> f64 {
        *self.number_mut()
    }

    const fn number_mut(&mut self) -> &mut f64 {
        match self {
            Self::Bytes(number)
            | Self::BytesPerSecond(number)
            | Self::Cores(number)
            | Self::Nodes(number) => number,
        }
    }

    /// The unit in machine-readable output.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Bytes(_) => "bytes",
            Self::BytesPerSecond(_) => "bytes_per_second",
            Self::Cores(_) => "cores",
            Self::Nodes(_) => "nodes",
        }
    }
}

#[cfg(test)]
mod tests;
