//! Measures feature lookups over gRPC for one customer and 50 articles with 58 features. Three
//! servers are compared: a single-node cluster, a gateway that calls three nodes with two replicas
//! of each shard, and a server that returns the same bytes from memory.
//!
//! Each server runs in its own process, so its CPU time can be measured separately. The same client
//! sends the same requests to all of them. Each round measures all servers, so other load on the
//! machine affects them equally.

mod dataset;
mod grpc_connection;
mod http_load;
mod write_load;

pub mod client;
pub mod console;
pub mod null_server;
pub mod overload;
pub mod redis;
pub mod report;

use crate::{
    results::{Latencies, ResultRow, average, ratio},
    server_process::ServerProcess,
    smoke,
};
use anyhow::ensure;
use client::{LoadClient, LoadResult, RequestRate};
use dataset::{Dataset, RequestForm};
use std::time::Duration;
use tokio::runtime::Runtime;

/// Number of rounds. Each round gets an equal share of the measurement time.
const ROUNDS: u32 = 3;
/// Requests per second at the steady rate.
const STEADY_RATE: u32 = 400;
/// The time of the load before a measurement, in which connections are opened and caches are
/// filled.
const WARM_UP_DURATION: Duration = Duration::from_millis(300);
const REQUEST_RATES: [(RequestRate, &str); 2] = [
    (RequestRate::Steady(STEADY_RATE), "at a steady rate"),
    (RequestRate::Saturating, "saturated"),
];

/// The measurements of one server with one form of request.
struct ServerBenchmark {
    name: &'static str,
    client: LoadClient,
    /// The index of the process that the client calls.
    server_process: usize,
    /// The indexes of the processes that the server calls.
    backend_processes: Vec<usize>,
    measurements: [LookupMeasurement; REQUEST_RATES.len()],
}

#[derive(Default)]
struct LookupMeasurement {
    latencies: Latencies,
    duration: Duration,
    server_cpu: Duration,
    backend_cpu: Duration,
}

/// A running cluster: the indexes of its processes, and the keys of its rows.
struct BenchmarkCluster {
    server_process: usize,
    backend_processes: Vec<usize>,
    data: Dataset,
}

/// Measures lookups with both forms of request.
pub fn measure(duration: Duration) -> anyhow::Result<Vec<ResultRow>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut processes = vec![ServerProcess::node()?];
    let single_node = BenchmarkCluster {
        server_process: 0,
        backend_processes: vec![],
        data: runtime.block_on(Dataset::load(processes[0].address()))?,
    };
    processes.extend(ServerProcess::region()?);
    let gateway = processes.len() - 1;
    let address = processes[gateway].address();
    let with_gateway = BenchmarkCluster {
        server_process: gateway,
        backend_processes: (1..gateway).collect(),
        data: runtime.block_on(Dataset::load(address))?,
    };
    let mut benchmarks = Vec::new();
    for request_form in [RequestForm::Sdk, RequestForm::Plain] {
        let [null_name, single_name, region_name] = benchmark_names(request_form);
        let single =
            create_benchmark(&runtime, &processes, &single_node, request_form, single_name)?;
        let region_benchmark =
            create_benchmark(&runtime, &processes, &with_gateway, request_form, region_name)?;
        let response = runtime.block_on(single.client.call_once())?;
        println!("{}: response of {} bytes", single.name, response.len());
        processes.push(ServerProcess::null_server(&response)?);
        let server = processes.len() - 1;
        let requests = single_node.data.build_requests(request_form);
        let client = LoadClient::new(processes[server].address(), requests);
        benchmarks.push(ServerBenchmark::new(
            null_name,
            runtime.block_on(client)?,
            server,
            Vec::new(),
        ));
        benchmarks.extend([single, region_benchmark]);
    }
    println!();
    for _ in 0..smoke::shorten(ROUNDS, 1) {
        for benchmark in &mut benchmarks {
            benchmark.run_round(&runtime, &processes, duration / ROUNDS)?;
        }
    }
    ensure!(
        benchmarks.iter().all(|candidate| candidate.measurements[0].latencies.count() > 0),
        "no lookup succeeded"
    );
    Ok(build_result_rows(&benchmarks))
}

const fn benchmark_names(form: RequestForm) -> [&'static str; 3] {
    match form {
        RequestForm::Sdk | RequestForm::Matrix => {
            ["null server, SDK form", "lookup, SDK form", "lookup, SDK form, separate gateway"]
        }
        RequestForm::Plain => [
            "null server, plain form",
            "lookup, plain form",
            "lookup, plain form, separate gateway",
        ],
    }
}

