//! A cluster of one node, and the requests that most tests send to it.

use crate::{
    http,
    ports::free_ports,
    process::{ChildProcess, CommandOutput, atoll, wait_for},
};
use rustix::process::Signal;
use serde_json::{Map, Value as Json, json};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
};
use tempfile::TempDir;

/// The number of times that a node is started if another process uses one of its ports.
const START_ATTEMPTS: usize = 20;

/// A node's process and folder.
pub struct SingleNode {
    // The first field is dropped first, so the process ends before the folder is deleted.
    process: ChildProcess,
    dir: TempDir,
    port: u16,
}

impl SingleNode {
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

    /// The id of the node's process.
    pub fn process_id(&self) -> u32 {
        self.process.id()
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
        atoll().args(arguments).args(["--gateway", &gateway]).output().unwrap().into()
    }

    /// Applies definitions.
    pub fn apply(&self, definitions: &str) {
        let file = self.write_file("definitions.yaml", definitions);
        self.atoll(&["apply", "--yes", file.to_str().unwrap()]).expect_success();
    }

    /// Sends a `POST` with JSON, and returns the status and body.
    #[track_caller]
    pub fn post(&self, path: &str, body: &Json) -> (u16, Json) {
        http::post(self.http_port(), path, &body.to_string()).expect("the node responds")
    }

    /// Sends a `POST` that must succeed, and returns the body.
    #[track_caller]
    pub fn post_ok(&self, path: &str, body: &Json) -> Json {
        let (status, response) = self.post(path, body);
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Sends a `POST` that must be refused, and checks the status, reason and message.
    #[track_caller]
    pub fn expect_refusal(
        &self,
        path: &str,
        body: &Json,
        status: u16,
        reason: &str,
        words: &[&str],
    ) {
        let (actual_status, response) = self.post(path, body);
        check_refusal(actual_status, &response, status, reason, words);
    }

    /// Writes rows and checks that none is rejected.
    #[track_caller]
    pub fn write(&self, view: &str, rows: Json) -> Json {
        let response =
            self.post_ok("/v1/write", &json!({ "project": "lab", "view": view, "rows": rows }));
        assert_eq!(
            (&response["rejected"], &response["unknown"]),
            (&json!([]), &json!([])),
            "{response}"
        );
        response
    }

    /// Deletes rows by their `id`.
    #[track_caller]
    pub fn delete(&self, view: &str, ids: &[u64], event_time: &str) -> Json {
        let keys: Vec<Json> = ids.iter().map(|id| json!({ "id": id })).collect();
        let body =
            json!({ "project": "lab", "view": view, "keys": keys, "event_time": event_time });
        let response = self.post_ok("/v1/delete", &body);
        assert_eq!(response["rejected"], json!([]), "{response}");
        response
    }

    /// Looks up rows by their `id`. Each feature has its value, status and event time.
    #[track_caller]
    pub fn rows(&self, view: &str, ids: &[u64]) -> Vec<Json> {
        let body = json!({
            "project": "lab", "features": [format!("{view}:*")], "rows": { "id": ids },
            "event_times": true, "defaults": false,
        });
        let response = self.post_ok("/v1/lookup", &body);
        let columns = response["features"].as_array().unwrap();
        let build_row = |row: usize| {
            let cells = columns.iter().map(|column| {
                let name = column["name"].as_str().unwrap().split(':').nth(1).unwrap();
                (
                    name.to_owned(),
                    json!([
                        column["values"][row],
                        column["statuses"][row],
                        column["event_times"][row]
                    ]),
                )
            });
            Json::Object(cells.collect::<Map<_, _>>())
        };
        (0..ids.len()).map(build_row).collect()
    }

    /// Looks up one row by its `id`.
    #[track_caller]
    pub fn row(&self, view: &str, id: u64) -> Json {
        self.rows(view, &[id]).remove(0)
    }
}

/// Checks the response to a request that must be refused.
#[track_caller]
pub fn check_refusal(
    status: u16,
    response: &Json,
    expected_status: u16,
    reason: &str,
    words: &[&str],
) {
    let error = &response["error"];
    assert_eq!((status, error["reason"].as_str()), (expected_status, Some(reason)), "{response}");
    let message = error["message"].as_str().unwrap();
    assert!(words.iter().all(|word| message.contains(word)), "not all of {words:?} in {message:?}");
}

/// Checks that a write rejected only this row, with this reason.
#[track_caller]
pub fn check_rejection(response: &Json, row: usize, reason: &str, field: &str) {
    let rejected = response["rejected"].as_array().unwrap();
    let rejections: Vec<_> = rejected
        .iter()
        .map(|row| (&row["row"], row["reason"].as_str(), row["field"].as_str()))
        .collect();
    assert_eq!(rejections, [(&json!(row), Some(reason), Some(field))], "{response}");
    assert!(!rejected[0]["message"].as_str().unwrap().is_empty(), "{response}");
}

fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

/// Returns a command that runs a single node with this data directory and first port.
pub fn serve_command(data_dir: &Path, port: u16) -> Command {
    let mut command = atoll();
    command.args(["serve", "--single", "--port", &port.to_string(), "--data-dir"]).arg(data_dir);
    command
}

fn start_node(dir: &Path, change: impl Fn(Command) -> Command) -> (ChildProcess, u16) {
    let log = dir.join("serve.log");
    for _ in 0..START_ATTEMPTS {
        let port = free_ports();
        let mut command = change(serve_command(&data_dir(dir), port));
        command.stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        let mut process = ChildProcess::spawn(&mut command);
        let became_ready = wait_for("the node to be ready", || {
            if http::get(port + 1, "/readyz").is_some_and(|(status, _)| status == 200) {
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
