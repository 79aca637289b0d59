//! Finds the `atoll` binary. It is in the same folder as this program, and is built first if it is
//! missing or older than its sources.

use anyhow::{Result, anyhow};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::SystemTime,
};
use test_harness::process::{atoll_path, build_atoll};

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

/// Returns the path of an up-to-date binary. It is built at most once in a process.
pub fn find_atoll() -> Result<&'static Path> {
    static PATH: OnceLock<Result<PathBuf>> = OnceLock::new();
    PATH.get_or_init(find_or_build).as_deref().map_err(|error| anyhow!("{error:#}"))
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
    use std::time::Duration;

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
        let binary = path_of("atoll");
        let source = path_of("source.rs");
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
