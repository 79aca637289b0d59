//! How the records of a Kafka topic are read.

use serde::{Deserialize, Serialize};

/// The format of a topic's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordFormat {
    #[default]
    Auto,
    Json,
    Avro,
    Protobuf,
    Debezium,
    Hopsworks,
}

/// What a null means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NullHandling {
    #[default]
    Value,
    Absent,
}

/// What a record without a value does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TombstoneHandling {
    #[default]
    Delete,
    Ignore,
}
