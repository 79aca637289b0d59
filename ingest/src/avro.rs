//! Reads records in Avro, as their schema says.
//!
//! The library for Arrow reads batches into columns: a bad record spoils its batch, and the values
//! that Hopsworks' client encodes one by one would need a decoder each. The general library copies the
//! name of each field for each record, and drops the types that Kafka Connect adds.

mod datum;
mod schema;

pub use datum::AvroEncoding;
pub use schema::AvroSchema;
