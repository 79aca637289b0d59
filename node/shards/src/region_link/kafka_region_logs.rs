//! Carries replication streams between regions over the Kafka cluster of each region.

use crate::{
    failpoint,
    region_link::{ReceiveBacklog, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent},
    region_log::{
        LogPartition, LogReadEvent, LogReaderHandle, ReaderLoop, RegionLogWriter, RegionLogs,
        kafka::{RegionBrokers, TopicConfig, topic_name},
    },
    shard::LogThreadEvent,
};
use anyhow::Context as _;
use kafka::{
    BrokerConfig,
    settings::{CredentialsWatch, KafkaSettings},
};
use proto::{
    environment::Clock,
    id::{RegionId, ResidencyId, ShardId},
};
use registry::{
    Catalog,
    region::{KafkaConfig, Region},
    state::ALL_REGIONS,
};
use runtime::BlockingExecutor;
use std::{collections::BTreeSet, sync::Arc, thread, time::Duration};
use store::Store;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};

/// The pause before a failed attempt to open a topic is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long one poll waits for records.
const POLL_WAIT: Duration = Duration::from_millis(20);

/// The number of different reasons that are logged while a topic cannot be opened.
const MAX_LOGGED_REASONS: usize = 16;

/// The Kafka topics of all regions. Clones share them.
#[derive(Clone)]
pub struct KafkaRegionLogs {
    pub own_region_id: RegionId,
    /// The registry, which has the regions and their Kafka settings.
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    /// This node's settings, which have the Kafka credentials.
    pub settings: Arc<dyn KafkaSettings>,
    pub brokers: Arc<dyn RegionBrokers>,
    /// Whether readers and writers are served by threads.
    pub blocking: BlockingExecutor,
    /// Passes received records to the shards.
    pub shard_events: mpsc::Sender<LogThreadEvent>,
    /// Has the rows that received records are merged with.
    pub store: Arc<Store>,
    pub clock: Arc<dyn Clock>,
    /// Runs requests to brokers. Other threads wait for the responses.
    pub runtime: Handle,
}

/// The topic that carries one region's streams for one residency.
struct ResidencyTopic {
    topic: TopicConfig,
    brokers: BrokerConfig,
}

/// The result of one step of a reader, or of one attempt to open a writer.
struct Step {
    event: Option<RegionLinkEvent>,
    /// How long to wait before the next step; `None` after the last one.
    pause: Option<Duration>,
}

impl KafkaRegionLogs {
    fn region(&self, id: RegionId) -> anyhow::Result<Arc<Region>> {
        let catalog = self.catalogs.borrow();
        let region = catalog.registry().regions.get(&id);
        region.cloned().with_context(|| format!("region {id} is unknown on this node"))
    }

    fn kafka_settings(&self, id: RegionId) -> anyhow::Result<(Arc<Region>, KafkaConfig)> {
        let region = self.region(id)?;
        let name = &region.settings.name;
        let kafka = region.settings.kafka.clone();
        let kafka = kafka.with_context(|| format!("region {name} has no [region.kafka]"))?;
        Ok((region, kafka))
    }

    fn topic(&self, id: RegionId, residency: ResidencyId) -> anyhow::Result<ResidencyTopic> {
        let (region, kafka) = self.kafka_settings(id)?;
        let cluster =
            self.catalogs.borrow().cluster_settings().map(|founding| founding.name.clone());
        let cluster = cluster.context("this node does not know the cluster's name yet")?;
        let suffix = (residency != ALL_REGIONS).then(|| format!("p{}", residency.0));
        let name = topic_name(&cluster, region.settings.name.as_str(), suffix.as_deref());
        Ok(ResidencyTopic {
            brokers: self.settings.region_brokers(region.settings.name.as_str(), &kafka)?,
            topic: TopicConfig {
                name,
                partitions: kafka.partitions,
                replication: kafka.replication,
                retention_ms: kafka.retention_millis,
            },
        })
    }

    /// Whether the log of a stream has every record since a point in time, which is so if it still
    /// has an older one. Blocks.
    pub fn has_records_since(
        &self,
        origin: RegionId,
        residency: ResidencyId,
        shard: ShardId,
        millis: u64,
    ) -> anyhow::Result<bool> {
        let topic = self.topic(origin, residency)?;
        let reader = self.brokers.open_reader(&topic.brokers, &topic.topic.name)?;
        reader.has_records_before(self.partition(origin, shard), millis)
    }

    fn try_open_writer(&self, residency: ResidencyId) -> anyhow::Result<Box<dyn RegionLogWriter>> {
        let credentials = CredentialsWatch::start(&self.settings);
        let topic = self.topic(self.own_region_id, residency)?;
        self.brokers.open_writer(&topic.brokers, &topic.topic, credentials, &self.runtime)
    }

