//! The server processes of the lookup benchmarks.

use super::grpc_connection::LOOKUP_PATH;
use crate::{
    machine::{own_process_cpu, pin_to_core},
    server_process::{ServerProcess, run_control_loop},
};
use anyhow::{Context as _, ensure};
use bytes::Bytes;
use node::{RunningNode, components::Components, single, start, start_single};
use std::{
    convert::Infallible,
    future::{Ready, ready},
    net::SocketAddr,
    path::Path,
    task::{Context, Poll},
    thread,
    time::{Duration, Instant},
};
use test_harness::ports::{PORTS_PER_NODE, find_free_ports};
use tokio::{runtime::Runtime, time::sleep};
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{BoxFuture, Service, http},
    server::{Grpc, NamedService, UnaryService},
    transport::{Server, server::TcpIncoming},
};
use wire::codec::BytesCodec;

/// The HTTP/2 flow control windows of the node's own server.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(10);

impl ServerProcess {
    /// Starts a single-node cluster with its data in `data_dir`.
    pub fn node(data_dir: &Path) -> anyhow::Result<Self> {
        Self::start("serve-node", data_dir, &[])
    }

    /// Like [`Self::node`], with another number of shards.
    pub fn node_with_shards(shards: u16, data_dir: &Path) -> anyhow::Result<Self> {
        Self::start("serve-node", data_dir, &[format!("--shards={shards}")])
    }

    /// Like [`Self::node`], but the process uses only one core, so the client can use the others.
    pub fn node_on(core: usize, data_dir: &Path) -> anyhow::Result<Self> {
        Self::start("serve-node", data_dir, &[format!("--core={core}")])
    }

    /// Starts a single-node cluster as a child process that runs `program`, and waits until it is ready.
    pub fn single_node(program: &Path, data_dir: &Path) -> anyhow::Result<Self> {
        let port = find_free_ports(PORTS_PER_NODE)?;
        let arguments = [program.display().to_string(), port.to_string()];
        let node = Self::start("serve-single", data_dir, &arguments)?;
        let started = Instant::now();
        while test_harness::http::get(port + 1, "/readyz").is_none_or(|(status, _)| status != 200) {
            ensure!(started.elapsed() < START_TIMEOUT, "{} did not start", program.display());
            thread::sleep(READY_POLL);
        }
        Ok(node)
    }

    /// Starts a member of a region. All members have their data in `data_dir`. Their ports follow
    /// `port`.
    pub fn member(data_dir: &Path, port: u16, nodes: u16, name: &str) -> anyhow::Result<Self> {
        let arguments = [port.to_string(), nodes.to_string(), name.to_owned()];
        Self::start("serve-member", data_dir, &arguments)
    }

    /// Starts a server that answers every lookup with the content of the file `response`.
    pub fn fixed_response(response: &Path) -> anyhow::Result<Self> {
        Self::start("serve-null", response, &[])
    }
}

/// Runs a single-node cluster until standard input is closed.
pub fn run_node(data_dir: &Path, core: Option<usize>, shards: Option<u16>) -> anyhow::Result<()> {
    core.map_or(Ok(()), pin_to_core)?;
    let runtime = start_runtime()?;
    let (node_config, mut config) = single::config(data_dir, find_free_ports(PORTS_PER_NODE)?);
    config.cluster.shards = shards.unwrap_or(config.cluster.shards);
    let running =
        runtime.block_on(start_single(node_config, config, Components::for_this_machine()))?;
    run_until_stopped(&runtime, running)
}

/// Runs a member of a region until standard input is closed. The first member creates the cluster.
pub fn run_member(data_dir: &Path, port: u16, nodes: u16, name: &str) -> anyhow::Result<()> {
    let runtime = start_runtime()?;
    let layout = super::region::layout(port, nodes);
    let member = layout.members().into_iter().find(|member| member.to_string() == name);
    let member = member.with_context(|| format!("the region has no member {name}"))?;
    let node_config = layout.settings(member, data_dir);
    let components = Components::for_this_machine();
    let running = match layout.initial_config(member) {
        Some(config) => runtime.block_on(start_single(node_config, config, components)),
        None => runtime.block_on(start(node_config, components)),
    }?;
    run_until_stopped(&runtime, running)
}

fn run_until_stopped(runtime: &Runtime, node: RunningNode) -> anyhow::Result<()> {
    runtime.block_on(async {
        while node.not_ready_reason().is_some() {
            sleep(READY_POLL).await;
        }
    });
    run_control_loop(node.grpc, read_own_cpu)?;
    runtime.block_on(node.stop());
    Ok(())
}

/// Runs the null server until standard input is closed.
pub fn run_null_server(response: &Path) -> anyhow::Result<()> {
    let service = FixedResponseService(Bytes::from(std::fs::read(response)?));
    let runtime = start_runtime()?;
    let runtime_guard = runtime.enter();
    let incoming = TcpIncoming::bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    let incoming = incoming.with_nodelay(Some(true));
    let address = incoming.local_addr()?;
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .add_service(service)
        .serve_with_incoming(incoming);
    runtime.spawn(server);
    drop(runtime_guard);
    run_control_loop(address, read_own_cpu)
}

fn read_own_cpu() -> anyhow::Result<Duration> {
    Ok(own_process_cpu())
}

fn start_runtime() -> anyhow::Result<Runtime> {
    runtime::runtime_builder().build().context("start a runtime")
}

/// Answers each lookup with the same bytes.
#[derive(Debug, Clone)]
struct FixedResponseService(Bytes);

impl NamedService for FixedResponseService {
    const NAME: &'static str = "atoll.v1.FeatureService";
}

impl UnaryService<Bytes> for FixedResponseService {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, _: Request<Bytes>) -> Self::Future {
        ready(Ok(Response::new(self.0.clone())))
    }
}

impl Service<http::Request<Body>> for FixedResponseService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            debug_assert_eq!(request.uri().path(), LOOKUP_PATH);
            Ok(Grpc::new(BytesCodec).unary(service, request).await)
        })
    }
}
