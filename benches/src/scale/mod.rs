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
    smoke,
};
use anyhow::{Context as _, Result};
use node::{LargeNode, StepCost};
use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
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
/// The same for restarts.
const RESTART_ROUNDS: usize = 3;

/// What a build has used for its store.
#[derive(Default)]
struct StoreCosts {
    wide_load: StepCost,
    narrow_load: StepCost,
    /// The bytes of the store and of its index, with only the wide rows and with all rows.
    wide_sizes: (u64, u64),
    all_sizes: (u64, u64),
    directory_bytes: u64,
    restarts: Vec<StepCost>,
    /// Of the process after a restart.
    memory_bytes: u64,
    export: StepCost,
    check: StepCost,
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
    let builds: Vec<_> = [("Atoll", &*this_build)]
        .into_iter()
        .chain(baseline.map(|program| ("baseline", program)))
        .collect();
    let runtime = Runtime::new()?;
    let folder = tempfile::tempdir()?;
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
    let start =
        |(name, program): &(&'static str, &Path)| Ok((*name, LargeNode::start(program, "1y")?));
    let mut nodes = builds.iter().map(start).collect::<Result<Vec<_>>>()?;
    let figures: Vec<_> = measure_stores(&mut nodes, &files)?
        .iter()
        .map(|measurement| measurement.figures(&files))
        .collect();
    for (index, (name, value, unit)) in figures[0].into_iter().enumerate() {
        let row = ResultRow::new(name).rate(value, unit);
        results.push(match figures.get(1).map(|baseline| baseline[index].1) {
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

/// The speed of a shared machine changes by a fifth from minute to minute. So the builds load at the same time, and take
/// turns at the other steps.
fn measure_stores(
    nodes: &mut [(&str, LargeNode)],
    [wide, narrow]: &[RowFile; 2],
) -> Result<Vec<StoreCosts>> {
    println!("loading the stores");
    let load = |file: &RowFile| {
        thread::scope(|scope| {
            let loads: Vec<_> = nodes
                .iter()
                .map(|(_, node)| {
                    scope.spawn(|| {
                        let cost = node.load(file.shape, &file.path)?;
                        Ok((cost, (node.store_bytes(), node.index_bytes()?)))
                    })
                })
                .collect();
            let join = |load: thread::ScopedJoinHandle<'_, _>| load.join().expect("no load panics");
            loads.into_iter().map(join).collect::<Result<Vec<_>>>()
        })
    };
    let loads = load(wide)?.into_iter().zip(load(narrow)?).zip(&*nodes);
    let mut costs: Vec<_> = loads
        .map(|((wide, narrow), (_, node))| StoreCosts {
            wide_load: wide.0,
            narrow_load: narrow.0,
            wide_sizes: wide.1,
            all_sizes: narrow.1,
            directory_bytes: node.directory_bytes(),
            ..StoreCosts::default()
        })
        .collect();
    println!("measuring restarts, exports and checks");
    for _ in 0..smoke::shorten(RESTART_ROUNDS, 1) {
        for ((_, node), costs) in nodes.iter_mut().zip(&mut costs) {
            costs.restarts.push(node.restart()?);
            costs.memory_bytes = machine::read_process_memory(node.id())?;
        }
    }
    for ((_, node), costs) in nodes.iter().zip(&mut costs) {
        costs.export = node.export(narrow.shape)?;
    }
    for ((_, node), costs) in nodes.iter().zip(&mut costs) {
        costs.check = node.verify()?;
    }
    Ok(costs)
}

impl StoreCosts {
    /// The name, the value and the unit of each figure.
    fn figures(&self, [wide, narrow]: &[RowFile; 2]) -> [(&'static str, f64, &'static str); 13] {
        let micros = |cost: StepCost, rows: u64| cost.cpu.as_secs_f64() * 1e6 / rows as f64;
        let each = |bytes: u64, rows: u64| bytes as f64 / rows as f64;
        let restart = |value: fn(&StepCost) -> f64| {
            self.restarts.iter().map(value).sum::<f64>() / self.restarts.len() as f64
        };
        let (wide_bytes, wide_index) = self.wide_sizes;
        let (all_bytes, all_index) = self.all_sizes;
        let all_rows = wide.rows + narrow.rows;
        let written = self.wide_load.io.written + self.narrow_load.io.written;
        [
            ("CPU to load a wide row", micros(self.wide_load, wide.rows), "µs"),
            ("CPU to load a narrow row", micros(self.narrow_load, narrow.rows), "µs"),
            ("disk for a wide row, with hints", each(wide_bytes, wide.rows), "B"),
            ("disk for a narrow row, with hints", each(all_bytes - wide_bytes, narrow.rows), "B"),
            ("bytes written for each stored byte", each(written, self.directory_bytes), "B"),
            ("index for a row, with the wide rows", each(wide_index, wide.rows), "B"),
            ("index for a row, with all rows", each(all_index, all_rows), "B"),
            ("restart until ready", restart(|cost| cost.wall.as_secs_f64()), "s"),
            ("CPU of the restart", restart(|cost| cost.cpu.as_secs_f64()), "s"),
            ("read by the restart", restart(|cost| cost.io.read as f64 / 1e6), "MB"),
            ("memory of the process after it, for a row", each(self.memory_bytes, all_rows), "B"),
            ("CPU to export a narrow row", micros(self.export, narrow.rows), "µs"),
            ("CPU to verify a row", micros(self.check, all_rows), "µs"),
        ]
    }
}

/// 51 wide rows of 100,000, all in memory.
fn measure_feed(
    runtime: &Runtime,
    builds: &[(&str, &Path)],
    folder: &Path,
) -> Result<Vec<ResultRow>> {
    let valkey = RedisServer::start()?;
    let file = folder.join("feed.parquet");
    let feed_rows = smoke::shorten(FEED_ROWS, 1_000);
    RowShape::Wide.write_file(&file, feed_rows)?;
    runtime.block_on(valkey.set_all((0..feed_rows).map(to_pair)))?;
    let mut nodes = Vec::new();
    for (name, program) in builds {
        let node = LargeNode::start(program, "1y")?;
        node.load(RowShape::Wide, &file)?;
        nodes.push((*name, node));
    }
    let mut costs: Vec<_> = (0..=nodes.len()).map(|_| CallCost::default()).collect();
    for round in 0..smoke::shorten(ROUNDS, 1) {
        let calls = rows::choose_rows(
            round + 1,
            feed_rows,
            FEED_ROWS_PER_CALL,
            smoke::shorten(FEED_CALLS, 10),
        );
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
    let mut costs: Vec<_> = (0..=nodes.len()).map(|_| CallCost::default()).collect();
    let mut device_time = Duration::ZERO;
    for round in 0..smoke::shorten(ROUNDS, 1) {
        let calls = rows::choose_rows(
            round + 1,
            file.rows,
            COLD_ROWS_PER_CALL,
            smoke::shorten(COLD_CALLS, 2),
        );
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
