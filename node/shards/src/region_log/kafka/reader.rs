//! Reads another region's topic.
//!
//! When a position is not in the topic, the consumer reports an error without the partition, and stops
//! reading that partition. So the reader compares all its positions with those of the brokers. A
//! stopped partition that this comparison misses stays silent, and
//! [`ReaderLoop`](crate::region_log::ReaderLoop) then reads it anew.

use super::consumer::{ConsumerEvent, KafkaConsumer, ReadPosition, TopicConsumer};
use crate::region_log::{
    LogPartition, LogReadEvent, PartitionFlow, PartitionReadError, RegionLogReader,
};
use kafka::{BrokerConfig, settings::CredentialsWatch};
use rdkafka::error::KafkaError;
use replication::link::ReadStart;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The maximum number of records that one poll returns.
const BATCH_RECORDS: usize = 1_000;
/// The approximate maximum size of the records that one poll returns.
const BATCH_BYTES: usize = 256 << 10;

/// Reads partitions of one topic.
pub struct KafkaReader {
    consumer: Box<dyn TopicConsumer>,
    /// The assigned partitions.
    next_positions: BTreeMap<LogPartition, ReadPosition>,
    /// The partitions whose position may be the one that the consumer has lost.
    suspects: BTreeSet<LogPartition>,
    credentials: CredentialsWatch,
}

impl KafkaReader {
    /// Opens a reader that does not read any partition yet. Does not fail if the brokers are
    /// unreachable: the reader waits for them.
    pub fn open(brokers: &BrokerConfig, topic: &str) -> Result<Self, KafkaError> {
        Ok(Self::new(Box::new(KafkaConsumer::open(brokers, topic)?)))
    }

    /// Creates a reader over a consumer that has no partitions yet.
    pub fn new(consumer: Box<dyn TopicConsumer>) -> Self {
        Self {
            consumer,
            next_positions: BTreeMap::new(),
            suspects: BTreeSet::new(),
            credentials: CredentialsWatch::default(),
        }
    }

    /// Lets the reader ask to be replaced when the credentials change.
    pub fn until_changed(self, credentials: CredentialsWatch) -> Self {
        Self { credentials, ..self }
    }

    /// Whether the partition still has a record that was written before a time. Records are deleted
    /// in the order in which they were written.
    pub fn has_records_before(&self, partition: LogPartition, millis: u64) -> anyhow::Result<bool> {
        let first = self.consumer.offsets(partition)?.start;
        Ok(self.position_at(partition, millis)? > first)
    }

    fn start_reading(&mut self, partition: LogPartition, from: ReadStart) -> anyhow::Result<()> {
        let next = match from {
            ReadStart::Beginning => ReadPosition::Beginning,
            ReadStart::Position(position) => ReadPosition::At(position),
            ReadStart::Time(millis) => {
                let found = self.position_at(partition, millis)?;
                match self.next_positions.get(&partition) {
                    // Other shards may need the records before the found one.
                    Some(ReadPosition::At(position)) => ReadPosition::At(found.min(*position)),
                    Some(ReadPosition::Beginning) | None => ReadPosition::At(found),
                }
            }
        };
        self.stop_reading(partition)?;
        self.consumer.assign(partition, next)?;
        self.next_positions.insert(partition, next);
        Ok(())
    }

    fn stop_reading(&mut self, partition: LogPartition) -> anyhow::Result<()> {
        if self.next_positions.contains_key(&partition) {
            self.consumer.unassign(partition)?;
            self.next_positions.remove(&partition);
        }
        Ok(())
    }

    fn position_at(&self, partition: LogPartition, millis: u64) -> anyhow::Result<u64> {
        // The end is fetched first, so that records that arrive between the two requests are not
        // skipped.
        let end = self.consumer.offsets(partition)?.end;
        Ok(self.consumer.offset_at(partition, millis)?.unwrap_or(end))
    }

    fn receive_batch(&mut self, mut wait: Duration) -> Vec<LogReadEvent> {
        let mut events = Vec::new();
        let mut bytes = 0;
        while events.len() < BATCH_RECORDS
            && bytes < BATCH_BYTES
            && let Some(received) = self.consumer.poll(wait)
        {
            wait = Duration::ZERO;
            let event = match received {
                ConsumerEvent::Record { partition, offset, record } => {
                    // The library may still return a record of a partition that is not assigned.
                    let Some(next) = self.next_positions.get_mut(&partition) else {
                        continue;
                    };
                    *next = ReadPosition::At(offset + 1);
                    LogReadEvent::Record { partition, position: offset + 1, record }
                }
                ConsumerEvent::PositionOutOfRange => {
                    self.suspects.extend(self.next_positions.keys());
                    continue;
                }
                ConsumerEvent::Problem(message) => LogReadEvent::Warning(message),
            };
            bytes += event.bytes();
            events.push(event);
        }
        events
    }