    /// Repeats a step that may block, and passes its events to the shards, until they stop.
    fn repeat(&self, name: String, mut step: Box<dyn FnMut() -> Step + Send>) {
        let shard_events = self.shard_events.clone();
        // Sending fails only if the shards have stopped, which also ends the loop.
        match self.blocking {
            BlockingExecutor::Threads => {
                let run = move || {
                    while !shard_events.is_closed() {
                        let Step { event, pause } = step();
                        if let Some(event) = event {
                            let _ = shard_events.blocking_send(LogThreadEvent::Link(event));
                        }
                        let Some(pause) = pause else { return };
                        thread::sleep(pause);
                    }
                };
                thread::Builder::new().name(name).spawn(run).expect("a process can start a thread");
            }
            BlockingExecutor::Inline => {
                self.runtime.spawn(async move {
                    while !shard_events.is_closed() {
                        let Step { event, pause } = step();
                        if let Some(event) = event {
                            let _ = shard_events.send(LogThreadEvent::Link(event)).await;
                        }
                        let Some(pause) = pause else { return };
                        // No simulated time passes in a poll.
                        tokio::time::sleep(pause.max(POLL_WAIT)).await;
                    }
                });
            }
        }
    }
}

impl RegionLogs for KafkaRegionLogs {
    fn partition(&self, region: RegionId, shard: ShardId) -> LogPartition {
        // Called for every record, so it copies nothing.
        let catalog = self.catalogs.borrow();
        let region = catalog.registry().regions.get(&region);
        let kafka = region.and_then(|region| region.settings.kafka.as_ref());
        LogPartition::for_shard(shard, kafka.map_or(1, |kafka| kafka.partitions.max(1)))
    }

    fn start_reader(&self, origin: RegionId, residency: ResidencyId) -> LogReaderHandle {
        let logs = self.clone();
        let open = move || {
            let credentials = CredentialsWatch::start(&logs.settings);
            let topic = logs.topic(origin, residency)?;
            let reader = logs.brokers.open_reader(&topic.brokers, &topic.topic.name)?;
            Ok(reader.until_changed(credentials))
        };
        let (handle, commands) = LogReaderHandle::new();
        let mut reader_loop = ReaderLoop::new(commands, Arc::clone(&self.clock), open);
        let backlog = ReceiveBacklog::default();
        let store = Arc::clone(&self.store);
        let read = move || {
            if backlog.is_full() {
                return Step { event: None, pause: Some(ReceiveBacklog::PAUSE) };
            }
            let Some(polled) = reader_loop.run_once(POLL_WAIT) else {
                return Step { event: None, pause: None };
            };
            let pause = Some(polled.pause);
            if polled.events.is_empty() {
                return Step { event: None, pause };
            }
            let bytes = polled.events.iter().map(LogReadEvent::bytes).sum();
            let batch = RemoteLogBatch {
                origin,
                residency,
                read_generation: polled.read_generation,
                events: polled.events.into_iter().map(RemoteLogEvent::from_read_event).collect(),
                backlog: backlog.add(bytes),
            };
            failpoint::reach("link-read");
            let event = RegionLinkEvent::Received(batch);
            event.find_uncached_rows(&store).load();
            Step { event: Some(event), pause }
        };
        self.repeat(format!("link-{}", origin.0), Box::new(read));
        handle
    }

    fn open_writer(&self, residency: ResidencyId) {
        let logs = self.clone();
        let mut logged_reasons = BTreeSet::new();
        let attempt = move || match logs.try_open_writer(residency) {
            Ok(writer) => Step {
                event: Some(RegionLinkEvent::WriterOpened { residency, writer }),
                pause: None,
            },
            Err(error) => {
                let reason = error.to_string();
                // The reasons may alternate.
                if logged_reasons.len() < MAX_LOGGED_REASONS
                    && logged_reasons.insert(reason.clone())
                {
                    tracing::warn!(
                        residency = residency.0,
                        reason,
                        "the log of this region cannot be opened for writing; other regions receive no writes until it can"
                    );
                }
                let event = Some(RegionLinkEvent::WriterUnavailable { residency, reason });
                Step { event, pause: Some(RETRY_INTERVAL) }
            }
        };
        self.repeat("link-open".into(), Box::new(attempt));
    }

    fn close_writer(&self, mut writer: Option<Box<dyn RegionLogWriter>>) {
        let close = move || {
            drop(writer.take());
            Step { event: None, pause: None }
        };
        self.repeat("link-end".into(), Box::new(close));
    }
}
