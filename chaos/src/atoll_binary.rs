//! The `atoll` binary, which runs single commands or nodes. It is in the same folder as this
//! program, and is built first if it is missing or older than its sources.

use anyhow::{Context as _, Result, bail, ensure};
use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
    thread,
    time::{Duration, Instant, SystemTime},
};
use test_harness::process::{
    ChildProcess, CommandOutput, atoll_path, build_atoll, command_without_settings,
};

/// The folders with the sources of the binary.
const SOURCE_FOLDERS: [&str; 9] = [
    "proto",
    "net",
    "store/src",
    "raft",
    "replication/src",
    "gateway/src",
    "clients/rust",
    "node",
    "cli/src",
];
const POLL: Duration = Duration::from_millis(5);
/// The timeout of any command except a bulk load.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The path of an up-to-date binary.
#[derive(Debug, Clone)]
pub struct AtollBinary {
    path: PathBuf,
}

impl AtollBinary {
    /// Finds the binary in this program's build profile, and builds it if necessary. It is built at
    /// most once in a process.
    pub fn find() -> Result<Self> {
        static BINARY_PATH: OnceLock<Result<PathBuf, String>> = OnceLock::new();
        let found =
            BINARY_PATH.get_or_init(|| find_or_build().map_err(|error| format!("{error:#}")));
        match found {
            Ok(path) => Ok(Self { path: path.clone() }),
            Err(error) => bail!("{error}"),
        }
    }

    /// A command that runs the binary without the `ATOLL_*` variables of the user's environment.
    pub fn command(&self) -> Command {
        command_without_settings(&self.path)
    }

    /// Runs a command and waits until it ends. It is an error if that takes longer than `timeout`.
    pub fn run<S: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = S>,
        timeout: Duration,
    ) -> Result<CommandOutput> {
        let folder =
            tempfile::tempdir().context("create a temporary folder for the output of a command")?;
        let (out, err) = (folder.path().join("out"), folder.path().join("err"));
        let mut command = self.command();
        command.args(arguments);
        let mut child = ChildProcess::spawn_with_output_files(&mut command, &out, &err)?;
        let deadline = Instant::now() + timeout;
        let status = loop {
            if let Some(status) = child.exit_status() {
                break status;
            }
            ensure!(Instant::now() < deadline, "{command:?} did not end within {timeout:?}");
            thread::sleep(POLL);
        };
        let read_file =
            |path: &Path| fs::read_to_string(path).context("read the output of a command");
        Ok(CommandOutput {
            status: status.code(),
            stdout: read_file(&out)?,
            stderr: read_file(&err)?,
        })
    }
}

fn find_or_build() -> Result<PathBuf> {
    // `cargo xtask test` has just built this binary, and other tests are using it.
    if let Some(binary) = std::env::var_os("CARGO_BIN_EXE_atoll") {
        return Ok(binary.into());
    }
    let binary = atoll_path()?;
    if is_stale(&binary) {
        eprintln!("building {}", binary.display());
        build_atoll(&["--workspace"])?;
    }
    Ok(binary)
}

/// Whether a source file is newer than the binary. Cargo writes a `.d` file with the sources only
/// for targets that were built explicitly, not for a binary that it built for tests. Without this
/// file, all source files are compared.
fn is_stale(binary: &Path) -> bool {
    let modified_at = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified());
    let Ok(built_at) = modified_at(binary) else {
        return true;
    };
    let sources: Vec<PathBuf> = match fs::read_to_string(binary.with_extension("d")) {
        Ok(rule) => parse_sources(&rule).collect(),
        Err(_) => SOURCE_FOLDERS.iter().flat_map(|folder| find_source_files(folder)).collect(),
    };
    let is_newer_than_binary =
        |source: &PathBuf| modified_at(source).is_ok_and(|at: SystemTime| at > built_at);
    sources.iter().any(is_newer_than_binary)
}

/// Returns all files in a source folder of the workspace.
fn find_source_files(folder: &str) -> Vec<PathBuf> {
    let mut files = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder)];
    let mut index = 0;
    while let Some(path) = files.get(index) {
        let paths: Vec<PathBuf> =
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        files.extend(paths);
        index += 1;
    }
    files.retain(|path| path.is_file());
    files
}

/// Parses the source files of a dependency rule `binary: source source …`. In this format, a space
/// within a name is written as `\ `.
fn parse_sources(rule: &str) -> impl Iterator<Item = PathBuf> + '_ {
    let line = rule.lines().next().unwrap_or_default();
    let (_, sources) = line.split_once(": ").unwrap_or_default();
    let escaped = sources.replace("\\ ", "\0");
    let names: Vec<_> = escaped.split_whitespace().map(|name| name.replace('\0', " ")).collect();
    names.into_iter().map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_may_have_spaces_in_their_names() {
        let rule = "/t/debug/atoll: /a/b.rs /a/with\\ space.rs\n\n/a/b.rs:\n";
        let names: Vec<PathBuf> = parse_sources(rule).collect();
        assert_eq!(names, ["/a/b.rs", "/a/with space.rs"].map(PathBuf::from));
    }

    #[test]
    fn binary_older_than_a_source_is_stale() {
        let folder = tempfile::tempdir().unwrap();
        let path_of = |name: &str| folder.path().join(name);
        let (binary, source) = (path_of("atoll"), path_of("source.rs"));
        assert!(is_stale(&binary), "a missing binary is stale");
        let source_files = find_source_files("chaos/src");
        assert!(source_files.iter().any(|path| path.ends_with("regions/cluster.rs")));
        fs::write(&binary, "").unwrap();
        fs::write(&source, "").unwrap();
        let rule = format!("{}: {}\n", binary.display(), source.display());
        fs::write(path_of("atoll.d"), rule).unwrap();
        let touch = |path: &Path, seconds: u64| {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            fs::File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
        };
        touch(&binary, 100);
        touch(&source, 99);
        assert!(!is_stale(&binary));
        touch(&source, 101);
        assert!(is_stale(&binary));
    }
}