    /// Reports the suspects whose position the brokers do not have. A request that fails has used up
    /// its timeout, so the remaining suspects wait for the next poll.
    fn check_suspects(&mut self, events: &mut Vec<LogReadEvent>) {
        while let Some(partition) = self.suspects.pop_first() {
            match self.stop_if_lost(partition) {
                Ok(true) => events.push(LogReadEvent::PositionUnavailable(partition)),
                Ok(false) => {}
                Err(error) => {
                    let warning = read_error(partition, &error).to_string();
                    return events.push(LogReadEvent::Warning(warning));
                }
            }
        }
    }

    /// Returns whether the partition's position is lost.
    fn stop_if_lost(&mut self, partition: LogPartition) -> anyhow::Result<bool> {
        let Some(ReadPosition::At(position)) = self.next_positions.get(&partition).copied() else {
            return Ok(false);
        };
        let offsets = self.consumer.offsets(partition)?;
        if (offsets.start..=offsets.end).contains(&position) {
            return Ok(false);
        }
        self.stop_reading(partition)?;
        Ok(true)
    }
}

impl RegionLogReader for KafkaReader {
    fn is_outdated(&self) -> bool {
        self.credentials.has_changed()
    }

    fn read(&mut self, partition: LogPartition, from: ReadStart) -> Result<(), PartitionReadError> {
        self.start_reading(partition, from).map_err(|error| read_error(partition, &error))
    }

    fn set_flow(
        &mut self,
        partition: LogPartition,
        flow: PartitionFlow,
    ) -> Result<(), PartitionReadError> {
        self.consumer.set_flow(partition, flow).map_err(|error| read_error(partition, &error))
    }

    fn poll(&mut self, wait: Duration) -> Vec<LogReadEvent> {
        let mut events = self.receive_batch(wait);
        self.check_suspects(&mut events);
        events
    }
}

fn read_error(partition: LogPartition, error: &anyhow::Error) -> PartitionReadError {
    PartitionReadError { partition, error: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::ensure;
    use std::ops::Range;

    /// A topic that was created again, and whose partition 1 does not answer yet.
    struct RecreatedTopic(Option<ConsumerEvent>);

    impl TopicConsumer for RecreatedTopic {
        fn assign(&mut self, _: LogPartition, _: ReadPosition) -> anyhow::Result<()> {
            Ok(())
        }

        fn unassign(&mut self, _: LogPartition) -> anyhow::Result<()> {
            Ok(())
        }

        fn set_flow(&mut self, _: LogPartition, _: PartitionFlow) -> anyhow::Result<()> {
            Ok(())
        }

        fn offsets(&self, partition: LogPartition) -> anyhow::Result<Range<u64>> {
            ensure!(partition != LogPartition(1), "no leader");
            Ok(0..3)
        }

        fn offset_at(&self, _: LogPartition, _: u64) -> anyhow::Result<Option<u64>> {
            Ok(None)
        }

        fn poll(&mut self, _: Duration) -> Option<ConsumerEvent> {
            self.0.take()
        }
    }

    #[test]
    fn lost_positions_are_reported_although_another_partition_does_not_answer() {
        let topic = RecreatedTopic(Some(ConsumerEvent::PositionOutOfRange));
        let mut reader = KafkaReader::new(Box::new(topic));
        for (partition, position) in [(0, 40), (1, 40), (2, 3), (3, 40)] {
            reader.read(LogPartition(partition), ReadStart::Position(position)).unwrap();
        }
        let lost = |partition| LogReadEvent::PositionUnavailable(LogPartition(partition));
        let warning = "cannot read partition 1 (no leader); try again".to_owned();
        assert_eq!(reader.poll(Duration::ZERO), [lost(0), LogReadEvent::Warning(warning)]);
        assert_eq!(reader.poll(Duration::ZERO), [lost(3)]);
        assert_eq!(reader.poll(Duration::ZERO), []);
    }
}
