//! Measures a store that is far larger than its row cache, from outside: loads, a restart, rows that are only on disk,
//! an export and a consistency check. Another build, Kvrocks, Valkey and `fio` are measured in the same run.

pub mod long_run;
mod node;
mod rows;

pub use rows::RowShape;

use crate::{
    lookup::{
        client::LoadClient,
        redis::{RedisLoad, RedisServer},
        report,
    },
    machine::{self, read_process_cpu},
    results::{Latencies, ResultRow, average, ratio},
    server_process::build_atoll,
};
use anyhow::{Context as _, Result};
use node::{LargeNode, StepCost};
use std::{
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

const NARROW_ROWS_PER_WIDE: u64 = 4;
const COLD_ROWS_PER_CALL: usize = 501;
const COLD_CALLS: usize = 40;
const FEED_ROWS: u64 = 100_000;
const FEED_ROWS_PER_CALL: usize = 51;
const FEED_CALLS: usize = 4_000;
/// The servers take turns this often.
const ROUNDS: u64 = 5;

/// A figure of one build.
struct Figure {
    name: &'static str,
    value: f64,
    unit: &'static str,
}

/// Lookups with one call in flight, summed over the rounds.
#[derive(Default)]
struct CallCost {
    latencies: Latencies,
    cpu: Duration,
}

/// A server with wide rows.
enum WideServer<'a> {
    Atoll(&'a LargeNode),
    Redis(&'a RedisServer),
}

/// Measures `wide_rows` wide rows and four times as many narrow ones. `baseline` is the program of another build.
pub fn measure(
    wide_rows: u64,
    window: Duration,
    baseline: Option<&Path>,
) -> Result<Vec<ResultRow>> {
    let this_build = build_atoll()?;
    let builds = Vec::from_iter(
        [("Atoll", &*this_build)].into_iter().chain(baseline.map(|it| ("baseline", it))),
    );
    let (runtime, folder) = (Runtime::new()?, tempfile::tempdir()?);
    let mut results = measure_feed(&runtime, &builds, folder.path())?;
    results.extend(report::measure(report::ReportScope::Sizing, window, baseline)?);
    results.extend(report::measure_region_sizes(window)?);

    let shapes =
        [(RowShape::Wide, wide_rows), (RowShape::Narrow, NARROW_ROWS_PER_WIDE * wide_rows)];
    let files = shapes.map(|(shape, rows)| RowFile {
        shape,
        rows,
        path: folder.path().join(shape.view()).with_extension("parquet"),
    });
    files.iter().try_for_each(|file| file.shape.write_file(&file.path, file.rows))?;
    let (mut nodes, mut figures) = (Vec::new(), Vec::new());
    for (name, program) in &builds {
        println!("measuring the store of {name}");
        let mut node = LargeNode::start(program, "1y")?;
        figures.push(measure_store(&mut node, &files)?);
        nodes.push((*name, node));
    }
    for (index, Figure { name, value, unit }) in figures[0].iter().enumerate() {
        let row = ResultRow::new(*name).rate(*value, unit);
        results.push(match figures.get(1).map(|baseline| baseline[index].value) {
            Some(before) => row.compared_with(format!("baseline: {before:.2}"), value / before),
            None => row,
        });
    }
    results.extend(measure_cold_rows(&runtime, &nodes, &files[0])?);
    Ok(results)
}

struct RowFile {
    shape: RowShape,
    rows: u64,
    path: PathBuf,
}

fn measure_store(node: &mut LargeNode, [wide, narrow]: &[RowFile; 2]) -> Result<Vec<Figure>> {
    let figure = |name, value, unit| Figure { name, value, unit };
    let micros = |cost: StepCost, rows: u64| cost.cpu.as_secs_f64() * 1e6 / rows as f64;
    let each = |bytes: u64, rows: u64| bytes as f64 / rows as f64;
    let all_rows = wide.rows + narrow.rows;
    let wide_load = node.load(wide.shape, &wide.path)?;
    let (wide_bytes, wide_index) = (node.store_bytes(), node.index_bytes()?);
    let narrow_load = node.load(narrow.shape, &narrow.path)?;
    let (all_bytes, all_index) = (node.store_bytes(), node.index_bytes()?);
    let written = each(wide_load.io.written + narrow_load.io.written, node.directory_bytes());
    let restart = node.restart()?;
    let memory = machine::read_process_memory(node.id())?;
    Ok(vec![
        figure("CPU to load a wide row", micros(wide_load, wide.rows), "µs"),
        figure("CPU to load a narrow row", micros(narrow_load, narrow.rows), "µs"),
        figure("disk for a wide row, with hints", each(wide_bytes, wide.rows), "B"),
        figure("disk for a narrow row, with hints", each(all_bytes - wide_bytes, narrow.rows), "B"),
        figure("bytes written for each stored byte", written, "B"),
        figure("index for a row, with the wide rows", each(wide_index, wide.rows), "B"),
        figure("index for a row, with all rows", each(all_index, all_rows), "B"),
        figure("restart until ready", restart.wall.as_secs_f64(), "s"),
        figure("CPU of the restart", restart.cpu.as_secs_f64(), "s"),
        figure("read by the restart", restart.io.read as f64 / 1e6, "MB"),
        figure("memory of the process after it, for a row", each(memory, all_rows), "B"),
        figure("CPU to export a narrow row", micros(node.export(narrow.shape)?, narrow.rows), "µs"),
        figure("CPU to verify a row", micros(node.verify()?, all_rows), "µs"),
    ])
}

/// 51 wide rows of 100,000, all in memory.
fn measure_feed(
    runtime: &Runtime,
    builds: &[(&str, &Path)],
    folder: &Path,
) -> Result<Vec<ResultRow>> {
    let (valkey, file) = (RedisServer::start()?, folder.join("feed.parquet"));
    RowShape::Wide.write_file(&file, FEED_ROWS)?;
    runtime.block_on(valkey.set_all((0..FEED_ROWS).map(to_pair)))?;
    let mut nodes = Vec::new();
    for (name, program) in builds {
        let node = LargeNode::start(program, "1y")?;
        node.load(RowShape::Wide, &file)?;
        nodes.push((*name, node));
    }
    let mut costs = Vec::from_iter((0..=nodes.len()).map(|_| CallCost::default()));
    for round in 0..ROUNDS {
        let calls = rows::choose_rows(round + 1, FEED_ROWS, FEED_ROWS_PER_CALL, FEED_CALLS);
        let servers = nodes
            .iter()
            .map(|(_, node)| WideServer::Atoll(node))
            .chain([WideServer::Redis(&valkey)]);
        for (server, cost) in servers.zip(&mut costs) {
            runtime.block_on(server.look_up(&calls, cost))?;
        }
    }
    let cpu = |cost: &CallCost| average(cost.cpu, cost.latencies.count());
    let to_row = |name, cost: &CallCost| {
        ResultRow::new(format!("{name}, 51 wide rows, one call in flight"))
            .latency(&cost.latencies)
            .cpu(cpu(cost))
    };
    let mget = &costs[nodes.len()];
    let rows = nodes.iter().zip(&costs).map(|((name, _), cost)| {
        to_row(*name, cost).compared_with("MGET", ratio(cpu(cost), cpu(mget)))
    });
    Ok(rows.chain([to_row("MGET", mget)]).collect())
}

fn measure_cold_rows(
    runtime: &Runtime,
    nodes: &[(&str, LargeNode)],
    file: &RowFile,
) -> Result<Vec<ResultRow>> {
    println!("measuring cold rows");
    let folder = tempfile::tempdir()?;
    let kvrocks = RedisServer::start_kvrocks(folder.path())?;
    runtime.block_on(kvrocks.set_all((0..file.rows).map(to_pair)))?;
    node::wait_until_idle(kvrocks.id())?;
    let mut costs = Vec::from_iter((0..=nodes.len()).map(|_| CallCost::default()));
    let mut device_time = Duration::ZERO;
    for round in 0..ROUNDS {
        let calls = rows::choose_rows(round + 1, file.rows, COLD_ROWS_PER_CALL, COLD_CALLS);
        let servers = nodes.iter().map(|(_, node)| (WideServer::Atoll(node), &*node.0.data_dir));
        for ((server, files), cost) in
            servers.chain([(WideServer::Redis(&kvrocks), folder.path())]).zip(&mut costs)
        {
            node::evict(files)?;
            runtime.block_on(server.look_up(&calls, cost))?;
        }
        device_time += measure_device_read(&file.path)? * COLD_ROWS_PER_CALL as u32 / ROUNDS as u32;
    }
    let cpu =
        |cost: &CallCost| average(cost.cpu, cost.latencies.count() * COLD_ROWS_PER_CALL as u64);
    let peer_cpu = cpu(&costs[nodes.len()]);
    let mut results =
        vec![ResultRow::new("fio, 501 reads of 4 KiB").rate(device_time.as_secs_f64() * 1e3, "ms")];
    for (name, cost) in nodes.iter().map(|(name, _)| *name).chain(["Kvrocks"]).zip(&costs) {
        let latency = ResultRow::new(format!("{name}, 501 cold rows")).latency(&cost.latencies);
        results.push(
            latency.compared_with("p50 with fio", ratio(cost.latencies.quantile(0.5), device_time)),
        );
        let each = ResultRow::new(format!("{name}, a cold row")).cpu(cpu(cost));
        results.push(each.compared_with("Kvrocks", ratio(cpu(cost), peer_cpu)));
    }
    Ok(results)
}

/// The device's time for a read of 4 KiB, with 64 of them in flight.
fn measure_device_read(file: &Path) -> Result<Duration> {
    let options = "--name=device --readonly --rw=randread --bs=4k --direct=1 --ioengine=io_uring --iodepth=64 \
                   --runtime=2 --time_based --output-format=json --filename";
    let output = Command::new("fio").args(options.split_whitespace()).arg(file).output();
    let output = output.context("start fio; deploy/dev/peers.sh installs it")?;
    let report: serde_json::Value =
        serde_json::from_slice(&output.stdout).context("read the report of fio")?;
    let reads_per_second = report["jobs"][0]["read"]["iops"].as_f64().filter(|rate| *rate > 0.0);
    Ok(Duration::from_secs_f64(1.0 / reads_per_second.context("fio read nothing")?))
}

fn to_key(row: u64) -> Vec<u8> {
    row.to_le_bytes().to_vec()
}

fn to_pair(row: u64) -> (Vec<u8>, Vec<u8>) {
    (to_key(row), rows::pack_wide_row(row))
}

impl WideServer<'_> {
    /// Sends the calls one after the other.
    async fn look_up(&self, calls: &[Vec<u64>], cost: &mut CallCost) -> Result<()> {
        let process = match self {
            Self::Atoll(node) => node.id(),
            Self::Redis(server) => server.id(),
        };
        let before = read_process_cpu(process)?;
        match self {
            Self::Atoll(node) => {
                let requests = calls.iter().map(|rows| RowShape::Wide.build_lookup(rows));
                let client = LoadClient::new(node.0.grpc_address(), requests.collect()).await?;
                let mut responses = Vec::with_capacity(calls.len());
                for _ in calls {
                    let started = Instant::now();
                    responses.push(client.call_once().await?);
                    cost.latencies.record(started.elapsed());
                }
                cost.cpu += read_process_cpu(process)? - before;
                let mut responses = responses.iter().zip(calls);
                responses
                    .try_for_each(|(response, rows)| RowShape::Wide.check_response(response, rows))
            }
            Self::Redis(server) => {
                let load = RedisLoad::of_keys(
                    server,
                    calls.iter().map(|rows| rows.iter().copied().map(to_key)),
                );
                cost.latencies.add(&load.run_one_by_one(calls.len(), Duration::MAX).await?);
                cost.cpu += read_process_cpu(process)? - before;
                Ok(())
            }
        }
    }
}
