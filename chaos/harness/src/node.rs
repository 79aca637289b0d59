//! One `atoll serve` process with its settings, its ports and its files. Every test, fault scenario
//! and benchmark starts its nodes with this type.

use crate::{
    http,
    ports::{PORTS_PER_NODE, find_free_ports},
    preload,
    process::{
        COMMAND_TIMEOUT, ChildProcess, CommandOutput, DEADLINE, atoll_path,
        command_without_settings, run_with_timeout, wait_for, wait_until,
    },
};
use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::Value as Json;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};
use tempfile::TempDir;
use toml::{Table, Value};

/// The listeners of a node, in the order of their ports.
pub const LISTENERS: [&str; PORTS_PER_NODE as usize] = ["grpc", "http", "peer", "link", "gossip"];
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of the commands of tests. Some of them wait for minutes.
const TEST_COMMAND_TIMEOUT: Duration = Duration::from_mins(10);
/// The number of log lines that an error message shows, and that a failed test prints.
const ERROR_LOG_LINES: usize = 15;
const FAILED_TEST_LOG_LINES: usize = 80;

/// A node that can be started, paused, killed and started again. Changes of its public fields take
/// effect at its next start. Dropping it kills the process and deletes its files.
#[derive(Debug)]
pub struct NodeProcess {
    /// The `atoll` binary.
    pub program: PathBuf,
    /// Settings that replace or extend the name, region, data directory and addresses.
    pub settings: Table,
    pub environment: BTreeMap<String, String>,
    /// A command that runs the node, such as `nsenter`. It must replace itself with the node by
    /// `exec`, so that signals reach the node.
    pub prefix: Vec<String>,
    pub address: Ipv4Addr,
    /// The gRPC port. The other [`LISTENERS`] have the ports after it.
    pub port: u16,
    pub data_dir: PathBuf,
    name: String,
    /// `None` for `atoll serve --single`, which reads no settings file.
    region: Option<String>,
    process: Option<ChildProcess>,
    is_paused: bool,
    /// The length of the log at the last start.
    log_start: usize,
    folder: TempDir,
}

impl NodeProcess {
    /// Creates a node on loopback with all roles, in a zone of its own. It is not started yet.
    pub fn new(name: &str, region: &str) -> Result<Self> {
        Self::create(name, Some(region))
    }

    /// Creates a node that runs as `atoll serve --single`. It is not started yet.
    pub fn single() -> Result<Self> {
        Self::create("local-1", None)
    }

    /// Starts a node that has no cluster yet, and waits until it listens.
    pub fn start_unjoined(region: &str) -> Self {
        let mut node = Self::new("one", region).unwrap();
        node.start().unwrap();
        wait_for("the node to listen", || node.get("/healthz").ok());
        node
    }

