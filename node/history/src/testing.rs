//! Builds the tables, files and rows that the tests of this crate decide about.

use crate::{
    data_file::{FileName, FileTag},
    delta::{Action, AddFile, Snapshot},
    maintenance::files::{FileOwner, archived_at},
    table::TableDefinition,
};
use arrow_schema::Schema;
use proto::id::RegionId;
use serde_json::{Value, json};
use std::sync::Arc;

/// The table of a view with the key `id`, the integer feature `a` and the string feature `b`.
pub fn view_table() -> TableDefinition {
    let catalog = view_catalog();
    TableDefinition::for_view(catalog.views().next().unwrap(), &catalog)
}

/// The table of that view's logged lookups, without the statuses, which have no form in JSON.
pub fn lookups_table() -> TableDefinition {
    let catalog = view_catalog();
    let table = TableDefinition::for_lookups(catalog.views().next().unwrap(), &catalog);
    let fields = table.schema.fields().iter().filter(|field| field.name() != "_statuses");
    let schema = Arc::new(Schema::new(fields.cloned().collect::<Vec<_>>()));
    TableDefinition { schema, ..table }
}

fn view_catalog() -> registry::Catalog {
    registry::testing::catalog_with(&["eu"],
            "project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }, { name: b, type: string }] }]",
        )
}

/// A logged lookup of key `id`, whose time in milliseconds is also its id.
pub fn lookup(id: i64, time: i64, staleness_millis: Option<i64>) -> Value {
    let staleness = staleness_millis.map(|millis| millis * 1_000);
    json!({ "id": id, "_lookup_id": time, "_lookup_time": time * 1_000, "_staleness_us": staleness })
}

/// A change of key `id` that happened and became known at `time`.
pub fn change(id: i64, time: i64, mut fields: Value) -> Value {
    let head = json!({
        "id": id, "event_time": time * 1_000, "_known_time": time * 1_000, "_write_time": time, "_origin": 1,
        "_deleted": false, "_erased": false, "_backfill": false,
    });
    for (name, value) in head.as_object().unwrap() {
        fields.as_object_mut().unwrap().entry(name).or_insert(value.clone());
    }
    fields
}

/// Region 1, in a cluster where region 2 is active and region 3 was removed.
pub fn owner() -> FileOwner {
    FileOwner { region: RegionId(1), removed_regions: [RegionId(3)].into() }
}

/// A file that region 1 archived at this time.
pub fn file(millis: u64) -> AddFile {
    file_of_region(1, millis)
}

pub fn file_of_region(region: u16, millis: u64) -> AddFile {
    let name = FileName { region: RegionId(region), began_at_millis: millis, random: 0 };
    AddFile { path: format!("{name}.parquet"), ..AddFile::default() }
        .with(FileTag::ArchivedAt, millis)
}

impl AddFile {
    pub(crate) fn with(mut self, tag: FileTag, value: u64) -> Self {
        tag.set(&mut self, value);
        self
    }
}

/// Tests tell files apart by the times at which they were archived.
pub fn times_of(files: &[AddFile]) -> Vec<u64> {
    files.iter().map(archived_at).collect()
}

pub fn table_with(files: impl IntoIterator<Item = AddFile>) -> Snapshot {
    let mut table = Snapshot::default();
    commit(&mut table, files.into_iter().map(Action::Add));
    table
}

/// Advances a table to its next version.
pub fn commit(table: &mut Snapshot, actions: impl IntoIterator<Item = Action>) {
    for action in actions {
        table.apply(action).unwrap();
    }
    table.version = Some(table.version.map_or(0, |version| version + 1));
}

/// A catalog with a stream whose fields `user_id` and `device` are erased with a user, unlike `page`.
pub fn stream_catalog() -> registry::Catalog {
    registry::testing::catalog_in_format(
        proto::format::ClusterFormat::EVENT_STREAMS,
        &["eu"],
        "project: lab
entities: [{ name: user, keys: [{ name: user_id, type: string }] }]
streams:
  - name: activity
    fields:
      - { name: user_id, type: string }
      - { name: device, type: string, erase_with: user }
      - { name: page, type: int64 }",
    )
}
