//! The actions of a Delta log, as lines of a commit and as rows of a checkpoint.

use crate::table::TableDefinition;
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use columns::list_type;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

/// Each commit of Atoll names this engine.
pub(super) const ENGINE: &str = "Atoll";
pub(super) const PROTOCOL: Protocol = Protocol { min_reader_version: 1, min_writer_version: 2 };
const SCHEMA_VERSION: &str = "atoll.schemaVersion";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    CommitInfo(CommitInfo),
    Protocol(Protocol),
    MetaData(Metadata),
    Txn(Transaction),
    Add(AddFile),
    Remove(RemoveFile),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CommitInfo {
    pub timestamp: u64,
    pub operation: String,
    pub engine_info: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Protocol {
    min_reader_version: u32,
    min_writer_version: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    pub id: String,
    format: Value,
    schema_string: String,
    partition_columns: Vec<String>,
    configuration: BTreeMap<String, String>,
    created_time: u64,
}

/// The last number that a writer has committed. It makes a commit safe to repeat.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transaction {
    pub app_id: String,
    pub version: u64,
}

/// A data file of a table.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AddFile {
    /// Its name in the table's folder.
    pub path: String,
    pub partition_values: BTreeMap<String, String>,
    pub size: u64,
    pub modification_time: u64,
    /// False if its rows were in the table before.
    pub data_change: bool,
    /// JSON with the number of rows, and the ranges of some columns.
    pub stats: String,
    pub tags: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemoveFile {
    pub path: String,
    pub deletion_timestamp: u64,
    pub data_change: bool,
}

impl AddFile {
    pub fn to_removal(&self, now_millis: u64, data_change: bool) -> RemoveFile {
        RemoveFile { path: self.path.clone(), deletion_timestamp: now_millis, data_change }
    }
}

impl Metadata {
    pub fn new(table: &TableDefinition, random: u128, now_millis: u64) -> Self {
        let metadata = Self {
            id: uuid::Builder::from_random_bytes(random.to_le_bytes()).into_uuid().to_string(),
            format: json!({ "provider": "parquet", "options": {} }),
            schema_string: String::new(),
            partition_columns: Vec::new(),
            configuration: BTreeMap::new(),
            created_time: now_millis,
        };
        metadata.with_schema(table)
    }

    pub fn with_schema(mut self, table: &TableDefinition) -> Self {
        let fields = table.schema.fields().iter().map(|field| {
            json!({ "name": field.name(), "type": delta_type(field.data_type()), "nullable": true, "metadata": {} })
        });
        self.schema_string =
            json!({ "type": "struct", "fields": fields.collect::<Vec<_>>() }).to_string();
        self.configuration.insert(SCHEMA_VERSION.into(), table.schema_version.to_string());
        self
    }

    pub fn column_count(&self) -> usize {
        let schema = serde_json::from_str::<Value>(&self.schema_string).unwrap_or_default();
        schema["fields"].as_array().map_or(0, Vec::len)
    }

    pub fn schema_version(&self) -> u16 {
        self.configuration.get(SCHEMA_VERSION).and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

fn delta_type(ty: &DataType) -> Value {
    json!(match ty {
        DataType::Boolean => "boolean",
        DataType::Int8 => "byte",
        DataType::Int32 => "integer",
        DataType::Int64 => "long",
        DataType::Float32 => "float",
        DataType::Float64 => "double",
        DataType::Utf8 => "string",
        DataType::Binary => "binary",
        DataType::Timestamp(..) => "timestamp",
        DataType::List(element) => {
            let element = delta_type(element.data_type());
            return json!({ "type": "array", "elementType": element, "containsNull": true });
        }
        other => unreachable!("no table has a column of type {other}"),
    })
}

/// Each row of a checkpoint is one action, and null in the columns of the others.
pub(super) fn checkpoint_schema() -> SchemaRef {
    use DataType::{Boolean, Int32, Int64, Utf8};
    let field = |name: &str, ty: DataType| Field::new(name, ty, true);
    let object = |name: &str, fields: Vec<Field>| Field::new_struct(name, fields, true);
    let map = |name: &str| {
        Field::new_map(
            name,
            "key_value",
            Field::new("key", Utf8, false),
            field("value", Utf8),
            false,
            true,
        )
    };
    Arc::new(Schema::new(vec![
        object(
            "protocol",
            vec![field("minReaderVersion", Int32), field("minWriterVersion", Int32)],
        ),
        object(
            "metaData",
            vec![
                field("id", Utf8),
                object("format", vec![field("provider", Utf8), map("options")]),
                field("schemaString", Utf8),
                field("partitionColumns", list_type(Utf8)),
                map("configuration"),
                field("createdTime", Int64),
            ],
        ),
        object("txn", vec![field("appId", Utf8), field("version", Int64)]),
        object(
            "add",
            vec![
                field("path", Utf8),
                map("partitionValues"),
                field("size", Int64),
                field("modificationTime", Int64),
                field("dataChange", Boolean),
                field("stats", Utf8),
                map("tags"),
            ],
        ),
        object(
            "remove",
            vec![
                field("path", Utf8),
                field("deletionTimestamp", Int64),
                field("dataChange", Boolean),
            ],
        ),
    ]))
}
