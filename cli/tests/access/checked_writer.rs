//! Writes rows through all nodes of a secure cluster in turn, and reads each acknowledged one again.

use super::{
    secured_node::DEFINITIONS,
    secured_test_nodes::{SecuredTestNodes, exchange_over_tls},
};
use serde_json::{Value as Json, json};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use test_harness::process::wait_for;

const PAUSE: Duration = Duration::from_millis(20);

/// It trusts only the authority that node 0 has at its start.
pub struct CheckedWriter {
    client: Arc<Client>,
    thread: JoinHandle<Vec<String>>,
}

struct Client {
    ports: Vec<u16>,
    authority: String,
    token: String,
    /// The rows with lower ids are acknowledged.
    acknowledged: AtomicUsize,
    is_done: AtomicBool,
}

impl CheckedWriter {
    pub fn start(nodes: &SecuredTestNodes, token: &str) -> Self {
        let file = nodes[0].write_file("definitions.yaml", DEFINITIONS);
        nodes.atoll(0, 0, token, &["apply", "--yes", file.to_str().unwrap()]).expect_success();
        let client = Arc::new(Client {
            ports: nodes.iter().map(test_harness::node::NodeProcess::http_port).collect(),
            authority: nodes.read_secret(0, "authority.pem"),
            token: token.to_owned(),
            acknowledged: AtomicUsize::new(0),
            is_done: AtomicBool::new(false),
        });
        for port in &client.ports {
            wait_for("each node to know the view", || {
                client.look_up(*port, &[0], &Json::Null).ok()
            });
        }
        let writing = Arc::clone(&client);
        Self { client, thread: thread::spawn(move || writing.run()) }
    }

    /// Waits until some more rows have passed each node.
    pub fn wait_for_progress(&self) {
        let count = || self.client.acknowledged.load(Ordering::Relaxed);
        let target = count() + 30;
        wait_for("more rows", || (count() >= target || self.thread.is_finished()).then_some(()));
    }

    /// Checks all acknowledged rows through each node. Returns the failures of calls that a node has answered.
    pub fn finish(self) -> Vec<String> {
        self.wait_for_progress();
        self.client.is_done.store(true, Ordering::Relaxed);
        let failures = self.thread.join().unwrap();
        let ids: Vec<_> = (0..self.client.acknowledged.load(Ordering::Relaxed)).collect();
        for (port, ids) in
            self.client.ports.iter().flat_map(|port| ids.chunks(500).map(move |ids| (port, ids)))
        {
            assert_eq!(self.client.look_up(*port, ids, &Json::Null), Ok(json!(ids)));
        }
        failures
    }
}

impl Client {
    fn run(&self) -> Vec<String> {
        let mut failures = Vec::new();
        let mut ports = self.ports.iter().copied().cycle();
        while !self.is_done.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            let id = self.acknowledged.load(Ordering::Relaxed);
            let value = self.write(ports.next().unwrap(), id).and_then(|token| {
                self.acknowledged.store(id + 1, Ordering::Relaxed);
                self.look_up(ports.next().unwrap(), &[id], &token)
            });
            match value {
                Ok(value) if value == json!([id]) => {}
                Ok(value) => failures.push(format!("row {id} is {value}")),
                Err(failure) => failures.extend(failure),
            }
        }
        failures
    }

    fn write(&self, port: u16, id: usize) -> Result<Json, Option<String>> {
        let body = json!({ "project": "shop", "view": "state", "rows": [{ "id": id, "a": id }], "deadline": "15s" });
        let response = self.post(port, "/v1/write", &body)?;
        let is_written = response["rejected"] == json!([]) && response["unknown"] == json!([]);
        if is_written { Ok(response["token"].clone()) } else { Err(Some(response.to_string())) }
    }

    fn look_up(&self, port: u16, ids: &[usize], token: &Json) -> Result<Json, Option<String>> {
        let mut body = json!({ "project": "shop", "features": ["state:a"], "rows": { "id": ids }, "deadline": "15s" });
        if !token.is_null() {
            body["token"] = token.clone();
        }
        Ok(self.post(port, "/v1/lookup", &body)?["features"][0]["values"].clone())
    }

    /// The error is `None` if the node does not run or is not ready.
    fn post(&self, port: u16, path: &str, body: &Json) -> Result<Json, Option<String>> {
        let request = format!("POST {path} HTTP/1.1\r\nauthorization: Bearer {}", self.token);
        let send = |request: &str, body: &str| {
            exchange_over_tls(port, &self.authority, request, body).ok_or(None)
        };
        let is_ready = || matches!(send("GET /readyz HTTP/1.1", ""), Ok((200, _)));
        let was_ready = is_ready();
        match send(&request, &body.to_string())? {
            (200, response) if was_ready => Ok(serde_json::from_str(&response).unwrap()),
            (_, response) => Err((was_ready && is_ready()).then_some(response)),
        }
    }
}
