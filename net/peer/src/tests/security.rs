//! Tests which nodes may connect in a secure cluster, with real sockets and TLS handshakes.

use super::{AUTHENTICATED_JOIN, JOIN, TIMEOUT, local_node, mesh, start_server};
use crate::{
    LocalNode, PeerCallError, SingleCallError, TrafficClass,
    security::{
        CertificateAuthority, CertificateRequest, NodeIdentity, PeerSecurity, Removal,
        generate_key_pair,
    },
    single_call::call_address_with_frame,
};
use bytes::Bytes;
use net::network::TcpNetwork;
use proto::{
    environment::Clock,
    id::{ClusterId, NodeId},
};
use runtime::clock::SystemClock;
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

const CLUSTER: u128 = 1;

fn clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock)
}

fn now() -> u64 {
    SystemClock.now().wall_millis()
}

/// Issues the certificate of a node, as if `authority` had signed it at a given time.
fn issue_identity(
    authority: &CertificateAuthority,
    cluster: u128,
    node: u64,
    signed_at: u64,
) -> NodeIdentity {
    let (key, public_key) = generate_key_pair().unwrap();
    let request = CertificateRequest { node: NodeId(node), public_key, names: Vec::new() };
    let credentials = authority.issue_credentials(
        ClusterId(cluster),
        &request,
        signed_at,
        crate::security::CERTIFICATE_LIFETIME,
    );
    NodeIdentity { key, credentials: credentials.unwrap() }
}

fn node_with_identity(cluster: u128, node: u64, identity: &NodeIdentity) -> LocalNode {
    let node = LocalNode { security: PeerSecurity::default(), ..local_node(cluster, node) };
    node.security.use_identity(identity, &clock()).unwrap();
    node
}

