//! A region's log in Kafka, over librdkafka.
//!
//! In tests with a real broker these settings kept every acknowledged record exactly once and in
//! order, despite kills, freezes and outages. `docs/internals/replication-between-regions.md`
//! explains the rules behind them.
//!
//! - Batches are compressed with lz4, because zstd takes three times the CPU time.
//! - A reader has one queue for all partitions. A queue for each would show which partition has
//!   lost records, but the library's memory limit applies to each queue.
//! - A reader does not compare topic ids. It notices a recreated topic by a position beyond the
//!   end, or by missing sequence numbers.
//! - An unsuitable topic is repaired and never recreated, because another node may have written to
//!   it since it was found empty.

mod reader;
mod topics;
mod writer;

pub use reader::KafkaReader;

pub use topics::{TopicConfig, TopicError, topic_name};
pub use writer::KafkaWriter;