    fn create(name: &str, region: Option<&str>) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix(&format!("atoll-{name}-")).tempdir()?;
        Ok(Self {
            program: atoll_path()?,
            settings: Table::new(),
            environment: BTreeMap::new(),
            prefix: Vec::new(),
            address: Ipv4Addr::LOCALHOST,
            port: find_free_ports(PORTS_PER_NODE)?,
            data_dir: folder.path().join("data"),
            name: name.to_owned(),
            region: region.map(str::to_owned),
            process: None,
            is_paused: false,
            log_start: 0,
            folder,
        })
    }

    /// Adds settings in TOML, such as `store.row_cache = "0"`. They replace those with the same keys.
    pub fn configure(&mut self, settings: &str) {
        merge(&mut self.settings, parse_settings(settings));
    }

    pub fn set_seeds(&mut self, seeds: &[String]) {
        self.configure(&format!("cluster.seeds = {seeds:?}"));
    }

    /// Limits the number of files and connections that the node can open, soft and hard.
    pub fn limit_open_files(&mut self, limit: u32) {
        let script = format!("ulimit -n {limit} && exec \"$0\" \"$@\"");
        self.prefix.extend(["sh".into(), "-c".into(), script]);
    }

    /// Lets the node preload a library, and tells the library the path of a file in `variable`.
    pub fn preload(&mut self, name: &str, source: &str, variable: &str) -> Result<PathBuf> {
        let library = preload::build_library(name, source, self.folder.path())?;
        self.environment.insert("LD_PRELOAD".into(), library.display().to_string());
        self.environment.insert(variable.into(), self.file(name).display().to_string());
        Ok(self.file(name))
    }

    /// Lets [`Self::set_clock`] change the wall clock of the node.
    pub fn make_clock_changeable(&mut self) -> Result<()> {
        let source = include_str!("clock_offset.c");
        let offset_file = self.preload("clock_offset", source, "CHAOS_CLOCK_OFFSET")?;
        Ok(fs::write(offset_file, 0_i64.to_ne_bytes())?)
    }

    /// Sets the wall clock of the node this number of seconds ahead of the machine's clock.
    pub fn set_clock(&self, ahead_seconds: i64) -> Result<()> {
        // The node has mapped the file into memory, so it must be overwritten in place.
        let file = File::options().write(true).open(self.file("clock_offset"));
        let file = file.with_context(|| format!("the clock of {} is not changeable", self.name))?;
        Ok(file.write_all_at(&ahead_seconds.to_ne_bytes(), 0)?)
    }

    pub fn change_ports(&mut self) -> Result<()> {
        self.port = find_free_ports(PORTS_PER_NODE)?;
        Ok(())
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub const fn grpc_port(&self) -> u16 {
        self.port
    }

    pub const fn http_port(&self) -> u16 {
        self.port + 1
    }

    pub fn grpc_address(&self) -> SocketAddr {
        (self.address, self.port).into()
    }

    pub fn http_address(&self) -> SocketAddr {
        (self.address, self.http_port()).into()
    }

    pub fn link_address(&self) -> SocketAddr {
        (self.address, self.port + 3).into()
    }

    /// The address for seeds, `atoll init --at` and `atoll restore --at`.
    pub fn peer_address(&self) -> String {
        format!("{}:{}", self.address, self.port + 2)
    }

    /// Returns the path of a file in the node's temporary folder.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file into the node's temporary folder and returns its path.
    pub fn write_file(&self, name: &str, text: &str) -> PathBuf {
        fs::write(self.file(name), text).expect("the temporary folder is writable");
        self.file(name)
    }

    /// Returns the `atoll` command as it runs on the node's machine.
    fn command_on_machine(&self) -> Command {
        let words = self.prefix.iter().map(Path::new).chain([self.program.as_path()]);
        let words: Vec<&Path> = words.collect();
        let mut command = command_without_settings(words[0]);
        command.args(&words[1..]);
        command
    }

    /// Writes the settings file, and returns the command that starts the node.
    pub fn serve_command(&self) -> Command {
        let mut command = self.command_on_machine();
        command.arg("serve").envs(&self.environment);
        match &self.region {
            Some(region) => {
                let file = self.write_file("node.toml", &self.format_settings(region));
                command.arg("--config").arg(file)
            }
            None => {
                let port = self.port.to_string();
                command.args(["--single", "--port", &port, "--data-dir"]).arg(&self.data_dir)
            }
        };
        command
    }

    fn format_settings(&self, region: &str) -> String {
        let Self { name, address, data_dir, .. } = self;
        let listen = LISTENERS.iter().zip(self.port..);
        let listen: String =
            listen.map(|(listener, port)| format!("{listener} = \"{address}:{port}\"\n")).collect();
        let mut settings = parse_settings(&format!(
            "[node]\nname = {name:?}\nregion = {region:?}\nzone = {name:?}\n\
             data_dir = {data_dir:?}\n[listen]\n{listen}"
        ));
        merge(&mut settings, self.settings.clone());
        settings.to_string()
    }

    /// Starts the node, after killing its earlier process. With its data it continues as the same
    /// node, and otherwise it joins as a new one.
    pub fn start(&mut self) -> Result<()> {
        self.spawn(self.serve_command())
    }

    /// As [`Self::start`], with a [`Self::serve_command`] that the caller has changed.
    pub fn spawn(&mut self, mut command: Command) -> Result<()> {
        self.kill();
        self.log_start = self.read_whole_log().len();
        self.process = Some(ChildProcess::spawn_with_log(&mut command, &self.file("node.log"))?);
        Ok(())
    }

    /// Starts a node that must refuse to start, and returns its output.
    pub fn start_refused(&self) -> CommandOutput {
        run_with_timeout(&mut self.serve_command(), DEADLINE).unwrap()
    }

    /// Kills the process with SIGKILL, so it has no time to flush data, and waits until it has ended.
    pub fn kill(&mut self) {
        self.process = None;
        self.is_paused = false;
    }

    /// Sends SIGTERM, like a service manager, and waits until the process has ended.
    pub fn stop(&mut self, timeout: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM);
        let status = self.wait_for_exit(timeout)?;
        self.kill();
        Ok(status)
    }

    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        self.is_paused = true;
    }

    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.is_paused = false;
    }

    /// Sends a signal, if the node has a process.
    pub fn signal(&self, signal: Signal) {
        self.process.iter().for_each(|process| process.signal(signal));
    }

    /// Whether the node was started, and not killed, stopped or paused since.
    pub const fn is_running(&self) -> bool {
        self.process.is_some() && !self.is_paused
    }

    pub fn process(&self) -> Result<&ChildProcess> {
        self.process.as_ref().with_context(|| format!("node {} is down", self.name))
    }

    /// The exit status, if the process has ended by itself or by [`Self::signal`].
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.exit_status()
    }

    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<ExitStatus> {
        wait_until("the node to end", timeout, || self.exit_status().context("it still runs"))
            .with_context(|| self.log_tail())
    }

    /// Returns an error with the exit status and the last log lines if the process has ended.
    pub fn check_running(&mut self) -> Result<()> {
        match self.exit_status() {
            Some(status) => bail!("node {} ended: {status}{}", self.name, self.log_tail()),
            None => self.process().map(drop),
        }
    }

    pub fn delete_data(&self) -> Result<()> {
        let folder = &self.data_dir;
        fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))
    }

    /// Copies the data directory at one instant, as a snapshot of the volume would. The result is a
    /// second node with this copy and other ports, which is not started yet.
    pub fn snapshot_volume(&self) -> Result<Self> {
        let mut copy = Self::create(&self.name, self.region.as_deref())?;
        let own_seed = |node: &Self| format!("{:?}", node.peer_address());
        copy.configure(&self.settings.to_string().replace(&own_seed(self), &own_seed(&copy)));
        copy.program = self.program.clone();
        copy.environment = self.environment.clone();
        self.signal(Signal::STOP);
        // The signal may take a moment to stop all threads, and a file may vanish until then.
        wait_until("a copy of the data directory", DEADLINE, || {
            let _ = copy.delete_data();
            let mut command = Command::new("cp");
            command.arg("-a").args([&self.data_dir, &copy.data_dir]);
            CommandOutput::from(command.output()?).into_stdout()
        })?;
        self.signal(Signal::CONT);
        Ok(copy)
    }

    /// Replaces the data directory of a killed node by that of a [`Self::snapshot_volume`].
    pub fn restore_volume(&self, snapshot: &Self) -> Result<()> {
        self.delete_data()?;
        Ok(fs::rename(&snapshot.data_dir, &self.data_dir)?)
    }

    /// Returns a command that runs `atoll` with these arguments.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command_without_settings(&self.program);
        command.args(arguments);
        command
    }

    /// Runs a command against the node's gateway. It is an error if it does not end in time.
    pub fn run(&self, arguments: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let gateway = self.grpc_address().to_string();
        run_with_timeout(self.command(arguments).args(["--gateway", &gateway]), timeout)
    }

    /// As [`Self::run`], for tests.
    pub fn atoll(&self, arguments: &[&str]) -> CommandOutput {
        self.run(arguments, TEST_COMMAND_TIMEOUT).unwrap()
    }

    /// Runs a command that must succeed, and returns the JSON records that it prints.
    pub fn run_json(&self, arguments: &[&str]) -> Result<Vec<Json>> {
        self.run(&[arguments, &["--output", "json"]].concat(), COMMAND_TIMEOUT)?.parse_json_lines()
    }

    /// Runs `atoll init` once, with these settings of the cluster.
    pub fn init(&self, config: &str) -> Result<CommandOutput> {
        let mut command = self.command_on_machine();
        command.args(["init", "--at", &self.peer_address(), "--config"]);
        run_with_timeout(command.arg(self.write_file("cluster.toml", config)), COMMAND_TIMEOUT)
    }

    /// Creates a cluster at this node, as soon as the node listens.
    pub fn create_cluster(&self, config: &str) -> Result<()> {
        let init = || self.init(config)?.into_stdout().map(drop);
        wait_until("the cluster to be created", DEADLINE, init).with_context(|| self.log_tail())
    }

    /// Runs `atoll apply` once.
    pub fn apply_definitions(&self, definitions: &str) -> Result<()> {
        let file = self.write_file("definitions.yaml", definitions).display().to_string();
        self.run(&["apply", "--yes", &file], COMMAND_TIMEOUT)?.into_stdout().map(drop)
    }

    /// Applies definitions as soon as a leader accepts them.
    pub fn apply_definitions_with_retries(&self, definitions: &str) -> Result<()> {
        let apply = || self.apply_definitions(definitions);
        wait_until("the definitions to be applied", DEADLINE, apply)
    }

    /// Sends a `GET`, and returns the body. Any status but 200 is an error that contains the body.
    pub fn get(&self, path: &str) -> Result<String> {
        let response = http::get_from(self.http_address(), path, HTTP_TIMEOUT)?;
        ensure!(response.status == 200, "status {}: {}", response.status, response.body);
        Ok(response.body)
    }

    /// The value of a series of `/metrics`, or `None` if the node does not respond or lacks it.
    pub fn fetch_metric<T: std::str::FromStr>(&self, series: &str) -> Option<T> {
        let page = self.get("/metrics").ok()?;
        page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    /// Waits until the node is ready for traffic. Fails at once if its process ends.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> Result<()> {
        let ready = wait_until("the node to be ready", timeout, || match self.exit_status() {
            Some(_) => Ok(()),
            None => self.get("/readyz").map(drop),
        });
        ready.with_context(|| self.log_tail())?;
        self.check_running()
    }

    /// Waits until `/readyz` reports that the node is not ready because of `expected`, and returns
    /// the whole reason.
    pub fn wait_for_not_ready_reason(&self, expected: &str) -> String {
        let read_reason = || {
            let response = http::get_from(self.http_address(), "/readyz", HTTP_TIMEOUT)?;
            ensure!(response.status == 503 && response.body.contains(expected), "{response:?}");
            Ok(response.body)
        };
        wait_until(expected, DEADLINE, read_reason).unwrap()
    }

    /// Waits until the node is ready and reports this number of in-sync replicas of each shard.
    pub fn wait_until_replicated(&self, copies: usize, timeout: Duration) -> Result<()> {
        wait_until(&format!("{} to report full replication", self.name), timeout, || {
            self.get("/readyz")?;
            check_in_sync_replicas(&self.run_json(&["shards"])?, copies)
        })
    }

    /// Returns the log since the last start.
    pub fn read_log(&self) -> String {
        String::from_utf8_lossy(&self.read_whole_log()[self.log_start..]).into_owned()
    }

    fn read_whole_log(&self) -> Vec<u8> {
        fs::read(self.file("node.log")).unwrap_or_default()
    }

    /// The last lines of the log, for error messages.
    pub fn log_tail(&self) -> String {
        self.format_last_lines(self.read_log().lines().collect(), ERROR_LOG_LINES)
    }

    fn format_last_lines(&self, lines: Vec<&str>, count: usize) -> String {
        let last_lines = &lines[lines.len().saturating_sub(count)..];
        format!("\nlast lines of {}:\n{}", self.name, last_lines.join("\n"))
    }

    /// Copies the log of all starts and the settings file to `folder`.
    pub fn copy_logs(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        for extension in ["log", "toml"] {
            let file = self.file("node").with_extension(extension);
            if file.exists() {
                fs::copy(file, folder.join(format!("{}.{extension}", self.name)))?;
            }
        }
        Ok(())
    }
}

