//! A node that listens on a public address requires encryption and access control. Otherwise it
//! does not start, and the error names the setting to change.

use super::secured_test_nodes::get_without_tls;
use std::{fs, path::PathBuf, process::Stdio};
use tempfile::TempDir;
use test_harness::{
    ports::free_ports,
    process::{ChildProcess, CommandOutput, atoll, wait_for},
};

struct StartAttempt {
    dir: TempDir,
    port: u16,
}

impl StartAttempt {
    /// Writes the settings of a node that listens on `host` for the listeners in `public`, and on
    /// loopback for the others.
    fn new(host: &str, public: &[&str], more_settings: &str) -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports());
        let listen = ["grpc", "http", "peer", "link", "gossip"];
        let listen = listen.iter().zip(port..).map(|(listener, port)| {
            let host = if public.contains(listener) { host } else { "127.0.0.1" };
            format!("{listener} = \"{host}:{port}\"\n")
        });
        let listen: String = listen.collect();
        let data = dir.path().join("data");
        let text = format!(
            "[node]\nname = \"eu-0\"\nregion = \"eu\"\nzone = \"a\"\nroles = [\"node\", \"gateway\", \"voter\"]\n\
             data_dir = {data:?}\n[listen]\n{listen}{more_settings}"
        );
        fs::write(dir.path().join("node.toml"), text).unwrap();
        Self { dir, port }
    }

    fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let file = self.dir.path().join(name);
        fs::write(&file, text).unwrap();
        file
    }

    fn start_node(&self) -> ChildProcess {
        let mut command = atoll();
        command
            .args(["serve", "--config"])
            .arg(self.dir.path().join("node.toml"))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let process = ChildProcess::spawn(&mut command);
        wait_for("the node to wait for `atoll init`", || {
            let (_, body) = get_without_tls(self.port + 1, "/readyz")?;
            body.contains("no cluster yet").then_some(())
        });
        process
    }

    fn assert_refused(&self, words: &[&str]) {
        let serve =
            atoll().args(["serve", "--config"]).arg(self.dir.path().join("node.toml")).output();
        CommandOutput::from(serve.unwrap()).expect_failure(1, words);
    }

    fn init(&self, secure: &str) -> CommandOutput {
        let text = format!(
            "[cluster]\nname = \"lab\"\nshards = 8\n{secure}\n[[region]]\nname = \"eu\"\ncopies = 1\nmin_in_sync = 1\n"
        );
        let peer_address = format!("127.0.0.1:{}", self.port + 2);
        let command = atoll()
            .args(["init", "--at", &peer_address, "--config"])
            .arg(self.write_file("cluster.toml", &text))
            .output();
        CommandOutput::from(command.unwrap())
    }
}

#[test]
fn public_client_address_requires_tls() {
    for address in ["grpc", "http"] {
        let attempt = StartAttempt::new("0.0.0.0", &[address], "");
        let setting = format!("listen.{address} is 0.0.0.0:");
        attempt.assert_refused(&[&setting, "[tls]", "listen.allow_insecure = true"]);
    }
    let key_without_certificate =
        StartAttempt::new("0.0.0.0", &["grpc"], "[tls]\nkey_file = \"/nowhere\"\n");
    key_without_certificate.assert_refused(&["tls.certificate_file and tls.key_file"]);
}

#[test]
fn public_peer_address_requires_a_secured_cluster() {
    let attempt = StartAttempt::new("0.0.0.0", &["peer"], "");
    let _node = attempt.start_node();
    let refusal = attempt.init("secure = false");
    refusal.expect_failure(
        1,
        &["listen.peer is 0.0.0.0:", "cluster.secure = true", "listen.allow_insecure = true"],
    );
    let output = attempt.init("").expect_success();
    assert!(output.contains("secrets/first-admin-token"), "{output}");
    assert!(attempt.dir.path().join("data/secrets/authority.key").exists());
}

#[test]
fn allow_insecure_permits_public_addresses_without_tls() {
    let all_listeners = ["grpc", "http", "peer", "link", "gossip"];
    let attempt = StartAttempt::new("0.0.0.0", &all_listeners, "allow_insecure = true\n");
    let _node = attempt.start_node();
    let output = attempt.init("").expect_success();
    assert!(!output.contains("first-admin-token"), "{output}");
    wait_for("the node to serve without TLS", || {
        let (status, _) = get_without_tls(attempt.port + 1, "/readyz")?;
        (status == 200).then_some(())
    });
}

#[test]
fn unsecured_cluster_requires_certificate_files_for_tls() {
    let attempt = StartAttempt::new("127.0.0.1", &[], "[tls]\n");
    let _node = attempt.start_node();
    let output = attempt.init("secure = false");
    output.expect_failure(1, &["[tls] names no files", "tls.certificate_file and tls.key_file"]);
    attempt.init("secure = true").expect_success();
}
