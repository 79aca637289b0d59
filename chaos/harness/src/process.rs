//! Child processes, the `atoll` command, and waiting for what they do.

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;
use std::{
    env,
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

/// This is long enough for a busy machine. A successful test does not wait this long.
pub const DEADLINE: Duration = Duration::from_secs(120);
/// The timeout of a command that does not wait or move many rows.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

/// Calls `attempt` until it succeeds. After `timeout`, the error contains that of the last attempt.
pub fn wait_until<T>(
    description: &str,
    timeout: Duration,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let end = Instant::now() + timeout;
    loop {
        let start = Instant::now();
        let result = attempt();
        if result.is_ok() || Instant::now() >= end {
            return result.with_context(|| format!("waited {timeout:?} for {description}"));
        }
        // An attempt that runs a command would otherwise take a core from the servers.
        thread::sleep((2 * start.elapsed()).clamp(POLL, 10 * POLL));
    }
}

/// Calls `condition` until it returns a value, and returns the value.
#[track_caller]
pub fn wait_for<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let value = wait_until(description, DEADLINE, || condition().context("no value"));
    let Ok(value) = value else { panic!("waited {DEADLINE:?} for {description}") };
    value
}

/// The path of the `atoll` binary in the build profile of this program.
pub fn atoll_path() -> Result<PathBuf> {
    let program = env::current_exe().context("find this program")?;
    Ok(profile_folder(&program)?.join("atoll"))
}

/// Builds the `atoll` binary in the build profile of this program, and returns its path. `packages`
/// are cargo's arguments that select packages. If they are those with which this program was built,
/// cargo selects the same features, and does not build shared dependencies twice.
pub fn build_atoll(packages: &[&str]) -> Result<PathBuf> {
    let profile = profile_folder(&env::current_exe().context("find this program")?)?;
    let mut build = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    build
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
        .args(["build", "--locked", "--quiet", "--bin", "atoll"])
        .args(packages)
        .env("CARGO_TARGET_DIR", profile.parent().unwrap_or(&profile));
    if profile.ends_with("release") {
        build.arg("--release");
    }
    // The build script of `ring` depends on these variables, so `ring` and all that needs it would be
    // built again.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            build.env_remove(name);
        }
    }
    let status = build.status().context("start cargo")?;
    ensure!(status.success(), "the atoll binary could not be built; see the errors of cargo above");
    Ok(profile.join("atoll"))
}

/// Returns the folder of the build profile of `program`. Test programs are in its subfolder
/// `build/PACKAGE/HASH/out`.
fn profile_folder(program: &Path) -> Result<PathBuf> {
    let is_test = program.parent().is_some_and(|folder| folder.ends_with("out"));
    program
        .ancestors()
        .nth(if is_test { 5 } else { 1 })
        .map(Path::to_owned)
        .with_context(|| format!("{} is not in a target directory", program.display()))
}

/// Returns a command that runs the `atoll` binary, which cargo builds for the tests of `cli`.
pub fn atoll() -> Command {
    command_without_settings(&atoll_path().unwrap())
}

/// Returns a command that runs `program` without the `ATOLL_*` variables of the user's environment.
pub fn command_without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ATOLL_") {
            command.env_remove(name);
        }
    }
    // Nor with the user's logins.
    command.env("XDG_CONFIG_HOME", "/nonexistent").stdin(Stdio::null());
    command
}

/// Runs a command and waits until it ends. It is an error if that takes longer than `timeout`.
pub fn run_with_timeout(command: &mut Command, timeout: Duration) -> Result<CommandOutput> {
    let folder = tempfile::tempdir().context("create a folder for the output of a command")?;
    let out = folder.path().join("out");
    let err = folder.path().join("err");
    let mut child = ChildProcess::spawn_with_output_files(command, &out, &err)?;
    let status = wait_until(&format!("{command:?}"), timeout, || {
        child.exit_status().context("it did not end")
    })?;
    Ok(Output { status, stdout: fs::read(out)?, stderr: fs::read(err)? }.into())
}

/// The output and exit status of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutput {
    /// `None` if a signal ended the command.
    pub status: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Self {
            status: output.status.code(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }
}

impl CommandOutput {
    /// Returns the standard output, or an error if the command failed.
    pub fn into_stdout(self) -> Result<String> {
        ensure!(
            self.status == Some(0),
            "the command failed with exit status {:?}: {}",
            self.status,
            self.stderr.trim()
        );
        Ok(self.stdout)
    }

