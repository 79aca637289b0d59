//! One node of a cluster: its process, its files and its addresses.

use super::NodeHost;
use crate::atoll_binary::AtollBinary;
use anyhow::{Context as _, Result, bail};
use rustix::process::Signal;
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};
use test_harness::{
    http,
    ports::{PORTS_PER_NODE, find_free_ports},
    process::{ChildProcess, ProcessUsage},
};

const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);
/// The number of log lines of a node that an error message shows.
const LOG_TAIL_LINES: usize = 15;

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    /// The process received SIGSTOP.
    Frozen,
    /// There is no process.
    Stopped,
}

/// All roles of a node. In a small region every node has them.
pub const ALL_ROLES: &[&str] = &["node", "gateway", "voter"];

/// The region of every node in scenarios with one region.
pub const REGION: &str = "eu";

/// The identity and the roles of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSpec {
    pub name: String,
    pub region: String,
    pub roles: &'static [&'static str],
}

/// A node that can be started, frozen, killed and started again.
#[derive(Debug)]
pub struct NodeProcess {
    spec: NodeSpec,
    host: NodeHost,
    port: u16,
    folder: PathBuf,
    process: Option<ChildProcess>,
    state: ProcessState,
}

impl NodeProcess {
    /// Creates a node of the only region. It is not started yet.
    pub fn new(index: usize, host: NodeHost, folder: &Path) -> Result<Self> {
        let spec = NodeSpec {
            name: format!("{REGION}-{}", index + 1),
            region: REGION.into(),
            roles: ALL_ROLES,
        };
        Self::from_spec(spec, host, folder)
    }

    /// Creates a node from its specification. It is not started yet.
    pub fn from_spec(spec: NodeSpec, host: NodeHost, folder: &Path) -> Result<Self> {
        Ok(Self {
            spec,
            host,
            port: find_free_ports(PORTS_PER_NODE)?,
            folder: folder.to_owned(),
            process: None,
            state: ProcessState::Stopped,
        })
    }

    /// Creates a node with the same name, other ports and its files in `folder`. It is not started yet.
    pub fn twin_in(&self, folder: &Path) -> Result<Self> {
        Self::from_spec(self.spec.clone(), NodeHost::loopback(), folder)
    }

