//! A node with default settings and a large store, and what its work costs as the kernel counts it.

use super::rows::{self, PROJECT, RowShape};
use crate::{
    machine::{self, ProcessIo},
    server_process::disable_log,
    smoke,
};
use anyhow::{Context as _, Result};
use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};
use test_harness::node::NodeProcess;

/// The limit for one step, such as a load.
const STEP_TIMEOUT: Duration = Duration::from_hours(6);
/// A process is idle if it uses less than a twentieth of a core for this long. The archiver pauses for a shorter time.
const IDLE_WINDOW: Duration = Duration::from_secs(6);

pub struct LargeNode(pub NodeProcess);

/// What a process used for one step.
#[derive(Debug, Clone, Copy, Default)]
pub struct StepCost {
    pub wall: Duration,
    pub cpu: Duration,
    pub io: ProcessIo,
}

impl LargeNode {
    /// `history` is that setting of the views.
    pub fn start(program: &Path, history: &str) -> Result<Self> {
        let mut node = NodeProcess::single()?;
        program.clone_into(&mut node.program);
        disable_log(&mut node);
        node.start()?;
        node.wait_until_ready(STEP_TIMEOUT)?;
        node.apply_definitions(&rows::definitions(history))?;
        Ok(Self(node))
    }

    pub fn id(&self) -> u32 {
        self.0.process().expect("it was started").id()
    }

    /// Runs a command of `atoll`. Its cost includes the node's work until `finish` returns.
    fn measure(&self, arguments: &[&str], finish: impl FnOnce() -> Result<()>) -> Result<StepCost> {
        let started = Instant::now();
        let id = self.id();
        let cpu = machine::read_process_cpu(id)?;
        let io = machine::read_process_io(id)?;
        self.0.run(arguments, STEP_TIMEOUT)?.into_stdout()?;
        let wall = started.elapsed();
        finish()?;
        let now = machine::read_process_io(id)?;
        let io = ProcessIo { read: now.read - io.read, written: now.written - io.written };
        Ok(StepCost { wall, cpu: machine::read_process_cpu(id)? - cpu, io })
    }

    /// The cost includes hint files and the history, which the node writes after the command has ended.
    pub fn load(&self, shape: RowShape, file: &Path) -> Result<StepCost> {
        let file = file.to_str().context("the path is not UTF-8")?;
        // Several nodes load the same file at once.
        let state = self.0.file("load-state").display().to_string();
        let load = ["-q", "load", "--project", PROJECT, "--view", shape.view(), "--file", file];
        self.measure(&[&load[..], &["--state", &state]].concat(), || wait_until_idle(self.id()))
    }

    pub fn export(&self, shape: RowShape) -> Result<StepCost> {
        let folder = tempfile::tempdir()?;
        let target = folder.path().join("export").display().to_string();
        let export =
            ["-q", "export", "--project", PROJECT, "--view", shape.view(), "--to", &target];
        self.measure(&export, || Ok(()))
    }

    pub fn verify(&self) -> Result<StepCost> {
        self.measure(&["-q", "verify"], || Ok(()))
    }

    /// Kills the node, and starts it with a cold page cache. The cost is that until it is ready.
    pub fn restart(&mut self) -> Result<StepCost> {
        self.0.kill();
        evict(&self.0.data_dir)?;
        let started = Instant::now();
        self.0.start()?;
        self.0.wait_until_ready(STEP_TIMEOUT)?;
        let cpu = machine::read_process_cpu(self.id())?;
        let io = machine::read_process_io(self.id())?;
        Ok(StepCost { wall: started.elapsed(), cpu, io })
    }

    /// The size of the segments and their hint files.
    pub fn store_bytes(&self) -> u64 {
        let is_store = |path: &Path| {
            path.extension().is_some_and(|extension| {
                extension == "log" || extension == "base" || extension == "hint"
            })
        };
        let files = list_files(&self.0.data_dir.join("store"));
        files.iter().filter(|(path, _)| is_store(path)).map(|(_, bytes)| bytes).sum()
    }

    /// The size of all files, with the history and the spare segments.
    pub fn directory_bytes(&self) -> u64 {
        list_files(&self.0.data_dir).iter().map(|(_, bytes)| bytes).sum()
    }

    pub fn index_bytes(&self) -> Result<u64> {
        self.0
            .fetch_metric("atoll_store_index_bytes")
            .context("the node reports no size of its index")
    }
}

pub fn wait_until_idle(process: u32) -> Result<()> {
    // A quick build can use more than the threshold even while it is idle.
    if smoke::is_enabled() {
        return Ok(());
    }
    let started = Instant::now();
    while started.elapsed() < STEP_TIMEOUT {
        let before = machine::read_process_cpu(process)?;
        thread::sleep(IDLE_WINDOW);
        if machine::read_process_cpu(process)? - before < IDLE_WINDOW / 20 {
            return Ok(());
        }
    }
    anyhow::bail!("process {process} does not become idle")
}

/// All files below a folder, with their sizes. Files that are deleted meanwhile are left out.
fn list_files(folder: &Path) -> Vec<(PathBuf, u64)> {
    let list_entry = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => list_files(&entry.path()),
        Ok(metadata) => vec![(entry.path(), metadata.len())],
        Err(_) => Vec::new(),
    };
    fs::read_dir(folder).into_iter().flatten().flatten().flat_map(list_entry).collect()
}

/// Drops the files below a folder from the page cache.
pub fn evict(folder: &Path) -> Result<()> {
    for file in list_files(folder).iter().filter_map(|(path, _)| fs::File::open(path).ok()) {
        file.sync_all()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}
