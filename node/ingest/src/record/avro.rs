//! Reads records in Avro, as their schema says. Decision 0121 explains why no library does this.

mod datum;
mod schema;

pub use datum::AvroEncoding;
pub use schema::AvroSchema;
