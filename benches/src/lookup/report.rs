//! Compares the server CPU time of a feed lookup with that of other servers and of other kinds of
//! requests. All workloads take turns, so that other load on the machine affects them equally.

use super::{
    client::{LoadClient, RequestRate},
    dataset::{self, Dataset, RequestForm},
    http_load::HttpLoad,
    redis::{RedisLayout, RedisLoad, RedisServer},
    write_load::{ArticleWriteLoad, ROWS_PER_WRITE},
};
use crate::{
    machine::read_process_cpu,
    results::{Latencies, ResultRow, average, ratio},
    server_process::{ServerProcess, build_atoll},
    smoke,
};
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

/// Many short rounds, because the speed of a shared machine changes from second to second.
const CPU_ROUNDS: u32 = 20;
const LATENCY_ROUNDS: u32 = 5;
const WARM_UP_DURATION: Duration = Duration::from_millis(200);
/// The rates at which the effect of writes on the latency of lookups is measured.
const LOOKUPS_PER_SECOND: u32 = 1_000;
const WRITTEN_ROWS_PER_SECOND: u32 = 10_000;

const NULL_SERVER: &str = "gRPC server that returns the same bytes";
const NULL_SERVER_500: &str = "the same server, 1 + 500 rows";
const ATOLL: &str = "Atoll, gRPC";
const WRITES: &str = "Atoll, durable write, each row";
const BASELINE: [&str; 2] = ["baseline, gRPC", "baseline, durable write, each row"];
const THIS_BUILD: [&str; 2] = ["this build, gRPC", "this build, durable write, each row"];
const SINGLE_REDIS: &str = "Redis, MGET, one call in flight";
const SINGLE_NULL_SERVER: &str = "that gRPC server, one call in flight";
const REDIS: &str = "Redis, MGET of packed rows";

/// How much is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportScope {
    /// One customer and 50 articles on one node, and the same in Redis.
    Quick,
    /// Also the other costs that `atoll size` uses.
    Sizing,
    Full,
}

/// Sends as many requests of one kind as the server answers.
enum LoadGenerator {
    Grpc(LoadClient),
    /// One call in flight, as a worker of a model server has.
    SingleGrpc(LoadClient),
    SingleRedis(RedisLoad),
    Http(HttpLoad),
    Redis(RedisLoad),
    Writes(ArticleWriteLoad),
}

struct Workload {
    name: &'static str,
    generator: LoadGenerator,
    /// The processes whose CPU time counts.
    processes: Vec<u32>,
    /// The workload that this one is compared with.
    reference: Option<&'static str>,
    cpu: Duration,
    /// Lookups, or written rows.
    count: u64,
}

/// The workloads and the servers that they need.
struct Comparison<'a> {
    runtime: &'a Runtime,
    workloads: Vec<Workload>,
    servers: Vec<ServerProcess>,
}

