//! What several fuzz targets share: reading every part of a row, a view for topics, and a runtime.

#[path = "../../../node/ingest/tests/decoder/recording.rs"]
pub mod recording;

use ingest::record::{ViewFields, ViewMapping};
use proto::{
    id::{FeatureId, RowSetId, SchemaVersion},
    record::RecordView,
    schema::{Column, Combine, RowSchema},
};
use std::{hint::black_box, sync::LazyLock};

/// The schema of the golden record in `proto/tests/golden`.
static SCHEMA: LazyLock<RowSchema> = LazyLock::new(|| {
    let types =
        ["int64", "bool", "string", "float32", "vector<int8, 3>", "list<string>", "bytes", "int64"];
    let mut columns = types.map(|name| Column::new(name.parse().expect("these are types")));
    columns[7].combine = Combine::Sum;
    RowSchema::new(RowSetId(9), SchemaVersion(2), columns.into())
});

/// Reads every part of a row. It ignores the checksum, so that the fuzzer reaches all fields.
pub fn read_row(record: &RecordView<'_>) {
    let _ = black_box((record.verify(), record.key(), record.deletion()));
    let _ = black_box((record.version(), record.to_row(&SCHEMA)));
    let Ok(cells) = record.cells(&SCHEMA) else {
        return;
    };
    for feature in (0..).map(FeatureId).take(SCHEMA.columns().len()) {
        let _ = black_box((cells.state(feature), cells.version(feature)));
        let _ = black_box((cells.bytes(feature), cells.regional_values(feature)));
    }
}

/// A view of the clicks in `node/ingest/tests/records`, and its mapping.
pub fn click_view() -> (ViewFields, ViewMapping) {
    let features = [
        ("orders", "int32"),
        ("spend", "float64"),
        ("ratio", "float32"),
        ("active", "bool"),
        ("name", "string"),
        ("picture", "bytes"),
        ("tags", "list<string>"),
        ("embedding", "list<float32>"),
        ("device", "string"),
    ];
    let mapping = recording::mapping(&[("customer_id", "user.id")], &[]);
    (recording::view("customer_id", &features), mapping)
}

/// Runs a future on a runtime of its own, so that no task outlives an input.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().expect("a runtime needs only memory").block_on(future)
}