    /// Parses each line of the standard output as a JSON value. Returns an error if the command
    /// failed.
    pub fn parse_json_lines(self) -> Result<Vec<Json>> {
        let text = self.into_stdout()?;
        text.lines()
            .filter(|line| !line.trim().is_empty())
            .map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line:?}")))
            .collect()
    }

    /// Checks that the command succeeded, and returns its output.
    #[track_caller]
    pub fn expect_success(self) -> String {
        assert_eq!(self.status, Some(0), "{self:?}");
        self.stdout
    }

    /// Checks that the command ended with `status` and that one line of its error output contains
    /// all of `words`.
    #[track_caller]
    pub fn expect_failure(&self, status: i32, words: &[&str]) {
        assert_eq!(self.status, Some(status), "{self:?}");
        let line = self.stderr.lines().find(|line| words.iter().all(|word| line.contains(word)));
        assert!(line.is_some(), "no line contains all of {words:?}:\n{}", self.stderr);
    }
}

/// The resources that a process uses at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessUsage {
    pub process_id: u32,
    /// Resident memory, as the kernel reports it.
    pub resident_bytes: u64,
    /// Number of open files and connections.
    pub open_files: usize,
}

/// A child process that is killed and reaped when it is dropped, even if it is frozen.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
    is_reaped: bool,
}

impl ChildProcess {
    pub fn spawn(command: &mut Command) -> Self {
        Self { child: command.spawn().unwrap(), is_reaped: false }
    }

    /// Starts `command` and appends its output to `log`.
    pub fn spawn_with_log(command: &mut Command, log: &Path) -> Result<Self> {
        Self::spawn_with_output_files(command, log, log)
    }

    /// Starts `command` and appends its standard output and standard error to two files.
    pub fn spawn_with_output_files(command: &mut Command, out: &Path, err: &Path) -> Result<Self> {
        let open = |path: &Path| {
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.with_context(|| format!("open {}", path.display()))
        };
        let child = command
            .stdin(Stdio::null())
            .stdout(open(out)?)
            .stderr(open(err)?)
            .spawn()
            .with_context(|| format!("start {}", command.get_program().display()))?;
        Ok(Self { child, is_reaped: false })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if the process has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().expect("only this value waits for its process");
        self.is_reaped = status.is_some();
        status
    }

    /// Resident memory in bytes, as the kernel reports it.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.read_memory("VmRSS:")
    }

    /// The largest amount of memory that the process has used so far.
    pub fn peak_memory_bytes(&self) -> u64 {
        self.read_memory("VmHWM:").unwrap()
    }

    fn read_memory(&self, label: &str) -> Result<u64> {
        let path = format!("/proc/{}/status", self.child.id());
        let status = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        parse_memory(&status, label).with_context(|| format!("{path} has no line {label}"))
    }

    /// The resources that the process uses now.
    pub fn usage(&self) -> Result<ProcessUsage> {
        let process_id = self.child.id();
        let path = format!("/proc/{process_id}/fd");
        let open_files = fs::read_dir(&path).with_context(|| format!("read {path}"))?;
        Ok(ProcessUsage {
            process_id,
            resident_bytes: self.resident_bytes()?,
            open_files: open_files.count(),
        })
    }

    /// Sends a signal, unless the process has ended: its id may then belong to another process.
    pub fn signal(&self, signal: Signal) {
        if !self.is_reaped {
            kill_process(Pid::from_child(&self.child), signal).expect("the child exists");
        }
    }

    /// Kills the process with SIGKILL, and waits until it has ended.
    pub fn kill(&mut self) {
        // These fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.is_reaped = true;
    }
}

/// Parses a line of `/proc/<pid>/status` that is in KiB.
fn parse_memory(status: &str, label: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(label))?;
    let kib: u64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_sleep(folder: &Path) -> ChildProcess {
        ChildProcess::spawn_with_log(Command::new("sleep").arg("600"), &folder.join("log")).unwrap()
    }

    #[test]
    fn frozen_child_ends_with_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        let child = start_sleep(folder.path());
        let pid = child.child.id();
        child.signal(Signal::STOP);
        drop(child);
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }

    #[test]
    fn resources_of_a_child_are_reported() {
        assert_eq!(parse_memory("Name:\tx\nVmRSS:\t    12 kB\n", "VmRSS:"), Some(12 << 10));
        let folder = tempfile::tempdir().unwrap();
        let usage = start_sleep(folder.path()).usage().unwrap();
        assert!(usage.resident_bytes > 0 && usage.open_files >= 3);
    }

    #[test]
    fn exit_status_is_set_after_kill() {
        let folder = tempfile::tempdir().unwrap();
        let mut child = start_sleep(folder.path());
        assert_eq!(child.exit_status(), None);
        child.kill();
        assert!(child.exit_status().is_some());
    }

    #[test]
    fn profile_folder_is_found_for_programs_and_tests() {
        let folder = |program: &str| profile_folder(Path::new(program)).unwrap();
        assert_eq!(folder("/t/debug/chaos"), Path::new("/t/debug"));
        assert_eq!(folder("/t/release/build/cli/1f/out/x-1"), Path::new("/t/release"));
    }
}
