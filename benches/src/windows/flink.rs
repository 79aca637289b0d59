//! The processes of `FlinkWindows.java` and of its Valkey.

use super::{Consumer, events::MARKER};
use crate::lookup::redis::RedisServer;
use anyhow::{Context as _, Result, ensure};
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
};
use test_harness::broker::KafkaBroker;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/windows");

pub struct FlinkJob {
    child: Child,
    output: BufReader<ChildStdout>,
    valkey: RedisServer,
}

/// Downloads the libraries to `folder`, and compiles the job there.
pub fn build(folder: &Path) -> Result<()> {
    download_jars(&format!("{SOURCES}/pom.xml"), folder)?;
    let services = folder.join("META-INF/services");
    fs::create_dir_all(&services)?;
    fs::write(services.join("org.apache.flink.table.factories.Factory"), "FlinkWindows")?;
    let mut javac = Command::new("javac");
    javac.args(["-proc:none", "-cp", "*", "-d", ".", &format!("{SOURCES}/FlinkWindows.java")]);
    let status = javac.current_dir(folder).status().context("start javac; install a JDK")?;
    ensure!(status.success(), "the job of Flink does not compile");
    Ok(())
}

/// Downloads the libraries that a file of Maven names.
fn download_jars(pom: &str, folder: &Path) -> Result<()> {
    let download = Command::new("mvn")
        .args(["-q", "-B", "-Dstyle.color=never", "dependency:copy-dependencies", "-f", pom])
        .arg(format!("-DoutputDirectory={}", folder.display()))
        .status()
        .context("start mvn; install Maven")?;
    ensure!(download.success(), "Maven did not download the libraries of {pom}");
    Ok(())
}

impl FlinkJob {
    /// Starts the job that was [built](build) in `folder`, in the form `tiles`, `fresh` or `hop`.
    pub fn start(folder: &Path, form: &str, broker: &KafkaBroker) -> Result<Self> {
        let valkey = RedisServer::start()?;
        // A killed job leaves its temporary files behind, and the next one must not load their classes.
        let temporary = folder.join("temporary");
        fs::create_dir_all(&temporary)?;
        let mut child = Command::new("java")
            .args(["-Xmx2g", "-XX:+UseParallelGC", "--add-opens=java.base/java.util=ALL-UNNAMED"])
            .arg(format!("-Djava.io.tmpdir={}", temporary.display()))
            .args([
                "-cp",
                ".:*",
                "FlinkWindows",
                form,
                &broker.address(),
                &valkey.port().to_string(),
            ])
            .arg(folder.join("checkpoints"))
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start java")?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok(Self { child, output, valkey })
    }

    /// The views of a key in the window of this many minutes.
    pub fn read_views(&mut self, key: u64, minutes: u64) -> Result<u64> {
        writeln!(self.child.stdin.as_mut().expect("it is piped"), "{key}:{minutes}")?;
        let mut views = String::new();
        self.output.read_line(&mut views)?;
        views.trim().parse().context("the job of Flink has ended")
    }
}

impl Consumer for FlinkJob {
    fn processes(&self) -> Result<Vec<u32>> {
        Ok(vec![self.child.id(), self.valkey.id()])
    }

    fn count_markers(&mut self) -> Result<u64> {
        self.read_views(MARKER, 0)
    }
}

impl Drop for FlinkJob {
    fn drop(&mut self) {
        // It is no error if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
