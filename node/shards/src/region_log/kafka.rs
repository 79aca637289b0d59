//! A region's log in Kafka, over librdkafka.
//!
//! In tests with a real broker these settings kept every acknowledged record exactly once and in
//! order, despite kills, freezes and outages. Decision 0049 gives the reason for each setting.

mod reader;
mod topics;
mod writer;

pub use reader::KafkaReader;

pub use topics::{TopicConfig, TopicError, topic_name};
pub use writer::KafkaWriter;
