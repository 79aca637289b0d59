//! The topic `shop.purchases`, in the memory of this process. Region `eu` reads it as it reads topics
//! in Kafka.

use super::shop::transaction_line::TransactionLine;
use proto::id::SourcePartition;
use serde_json::json;
use transport::source_topic::{MemoryTopics, TopicRecord};

/// The topic in `examples/stream/purchases.yaml`.
const TOPIC: &str = "shop.purchases";
const PARTITIONS: u32 = 4;

/// Publishes transaction lines as JSON.
#[derive(Debug)]
pub struct PurchaseTopic(MemoryTopics);

impl PurchaseTopic {
    /// Creates the topic.
    #[must_use]
    pub fn create(topics: &MemoryTopics) -> Self {
        topics.create(TOPIC, PARTITIONS);
        Self(topics.clone())
    }

    /// Publishes the line of a known customer. All lines of a customer are in one partition.
    pub fn publish(
        &self,
        line: &TransactionLine,
        customer: i64,
        micros: i64,
    ) -> anyhow::Result<()> {
        let record = json!({
            "time": micros,
            "customer": { "id": customer, "country": &*line.country },
            "item": &*line.item,
            "quantity": line.quantity,
        });
        let partition = customer.rem_euclid(i64::from(PARTITIONS));
        let partition =
            u32::try_from(partition).expect("a remainder is below the number of partitions");
        let record = TopicRecord {
            timestamp_millis: Some(micros / 1_000),
            key: Some(customer.to_string().into()),
            value: Some(record.to_string().into()),
            ..TopicRecord::default()
        };
        Ok(self.0.publish(TOPIC, SourcePartition(partition), record)?)
    }
}
