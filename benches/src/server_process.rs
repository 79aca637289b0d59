//! Server processes. This program starts itself again as a server.
//!
//! A server prints `ready ADDRESS` to its standard output. Then it answers each line of its
//! standard input with its CPU time in nanoseconds. It exits when its standard input is closed, so
//! no server outlives the run.

use anyhow::{Context as _, bail};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    time::Duration,
};

/// A running server process.
pub struct ServerProcess {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    address: SocketAddr,
}

impl ServerProcess {
    /// Starts this program with the subcommand `subcommand`, a path and further arguments.
    pub fn start(subcommand: &str, path: &Path, arguments: &[String]) -> anyhow::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg(subcommand)
            .arg(path)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // In its own process group the server does not receive Ctrl-C. It can then still stop
            // the processes that it has started.
            .process_group(0)
            .spawn()
            .with_context(|| format!("start {subcommand}"))?;
        let input = child.stdin.take();
        let mut output = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut line = String::new();
        output.read_line(&mut line)?;
        let Some(address) = line.trim().strip_prefix("ready ") else {
            bail!("{subcommand} did not start");
        };
        let address = address.parse().context("read the server's address")?;
        Ok(Self { child, input, output, address })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The CPU time that the server has used so far.
    pub fn read_cpu(&mut self) -> anyhow::Result<Duration> {
        let input = self.input.as_mut().expect("it is open until the process is dropped");
        input.write_all(b"cpu\n")?;
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        Ok(Duration::from_nanos(line.trim().parse().context("the server ended")?))
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        drop(self.input.take());
        // The exit status does not matter here.
        let _ = self.child.wait();
    }
}

/// Runs the server's side of the protocol until its standard input is closed. If nobody reads its
/// output any more, it returns an error instead of panicking. The caller can then still stop other
/// processes.
pub fn run_control_loop(
    address: SocketAddr,
    read_cpu: impl Fn() -> anyhow::Result<Duration>,
) -> anyhow::Result<()> {
    let mut output = std::io::stdout();
    writeln!(output, "ready {address}")?;
    for line in std::io::stdin().lines() {
        line?;
        writeln!(output, "{}", read_cpu()?.as_nanos())?;
    }
    Ok(())
}