impl Drop for NodeProcess {
    /// A failed test keeps the log and shows how it ends. That often explains more than the assertion.
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let _ = self.delete_data();
            self.folder.disable_cleanup(true);
            let log = self.read_log();
            // Some tests log every request as slow.
            let lines = log.lines().filter(|line| !line.contains("slow")).collect();
            let last_lines = self.format_last_lines(lines, FAILED_TEST_LOG_LINES);
            eprintln!("{last_lines}\nthe whole log is {}", self.file("node.log").display());
        }
    }
}

/// Checks that each record of `atoll shards` has this number of in-sync replicas.
pub fn check_in_sync_replicas(shards: &[Json], copies: usize) -> Result<()> {
    ensure!(!shards.is_empty(), "no shard has replicas yet");
    for shard in shards {
        let replicas = shard["replicas"].as_array().into_iter().flatten();
        let count = replicas.filter(|replica| replica["in_sync"] == true).count();
        ensure!(count == copies, "shard {} has {count} in-sync replicas", shard["shard"]);
    }
    Ok(())
}

fn parse_settings(text: &str) -> Table {
    text.parse().unwrap_or_else(|error| panic!("{error} in the settings {text:?}"))
}

fn merge(settings: &mut Table, changes: Table) {
    for (key, change) in changes {
        match (settings.get_mut(&key), change) {
            (Some(Value::Table(section)), Value::Table(changes)) => merge(section, changes),
            (_, change) => drop(settings.insert(key, change)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_settings_replace_single_keys() {
        let mut node = NodeProcess::new("eu-0", "eu").unwrap();
        node.configure("[store]\nrow_cache = '1'\nmax_bytes = '2'");
        node.configure("store.row_cache = '3'\nnode.zone = 'a'");
        let settings = parse_settings(&node.format_settings("eu"));
        assert_eq!(settings["store"], parse_settings("row_cache = '3'\nmax_bytes = '2'").into());
        assert_eq!(settings["node"]["zone"].as_str(), Some("a"));
        assert_eq!(settings["listen"]["peer"].as_str(), Some(node.peer_address().as_str()));
    }

    #[test]
    fn clock_of_a_node_has_the_offset_that_was_set() {
        const YEAR: i64 = 365 * 86_400;
        let mut node = NodeProcess::single().unwrap();
        node.make_clock_changeable().unwrap();
        let read_clock = || -> i64 {
            let date = Command::new("date").arg("+%s").envs(&node.environment).output();
            CommandOutput::from(date.unwrap()).expect_success().trim().parse().unwrap()
        };
        let start_seconds = read_clock();
        for offset_seconds in [YEAR, 0] {
            node.set_clock(offset_seconds).unwrap();
            // Reading the clock takes seconds at most, so one hour of tolerance is enough.
            let error = read_clock() - start_seconds - offset_seconds;
            assert!((0..3_600).contains(&error), "{error}");
        }
    }
}
