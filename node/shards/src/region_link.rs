//! How replication streams travel between regions, over QUIC or Kafka. `shard::driver::links`
//! produces and applies their records.

pub mod direct_transport;
pub mod kafka_region_logs;
pub mod stream_status;
