//! `atoll backup` and `atoll export` report success only when their files are on the disk, so that
//! a power failure right after it loses none of them.

use crate::settings::SINGLE_NODE;
use chaos::{clock::RunClock, cluster::Cluster};
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};
use test_harness::{http, preload};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";

/// Returns all files and folders in `folder`.
fn find_entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    entries
        .map(|entry| entry.unwrap().path())
        .flat_map(|path| {
            let contents = path.is_dir().then(|| find_entries(&path));
            [path].into_iter().chain(contents.unwrap_or_default())
        })
        .collect()
}

#[test]
fn backup_and_export_sync_all_files_and_folders() {
    let cluster = Cluster::create(SINGLE_NODE, RunClock::start()).unwrap();
    cluster[0].apply_definitions(DEFINITIONS).unwrap();
    let rows: Vec<_> = (0..20).map(|id| json!({ "id": id, "a": id })).collect();
    let body = json!({ "project": "lab", "view": "state", "rows": rows });
    let address = cluster[0].http_address();
    let (status, response) =
        http::post_to(address, "/v1/write", &body, Duration::from_secs(20)).unwrap();
    assert_eq!(status, 200, "{response}");

    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().canonicalize().unwrap();
    let source = include_str!("synced_files/log_syncs.c");
    let library = preload::build_library("log_syncs", source, &folder).unwrap();
    let export = ["export", "--project", "lab", "--view", "state"];
    for (arguments, last_file) in [(&["backup"][..], "manifest.json"), (&export[..], "_SUCCESS")] {
        let parent = folder.join(arguments[0]);
        let target = parent.join("first");
        let log = folder.join("log");
        let mut command = cluster[0].command(arguments);
        command.arg("--to").arg(&target);
        command.args(["--gateway", &cluster[0].grpc_address().to_string()]);
        command.env("LD_PRELOAD", &library);
        command.env("CHAOS_SYNC_LOG", &log);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let log = fs::read_to_string(log).unwrap();
        let synced: Vec<&Path> = log.lines().map(Path::new).collect();
        let is_synced = |entry: &PathBuf| {
            // A file is written and synced as `NAME#1`, and then renamed.
            let name = entry.file_name().unwrap().to_str().unwrap();
            let staged = entry.with_file_name(format!("{name}#1"));
            synced.contains(&entry.as_path()) || synced.contains(&staged.as_path())
        };
        let mut entries = find_entries(&parent);
        assert!(entries.contains(&target.join(last_file)), "{entries:?}");
        // The folder that contains the new folder has changed too.
        entries.extend([parent, folder.clone()]);
        entries.retain(|entry| !is_synced(entry));
        assert!(entries.is_empty(), "not synced: {entries:?} in {synced:?}");
    }
}
