//! Runs the `atoll` binary as child processes: nodes that a test starts, kills and restarts, and
//! commands. Every child process ends with its test.

use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{self, Child, Command, ExitStatus, Output, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// This is long enough for a busy machine. A successful test does not wait this long.
const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(10);
/// The number of consecutive ports of a node, starting at its gRPC port: gRPC, HTTP, peers, links
/// and gossip.
const PORTS_PER_NODE: u16 = 5;
/// The first port of the range in which free ports are searched.
const PORTS_BEGIN: u16 = 14_000;
const PORTS_END: u16 = 32_000;
/// The number of times that a node is started if another process uses one of its ports.
const START_ATTEMPTS: usize = 20;

/// Calls `condition` until it returns a value, and returns the value.
pub fn wait_for<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + DEADLINE;
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(
            Instant::now() < end,
            "waited {DEADLINE:?} for {description}"
        );
        thread::sleep(POLL);
    }
}

/// Returns the first of five consecutive free ports. They lie below the range that the kernel
/// assigns to outgoing connections. Otherwise a client that connects to the port of a stopped node
/// could be assigned this very port and connect to itself.
pub fn free_ports() -> u16 {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let blocks = u32::from((PORTS_END - PORTS_BEGIN) / PORTS_PER_NODE);
    // Test processes that run at the same time start their search at distant ports.
    let first_block = process::id().wrapping_mul(0x9e37_79b1);
    for _ in 0..blocks {
        let block = first_block.wrapping_add(CALLS.fetch_add(1, Ordering::Relaxed)) % blocks;
        let first_port = PORTS_BEGIN + u16::try_from(block).unwrap() * PORTS_PER_NODE;
        if (first_port..first_port + PORTS_PER_NODE).all(is_free) {
            return first_port;
        }
    }
    panic!("no five free ports in a row");
}

/// Returns a command that runs the binary, without the settings in the tester's environment.
pub fn atoll() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_atoll"));
    command
        .env_remove("ATOLL_GATEWAY")
        .env_remove("ATOLL_TOKEN")
        .env_remove("ATOLL_CA_FILE")
        .env_remove("ATOLL_CLIENT_CERTIFICATE_FILE")
        .env_remove("ATOLL_CLIENT_KEY_FILE")
        .stdin(Stdio::null());
    command
}

/// The output and exit status of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub status: Option<i32>,
    pub out: String,
    pub err: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Self {
            status: output.status.code(),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }
}

impl CommandOutput {
    /// Checks that the command succeeded, and returns its output.
    #[track_caller]
    pub fn expect_success(self) -> String {
        assert_eq!(self.status, Some(0), "{self:?}");
        self.out
    }

    /// Checks that the command ended with `status` and that one line of its error output contains
    /// all of `words`.
    #[track_caller]
    pub fn expect_failure(&self, status: i32, words: &[&str]) {
        assert_eq!(self.status, Some(status), "{self:?}");
        let line = self
            .err
            .lines()
            .find(|line| words.iter().all(|word| line.contains(word)));
        assert!(
            line.is_some(),
            "no line contains all of {words:?}:\n{}",
            self.err
        );
    }
}

/// A child process. It is killed when it is dropped.
pub struct ChildProcess(Child);