/// Creates the benchmark of a cluster, and checks that a lookup returns all values.
fn create_benchmark(
    runtime: &Runtime,
    processes: &[ServerProcess],
    cluster: &BenchmarkCluster,
    form: RequestForm,
    name: &'static str,
) -> anyhow::Result<ServerBenchmark> {
    let address = processes[cluster.server_process].address();
    let client = runtime.block_on(LoadClient::new(address, cluster.data.build_requests(form)))?;
    dataset::check_response(&runtime.block_on(client.call_once())?)?;
    Ok(ServerBenchmark::new(
        name,
        client,
        cluster.server_process,
        cluster.backend_processes.clone(),
    ))
}

impl ServerBenchmark {
    fn new(
        name: &'static str,
        client: LoadClient,
        server: usize,
        backend_processes: Vec<usize>,
    ) -> Self {
        Self {
            name,
            client,
            server_process: server,
            backend_processes,
            measurements: Default::default(),
        }
    }

    fn run_round(
        &mut self,
        runtime: &Runtime,
        processes: &[ServerProcess],
        window: Duration,
    ) -> anyhow::Result<()> {
        for (index, (rate, _)) in REQUEST_RATES.into_iter().enumerate() {
            runtime.block_on(self.client.run(rate, WARM_UP_DURATION))?;
            let (server_before, backends_before) = self.read_cpu_times(processes)?;
            let load = runtime.block_on(self.client.run(rate, window))?;
            let (server_after, backends_after) = self.read_cpu_times(processes)?;
            self.measurements[index].add(
                &load,
                server_after - server_before,
                backends_after - backends_before,
            );
        }
        Ok(())
    }

    /// Returns the CPU time that the called process has used, and the CPU time that its backends
    /// have used.
    fn read_cpu_times(&self, processes: &[ServerProcess]) -> anyhow::Result<(Duration, Duration)> {
        let server_cpu = processes[self.server_process].read_cpu()?;
        let mut backend_cpu = Duration::ZERO;
        for process in &self.backend_processes {
            backend_cpu += processes[*process].read_cpu()?;
        }
        Ok((server_cpu, backend_cpu))
    }
}

impl LookupMeasurement {
    fn add(&mut self, load: &LoadResult, server_cpu: Duration, backend_cpu: Duration) {
        self.latencies.add(&load.latencies);
        self.duration += load.duration;
        self.server_cpu += server_cpu;
        self.backend_cpu += backend_cpu;
    }

    fn cpu_per_request(&self, cpu: Duration) -> Duration {
        average(cpu, self.latencies.count())
    }

    fn result_row(&self, name: String) -> ResultRow {
        let rate = self.latencies.count() as f64 / self.duration.as_secs_f64();
        ResultRow::new(name)
            .rate(rate, "requests/s")
            .latency(&self.latencies)
            .cpu(self.cpu_per_request(self.server_cpu))
    }
}

/// Returns the results for each form of request. The first row is that of the null server. The
/// other rows have their CPU time relative to it.
fn build_result_rows(all_benchmarks: &[ServerBenchmark]) -> Vec<ResultRow> {
    let mut result_rows = Vec::new();
    for (index, (_, rate_name)) in REQUEST_RATES.into_iter().enumerate() {
        for form in all_benchmarks.chunks(benchmark_names(RequestForm::Sdk).len()) {
            let Some((null, benchmarks)) = form.split_first() else {
                continue;
            };
            let null_line =
                null.measurements[index].result_row(format!("{}, {rate_name}", null.name));
            result_rows.push(null_line);
            let null_cpu =
                null.measurements[index].cpu_per_request(null.measurements[index].server_cpu);
            for benchmark in benchmarks {
                let measurement = &benchmark.measurements[index];
                let ratio = |cpu: Duration| ratio(measurement.cpu_per_request(cpu), null_cpu);
                let line = measurement.result_row(format!("{}, {rate_name}", benchmark.name));
                result_rows.push(
                    line.compared_with("CPU of the null server", ratio(measurement.server_cpu)),
                );
                if !benchmark.backend_processes.is_empty() {
                    let name =
                        format!("  its {} nodes in total", benchmark.backend_processes.len());
                    let line = ResultRow::new(name)
                        .cpu(measurement.cpu_per_request(measurement.backend_cpu));
                    result_rows.push(
                        line.compared_with(
                            "CPU of the null server",
                            ratio(measurement.backend_cpu),
                        ),
                    );
                }
            }
        }
    }
    result_rows
}
