//! A node that listens on a public address requires encryption and access control. Otherwise it
//! does not start, and the error names the setting to change.

use test_harness::{
    node::{LISTENERS, NodeProcess},
    process::{CommandOutput, DEADLINE},
};

/// Creates a node whose listeners in `public` listen on all addresses, and the others on loopback.
fn create_node(public: &[&str], more_settings: &str) -> NodeProcess {
    let mut node = NodeProcess::new("eu-0", "eu").unwrap();
    for (listener, port) in LISTENERS.iter().zip(node.port..) {
        if public.contains(listener) {
            node.configure(&format!("listen.{listener} = '0.0.0.0:{port}'"));
        }
    }
    node.configure(more_settings);
    node
}

fn start_node(public: &[&str], more_settings: &str) -> NodeProcess {
    let mut node = create_node(public, more_settings);
    node.start().unwrap();
    node.wait_for_not_ready_reason("no cluster yet");
    node
}

fn init(node: &NodeProcess, secure: &str) -> CommandOutput {
    let region = "[[region]]\nname = 'eu'\ncopies = 1";
    node.init(&format!("[cluster]\nname = 'lab'\nshards = 8\n{secure}\n{region}")).unwrap()
}

#[test]
fn public_client_address_requires_tls() {
    for address in ["grpc", "http"] {
        let node = create_node(&[address], "");
        let setting = format!("listen.{address} is 0.0.0.0:");
        node.start_refused()
            .expect_failure(1, &[&setting, "[tls]", "listen.allow_insecure = true"]);
    }
    let key_without_certificate = create_node(&["grpc"], "[tls]\nkey_file = \"/nowhere\"\n");
    key_without_certificate
        .start_refused()
        .expect_failure(1, &["tls.certificate_file and tls.key_file"]);
}

#[test]
fn public_peer_address_requires_a_secured_cluster() {
    let node = start_node(&["peer"], "");
    let refusal = init(&node, "secure = false");
    refusal.expect_failure(
        1,
        &["listen.peer is 0.0.0.0:", "cluster.secure = true", "listen.allow_insecure = true"],
    );
    let output = init(&node, "").expect_success();
    assert!(output.contains("secrets/first-admin-token"), "{output}");
    assert!(node.data_dir.join("secrets/authority.key").exists());
}

#[test]
fn allow_insecure_permits_public_addresses_without_tls() {
    let mut node = start_node(&LISTENERS, "listen.allow_insecure = true\n");
    let output = init(&node, "").expect_success();
    assert!(!output.contains("first-admin-token"), "{output}");
    node.wait_until_ready(DEADLINE).unwrap();
}

#[test]
fn unsecured_cluster_requires_certificate_files_for_tls() {
    let node = start_node(&[], "[tls]\n");
    let output = init(&node, "secure = false");
    output.expect_failure(1, &["[tls] names no files", "tls.certificate_file and tls.key_file"]);
    init(&node, "secure = true").expect_success();
}

#[test]
fn definitions_can_be_applied_as_soon_as_init_returns() {
    let node = start_node(&[], "");
    init(&node, "").expect_success();
    node.get("/v1/status").unwrap();
    let view = "{ name: counts, features: [{ name: day, type: int64 }] }";
    node.apply_definitions(&format!("project: shop\nviews: [{view}]")).unwrap();
}