impl ChildProcess {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().unwrap()
    }

    /// The largest amount of memory that the process has used so far.
    pub fn peak_memory_bytes(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kibibytes = peak.and_then(|peak| peak.trim().strip_suffix(" kB"));
        kibibytes.unwrap().parse::<u64>().unwrap() << 10
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    pub fn kill(&mut self) {
        // The process may have ended on its own.
        let _ = self.0.kill();
        self.0.wait().unwrap();
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A node's process and folder.
pub struct NodeProcess {
    // The first field is dropped first, so the process ends before the folder is deleted.
    process: ChildProcess,
    dir: TempDir,
    port: u16,
}

impl NodeProcess {
    /// Starts a node with an empty data directory and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(|command| command)
    }

    /// As [`Self::start`], with a command that the test changes.
    pub fn start_with(change: impl Fn(Command) -> Command) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (process, port) = start_node(dir.path(), change);
        Self { process, dir, port }
    }

    /// The gRPC port.
    pub fn grpc_port(&self) -> u16 {
        self.port
    }

    /// The HTTP port.
    pub fn http_port(&self) -> u16 {
        self.port + 1
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        data_dir(self.dir.path())
    }

    /// Returns the path of a file in the test's folder.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file into the test's folder and returns its path.
    pub fn write_file(&self, name: &str, text: &str) -> PathBuf {
        fs::write(self.file(name), text).unwrap();
        self.file(name)
    }

    /// Kills the process with SIGKILL, so it has no time to flush data. This is like a power
    /// failure.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SIGTERM to the process and waits until it ends.
    pub fn terminate(&mut self) -> ExitStatus {
        self.process.signal(Signal::TERM);
        wait_for("the node to stop", || self.process.exit_status())
    }

    /// Starts the stopped node again on other ports.
    pub fn restart(&mut self) {
        self.restart_with(|command| command);
    }

    /// As [`Self::restart`], with a command that the test changes.
    pub fn restart_with(&mut self, change: impl Fn(Command) -> Command) {
        (self.process, self.port) = start_node(self.dir.path(), change);
    }

    /// Kills the node and starts it again.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    /// The largest amount of memory that the node has used so far.
    pub fn peak_memory_bytes(&self) -> u64 {
        self.process.peak_memory_bytes()
    }

    /// Runs a command against this node.
    pub fn atoll(&self, arguments: &[&str]) -> CommandOutput {
        let gateway = format!("127.0.0.1:{}", self.grpc_port());
        atoll()
            .args(arguments)
            .args(["--gateway", &gateway])
            .output()
            .unwrap()
            .into()
    }

    /// Applies definitions.
    pub fn apply(&self, definitions: &str) {
        let file = self.write_file("definitions.yaml", definitions);
        self.atoll(&["apply", "--yes", file.to_str().unwrap()])
            .expect_success();
    }
}

fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

/// Returns a command that runs a single node with this data directory and first port.
pub fn serve_command(data_dir: &Path, port: u16) -> Command {
    let mut command = atoll();
    command
        .args([
            "serve",
            "--single",
            "--port",
            &port.to_string(),
            "--data-dir",
        ])
        .arg(data_dir);
    command
}

/// Returns a command that does the same with a limit on open files, soft and hard.
pub fn limit_open_files(command: &Command, limit: u32) -> Command {
    let mut limited = Command::new("sh");
    limited
        .args(["-c", &format!("ulimit -n {limit} && exec \"$0\" \"$@\"")])
        .arg(command.get_program())
        .args(command.get_args())
        .stdin(Stdio::null());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    limited
}

fn start_node(dir: &Path, change: impl Fn(Command) -> Command) -> (ChildProcess, u16) {
    let log = dir.join("serve.log");
    for _ in 0..START_ATTEMPTS {
        let port = free_ports();
        let mut command = change(serve_command(&data_dir(dir), port));
        command
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap());
        let mut process = ChildProcess::spawn(&mut command);
        let became_ready = wait_for("the node to be ready", || {
            if super::client::get(port + 1, "/readyz").is_some_and(|(status, _)| status == 200) {
                return Some(true);
            }
            process.exit_status().map(|_| false)
        });
        let output = fs::read_to_string(&log).unwrap();
        match (became_ready, process.exit_status()) {
            (true, None) => return (process, port),
            // Another process took one of the ports before the node listened on it.
            _ if output.contains("choose another port with --port") => {}
            (_, status) => panic!("the node did not start ({status:?}): {output}"),
        }
    }
    panic!("another process took the node's ports at every attempt");
}
