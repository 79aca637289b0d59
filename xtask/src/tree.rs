//! The files of the repository, which are read once. Rules are functions of a `RepositoryTree` and
//! read nothing else.
//!
//! The tree contains the files that git tracks or would track: new files are checked before they
//! are committed, ignored files never.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Larger files are not read. The rule for file sizes reports them, unless they are listed as data.
pub const READ_LIMIT_BYTES: u64 = 1 << 20;

/// A file. Its path is relative to the root, with `/` as the separator.
pub struct RepositoryFile {
    pub path: String,
    pub size_bytes: u64,
    pub content: FileContent,
}

pub enum FileContent {
    Text(String),
    /// Not UTF-8, contains a zero byte, or is too large for a text file of this repository.
    Data,
    /// A symbolic link with its target.
    Link(String),
}

pub struct RepositoryTree {
    pub files: Vec<RepositoryFile>,
    /// All folders that contain files, to check links to folders.
    folders: BTreeSet<String>,
}

impl RepositoryTree {
    /// Reads the files that `git ls-files` lists in `root`.
    pub fn read(root: &Path) -> Result<Self> {
        let mut files = Vec::new();
        for path in list_files(root)? {
            if let Some(file) = read_file(root, &path).with_context(|| format!("read {path}"))? {
                files.push(file);
            }
        }
        Ok(Self::new(files))
    }

    fn new(files: Vec<RepositoryFile>) -> Self {
        let mut folders = BTreeSet::from([String::new()]);
        for file in &files {
            let ends = file.path.match_indices('/').map(|(end, _)| end);
            folders.extend(ends.map(|end| file.path[..end].to_owned()));
        }
        Self { files, folders }
    }

    /// The paths and contents of all text files.
    pub fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.files.iter().filter_map(|file| match &file.content {
            FileContent::Text(text) => Some((file.path.as_str(), text.as_str())),
            FileContent::Data | FileContent::Link(_) => None,
        })
    }

    /// The text files whose names have this ending.
    pub fn texts_ending(&self, ending: &'static str) -> impl Iterator<Item = (&str, &str)> {
        self.texts().filter(move |(path, _)| path.ends_with(ending))
    }

    pub fn file(&self, path: &str) -> Option<&RepositoryFile> {
        self.files.iter().find(|file| file.path == path)
    }

    pub fn text(&self, path: &str) -> Option<&str> {
        self.texts().find(|(name, _)| *name == path).map(|(_, text)| text)
    }

    /// Whether a clone of the repository contains this file or folder.
    pub fn has_path(&self, path: &str) -> bool {
        self.folders.contains(path) || self.file(path).is_some()
    }
}

#[cfg(test)]
impl RepositoryTree {
    /// Creates a tree of text files, for tests of rules.
    pub fn for_test(files: &[(&str, &str)]) -> Self {
        let text = |(path, text): &(&str, &str)| RepositoryFile {
            path: (*path).to_owned(),
            size_bytes: text.len() as u64,
            content: FileContent::Text((*text).to_owned()),
        };
        Self::new(files.iter().map(text).collect())
    }

    /// Adds a file to the tree.
    pub fn with(mut self, path: &str, size_bytes: u64, content: FileContent) -> Self {
        self.files.push(RepositoryFile { path: path.to_owned(), size_bytes, content });
        Self::new(self.files)
    }
}

fn list_files(root: &Path) -> Result<BTreeSet<String>> {
    let output = git(root)
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output()
        .context("start git, which lists the files to check")?;
    let error_output = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "git ls-files failed: {}", error_output.trim());
    let paths = String::from_utf8(output.stdout).context("file names must be UTF-8")?;
    Ok(paths.split_terminator('\0').map(str::to_owned).collect())
}

/// A git command for the repository that contains `root`. A commit hook sets these environment
/// variables, and the command must not use the index of another repository.
fn git(root: &Path) -> Command {
    let mut command = Command::new("git");
    command.current_dir(root);
    for variable in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_PREFIX"] {
        command.env_remove(variable);
    }
    command
}

/// Returns `None` if the file does not exist: it was deleted, and git still lists it.
fn read_file(root: &Path, path: &str) -> Result<Option<RepositoryFile>> {
    let full = root.join(path);
    let metadata = match fs::symlink_metadata(&full) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let content = if metadata.is_symlink() {
        FileContent::Link(fs::read_link(&full)?.to_string_lossy().into_owned())
    } else if metadata.len() > READ_LIMIT_BYTES {
        FileContent::Data
    } else {
        text_or_data(fs::read(&full)?)
    };
    Ok(Some(RepositoryFile { path: path.to_owned(), size_bytes: metadata.len(), content }))
}

fn text_or_data(bytes: Vec<u8>) -> FileContent {
    match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => FileContent::Text(text),
        Ok(_) | Err(_) => FileContent::Data,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_git(root: &Path, arguments: &[&str]) {
        let status = git(root).args(arguments).status().unwrap();
        assert!(status.success(), "git {arguments:?}");
    }

    #[test]
    fn new_files_are_listed_but_not_ignored_or_deleted_ones() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, bytes: &[u8]| fs::write(root.path().join(path), bytes).unwrap();
        run_git(root.path(), &["init", "--quiet"]);
        fs::create_dir(root.path().join("src")).unwrap();
        write(".gitignore", b"out\n");
        write("out", b"ignored");
        write("src/kept.rs", b"//! kept\n");
        write("src/gone.rs", b"//! gone\n");
        run_git(root.path(), &["add", "."]);
        fs::remove_file(root.path().join("src/gone.rs")).unwrap();
        write("new.bin", b"\xff\x00");
        std::os::unix::fs::symlink("src/kept.rs", root.path().join("link")).unwrap();

        let tree = RepositoryTree::read(root.path()).unwrap();

        let paths: Vec<&str> = tree.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, [".gitignore", "link", "new.bin", "src/kept.rs"]);
        assert_eq!(tree.text("src/kept.rs"), Some("//! kept\n"));
        assert!(matches!(tree.file("new.bin").unwrap().content, FileContent::Data));
        assert!(
            matches!(&tree.file("link").unwrap().content, FileContent::Link(to) if to == "src/kept.rs")
        );
    }

    #[test]
    fn tree_contains_the_folders_of_its_files() {
        let tree = RepositoryTree::for_test(&[("docs/decisions/0001-log.md", "")]);
        assert!(tree.has_path("docs") && tree.has_path("docs/decisions"));
        assert!(tree.has_path("docs/decisions/0001-log.md"));
        assert!(!tree.has_path("docs/decision") && !tree.has_path("src"));
    }
}