/// Measures each workload for `duration`. `baseline` is the `atoll` program of another build.
pub fn measure(
    scope: ReportScope,
    duration: Duration,
    baseline: Option<&Path>,
) -> anyhow::Result<Vec<ResultRow>> {
    let runtime = Runtime::new()?;
    let redis = RedisServer::start()?;
    println!("{}\n", redis.version);
    let node = ServerProcess::node()?;
    let data = runtime.block_on(Dataset::load(node.address()))?;
    let mut comparison =
        Comparison { runtime: &runtime, workloads: Vec::new(), servers: Vec::new() };
    let lookups = comparison.connect(&node, data.build_requests(RequestForm::Sdk))?;
    dataset::check_response(&runtime.block_on(lookups.call_once())?)?;
    comparison.add_with_null_server(ATOLL, NULL_SERVER, &node, lookups.clone())?;
    for (name, layout) in
        [(REDIS, RedisLayout::PackedRows), ("Redis, Feast's layout", RedisLayout::Feast)]
    {
        let load = LoadGenerator::Redis(runtime.block_on(redis.fill(layout, &data))?);
        comparison.add(name, load, vec![redis.id()], Some(ATOLL));
    }
    let single_redis =
        LoadGenerator::SingleRedis(runtime.block_on(redis.fill(RedisLayout::PackedRows, &data))?);
    comparison.add(SINGLE_REDIS, single_redis, vec![redis.id()], None);
    let single = LoadGenerator::SingleGrpc(lookups.clone());
    comparison.add("Atoll, one call in flight", single, vec![node.id()], Some(SINGLE_REDIS));
    let null_server = ServerProcess::null_server(&runtime.block_on(lookups.call_once())?)?;
    let null_lookups = runtime.block_on(lookups.connect_to(null_server.address()))?;
    let single = LoadGenerator::SingleGrpc(null_lookups.clone());
    comparison.add(SINGLE_NULL_SERVER, single, vec![null_server.id()], Some(SINGLE_REDIS));
    if scope != ReportScope::Quick {
        comparison.add_large_lookups(&node, &data)?;
    }
    if scope == ReportScope::Full {
        comparison.add_other_lookups(&node, &data)?;
    }
    let writes = runtime.block_on(ArticleWriteLoad::new(node.address(), &data))?;
    if scope != ReportScope::Quick {
        comparison.add(WRITES, LoadGenerator::Writes(writes.clone()), vec![node.id()], None);
    }
    if scope == ReportScope::Full {
        comparison.add_writes_to_few_shards()?;
    }
    if let Some(program) = baseline {
        // `node` above runs in this program, so both builds are started as programs of their own.
        let this_build = build_atoll()?;
        comparison.add_program(program, BASELINE, [None; 2])?;
        comparison.add_program(&this_build, THIS_BUILD, BASELINE.map(Some))?;
    }
    if scope != ReportScope::Full {
        return comparison.run(duration);
    }
    let mut rows = comparison.run(duration)?;
    // The null server does not receive the writes. They delay it only by using the same cores.
    for (name, client) in [("Atoll", &lookups), ("null server", &null_lookups)] {
        let latencies = measure_latency_during_writes(name, client, &writes, duration);
        rows.extend(runtime.block_on(latencies)?);
    }
    Ok(rows)
}

/// Compares a feed lookup through a gateway that calls 3, 6 and 12 nodes.
pub fn measure_region_sizes(duration: Duration) -> anyhow::Result<Vec<ResultRow>> {
    const SIZES: [(usize, &str); 3] = [
        (3, "Atoll, a gateway and 3 nodes"),
        (6, "Atoll, a gateway and 6 nodes"),
        (12, "Atoll, a gateway and 12 nodes"),
    ];
    let runtime = Runtime::new()?;
    let mut comparison =
        Comparison { runtime: &runtime, workloads: Vec::new(), servers: Vec::new() };
    for (node_count, name) in SIZES.into_iter().take(smoke::shorten(SIZES.len(), 1)) {
        let members = ServerProcess::region_of(node_count, 64)?;
        comparison.add_region(name, members, Some(SIZES[0].1))?;
    }
    comparison.run(duration)
}

/// Compares lookups with an access token and with an OIDC token of the size that Keycloak issues. The
/// first kind is measured twice, which shows the noise.
pub fn measure_tokens(duration: Duration) -> anyhow::Result<Vec<ResultRow>> {
    const ACCESS: &str = "lookup with an access token";
    let runtime = Runtime::new()?;
    let (node, access_token) = ServerProcess::secure_node()?;
    let data = runtime.block_on(Dataset::load_with_token(node.address(), Some(&access_token)))?;
    let oidc_token =
        test_harness::issuer::sign_token(&serde_json::json!({ "other": "claim".repeat(170) }));
    println!("the OIDC token has {} bytes\n", oidc_token.len());
    let mut comparison =
        Comparison { runtime: &runtime, workloads: Vec::new(), servers: Vec::new() };
    for (name, token) in [
        (ACCESS, &access_token),
        ("lookup with an OIDC token", &oidc_token),
        ("the first again", &access_token),
    ] {
        let lookups =
            comparison.connect(&node, data.build_requests(RequestForm::Sdk))?.with_token(token)?;
        dataset::check_response(&runtime.block_on(lookups.call_once())?)?;
        let reference = (name != ACCESS).then_some(ACCESS);
        comparison.add(name, LoadGenerator::Grpc(lookups), vec![node.id()], reference);
    }
    comparison.run(duration)
}

