//! Tests with two nodes on loopback.

use super::{
    ConnectionEvent, FrameHandler, Mesh, NonMember, PeerHandlerError, TrafficClass,
    context::{ClusterMembership, LocalNode, PeerCallError},
    serve,
};
use crate::{security::PeerSecurity, single_call::call_address_with_frame};
use async_trait::async_trait;
use bytes::Bytes;
use net::network::{Connection, Listener, Network, TcpNetwork};
use proto::id::{ClusterId, NodeId, ProcessRunId};
use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::sync::mpsc;

mod pauses;
mod security;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// A method that a node without a cluster may call.
const JOIN: u8 = 3;
/// A method that it may call if it has presented a certificate.
const AUTHENTICATED_JOIN: u8 = 5;
/// A method that takes longer than a connection may be silent.
const SLOW: u8 = 4;

pub(crate) struct Recorder(pub(crate) mpsc::UnboundedSender<String>);

#[async_trait]
impl FrameHandler for Recorder {
    async fn message(&self, from: NodeId, method: u8, payload: Bytes) {
        let _ = self.0.send(format!("{from} sent {method} {payload:?}"));
    }

    async fn call(&self, _: NodeId, method: u8, payload: Bytes) -> Result<Bytes, PeerHandlerError> {
        match method {
            1 => Ok(payload.iter().rev().copied().collect()),
            2 => std::future::pending().await,
            JOIN | AUTHENTICATED_JOIN => Ok("welcome".into()),
            SLOW => {
                tokio::time::sleep(super::keepalive::SILENCE_LIMIT * 2).await;
                Ok("done".into())
            }
            _ => Err(PeerHandlerError("no such method".into())),
        }
    }

    fn accepts_non_member(&self, non_member: NonMember, method: u8) -> bool {
        method == JOIN || method == AUTHENTICATED_JOIN && non_member == NonMember::Authenticated
    }

    fn check_remote_call(&self, _: u8, _: &Bytes) -> Result<(), PeerHandlerError> {
        Err(PeerHandlerError("only for this machine".into()))
    }

    fn connection_changed(&self, node: NodeId, class: TrafficClass, event: ConnectionEvent) {
        let state = if event == ConnectionEvent::Opened { "up" } else { "down" };
        let _ = self.0.send(format!("{node} {state} {class:?}"));
    }
}

pub(crate) fn local_node(cluster: u128, node: u64) -> LocalNode {
    let membership = ClusterMembership::default();
    if cluster != 0 {
        membership.join(ClusterId(cluster));
    }
    LocalNode {
        cluster: membership,
        node: NodeId(node),
        process_run: ProcessRunId(node),
        security: PeerSecurity::default(),
    }
}

pub(crate) async fn start_server(
    local_node: LocalNode,
    events: mpsc::UnboundedSender<String>,
) -> (String, tokio::task::JoinHandle<()>) {
    let listener = TcpNetwork.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.address().unwrap().to_string();
    let task = tokio::spawn(async move {
        serve(listener, local_node, Arc::new(Recorder(events)), 16).await;
    });
    (address, task)
}

fn mesh(local_node: LocalNode, peer: &str, events: mpsc::UnboundedSender<String>) -> Mesh {
    let mesh = Mesh::new(local_node, Arc::new(TcpNetwork), Arc::new(Recorder(events)));
    mesh.set_addresses(BTreeMap::from([(NodeId(2), peer.to_owned())]));
    mesh
}

