//! Reads records in Avro, as their schema says.
//!
//! A record is always read with the schema that wrote it. Fields are found by their names and
//! aliases in that schema, so the defaults of a newer schema have no effect.
//!
//! No library fits. `arrow-avro` 60 refuses primitive key schemas, recursive schemas and Hopsworks'
//! lists, and one invalid record spoils its whole batch. `apache-avro` 0.23 copies every text and
//! field name, and knows neither those lists nor the types of Kafka Connect.

mod datum;
mod schema;

pub use datum::AvroEncoding;
pub use schema::AvroSchema;