impl Comparison<'_> {
    fn connect(
        &self,
        server: &ServerProcess,
        requests: Vec<bytes::Bytes>,
    ) -> anyhow::Result<LoadClient> {
        self.runtime.block_on(LoadClient::new(server.address(), requests))
    }

    fn add(
        &mut self,
        name: &'static str,
        generator: LoadGenerator,
        processes: Vec<u32>,
        reference: Option<&'static str>,
    ) {
        self.workloads.push(Workload {
            name,
            generator,
            processes,
            reference,
            cpu: Duration::ZERO,
            count: 0,
        });
    }

    /// Adds lookups of a node, and the same requests to a server that only returns one response.
    fn add_with_null_server(
        &mut self,
        name: &'static str,
        null_name: &'static str,
        node: &ServerProcess,
        client: LoadClient,
    ) -> anyhow::Result<()> {
        let response = self.runtime.block_on(client.call_once())?;
        let null_server = ServerProcess::null_server(&response)?;
        let null_client = self.runtime.block_on(client.connect_to(null_server.address()))?;
        self.add(null_name, LoadGenerator::Grpc(null_client), vec![null_server.id()], None);
        self.add(name, LoadGenerator::Grpc(client), vec![node.id()], Some(null_name));
        self.servers.push(null_server);
        Ok(())
    }

    /// Adds the same writes to a node with so few shards that each log entry has many rows. The
    /// difference is the cost of the entries.
    fn add_writes_to_few_shards(&mut self) -> anyhow::Result<()> {
        let node = ServerProcess::node_with_shards(4)?;
        let data = self.runtime.block_on(Dataset::load(node.address()))?;
        let writes = self.runtime.block_on(ArticleWriteLoad::new(node.address(), &data))?;
        self.add(
            "the same writes with 4 shards instead of 64",
            LoadGenerator::Writes(writes),
            vec![node.id()],
            Some(WRITES),
        );
        self.servers.push(node);
        Ok(())
    }

    /// Adds the lookups and the writes of a node that runs `program`.
    fn add_program(
        &mut self,
        program: &Path,
        names: [&'static str; 2],
        references: [Option<&'static str>; 2],
    ) -> anyhow::Result<()> {
        let node = ServerProcess::node_of(program)?;
        let data = self.runtime.block_on(Dataset::load(node.address()))?;
        let lookups = self.connect(&node, data.build_requests(RequestForm::Sdk))?;
        dataset::check_response(&self.runtime.block_on(lookups.call_once())?)?;
        let writes = self.runtime.block_on(ArticleWriteLoad::new(node.address(), &data))?;
        let processes = vec![node.id()];
        self.add(names[0], LoadGenerator::Grpc(lookups), processes.clone(), references[0]);
        self.add(names[1], LoadGenerator::Writes(writes), processes, references[1]);
        self.servers.push(node);
        Ok(())
    }

    fn add_other_lookups(&mut self, node: &ServerProcess, data: &Dataset) -> anyhow::Result<()> {
        let matrix = self.connect(node, data.build_requests(RequestForm::Matrix))?;
        self.add(
            "Atoll, float32 matrix",
            LoadGenerator::Grpc(matrix),
            vec![node.id()],
            Some(ATOLL),
        );
        let http = LoadGenerator::Http(HttpLoad::new(node.address(), data));
        self.add("Atoll, HTTP and JSON", http, vec![node.id()], Some(ATOLL));

        self.add_region("Atoll, a gateway and 3 nodes", ServerProcess::region()?, Some(NULL_SERVER))
    }

    fn add_large_lookups(&mut self, node: &ServerProcess, data: &Dataset) -> anyhow::Result<()> {
        let client =
            self.connect(node, data.build_requests_with_candidates(RequestForm::Sdk, 500))?;
        self.add_with_null_server("Atoll, 1 + 500 rows", NULL_SERVER_500, node, client)
    }

    /// Adds lookups through the last of the processes.
    fn add_region(
        &mut self,
        name: &'static str,
        members: Vec<ServerProcess>,
        reference: Option<&'static str>,
    ) -> anyhow::Result<()> {
        let gateway = members.last().expect("a region has a gateway");
        let data = self.runtime.block_on(Dataset::load(gateway.address()))?;
        let client = self.connect(gateway, data.build_requests(RequestForm::Sdk))?;
        dataset::check_response(&self.runtime.block_on(client.call_once())?)?;
        let processes = members.iter().map(ServerProcess::id).collect();
        self.add(name, LoadGenerator::Grpc(client), processes, reference);
        self.servers.extend(members);
        Ok(())
    }

    fn run(mut self, duration: Duration) -> anyhow::Result<Vec<ResultRow>> {
        for _ in 0..smoke::shorten(CPU_ROUNDS, 1) {
            for workload in &mut self.workloads {
                self.runtime.block_on(workload.run_round(duration / CPU_ROUNDS))?;
            }
        }
        let to_row = |workload: &Workload| {
            let row = ResultRow::new(workload.name).cpu(workload.cpu_each());
            let mut all = self.workloads.iter();
            match all.find(|other| Some(other.name) == workload.reference) {
                Some(other) => {
                    row.compared_with(other.name, ratio(workload.cpu_each(), other.cpu_each()))
                }
                None => row,
            }
        };
        Ok(self.workloads.iter().map(to_row).collect())
    }
}

impl Workload {
    async fn run_round(&mut self, window: Duration) -> anyhow::Result<()> {
        self.generator.run(WARM_UP_DURATION).await?;
        let before = self.read_cpu()?;
        self.count += self.generator.run(window).await?;
        self.cpu += self.read_cpu()? - before;
        Ok(())
    }

    fn read_cpu(&self) -> anyhow::Result<Duration> {
        self.processes.iter().copied().map(read_process_cpu).sum()
    }

    fn cpu_each(&self) -> Duration {
        average(self.cpu, self.count)
    }
}

impl LoadGenerator {
    /// Returns the number of lookups, or of written rows.
    async fn run(&self, window: Duration) -> anyhow::Result<u64> {
        match self {
            Self::Grpc(client) => {
                let result = client.run(RequestRate::Saturating, window).await?;
                Ok(result.latencies.count())
            }
            Self::SingleGrpc(client) => {
                let started = Instant::now();
                let mut count = 0;
                while started.elapsed() < window {
                    client.call_until_admitted().await?;
                    count += 1;
                }
                Ok(count)
            }
            Self::SingleRedis(load) => Ok(load.run_one_by_one(usize::MAX, window).await?.count()),
            Self::Http(load) => load.run(window).await,
            Self::Redis(load) => load.run(window).await,
            Self::Writes(load) => load.run_saturating(window).await,
        }
    }
}

async fn measure_latency_during_writes(
    server_name: &str,
    lookups: &LoadClient,
    writes: &ArticleWriteLoad,
    duration: Duration,
) -> anyhow::Result<[ResultRow; 2]> {
    let rate = RequestRate::Steady(LOOKUPS_PER_SECOND);
    let window = duration / LATENCY_ROUNDS;
    let writes_per_second = WRITTEN_ROWS_PER_SECOND / ROWS_PER_WRITE;
    let mut alone = Latencies::default();
    let mut with_writes = Latencies::default();
    for _ in 0..smoke::shorten(LATENCY_ROUNDS, 1) {
        alone.add(&lookups.run(rate, window).await?.latencies);
        let (result, ()) = tokio::try_join!(
            lookups.run(rate, window),
            writes.run_at_rate(writes_per_second, window)
        )?;
        with_writes.add(&result.latencies);
    }
    let p99_ratio = ratio(with_writes.quantile(0.99), alone.quantile(0.99));
    Ok([
        ResultRow::new(format!("{server_name}, 1,000 lookups/s")).latency(&alone),
        ResultRow::new("the same while Atoll writes 10,000 rows/s")
            .latency(&with_writes)
            .compared_with("p99 without writes", p99_ratio),
    ])
}
