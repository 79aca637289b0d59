//! Nodes that join a secured cluster. Each token admits one node, and a refused node reports the
//! reason.

use super::secured_node::{SecuredNode, with_token};
use client::tls::TlsOptions;
use node::{components::Components, single};
use std::time::Duration;
use test_harness::{node::NodeProcess, ports::free_ports, process::DEADLINE};
use tonic::transport::Endpoint;
use wire::v1::{self, admin_service_client::AdminServiceClient};

async fn create_join_token(node: &SecuredNode) -> String {
    let request = v1::CreateTokenRequest { join: true, ..Default::default() };
    let request = with_token(request, &node.admin_token);
    let response = node.admin().create_token(request).await.unwrap();
    response.into_inner().token
}

/// Creates a second node of the cluster, with `token` in its token file.
fn create_second_node(first: &SecuredNode, token: Option<&str>) -> NodeProcess {
    let mut node = NodeProcess::new("local-2", "local").unwrap();
    node.set_seeds(&[first.node.peer_address()]);
    if let Some(token) = token {
        node.configure(&format!("cluster.join_token_file = {:?}", node.write_file("join", token)));
    }
    node
}

/// Starts a node that cannot join, and waits until its `/readyz` contains `expected`.
fn wait_for_refusal(mut node: NodeProcess, expected: &str) {
    node.start().unwrap();
    node.wait_for_not_ready_reason(expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_admits_one_node() {
    let secured_node = SecuredNode::start().await;
    let token = create_join_token(&secured_node).await;
    let mut joined = create_second_node(&secured_node, Some(&token));
    joined.start().unwrap();
    joined.wait_until_ready(DEADLINE).unwrap();
    // Gossip messages are authenticated. The nodes can only see each other as reachable if the tags
    // of their messages are valid.
    let channel = Endpoint::from_shared(format!("http://{}", joined.grpc_address())).unwrap();
    let mut admin = AdminServiceClient::new(channel.connect().await.unwrap());
    let both_reachable = async {
        loop {
            let request = with_token(v1::StatusRequest {}, &secured_node.admin_token);
            let nodes = admin.status(request).await.map(|status| status.into_inner().nodes);
            let nodes = nodes.unwrap_or_default();
            if nodes.iter().filter(|node| node.reachable).count() == 2 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), both_reachable)
        .await
        .expect("both nodes are reachable");
    wait_for_refusal(create_second_node(&secured_node, Some(&token)), "was used by node");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_valid_token_does_not_join_and_reports_why() {
    let secured_node = SecuredNode::start().await;
    let other_cluster = SecuredNode::start().await;
    let without_token = create_second_node(&secured_node, None);
    wait_for_refusal(without_token, "joins with a token in cluster.join_token_file");
    // With a token of another cluster, the node trusts only that cluster's authority, so it refuses
    // this cluster's certificate.
    let other_token = create_join_token(&other_cluster).await;
    wait_for_refusal(create_second_node(&secured_node, Some(&other_token)), "to another cluster");
    let refusal = create_second_node(&secured_node, Some("atoll_x")).start_refused();
    refusal.expect_failure(1, &["it is not a join token"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_on_a_public_address_requires_tls_and_a_secured_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node_config, mut cluster_config) = single::config(dir.path(), free_ports());
    let port = node_config.listen.grpc.port();
    node_config.listen.grpc = ([0, 0, 0, 0], port).into();
    let components = Components::for_this_machine;
    let start = |settings, config| node::start_single(settings, config, components());
    let reason =
        start(node_config.clone(), cluster_config.clone()).await.err().unwrap().to_string();
    assert!(reason.contains("listen.grpc") && reason.contains("[tls]"), "{reason}");
    // If clients use TLS, the cluster must be secured too.
    node_config.tls = Some(node::config::TlsSection::default());
    cluster_config.cluster.secure = Some(false);
    let reason =
        start(node_config.clone(), cluster_config.clone()).await.err().unwrap().to_string();
    assert!(reason.contains("cluster.secure = true"), "{reason}");
    // Without the setting, the cluster is secured, and its authority signs the certificate that
    // clients see.
    cluster_config.cluster.secure = None;
    let node = start(node_config, cluster_config).await.unwrap();
    let secrets = dir.path().join("secrets");
    let gateway = format!("https://localhost:{port}").parse().unwrap();
    let authority = std::fs::read_to_string(secrets.join("authority.pem")).unwrap();
    let token = std::fs::read_to_string(secrets.join("first-admin-token")).unwrap();
    let connect = client::gateway_client::GatewayClient::with_tls;
    let trust_only =
        |authority| TlsOptions { authorities: Some(authority), client_certificate: None };
    let gateways = connect(&[gateway], Some(token.trim()), &trust_only(authority)).unwrap();
    let timeout = Duration::from_secs(20);
    let tokens = gateways.list_tokens(v1::ListTokensRequest {}, timeout).await.unwrap();
    assert_eq!(tokens.tokens.len(), 1);
    // A client that trusts another authority rejects the gateway's certificate.
    let other_cluster = SecuredNode::start().await;
    let other_authority = other_cluster.read_authority_certificate();
    let gateway = format!("https://localhost:{port}").parse().unwrap();
    let gateways = connect(&[gateway], Some(token.trim()), &trust_only(other_authority)).unwrap();
    let error = gateways.list_tokens(v1::ListTokensRequest {}, timeout).await.unwrap_err();
    assert!(error.to_string().contains("no gateway answers"), "{error}");
    node.stop().await;
    // Only the owner may read the files with secrets.
    for file in std::fs::read_dir(&secrets).unwrap() {
        use std::os::unix::fs::PermissionsExt;
        let file = file.unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0, "{:?}", file.path());
    }
}
