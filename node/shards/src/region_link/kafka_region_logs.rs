//! Carries replication streams between regions over the Kafka cluster of each region.

use crate::{
    failpoint,
    region_link::{ReceiveBacklog, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent},
    region_log::{
        LogPartition, LogReadEvent, LogReaderHandle, PollResult, RegionLogWriter, RegionLogs,
        kafka::{KafkaReader, KafkaWriter, TopicConfig, topic_name},
        spawn_reader,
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
use std::{collections::BTreeSet, sync::Arc, thread, time::Duration};
use store::Store;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};

/// The pause before a failed attempt to open a topic is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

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
        let reader = KafkaReader::open(&topic.brokers, &topic.topic.name)?;
        Ok(reader.has_records_before(self.partition(origin, shard), millis)?)
    }

    /// Creates the topic, or repairs the existing one, and opens a writer for it.
    fn open_writer(&self, residency: ResidencyId) -> anyhow::Result<KafkaWriter> {
        let credentials = CredentialsWatch::start(&self.settings);
        let topic = self.topic(self.own_region_id, residency)?;
        topic.topic.ensure(&topic.brokers, &self.runtime)?;
        Ok(KafkaWriter::open(&topic.brokers, &topic.topic.name)?.until_changed(credentials))
    }

    fn open_writer_with_retries(self, residency: ResidencyId) {
        let mut last_reason = String::new();
        let mut logged_reasons = BTreeSet::new();
        loop {
            match self.open_writer(residency).map_err(|error| error.to_string()) {
                Ok(writer) => {
                    let writer = Box::new(writer);
                    let opened = RegionLinkEvent::WriterOpened { residency, writer };
                    // If the shards have stopped, nobody needs the writer.
                    let _ = self.shard_events.blocking_send(LogThreadEvent::Link(opened));
                    return;
                }
                Err(reason) if reason != last_reason => {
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
                    last_reason.clone_from(&reason);
                    let unavailable = RegionLinkEvent::WriterUnavailable { residency, reason };
                    // If the shards have stopped, the next check ends this thread.
                    let _ = self.shard_events.blocking_send(LogThreadEvent::Link(unavailable));
                }
                Err(_) => {}
            }
            if self.shard_events.is_closed() {
                return;
            }
            thread::sleep(RETRY_INTERVAL);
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
            Ok(KafkaReader::open(&topic.brokers, &topic.topic.name)?.until_changed(credentials))
        };
        let shard_events = self.shard_events.clone();
        let backlog = ReceiveBacklog::default();
        let store = Arc::clone(&self.store);
        let sink = move |poll_result: PollResult| {
            backlog.wait_for_capacity();
            let bytes = poll_result.events.iter().map(LogReadEvent::bytes).sum();
            let batch = RemoteLogBatch {
                origin,
                residency,
                read_generation: poll_result.read_generation,
                events: poll_result
                    .events
                    .into_iter()
                    .map(RemoteLogEvent::from_read_event)
                    .collect(),
                backlog: backlog.add(bytes),
            };
            failpoint::reach("link-read");
            let event = RegionLinkEvent::Received(batch);
            event.find_uncached_rows(&store).load();
            shard_events.blocking_send(LogThreadEvent::Link(event)).is_ok()
        };
        let name = format!("link-{}", origin.0);
        spawn_reader(name, Arc::clone(&self.clock), open, sink)
    }

    fn open_writer(&self, residency: ResidencyId) {
        let logs = self.clone();
        let open = thread::Builder::new().name("link-open".into());
        // If no thread can be started, the writer is requested again when the shard's primary
        // changes.
        drop(open.spawn(move || logs.open_writer_with_retries(residency)));
    }

    fn close_writer(&self, writer: Option<Box<dyn RegionLogWriter>>) {
        let thread = thread::Builder::new().name("link-end".into());
        drop(thread.spawn(move || drop(writer)));
    }
}
