//! Measures the CPU time that `atoll load` and the node need for a row of a Parquet file with 20
//! columns, and the memory of the node, side by side with another build.

use crate::{
    machine,
    results::{ResultRow, average, ratio},
    server_process::{ServerProcess, build_atoll},
};
use anyhow::{Context as _, ensure};
use arrow_array::{
    ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, StringArray,
    TimestampMicrosecondArray,
};
use parquet::arrow::ArrowWriter;
use std::{
    fs::{self, File},
    ops::Range,
    path::Path,
    process::{Command, Output},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// How often the file is loaded with each build.
const ROUNDS: u32 = 3;
const ROWS_PER_CHUNK: u64 = 100_000;

const DEFINITIONS: &str = "
project: bench
entities: [{ name: user, keys: [{ name: user_id, type: int64 }] }]
views:
  - name: wide
    entity: user
    features:
";

/// The features by type. With the join key and the event time, these are 20 columns.
const FEATURES: [(&str, usize); 5] =
    [("int64", 6), ("float64", 8), ("string", 2), ("bool", 1), ("timestamp", 1)];

/// The CPU time and the memory of loads, summed over the rounds.
#[derive(Debug, Clone, Copy, Default)]
struct LoadCost {
    client: Duration,
    node: Duration,
    empty_node_bytes: u64,
    loaded_node_bytes: u64,
}

impl LoadCost {
    fn total(self) -> Duration {
        self.client + self.node
    }
}

/// Loads a file of `rows` rows with this build, and with the program `baseline` if there is one.
pub fn measure(rows: u64, baseline: Option<&Path>) -> anyhow::Result<Vec<ResultRow>> {
    let atoll = build_atoll()?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("rows.parquet");
    write_file(&file, rows)?;
    let builds = [("this build", Some(atoll.as_path())), ("baseline", baseline)];
    let mut costs = [LoadCost::default(); 2];
    // The builds take turns, so that other load on the machine affects both.
    for _ in 0..ROUNDS {
        for ((name, program), cost) in builds.iter().zip(&mut costs) {
            let Some(program) = program else { continue };
            let round = load_once(program, &file).with_context(|| format!("load with {name}"))?;
            cost.client += round.client;
            cost.node += round.node;
            cost.empty_node_bytes += round.empty_node_bytes;
            cost.loaded_node_bytes += round.loaded_node_bytes;
        }
    }
    let all_rows = rows * u64::from(ROUNDS);
    let [_, baseline_cost] = costs;
    let mut result_rows = Vec::new();
    for ((name, program), cost) in builds.iter().zip(costs) {
        if program.is_none() {
            continue;
        }
        let rate = all_rows as f64 / cost.total().as_secs_f64();
        let line = ResultRow::new(format!("atoll load, 20 columns: {name}"))
            .rate(rate, "rows per CPU second")
            .cpu(average(cost.total(), all_rows));
        result_rows.push(match baseline {
            Some(_) => line.compared_with("baseline", ratio(baseline_cost.total(), cost.total())),
            None => line,
        });
        for (process, cpu) in [("client", cost.client), ("node", cost.node)] {
            let line = ResultRow::new(format!("  CPU of the {process}"));
            result_rows.push(line.cpu(average(cpu, all_rows)));
        }
        for (moment, bytes) in
            [("before", cost.empty_node_bytes), ("after", cost.loaded_node_bytes)]
        {
            let line = ResultRow::new(format!("  memory of the node {moment}"));
            result_rows.push(line.rate(bytes as f64 / 1e6 / f64::from(ROUNDS), "MB"));
        }
    }
    Ok(result_rows)
}

/// Loads the file into a new node.
fn load_once(program: &Path, file: &Path) -> anyhow::Result<LoadCost> {
    let folder = tempfile::tempdir()?;
    let definitions = folder.path().join("definitions.yaml");
    let features =
        feature_names().map(|(name, ty)| format!("      - {{ name: {name}, type: {ty} }}\n"));
    fs::write(&definitions, format!("{DEFINITIONS}{}", features.collect::<String>()))?;
    let node = ServerProcess::node_of(program)?;
    let gateway = node.address().to_string();
    let run = |arguments: &[&str], path: &Path| -> anyhow::Result<Output> {
        let mut command = Command::new(program);
        command.args(arguments).arg(path);
        command.env("ATOLL_GATEWAY", &gateway);
        command.output().context("start atoll")
    };
    let applied = run(&["apply", "--yes"], &definitions)?;
    ensure!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));
    let process = node.id();
    let empty_node_bytes = machine::read_process_memory(process)?;
    let before = (machine::finished_children_cpu()?, machine::read_process_cpu(process)?);
    let load = ["-q", "load", "--project", "bench", "--view", "wide", "--file"];
    let output = run(&load, file)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(LoadCost {
        client: machine::finished_children_cpu()?.saturating_sub(before.0),
        node: machine::read_process_cpu(process)?.saturating_sub(before.1),
        empty_node_bytes,
        loaded_node_bytes: machine::read_process_memory(process)?,
    })
}

fn feature_names() -> impl Iterator<Item = (String, &'static str)> {
    FEATURES
        .into_iter()
        .flat_map(|(ty, count)| (0..count).map(move |number| (format!("{ty}_{number}"), ty)))
}

fn write_file(path: &Path, rows: u64) -> anyhow::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros() as i64;
    let schema = build_chunk(0..1, now)?.schema();
    let mut writer = ArrowWriter::try_new(File::create(path)?, schema, None)?;
    for start in (0..rows).step_by(ROWS_PER_CHUNK as usize) {
        writer.write(&build_chunk(start..rows.min(start + ROWS_PER_CHUNK), now)?)?;
    }
    writer.close()?;
    Ok(())
}

fn build_chunk(rows: Range<u64>, now: i64) -> anyhow::Result<RecordBatch> {
    // Numbers without a pattern, because the file would be small otherwise.
    let random = |row: u64, seed: usize| {
        let mixed = (row + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ ((seed as u64) << 40);
        (mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 20
    };
    let ids = Int64Array::from_iter_values(rows.clone().map(u64::cast_signed));
    let event_times = rows.clone().map(|row| now - (row % 1_000_000) as i64);
    let event_times = TimestampMicrosecondArray::from_iter_values(event_times);
    let mut columns: Vec<(String, ArrayRef)> = vec![
        ("user_id".to_owned(), Arc::new(ids)),
        ("event_time".to_owned(), Arc::new(event_times.with_timezone("UTC"))),
    ];
    for (seed, (name, ty)) in feature_names().enumerate() {
        let numbers = rows.clone().map(|row| random(row, seed));
        let column: ArrayRef = match ty {
            "int64" => Arc::new(Int64Array::from_iter_values(numbers.map(u64::cast_signed))),
            "float64" => Arc::new(Float64Array::from_iter_values(numbers.map(|n| n as f64 / 7.0))),
            "string" => Arc::new(StringArray::from_iter_values(
                numbers.map(|number| format!("segment-{}", number % 10_000)),
            )),
            "bool" => Arc::new(
                numbers.map(|number| Some(number.is_multiple_of(2))).collect::<BooleanArray>(),
            ),
            _ => Arc::new(
                TimestampMicrosecondArray::from_iter_values(numbers.map(u64::cast_signed))
                    .with_timezone("UTC"),
            ),
        };
        columns.push((name, column));
    }
    Ok(RecordBatch::try_from_iter(columns)?)
}
