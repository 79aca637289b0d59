//! A node that is not a member of a cluster yet.

use crate::{
    http,
    ports::free_ports,
    process::{ChildProcess, atoll, wait_for},
};
use std::{
    fs::{self, File},
    process::Stdio,
};
use tempfile::TempDir;

pub struct UnjoinedNode {
    // The first field is dropped first, so the process ends before the folder is deleted.
    _process: ChildProcess,
    _dir: TempDir,
    port: u16,
}

impl UnjoinedNode {
    /// Starts a node of `region` and waits until it listens.
    pub fn start(region: &str) -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports());
        let listen = ["grpc", "http", "peer", "link", "gossip"].iter().zip(port..);
        let listen: String =
            listen.map(|(listener, port)| format!("{listener} = \"127.0.0.1:{port}\"\n")).collect();
        let settings = format!(
            "[node]\nname = \"one\"\nregion = \"{region}\"\nzone = \"a\"\nroles = [\"node\", \"gateway\", \"voter\"]\n\
             data_dir = {:?}\n[listen]\n{listen}",
            dir.path().join("data")
        );
        let file = dir.path().join("node.toml");
        fs::write(&file, settings).unwrap();
        let log = File::create(dir.path().join("log")).unwrap();
        let mut command = atoll();
        let command = command.args(["serve", "--config"]).arg(file);
        let process = ChildProcess::spawn(command.stdout(Stdio::null()).stderr(log));
        wait_for("the node to listen", || http::get(port + 1, "/healthz"));
        Self { _process: process, _dir: dir, port }
    }

    pub fn grpc_port(&self) -> u16 {
        self.port
    }

    pub fn http_port(&self) -> u16 {
        self.port + 1
    }

    /// Returns the address for `atoll init --at` and `atoll restore --at`.
    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.port + 2)
    }
}

pub fn wait_until_ready(http: u16) {
    wait_for("the node to be ready", || {
        http::get(http, "/readyz").filter(|(status, _)| *status == 200)
    });
}
