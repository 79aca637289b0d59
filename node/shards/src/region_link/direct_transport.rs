//! Transports replication streams between regions without a broker. A region reads the logs of
//! other regions' primaries over a link, starting at a log position. The shard's own log takes the
//! role of a Kafka topic. So nothing is stored twice, and a reader that was disconnected continues
//! where it stopped.
//!
//! Each shard is a partition, and a partition's position is that of the last entry read. There is
//! one connection for each residency and each node from which a shard is read. Entries that a reader does not
//! accept yet remain in the log.

mod protocol;
mod reader;
mod server;
mod session;

pub use reader::DirectRegionLogs;
pub use server::DirectLogServer;
