//! The Kafka clusters that carry writes between simulated regions.
//!
//! They replace librdkafka and the brokers, and all code above the library is the real one. As in the
//! library, a consumer stops a partition whose position is out of range, and does not say which.

use super::HostClock;
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kafka::{BrokerConfig, settings::CredentialsWatch};
use parking_lot::{Mutex, MutexGuard};
use proto::environment::Clock as _;
use shards::region_log::{
    DeliveryReport, LogPartition, PartitionFlow, RecordSendError, RecordTag, RegionLogWriter,
    kafka::{ConsumerEvent, KafkaReader, ReadPosition, RegionBrokers, TopicConfig, TopicConsumer},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::runtime::Handle;

/// Far below the real limit, so that an outage fills a writer.
const MAX_RECORDS_IN_FLIGHT: usize = 500;

/// A fault of all topics of one Kafka cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BrokerFault {
    /// These partitions can be neither read nor written for so long.
    Outage(Range<u16>, Duration),
    /// The partitions can be written but not read for so long.
    ReadersCutOff(Duration),
    /// The retention of all records passes.
    Expiry,
    /// The topics are deleted. The next writer creates them again.
    Deletion,
    /// The consumers stop reading a partition, without an error.
    Stall(LogPartition),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledBrokerFault {
    pub at: Duration,
    /// The address of the Kafka cluster.
    pub address: String,
    pub fault: BrokerFault,
}

/// The Kafka clusters of all regions. Clones share them.
#[derive(Clone, Default)]
pub struct SimulatedBrokers(Arc<Mutex<Clusters>>);

#[derive(Default)]
struct Clusters {
    by_address: BTreeMap<String, Cluster>,
    /// The faults that have not begun, the next one last.
    faults: Vec<ScheduledBrokerFault>,
}

#[derive(Default)]
struct Cluster {
    topics: BTreeMap<String, Vec<Partition>>,
    deletions: u32,
    down_until: BTreeMap<LogPartition, Duration>,
    unreadable_until: Duration,
    stalled_at: BTreeMap<LogPartition, Duration>,
}

#[derive(Clone, Default)]
struct Partition {
    first_offset: u64,
    /// Each record with the wall time of its writer, in milliseconds.
    records: Vec<(u64, Bytes)>,
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

impl SimulatedBrokers {
    pub fn new(mut faults: Vec<ScheduledBrokerFault>) -> Self {
        faults.sort_by_key(|scheduled| scheduled.at);
        faults.reverse();
        Self(Arc::new(Mutex::new(Clusters { by_address: BTreeMap::new(), faults })))
    }

    /// The component of a host, whose clock stamps its records.
    pub fn for_host(&self, clock: &HostClock) -> Arc<dyn RegionBrokers> {
        Arc::new(HostBrokers { brokers: self.clone(), clock: clock.clone() })
    }

    /// Locks the clusters, after beginning the faults that are due.
    fn lock(&self) -> MutexGuard<'_, Clusters> {
        let mut clusters = self.0.lock();
        while let Some(due) = clusters.faults.pop_if(|scheduled| scheduled.at <= now()) {
            clusters.by_address.entry(due.address).or_default().begin(due.fault, due.at);
        }
        clusters
    }
}

impl Cluster {
    fn begin(&mut self, fault: BrokerFault, at: Duration) {
        match fault {
            BrokerFault::Outage(partitions, duration) => {
                for partition in partitions {
                    let until = self.down_until.entry(LogPartition(partition)).or_default();
                    *until = (at + duration).max(*until);
                }
            }
            BrokerFault::ReadersCutOff(duration) => self.unreadable_until = at + duration,
            BrokerFault::Expiry => {
                for partition in self.topics.values_mut().flatten() {
                    partition.first_offset = partition.offsets().end;
                    partition.records.clear();
                }
            }
            BrokerFault::Deletion => {
                self.topics.clear();
                self.deletions += 1;
            }
            BrokerFault::Stall(partition) => drop(self.stalled_at.insert(partition, at)),
        }
    }

    fn is_down(&self, partition: LogPartition) -> bool {
        self.down_until.get(&partition).is_some_and(|until| now() < *until)
    }

    fn readable(&self, topic: &str, partition: LogPartition) -> Option<&Partition> {
        if self.is_down(partition) || now() < self.unreadable_until {
            return None;
        }
        self.topics.get(topic)?.get(usize::from(partition.0))
    }
}

impl Partition {
    fn offsets(&self) -> Range<u64> {
        self.first_offset..self.first_offset + self.records.len() as u64
    }
}

struct HostBrokers {
    brokers: SimulatedBrokers,
    clock: HostClock,
}

/// A client's way to one topic.
struct Connection {
    brokers: SimulatedBrokers,
    address: String,
    topic: String,
}

impl Connection {
    fn with_cluster<T>(&self, request: impl FnOnce(&mut Cluster) -> T) -> T {
        request(self.brokers.lock().by_address.entry(self.address.clone()).or_default())
    }
}

impl HostBrokers {
    fn connect(&self, brokers: &BrokerConfig, topic: &str) -> Connection {
        let address = brokers.addresses[0].clone();
        Connection { brokers: self.brokers.clone(), address, topic: topic.to_owned() }
    }
}

impl RegionBrokers for HostBrokers {
    fn open_reader(&self, brokers: &BrokerConfig, topic: &str) -> anyhow::Result<KafkaReader> {
        Ok(KafkaReader::new(Box::new(Consumer {
            connection: self.connect(brokers, topic),
            assignments: BTreeMap::new(),
            paused: BTreeSet::new(),
        })))
    }

    fn open_writer(
        &self,
        brokers: &BrokerConfig,
        topic: &TopicConfig,
        _: CredentialsWatch,
        _: &Handle,
    ) -> anyhow::Result<Box<dyn RegionLogWriter>> {
        let connection = self.connect(brokers, &topic.name);
        let deletions = connection.with_cluster(|cluster| {
            let partitions = vec![Partition::default(); usize::from(topic.partitions)];
            cluster.topics.entry(topic.name.clone()).or_insert(partitions);
            cluster.deletions
        });
        Ok(Box::new(Producer {
            connection,
            clock: self.clock.clone(),
            deletions,
            in_flight: Vec::new(),
            reports: Vec::new(),
        }))
    }
}

struct Consumer {
    connection: Connection,
    assignments: BTreeMap<LogPartition, Assignment>,
    paused: BTreeSet<LogPartition>,
}

struct Assignment {
    /// `None` after the position was out of range.
    next: Option<ReadPosition>,
    since: Duration,
}

impl Consumer {
    fn ask<T>(
        &self,
        partition: LogPartition,
        request: impl FnOnce(&Partition) -> T,
    ) -> anyhow::Result<T> {
        let topic = &self.connection.topic;
        let answer =
            self.connection.with_cluster(|cluster| cluster.readable(topic, partition).map(request));
        answer.context("the request timed out")
    }
}

impl Assignment {
    fn fetch(&mut self, partition: LogPartition, stored: &Partition) -> Option<ConsumerEvent> {
        let offsets = stored.offsets();
        let offset = match self.next? {
            ReadPosition::Beginning => offsets.start,
            ReadPosition::At(offset) => offset,
        };
        if !(offsets.start..=offsets.end).contains(&offset) {
            self.next = None;
            return Some(ConsumerEvent::PositionOutOfRange);
        }
        let (_, record) = stored.records.get((offset - offsets.start) as usize)?;
        self.next = Some(ReadPosition::At(offset + 1));
        Some(ConsumerEvent::Record { partition, offset, record: record.clone() })
    }
}

impl TopicConsumer for Consumer {
    fn assign(&mut self, partition: LogPartition, from: ReadPosition) -> anyhow::Result<()> {
        ensure!(!self.assignments.contains_key(&partition), "the partition is assigned already");
        self.assignments.insert(partition, Assignment { next: Some(from), since: now() });
        Ok(())
    }

    fn unassign(&mut self, partition: LogPartition) -> anyhow::Result<()> {
        self.assignments.remove(&partition).map(drop).context("the partition is not assigned")
    }

    fn set_flow(&mut self, partition: LogPartition, flow: PartitionFlow) -> anyhow::Result<()> {
        match flow {
            PartitionFlow::Open => self.paused.remove(&partition),
            PartitionFlow::Paused => self.paused.insert(partition),
        };
        Ok(())
    }

    fn offsets(&self, partition: LogPartition) -> anyhow::Result<Range<u64>> {
        self.ask(partition, Partition::offsets)
    }

    fn offset_at(&self, partition: LogPartition, millis: u64) -> anyhow::Result<Option<u64>> {
        self.ask(partition, |stored| {
            let index = stored.records.iter().position(|(written, _)| *written >= millis)?;
            Some(stored.first_offset + index as u64)
        })
    }

    fn poll(&mut self, _: Duration) -> Option<ConsumerEvent> {
        let Self { connection, assignments, paused } = self;
        connection.with_cluster(|cluster| {
            assignments.iter_mut().find_map(|(partition, assignment)| {
                let stalled_at = cluster.stalled_at.get(partition);
                let is_stalled = stalled_at.is_some_and(|at| assignment.since < *at);
                if is_stalled || paused.contains(partition) {
                    return None;
                }
                assignment.fetch(*partition, cluster.readable(&connection.topic, *partition)?)
            })
        })
    }
}

struct Producer {
    connection: Connection,
    clock: HostClock,
    /// How often the topic had been deleted when the producer was opened.
    deletions: u32,
    in_flight: Vec<(LogPartition, RecordTag, Bytes)>,
    reports: Vec<DeliveryReport>,
}

impl Producer {
    fn deliver(&mut self) {
        let Self { connection, clock, deletions, in_flight, reports } = self;
        let millis = clock.now().wall_millis();
        connection.with_cluster(|cluster| {
            in_flight.retain(|(partition, tag, record)| {
                if cluster.deletions != *deletions {
                    reports.push(DeliveryReport::Unknown(*tag, "unknown topic".into()));
                    return false;
                }
                if cluster.is_down(*partition) {
                    return true;
                }
                let topic = cluster.topics.get_mut(&connection.topic).expect("it was not deleted");
                topic[usize::from(partition.0)].records.push((millis, record.clone()));
                reports.push(DeliveryReport::Delivered(*tag));
                false
            });
        });
    }
}

impl RegionLogWriter for Producer {
    fn send(
        &mut self,
        partition: LogPartition,
        tag: RecordTag,
        record: &Bytes,
    ) -> Result<(), RecordSendError> {
        if self.in_flight.len() >= MAX_RECORDS_IN_FLIGHT {
            return Err(RecordSendError::Full);
        }
        self.in_flight.push((partition, tag, record.clone()));
        Ok(())
    }

    fn take_delivery_reports(&mut self) -> Vec<DeliveryReport> {
        self.deliver();
        mem::take(&mut self.reports)
    }
}