    /// Lets the node use other ports from its next start on.
    pub fn change_ports(&mut self) -> Result<()> {
        self.port = find_free_ports(PORTS_PER_NODE)?;
        Ok(())
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    pub const fn spec(&self) -> &NodeSpec {
        &self.spec
    }

    /// The first port of the node, on which it serves gRPC. The other endpoints have the ports
    /// after it.
    pub const fn first_port(&self) -> u16 {
        self.port
    }

    /// The IP address on which the node listens.
    pub const fn address(&self) -> Ipv4Addr {
        self.host.address()
    }

    pub const fn host(&self) -> &NodeHost {
        &self.host
    }

    /// The address of the HTTP endpoint.
    pub fn http_address(&self) -> SocketAddr {
        SocketAddr::from((self.address(), self.port + 1))
    }

    /// The address of the gRPC endpoint for clients.
    pub fn grpc_address(&self) -> String {
        format!("{}:{}", self.address(), self.port)
    }

    /// The address to which other nodes connect.
    pub fn peer_address(&self) -> String {
        format!("{}:{}", self.address(), self.port + 2)
    }

    pub fn data_dir(&self) -> PathBuf {
        match self.host.small_filesystem() {
            Some(disk) => disk.join("data"),
            None => self.folder.join(format!("{}-data", self.name())),
        }
    }

    pub const fn state(&self) -> ProcessState {
        self.state
    }

    fn log_file(&self) -> PathBuf {
        self.folder.join(format!("{}.log", self.name()))
    }

    fn config_file(&self) -> PathBuf {
        self.folder.join(format!("{}.toml", self.name()))
    }

    /// The files that explain the node's behaviour after a run: its log and its configuration.
    pub fn artifact_files(&self) -> [PathBuf; 2] {
        [self.log_file(), self.config_file()]
    }

    /// Writes the configuration file and starts the process.
    pub fn spawn(&mut self, atoll: &AtollBinary, config: &str) -> Result<()> {
        let config_file = self.config_file();
        fs::write(&config_file, config)
            .with_context(|| format!("write {}", config_file.display()))?;
        let mut command = self.host.serve_command(atoll.command(), &config_file);
        self.process = Some(ChildProcess::spawn_with_log(&mut command, &self.log_file())?);
        self.state = ProcessState::Running;
        Ok(())
    }

    /// Returns `true` if the process is running. Otherwise returns an error with its exit status
    /// and last log lines.
    pub fn check_running(&mut self) -> Result<bool> {
        let exit_status = match &mut self.process {
            Some(process) => process.exit_status(),
            None => bail!("node {} was not started", self.name()),
        };
        match exit_status {
            None => Ok(true),
            Some(status) => bail!("node {} ended: {status}{}", self.name(), self.log_tail()),
        }
    }

    /// Returns the reason why the node is not ready for traffic, or `None` if it is ready. Returns
    /// an error if the process has ended.
    pub fn not_ready_reason(&mut self) -> Result<Option<String>> {
        self.check_running()?;
        Ok(match http::get_from(self.http_address(), "/readyz", HTTP_TIMEOUT) {
            Ok(response) if response.status == 200 => None,
            Ok(response) => Some(response.body),
            Err(error) => Some(format!("{error:#}")),
        })
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.state = ProcessState::Stopped;
        self.process = None;
        Ok(())
    }

    /// Sends SIGTERM and waits until the process has ended.
    pub fn stop(&mut self, timeout: Duration) -> Result<()> {
        self.send_signal(Signal::TERM)?;
        let deadline = Instant::now() + timeout;
        while self.is_running()? {
            if Instant::now() >= deadline {
                bail!("node {} did not end within {timeout:?}{}", self.name(), self.log_tail());
            }
            thread::sleep(POLL);
        }
        self.process = None;
        self.state = ProcessState::Stopped;
        Ok(())
    }

    /// Whether there is a process that has not ended.
    pub fn is_running(&mut self) -> Result<bool> {
        match &mut self.process {
            Some(process) => Ok(process.exit_status().is_none()),
            None => Ok(false),
        }
    }

    /// The number of bytes that the node sent to replicas that were catching up. Returns `None` if
    /// it does not respond.
    pub fn fetch_catch_up_bytes(&self) -> Option<u64> {
        let response = http::get_from(self.http_address(), "/metrics", HTTP_TIMEOUT).ok()?;
        Some(response.body.lines().filter_map(parse_catch_up_bytes).sum())
    }

    /// The value of a metric without labels. Returns `None` if the node does not respond or has no
    /// such metric.
    pub fn fetch_metric(&self, name: &str) -> Option<f64> {
        let response = http::get_from(self.http_address(), "/metrics", HTTP_TIMEOUT).ok()?;
        response
            .body
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Resident memory of the process in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        let process = self.process.as_ref();
        process.with_context(|| format!("node {} is down", self.name()))?.resident_bytes()
    }

    /// The resources that the process uses now.
    pub fn usage(&self) -> Result<ProcessUsage> {
        let process = self.process.as_ref();
        process.with_context(|| format!("node {} is down", self.name()))?.usage()
    }

    /// Freezes the process with SIGSTOP.
    pub fn freeze(&mut self) -> Result<()> {
        self.send_signal(Signal::STOP)?;
        self.state = ProcessState::Frozen;
        Ok(())
    }

    /// Resumes a frozen process with SIGCONT.
    pub fn resume(&mut self) -> Result<()> {
        self.send_signal(Signal::CONT)?;
        self.state = ProcessState::Running;
        Ok(())
    }

    pub fn send_signal(&self, signal: Signal) -> Result<()> {
        let process = self.process.as_ref();
        process.with_context(|| format!("node {} is down", self.name()))?.signal(signal);
        Ok(())
    }

    /// The last lines of the log, for error messages.
    pub fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.log_file()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let first_line = lines.len().saturating_sub(LOG_TAIL_LINES);
        format!("\nlast lines of {}:\n{}", self.name(), lines[first_line..].join("\n"))
    }
}

/// Returns the value of a line of `/metrics`, if the line belongs to the catch-up metric.
fn parse_catch_up_bytes(line: &str) -> Option<u64> {
    let (series, value) = line.rsplit_once(' ')?;
    let is_catch_up = series.starts_with("atoll_catch_up_bytes_total{");
    value.parse().ok().filter(|_| is_catch_up)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_bytes_are_parsed_from_metrics() {
        let line = "atoll_catch_up_bytes_total{way=\"log\"} 1048";
        assert_eq!(parse_catch_up_bytes(line), Some(1_048));
        assert_eq!(parse_catch_up_bytes("# HELP atoll_catch_up_bytes Bytes"), None);
        assert_eq!(parse_catch_up_bytes("atoll_store_index_bytes 7"), None);
    }
}
