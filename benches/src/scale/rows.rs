//! The rows of the large stores. A *wide* row has 40 ratios as float32, 30 % of them 0, and 18 counts as int64, half of
//! them 0: 304 bytes of values. A *narrow* row is a feature of a pair: two keys, an int64 and a float32.

use anyhow::{Result, ensure};
use arrow_array::{ArrayRef, Float32Array, Int64Array, RecordBatch};
use bytes::Bytes;
use clap::ValueEnum;
use cli::demo::lookups::FastRandom;
use parquet::{arrow::ArrowWriter, file::properties::WriterProperties};
use prost::Message as _;
use std::{fs::File, ops::Range, path::Path, sync::Arc};
use wire::v1::{self, lookup_request::Select};

pub const PROJECT: &str = "scale";
const RATIOS: u64 = 40;
const COUNTS: u64 = 18;
const ITEMS_PER_USER: u64 = 20;
const ROWS_PER_CHUNK: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RowShape {
    Wide,
    Narrow,
}

/// A number without a pattern for each row and column.
fn random(row: u64, column: u64) -> u64 {
    let mixed = (row * 64 + column + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ mixed >> 32
}

fn ratio(row: u64, column: u64) -> f32 {
    let random = random(row, column);
    if random % 10 < 3 { 0.0 } else { (random >> 40) as f32 / (1 << 24) as f32 }
}

fn count(row: u64, column: u64) -> i64 {
    i64::from(random(row, RATIOS + column).trailing_zeros() + 1).pow(2) - 1
}

/// The values of a wide row as a user of Redis would pack them.
pub fn pack_wide_row(row: u64) -> Vec<u8> {
    let ratios = (0..RATIOS).flat_map(|column| ratio(row, column).to_le_bytes());
    ratios.chain((0..COUNTS).flat_map(|column| count(row, column).to_le_bytes())).collect()
}

/// `history` is that setting of both views.
pub fn definitions(history: &str) -> String {
    let ratios = (0..RATIOS).map(|column| format!("{{ name: f{column}, type: float32 }}"));
    let counts = (0..COUNTS).map(|column| format!("{{ name: n{column}, type: int64 }}"));
    let features = ratios.chain(counts).collect::<Vec<_>>().join(", ");
    format!(
        "
project: {PROJECT}
entities:
  - {{ name: user, keys: [{{ name: user_id, type: int64 }}] }}
  - {{ name: pair, keys: [{{ name: user_id, type: int64 }}, {{ name: item_id, type: int64 }}] }}
views:
  - {{ name: wide, entity: user, history: {history}, features: [{features}] }}
  - name: narrow
    entity: pair
    history: {history}
    features: [{{ name: clicks, type: int64 }}, {{ name: score, type: float32 }}]
services:
  - {{ name: all_wide, features: ['wide:*'] }}
  - {{ name: all_narrow, features: ['narrow:*'] }}
"
    )
}

/// Lists of `rows_per_call` random rows below `row_count`, which the seed decides.
pub fn choose_rows(seed: u64, row_count: u64, rows_per_call: usize, calls: usize) -> Vec<Vec<u64>> {
    let mut random = FastRandom::new(seed);
    let mut choose = || (0..rows_per_call).map(|_| random.next_below(row_count)).collect();
    (0..calls).map(|_| choose()).collect()
}

impl RowShape {
    pub const fn view(self) -> &'static str {
        match self {
            Self::Wide => "wide",
            Self::Narrow => "narrow",
        }
    }

    /// The names and the values of the join keys of some rows.
    fn keys(self, rows: &(impl Iterator<Item = u64> + Clone)) -> Vec<(&'static str, Vec<i64>)> {
        let column = |key: fn(u64) -> u64| rows.clone().map(|row| key(row).cast_signed()).collect();
        match self {
            Self::Wide => vec![("user_id", column(|row| row))],
            Self::Narrow => vec![
                ("user_id", column(|row| row / ITEMS_PER_USER)),
                ("item_id", column(|row| row % ITEMS_PER_USER * 7_919)),
            ],
        }
    }

    fn build_chunk(self, rows: Range<u64>) -> Result<RecordBatch> {
        let floats = |value: &dyn Fn(u64) -> f32| -> ArrayRef {
            Arc::new(Float32Array::from_iter_values(rows.clone().map(value)))
        };
        let integers = |value: &dyn Fn(u64) -> i64| -> ArrayRef {
            Arc::new(Int64Array::from_iter_values(rows.clone().map(value)))
        };
        let keys = self.keys(&rows).into_iter();
        let mut columns: Vec<(String, ArrayRef)> =
            keys.map(|(name, keys)| (name.into(), Arc::new(Int64Array::from(keys)) as _)).collect();
        match self {
            Self::Wide => {
                columns.extend(
                    (0..RATIOS)
                        .map(|index| (format!("f{index}"), floats(&|row| ratio(row, index)))),
                );
                columns.extend(
                    (0..COUNTS)
                        .map(|index| (format!("n{index}"), integers(&|row| count(row, index)))),
                );
            }
            Self::Narrow => columns.extend([
                ("clicks".into(), integers(&|row| (row % 5).cast_signed())),
                ("score".into(), floats(&|row| (row % 1_000) as f32 / 1_000.0)),
            ]),
        }
        Ok(RecordBatch::try_from_iter(columns)?)
    }

    /// Writes the first `row_count` rows to a Parquet file.
    pub fn write_file(self, path: &Path, row_count: u64) -> Result<()> {
        let mut properties = WriterProperties::builder();
        for column in 0..RATIOS {
            properties =
                properties.set_column_dictionary_enabled(format!("f{column}").into(), false);
        }
        let schema = self.build_chunk(0..1)?.schema();
        let mut writer =
            ArrowWriter::try_new(File::create(path)?, schema, Some(properties.build()))?;
        for start in (0..row_count).step_by(ROWS_PER_CHUNK as usize) {
            writer.write(&self.build_chunk(start..row_count.min(start + ROWS_PER_CHUNK))?)?;
        }
        writer.close()?;
        Ok(())
    }

    /// A lookup of these rows as a float32 matrix, as the Python client sends it.
    pub fn build_lookup(self, rows: &[u64]) -> Bytes {
        let keys = self.keys(&rows.iter().copied()).into_iter();
        let to_column = |(name, ints): (&str, _)| v1::KeyColumn {
            name: name.into(),
            ints,
            ..Default::default()
        };
        let request = v1::LookupRequest {
            project: PROJECT.into(),
            select: Some(Select::Service(format!("all_{}", self.view()))),
            rows: keys.map(to_column).collect(),
            omit_names: true,
            matrix: v1::MatrixType::Float32.into(),
            ..Default::default()
        };
        request.encode_to_vec().into()
    }

    /// Checks every value of a response. Otherwise a server could be fast because it finds nothing.
    pub fn check_response(self, response: &Bytes, rows: &[u64]) -> Result<()> {
        let values = |&row: &u64| match self {
            Self::Wide => {
                let counts = (0..COUNTS).map(|column| count(row, column) as f32);
                (0..RATIOS).map(|column| ratio(row, column)).chain(counts).collect()
            }
            Self::Narrow => vec![(row % 5) as f32, (row % 1_000) as f32 / 1_000.0],
        };
        let expected: Vec<_> = rows.iter().flat_map(values).flat_map(f32::to_le_bytes).collect();
        let matrix = v1::LookupResponse::decode(response.clone())?.matrix;
        ensure!(
            matrix == expected,
            "a lookup of {} rows returned other values than were loaded",
            self.view()
        );
        Ok(())
    }
}
