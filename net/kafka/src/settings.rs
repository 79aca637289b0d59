//! What region links and sources need from a node's settings to reach Kafka.

use crate::BrokerConfig;
use registry::region::KafkaConfig;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// How often the files of credentials are read.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Finds brokers and schema registries, with the credentials that only this node has. Each call reads the
/// files of the credentials again. An error says what to change in the settings.
pub trait KafkaSettings: Send + Sync {
    /// The brokers that carry the writes of `region` to other regions.
    fn region_brokers(&self, region: &str, kafka: &KafkaConfig) -> anyhow::Result<BrokerConfig>;

    /// The brokers of a source: those with this name, or else those of the node's region.
    fn source_brokers(
        &self,
        name: Option<&str>,
        region_kafka: Option<&KafkaConfig>,
    ) -> anyhow::Result<BrokerConfig>;

    /// The URL of a schema registry, and an HTTP client for it.
    fn schema_registry(&self, name: &str) -> anyhow::Result<(String, reqwest::Client)>;

    /// The contents of all files that credentials name; `None` for one that cannot be read.
    fn read_credential_files(&self) -> Vec<Option<Vec<u8>>>;
}

/// Tells the owner of a Kafka client when to replace it, because a file of credentials has changed. The
/// library keeps the password that a client was created with.
#[derive(Default)]
pub struct CredentialsWatch(Arc<AtomicBool>);

impl CredentialsWatch {
    /// Starts to watch, until the value is dropped. Call this before the credentials are read.
    pub fn start(settings: &Arc<dyn KafkaSettings>) -> Self {
        let watch = Self::default();
        let files = settings.read_credential_files();
        if files.is_empty() {
            return watch;
        }
        let has_changed = Arc::downgrade(&watch.0);
        let settings = Arc::clone(settings);
        let compare = move || {
            while let Some(has_changed) = has_changed.upgrade() {
                if settings.read_credential_files() != files {
                    return has_changed.store(true, Ordering::Relaxed);
                }
                thread::sleep(WATCH_INTERVAL);
            }
        };
        let thread = thread::Builder::new().name("credentials".into());
        thread.spawn(compare).expect("a process can start a thread");
        watch
    }

    /// Does not block.
    pub fn has_changed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