#[tokio::test]
async fn calls_return_responses_and_messages_are_delivered() {
    let (server_sender, mut server_events) = mpsc::unbounded_channel();
    let (client_sender, mut client_events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(local_node(1, 2), server_sender).await;
    let mesh = mesh(local_node(1, 1), &address, client_sender);
    let call = |method, text: &'static str| {
        mesh.call_frame(NodeId(2), TrafficClass::Request, method, Bytes::from(text), TIMEOUT)
    };
    assert_eq!(call(1, "abc").await, Ok(Bytes::from("cba")));
    assert_eq!(
        call(9, "").await,
        Err(PeerCallError::Failed(PeerHandlerError("no such method".into())))
    );
    assert_eq!(client_events.recv().await.unwrap(), "0000000000000002 up Request");
    mesh.send_frame(NodeId(2), TrafficClass::Request, 7, Bytes::from("hi"));
    assert_eq!(server_events.recv().await.unwrap(), "0000000000000001 sent 7 b\"hi\"");
    let unanswered = mesh
        .call_frame(NodeId(2), TrafficClass::Request, 2, Bytes::new(), Duration::from_millis(20))
        .await;
    assert_eq!(unanswered, Err(PeerCallError::Deadline));
}

#[tokio::test]
async fn node_of_another_cluster_and_wrong_address_are_rejected() {
    let (server_sender, _events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(local_node(1, 2), server_sender).await;
    let (client_sender, mut events) = mpsc::unbounded_channel();
    let foreign_node = mesh(local_node(5, 1), &address, client_sender.clone());
    let refused = foreign_node
        .call_frame(NodeId(2), TrafficClass::Request, 1, Bytes::new(), Duration::from_millis(300))
        .await;
    assert_ne!(refused, Ok(Bytes::new()));
    let misdirected = mesh(local_node(1, 1), &address, client_sender);
    misdirected.set_addresses(BTreeMap::from([(NodeId(3), address)]));
    let refused = misdirected
        .call_frame(NodeId(3), TrafficClass::Request, 1, Bytes::new(), Duration::from_millis(300))
        .await;
    assert_ne!(refused, Ok(Bytes::new()));
    assert_eq!(
        misdirected.call_frame(NodeId(4), TrafficClass::Request, 1, Bytes::new(), TIMEOUT).await,
        Err(PeerCallError::AddressUnknown)
    );
    assert!(events.try_recv().is_err(), "no connection was established");
}

#[tokio::test]
async fn channel_sends_cluster_id_after_its_node_joined() {
    let (server_sender, _events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(local_node(1, 2), server_sender).await;
    let (client_sender, _client_events) = mpsc::unbounded_channel();
    let client = local_node(0, 1);
    let mesh = mesh(client.clone(), &address, client_sender);
    let call =
        || mesh.call_frame(NodeId(2), TrafficClass::Metadata, 1, Bytes::from("abc"), TIMEOUT);
    assert_ne!(call().await, Ok(Bytes::from("cba")), "a node without a cluster is rejected");
    client.cluster.join(ClusterId(1));
    let answered = async {
        while call().await != Ok(Bytes::from("cba")) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, answered).await.unwrap();
}

#[tokio::test]
async fn channel_reconnects_after_its_connection_broke() {
    let (server_sender, _events) = mpsc::unbounded_channel();
    let (address, server_task) = start_server(local_node(1, 2), server_sender.clone()).await;
    let (client_sender, mut events) = mpsc::unbounded_channel();
    let mesh = mesh(local_node(1, 1), &address, client_sender);
    mesh.send_frame(NodeId(2), TrafficClass::Replication, 0, Bytes::new());
    assert_eq!(events.recv().await.unwrap(), "0000000000000002 up Replication");
    server_task.abort();
    let _ = server_task.await;
    // The accepted connection outlives its listener. Removing the address closes it.
    mesh.set_addresses(BTreeMap::new());
    let (address, _server) = start_server(local_node(1, 2), server_sender).await;
    mesh.set_addresses(BTreeMap::from([(NodeId(2), address)]));
    assert_eq!(
        mesh.call_frame(NodeId(2), TrafficClass::Replication, 1, Bytes::from("x"), TIMEOUT).await,
        Ok(Bytes::from("x"))
    );
}

#[tokio::test]
async fn node_is_found_at_a_reported_address_while_its_registered_one_belongs_to_another() {
    let (sender, mut events) = mpsc::unbounded_channel();
    let (registered, _other) = start_server(local_node(1, 3), sender.clone()).await;
    let (reported, _server) = start_server(local_node(1, 2), sender.clone()).await;
    let mesh = mesh(local_node(1, 1), &registered, sender);
    let class = TrafficClass::Metadata;
    let call = || mesh.call_frame(NodeId(2), class, 1, Bytes::from("abc"), TIMEOUT);
    assert_ne!(call().await, Ok(Bytes::from("cba")));
    // The first report is out of date too.
    mesh.suggest_address(NodeId(2), &reported);
    mesh.suggest_address(NodeId(2), "127.0.0.1:1");
    while call().await != Ok(Bytes::from("cba")) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // The node registers the address that is already in use, so the connection remains.
    mesh.set_addresses(BTreeMap::from([(NodeId(2), reported)]));
    assert_eq!(call().await, Ok(Bytes::from("cba")));
    assert_eq!(events.recv().await.unwrap(), "0000000000000002 up Metadata");
    assert!(events.try_recv().is_err(), "there is only one connection");
}

#[tokio::test]
async fn node_without_a_cluster_may_only_join() {
    let (server_sender, _events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(local_node(1, 2), server_sender).await;
    let local_node = local_node(0, 1);
    let call = |method| {
        call_address_with_frame(&TcpNetwork, &local_node, &address, method, Bytes::new(), TIMEOUT)
    };
    let (node, response) = call(JOIN).await.unwrap();
    assert_eq!((node, response), (NodeId(2), Bytes::from("welcome")));
    assert!(call(1).await.is_err());
    local_node.cluster.join(ClusterId(1));
    assert_eq!(call(1).await.unwrap().1, Bytes::new());
}

#[tokio::test]
async fn call_may_take_longer_than_the_silence_limit() {
    let (server_sender, _events) = mpsc::unbounded_channel();
    let (address, _server) = start_server(local_node(1, 2), server_sender).await;
    let response = call_address_with_frame(
        &TcpNetwork,
        &local_node(1, 1),
        &address,
        SLOW,
        Bytes::new(),
        TIMEOUT,
    )
    .await;
    assert_eq!(response.unwrap().1, Bytes::from("done"));
}

/// A listener on loopback that reports other addresses, as if it were in a network.
struct RenamedListener {
    inner: Box<dyn Listener>,
    own: SocketAddr,
    caller: SocketAddr,
}

#[async_trait]
impl Listener for RenamedListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        Ok((self.inner.accept().await?.0, self.caller))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.own)
    }
}

#[tokio::test]
async fn calls_of_non_members_are_checked_if_they_come_from_another_machine() {
    for (own, caller, is_checked) in [
        ("0.0.0.0:1", "127.0.0.1:2", false),
        ("[::]:1", "[::ffff:127.0.0.1]:2", false),
        ("192.0.2.1:1", "192.0.2.1:2", false),
        ("192.0.2.1:1", "192.0.2.2:2", true),
        ("0.0.0.0:1", "192.0.2.2:2", true),
    ] {
        let inner = TcpNetwork.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = inner.address().unwrap().to_string();
        let listener =
            RenamedListener { inner, own: own.parse().unwrap(), caller: caller.parse().unwrap() };
        let handler = Arc::new(Recorder(mpsc::unbounded_channel().0));
        tokio::spawn(serve(Box::new(listener), local_node(0, 2), handler, 16));
        let stranger = local_node(0, 1);
        let call =
            call_address_with_frame(&TcpNetwork, &stranger, &address, JOIN, Bytes::new(), TIMEOUT);
        match call.await {
            Ok(_) => assert!(!is_checked, "{caller}"),
            Err(error) => {
                assert!(
                    is_checked && error.to_string().contains("only for this machine"),
                    "{error}"
                );
            }
        }
    }
}
