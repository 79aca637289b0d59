//! A cluster of one node, and the requests that most tests send to it.

use crate::{http, node::NodeProcess, process::DEADLINE};
use serde_json::{Map, Value as Json, json};
use std::{
    ops::{Deref, DerefMut},
    process::{Command, ExitStatus},
};

/// The number of times that a node is started if another process uses one of its ports.
const START_ATTEMPTS: usize = 20;

/// A node that runs as `atoll serve --single`. It dereferences to its process.
pub struct SingleNode(NodeProcess);

impl Deref for SingleNode {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.0
    }
}

impl DerefMut for SingleNode {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.0
    }
}

impl SingleNode {
    /// Starts a node with an empty data directory and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(|command| command)
    }

    /// As [`Self::start`], with a command that the test changes.
    pub fn start_with(change: impl Fn(Command) -> Command) -> Self {
        let mut node = Self(NodeProcess::single().unwrap());
        node.restart_with(change);
        node
    }

    /// As [`Self::start`], with a [`NodeProcess::single`] that the caller has changed.
    pub fn start_from(process: NodeProcess) -> Self {
        let mut node = Self(process);
        node.restart();
        node
    }

    /// Sends SIGTERM to the process and waits until it ends.
    pub fn terminate(&mut self) -> ExitStatus {
        self.stop(DEADLINE).unwrap()
    }

    /// Kills the node if it runs, and starts it again on other ports.
    pub fn restart(&mut self) {
        self.restart_with(|command| command);
    }

    /// As [`Self::restart`], with a command that the test changes.
    pub fn restart_with(&mut self, change: impl Fn(Command) -> Command) {
        for _ in 0..START_ATTEMPTS {
            self.change_ports().unwrap();
            self.0.spawn(change(self.0.serve_command())).unwrap();
            match self.wait_until_ready(DEADLINE) {
                // Another process took one of the ports before the node listened on it.
                Err(_) if self.read_log().contains("choose another port with --port") => {}
                result => return result.unwrap(),
            }
        }
        panic!("another process took the node's ports at every attempt");
    }

    /// Kills the node, like a power failure, and starts it again.
    pub fn kill_and_restart(&mut self) {
        self.kill();
        self.restart();
    }

    /// The largest amount of memory that the node has used so far.
    pub fn peak_memory_bytes(&self) -> u64 {
        self.process().unwrap().peak_memory_bytes()
    }

    /// Applies definitions.
    pub fn apply(&self, definitions: &str) {
        self.apply_definitions(definitions).unwrap();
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