/// Calls node 2 from node 1.
async fn call(caller: LocalNode, callee: LocalNode) -> Result<Bytes, PeerCallError> {
    let (server_sender, _server_events) = mpsc::unbounded_channel();
    let (client_sender, _client_events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(callee, server_sender).await;
    let mesh = mesh(caller, &address, client_sender);
    mesh.call_frame(NodeId(2), TrafficClass::Request, 1, Bytes::from("abc"), Duration::from_secs(5))
        .await
}

/// The reason with which the callee refuses a caller.
async fn refusal(caller: LocalNode, callee: LocalNode, method: u8) -> String {
    let (server_sender, _server_events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(callee, server_sender).await;
    let result =
        call_address_with_frame(&TcpNetwork, &caller, &address, method, Bytes::new(), TIMEOUT)
            .await;
    match result {
        Err(SingleCallError::Unreachable(error)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn nodes_with_certificates_of_one_authority_can_connect() {
    let authority = CertificateAuthority::generate().unwrap();
    let one = node_with_identity(CLUSTER, 1, &issue_identity(&authority, CLUSTER, 1, now()));
    let two = node_with_identity(CLUSTER, 2, &issue_identity(&authority, CLUSTER, 2, now()));
    assert_eq!(call(one, two).await, Ok(Bytes::from("cba")));
}

#[tokio::test]
async fn node_of_another_cluster_is_refused_by_both_sides() {
    let ours = CertificateAuthority::generate().unwrap();
    let theirs = CertificateAuthority::generate().unwrap();
    // The node claims to belong to this cluster, but another authority signed its certificate.
    let foreign_node =
        || node_with_identity(CLUSTER, 1, &issue_identity(&theirs, CLUSTER, 1, now()));
    let valid_node = || node_with_identity(CLUSTER, 2, &issue_identity(&ours, CLUSTER, 2, now()));
    assert!(call(foreign_node(), valid_node()).await.is_err());
    let reason = refusal(foreign_node(), valid_node(), 1).await;
    assert!(reason.contains("belongs to another cluster"), "{reason}");
    // The node trusts this cluster's authority, but presents the certificate of another one. The
    // callee refuses it.
    let mut mixed = issue_identity(&theirs, CLUSTER, 1, now());
    mixed.credentials.authority = ours.certificate().unwrap();
    let reason = refusal(node_with_identity(CLUSTER, 1, &mixed), valid_node(), 1).await;
    assert!(reason.contains("this node's certificate belongs to another cluster"), "{reason}");
}

#[tokio::test]
async fn stranger_at_the_address_of_a_node_does_not_take_its_place() {
    let ours = CertificateAuthority::generate().unwrap();
    let theirs = CertificateAuthority::generate().unwrap();
    let node = |authority, node| {
        node_with_identity(CLUSTER, node, &issue_identity(authority, CLUSTER, node, now()))
    };
    // Both strangers claim to be node 2. The second one even has a certificate of this cluster, but
    // that of another node.
    let other_identity = issue_identity(&ours, CLUSTER, 3, now());
    let strangers = [node(&theirs, 2), node_with_identity(CLUSTER, 2, &other_identity)];
    let (sender, mut events) = mpsc::unbounded_channel();
    let (genuine_address, _server) = start_server(node(&ours, 2), sender.clone()).await;
    let mut servers = Vec::new();
    for stranger in strangers {
        servers.push(start_server(stranger, sender.clone()).await);
    }
    let mesh = mesh(node(&ours, 1), &servers[0].0, sender);
    mesh.suggest_address(NodeId(2), &genuine_address);
    mesh.suggest_address(NodeId(2), &servers[1].0);
    let class = TrafficClass::Request;
    let message = Bytes::from("secret");
    while mesh.call_frame(NodeId(2), class, 1, message.clone(), TIMEOUT).await
        != Ok("terces".into())
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(events.recv().await.unwrap(), "0000000000000002 up Request");
    assert!(events.try_recv().is_err(), "no stranger was accepted");
}

#[tokio::test]
async fn expired_certificate_is_refused_by_both_sides() {
    let authority = CertificateAuthority::generate().unwrap();
    let long_ago = now() - 40 * 24 * 3_600_000;
    let expired =
        || node_with_identity(CLUSTER, 1, &issue_identity(&authority, CLUSTER, 1, long_ago));
    let valid_node =
        || node_with_identity(CLUSTER, 2, &issue_identity(&authority, CLUSTER, 2, now()));
    let reason = refusal(expired(), valid_node(), 1).await;
    assert!(reason.contains("this node's certificate has expired"), "{reason}");
    let reason = refusal(valid_node(), expired(), 1).await;
    assert!(reason.contains("the other node's certificate has expired"), "{reason}");
}

#[tokio::test]
async fn certificate_of_another_node_is_refused() {
    let authority = CertificateAuthority::generate().unwrap();
    let other = issue_identity(&authority, CLUSTER, 3, now());
    let valid_node =
        || node_with_identity(CLUSTER, 2, &issue_identity(&authority, CLUSTER, 2, now()));
    let reason = refusal(node_with_identity(CLUSTER, 1, &other), valid_node(), 1).await;
    assert!(reason.contains("did not present its certificate"), "{reason}");
    // The caller also refuses a callee with the certificate of another node.
    let one = node_with_identity(CLUSTER, 1, &issue_identity(&authority, CLUSTER, 1, now()));
    let reason = refusal(one, node_with_identity(CLUSTER, 2, &other), 1).await;
    assert!(reason.contains("the certificate of another node"), "{reason}");
}

#[tokio::test]
async fn node_without_a_certificate_may_only_join() {
    let authority = CertificateAuthority::generate().unwrap();
    let valid_node =
        || node_with_identity(CLUSTER, 2, &issue_identity(&authority, CLUSTER, 2, now()));
    let identity = issue_identity(&authority, CLUSTER, 1, now());
    let trusting = |cluster| {
        let node = LocalNode { security: PeerSecurity::default(), ..local_node(cluster, 1) };
        let certificate = &identity.credentials.authority;
        node.security.trust_authority_pem(ClusterId(CLUSTER), certificate, &clock()).unwrap();
        node
    };
    let (server_sender, _server_events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(valid_node(), server_sender).await;
    let welcome =
        call_address_with_frame(&TcpNetwork, &trusting(0), &address, JOIN, Bytes::new(), TIMEOUT)
            .await;
    assert_eq!(welcome.unwrap().1, Bytes::from("welcome"));
    for method in [1, AUTHENTICATED_JOIN] {
        let node = trusting(0);
        let result =
            call_address_with_frame(&TcpNetwork, &node, &address, method, Bytes::new(), TIMEOUT)
                .await;
        let is_broken = matches!(result, Err(SingleCallError::Call(PeerCallError::ConnectionLost)));
        assert!(is_broken, "{method}: {result:?}");
    }
    // A node with a certificate may call this method before it belongs to the cluster.
    let new_node = node_with_identity(0, 1, &issue_identity(&authority, CLUSTER, 1, now()));
    let response = call_address_with_frame(
        &TcpNetwork,
        &new_node,
        &address,
        AUTHENTICATED_JOIN,
        Bytes::new(),
        TIMEOUT,
    )
    .await;
    assert_eq!(response.unwrap().1, Bytes::from("welcome"));
    let reason = refusal(trusting(CLUSTER), valid_node(), JOIN).await;
    assert!(reason.contains("cluster.join_token_file"), "{reason}");
}

#[tokio::test]
async fn node_without_a_certificate_accepts_no_connection() {
    let authority = CertificateAuthority::generate().unwrap();
    let callee = LocalNode { security: PeerSecurity::default(), ..local_node(CLUSTER, 2) };
    let certificate = authority.certificate().unwrap();
    let trusted = callee.security.trust_authority_pem(ClusterId(CLUSTER), &certificate, &clock());
    trusted.unwrap();
    for caller in [
        local_node(CLUSTER, 1),
        node_with_identity(CLUSTER, 1, &issue_identity(&authority, CLUSTER, 1, now())),
    ] {
        let (server_sender, _server_events) = mpsc::unbounded_channel();
        let (address, _server) = start_server(callee.clone(), server_sender).await;
        let result =
            call_address_with_frame(&TcpNetwork, &caller, &address, 1, Bytes::new(), TIMEOUT).await;
        assert!(matches!(result, Err(SingleCallError::Unreachable(_))), "{result:?}");
    }
}

#[tokio::test]
async fn nodes_with_and_without_tls_refuse_each_other_with_the_reason() {
    let authority = CertificateAuthority::generate().unwrap();
    let secured =
        |node| node_with_identity(CLUSTER, node, &issue_identity(&authority, CLUSTER, node, now()));
    let reason = refusal(local_node(CLUSTER, 1), secured(2), 1).await;
    assert!(reason.contains("a secure cluster") && reason.contains("join_token_file"), "{reason}");
    let (server_sender, _server_events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(local_node(CLUSTER, 2), server_sender).await;
    let result =
        call_address_with_frame(&TcpNetwork, &secured(1), &address, 1, Bytes::new(), TIMEOUT).await;
    assert!(matches!(result, Err(SingleCallError::Unreachable(_))), "{result:?}");
}

#[tokio::test]
async fn removed_node_is_refused_with_its_certificate_and_learns_it() {
    let authority = CertificateAuthority::generate().unwrap();
    let identity = |node| issue_identity(&authority, CLUSTER, node, now());
    let callee = node_with_identity(CLUSTER, 2, &identity(2));
    callee.security.removed_nodes().insert(NodeId(1), Removal::Permanent);
    // The second caller claims to be another node, which wants to join.
    for (cluster, node) in [(CLUSTER, 1), (0, 7)] {
        let caller = node_with_identity(cluster, node, &identity(1));
        let reason = refusal(caller.clone(), callee.clone(), AUTHENTICATED_JOIN).await;
        assert_eq!(reason, "this node was removed from the cluster");
        assert!(caller.security.removed_nodes().contains(NodeId(node)));
    }
}

#[tokio::test]
async fn removed_node_is_not_called_and_cannot_remove_its_caller() {
    let authority = CertificateAuthority::generate().unwrap();
    let [caller, callee] = [1, 2].map(|node| {
        node_with_identity(CLUSTER, node, &issue_identity(&authority, CLUSTER, node, now()))
    });
    caller.security.removed_nodes().insert(NodeId(2), Removal::Permanent);
    callee.security.removed_nodes().insert(NodeId(1), Removal::Permanent);
    let reason = refusal(caller.clone(), callee, 1).await;
    assert_eq!(reason, "node 0000000000000002 was removed from the cluster");
    assert!(!caller.security.removed_nodes().contains(NodeId(1)));
}

#[tokio::test]
async fn removal_closes_an_open_connection_also_without_tls() {
    let caller = local_node(CLUSTER, 1);
    let callee = local_node(CLUSTER, 2);
    let (events, _events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(callee.clone(), events.clone()).await;
    let mesh = mesh(caller.clone(), &address, events);
    let call = || mesh.call_frame(NodeId(2), TrafficClass::Request, 1, Bytes::new(), TIMEOUT);
    call().await.unwrap();
    callee.security.removed_nodes().insert(NodeId(1), Removal::Permanent);
    let removal = caller.security.removed_nodes().wait_for(NodeId(1));
    tokio::time::timeout(TIMEOUT, removal).await.unwrap();
    call().await.unwrap_err();
}

#[tokio::test]
async fn links_with_a_removed_node_are_closed_and_refused_in_both_directions() {
    use crate::links::{LinkNetwork as _, QuicLinkNetwork};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let authority = CertificateAuthority::generate().unwrap();
    let open = async |node| {
        let identity = issue_identity(&authority, CLUSTER, node, now());
        let security = node_with_identity(CLUSTER, node, &identity).security;
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        drop(socket);
        let endpoint = QuicLinkNetwork.open(address, &security).await.unwrap();
        (endpoint, address.to_string(), security)
    };
    let (member, member_address, security) = open(1).await;
    let (removed, removed_address, _) = open(2).await;
    let mut stream = removed.connect(&member_address).await.unwrap();
    stream.write_u8(7).await.unwrap();
    let (mut accepted, _) = member.accept().await.unwrap();
    assert_eq!(accepted.read_u8().await.unwrap(), 7);
    security.removed_nodes().insert(NodeId(2), Removal::Permanent);
    let closed = tokio::time::timeout(TIMEOUT, stream.read_u8()).await;
    let error = format!("{:?}", closed.unwrap().unwrap_err());
    assert!(error.contains("was removed"), "{error}");
    let reconnect = async {
        let mut stream = removed.connect(&member_address).await?;
        stream.write_u8(8).await?;
        stream.read_u8().await
    };
    let refused = tokio::time::timeout(TIMEOUT, reconnect).await;
    refused.unwrap().unwrap_err();
    let error = member.connect(&removed_address).await.err().unwrap();
    assert_eq!(error.to_string(), "the node was removed from the cluster");
}
