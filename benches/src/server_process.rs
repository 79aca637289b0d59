//! The servers of the lookup benchmarks. This program starts itself again as each of them, so that
//! nodes and the null server have the same build.
//!
//! `/proc` has CPU times only in steps of 10 ms, so each server reports its own on a Unix socket.

use crate::{machine::own_process_cpu, smoke};
use anyhow::{Context as _, Result};
use cli::commands::{dispatch, help::parse_command_line};
use std::{
    env,
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    thread,
    time::Duration,
};
use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder, VOTING_GATEWAY, VOTING_NODE},
    node::NodeProcess,
    process::{DEADLINE, wait_until},
};

/// The commands of `atoll` that start a cluster. This program has them too.
pub const ATOLL_COMMANDS: [&str; 3] = ["serve", "init", "shards"];
const CPU_SOCKET_VARIABLE: &str = "BENCHES_CPU_SOCKET";

/// A running server process.
pub struct ServerProcess(NodeProcess);

impl ServerProcess {
    /// Starts a single-node cluster.
    pub fn node() -> Result<Self> {
        Self::node_of(&env::current_exe()?)
    }

    /// Starts a single-node cluster that runs `program`. Only this program answers
    /// [`Self::read_cpu`].
    pub fn node_of(program: &Path) -> Result<Self> {
        let mut node = NodeProcess::single()?;
        prepare(&mut node, program);
        node.start()?;
        node.wait_until_ready(DEADLINE)?;
        Ok(Self(node))
    }

    /// Like [`Self::node`], with another number of shards.
    pub fn node_with_shards(shards: u16) -> Result<Self> {
        let builder =
            ClusterBuilder { nodes: &[ALL_ROLES], shards, copies: 1, ..Default::default() };
        Ok(Self::start_cluster(&builder)?.remove(0))
    }

    /// Starts a secure single-node cluster that accepts the tokens of [`test_harness::issuer`]. Also returns
    /// its admin token.
    pub fn secure_node() -> Result<(Self, String)> {
        let builder = ClusterBuilder {
            nodes: &[ALL_ROLES],
            shards: 64,
            copies: 1,
            is_secure: true,
            ..Default::default()
        };
        let mut cluster = builder.build()?;
        prepare(&mut cluster[0], &env::current_exe()?);
        test_harness::issuer::trust_issuer(&mut cluster[0]);
        cluster.start()?;
        let mut node = cluster.into_nodes().remove(0);
        node.wait_until_ready(DEADLINE)?;
        let token = std::fs::read_to_string(node.data_dir.join("secrets/first-admin-token"))?;
        Ok((Self(node), token.trim().to_owned()))
    }

    /// Starts three nodes that store rows, and then a gateway that stores none.
    pub fn region() -> Result<Vec<Self>> {
        Self::region_with_shards(ClusterBuilder::default().shards)
    }

    pub fn region_with_shards(shards: u16) -> Result<Vec<Self>> {
        Self::region_of(3, shards)
    }

    /// Like [`Self::region`], with other numbers of nodes and shards.
    pub fn region_of(node_count: usize, shards: u16) -> Result<Vec<Self>> {
        Self::start_cluster(&ClusterBuilder {
            shards,
            nodes: &[vec![VOTING_NODE; node_count], vec![VOTING_GATEWAY]].concat(),
            settings: "store = { segment_bytes = '8MiB', row_cache = '32MiB' }",
            ..Default::default()
        })
    }

    /// Waits until every shard is fully replicated, so that none is copied during a measurement.
    fn start_cluster(builder: &ClusterBuilder<'_>) -> Result<Vec<Self>> {
        let mut cluster = builder.build()?;
        let program = env::current_exe()?;
        cluster.iter_mut().for_each(|node| prepare(node, &program));
        cluster.start()?;
        for node in cluster.iter() {
            node.wait_until_replicated(builder.copies.into(), DEADLINE)?;
        }
        Ok(cluster.into_nodes().into_iter().map(Self).collect())
    }

    /// Starts a server that answers every lookup with `response`.
    pub fn null_server(response: &[u8]) -> Result<Self> {
        let mut server = NodeProcess::single()?;
        prepare(&mut server, &env::current_exe()?);
        let address = server.grpc_address();
        let file = server.file("response");
        std::fs::write(&file, response)?;
        let mut command = server.command(&["serve-null", &address.to_string()]);
        command.arg(file).envs(&server.environment);
        server.spawn(command)?;
        wait_until("the null server to listen", DEADLINE, || Ok(TcpStream::connect(address)?))?;
        Ok(Self(server))
    }

    pub const fn process(&self) -> &NodeProcess {
        &self.0
    }

    pub fn id(&self) -> u32 {
        self.0.process().expect("it was started").id()
    }

    pub fn address(&self) -> SocketAddr {
        self.0.grpc_address()
    }

    /// The CPU time that the server has used so far.
    pub fn read_cpu(&self) -> Result<Duration> {
        let socket = UnixStream::connect(self.0.file("cpu")).context("the server ended")?;
        Ok(Duration::from_nanos(io::read_to_string(socket)?.parse()?))
    }
}

fn prepare(node: &mut NodeProcess, program: &Path) {
    program.clone_into(&mut node.program);
    let socket = node.file("cpu").display().to_string();
    node.environment.insert(CPU_SOCKET_VARIABLE.into(), socket);
    disable_log(node);
}

/// Keeps the cost of the log out of the measurements.
pub fn disable_log(node: &mut NodeProcess) {
    node.environment.insert("RUST_LOG".into(), "error,openraft=off".into());
}

/// If this process is a server, starts a thread that answers [`ServerProcess::read_cpu`].
pub fn report_cpu_time() -> Result<()> {
    if let Some(path) = env::var_os(CPU_SOCKET_VARIABLE) {
        let listener = UnixListener::bind(path)?;
        thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                // This fails only if the benchmark has ended.
                let _ = write!(socket, "{}", own_process_cpu().as_nanos());
            }
        });
    }
    Ok(())
}

/// Runs the command line of this process as `atoll` does.
pub fn run_atoll_command() -> Result<()> {
    runtime::runtime_builder().build()?.block_on(dispatch::run(parse_command_line()))
}

/// Builds the `atoll` command in this program's build profile if it is not up to date. Returns its
/// path.
pub fn build_atoll() -> Result<std::path::PathBuf> {
    if smoke::is_enabled() {
        // The tests have built the program, and another build would replace it while they use it.
        return test_harness::process::atoll_path();
    }
    test_harness::process::build_atoll(&["--package", "cli", "--package", "benches"])
}
