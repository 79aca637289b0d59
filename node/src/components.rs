//! Components: the parts of a node that the simulator replaces.
//!
//! A node reaches the machine only through them: time, randomness, network, files, and threads for
//! blocking work. Settings, which an operator chooses, do not belong here.

use crate::storage::{FileSystemStorage, StorageProvider};
use ingest::topic::{KafkaTopics, TopicProvider};
use net::{
    network::{Network, TcpNetwork},
    object_location::{ObjectLocation, ObjectStoreError},
};
use peer::{
    datagrams::{DatagramNetwork, UdpNetwork},
    links::{LinkNetwork, QuicLinkNetwork},
};
use proto::{
    environment::{Clock, Entropy},
    format::{ClusterFormat, FormatRange},
    injected_bug::BugInjection,
};
use runtime::{BlockingExecutor, clock::SystemClock, detect_memory_limit};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shards::region_log::kafka::{KafkaBrokers, RegionBrokers};
use std::{path::Path, sync::Arc};
use tokio::sync::watch;

/// The components that a node runs on.
#[derive(Clone)]
pub struct Components {
    pub clock: Arc<dyn Clock>,
    /// Randomness for ids and for spreading load, never for secrets.
    pub entropy: Arc<dyn Entropy>,
    /// Connections between nodes and from clients.
    pub network: Arc<dyn Network>,
    /// Connections between nodes in different regions.
    pub links: Arc<dyn LinkNetwork>,
    pub datagrams: Arc<dyn DatagramNetwork>,
    /// Where a node stores its files.
    pub storage: Arc<dyn StorageProvider>,
    /// The Kafka topics that feed views.
    pub topics: Arc<dyn TopicProvider>,
    /// The Kafka brokers that carry writes between regions.
    pub region_brokers: Arc<dyn RegionBrokers>,
    /// Where the history is kept if the region has no object store. All nodes of the region must have
    /// the same, so only a single node, the demo and the simulator set it.
    pub history_store: Option<ObjectLocation>,
    /// Runs blocking work.
    pub blocking: BlockingExecutor,
    /// The number of files and connections that the process may have open.
    pub max_open_files: u64,
    /// The memory that the process may use, in bytes.
    pub max_memory_bytes: u64,
    /// The size of the files of a log that is nearly empty; 0 for their full size, which reserves disk space from the start.
    pub first_segment_bytes: u64,
    /// Whether this node is `atoll serve --single`, whose user expects no second replica or voter.
    pub is_single_server: bool,
    /// While this is true, new definitions do not reach the node. Only the simulator sets it.
    pub definition_hold: Option<watch::Receiver<bool>>,
    /// The format of a cluster that this node creates. Only the simulator chooses an older one.
    pub initial_format: ClusterFormat,
    /// The bug that a test injects. A real node never has one.
    pub injected_bug: BugInjection,
}

impl Components {
    /// The components for production: the machine's own clock, network and files. Raises the
    /// process's limit on open files.
    pub fn for_this_machine() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            network: Arc::new(TcpNetwork),
            links: Arc::new(QuicLinkNetwork),
            datagrams: Arc::new(UdpNetwork),
            storage: Arc::new(FileSystemStorage),
            topics: Arc::new(KafkaTopics),
            region_brokers: Arc::new(KafkaBrokers),
            history_store: None,
            blocking: BlockingExecutor::Threads,
            max_open_files: raise_open_file_limit(),
            max_memory_bytes: detect_memory_limit(),
            first_segment_bytes: 0,
            is_single_server: false,
            definition_hold: None,
            initial_format: FormatRange::SUPPORTED.newest,
            injected_bug: BugInjection::NONE,
        }
    }

    /// Keeps the history in the folder `history` of a data directory, unless the region has an object store.
    pub fn with_history_in(self, data_dir: &Path) -> Result<Self, ObjectStoreError> {
        Ok(Self { history_store: Some(ObjectLocation::in_folder(data_dir)?), ..self })
    }
}

/// The kernel's random number generator.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn bits(&self) -> u128 {
        let bits = peer::security::random_bits();
        u128::from_le_bytes(*bits.first_chunk().expect("there are 256 bits"))
    }
}

/// The highest limit that a process sets for itself. Some systems refuse higher ones.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Raises the soft limit on open files as far as the hard limit allows. Returns the limit that is
/// then in force. Shells and containers often start with a soft limit of 1,024, which is kept only
/// for programs that use `select`.
pub fn raise_open_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    let target = limit.maximum.unwrap_or(u64::MAX).min(MAX_OPEN_FILES);
    if current >= target {
        return current;
    }
    let raised = Rlimit { current: Some(target), maximum: limit.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => target,
        Err(error) => {
            tracing::warn!(%error, current, "the limit on open files could not be raised");
            current
        }
    }
}
