//! Finds the voters of a metadata group again after their addresses have changed.
//!
//! Raft and the placement record the addresses of nodes, but to change a record takes a majority.
//! If most voters move at once, for example to another subnet, there is none. So a member without a
//! leader tells its own address to its seeds and to the voters that it reaches. They respond with the
//! addresses that they were told.
//!
//! An address only says where to look for a node. In a secure cluster, whoever answers there has to
//! present the certificate of that node, and only a member can tell its address.

use super::node_registration::own_addresses;
use crate::config::NodeConfig;
use async_trait::async_trait;
use futures::future::{join, join_all};
use metadata::raft_groups::LocalRaftGroups;
use net::network::Network;
use parking_lot::Mutex;
use peer::{Call, Handler, Json, Mesh, PeerHandlerError, TrafficClass, call_address};
use proto::id::NodeId;
use runtime::wait_for_next_period;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

/// How often a member without a leader calls the others.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// How long another node may take to respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many nodes are remembered with their address.
const MAX_NODES: usize = 256;
/// The longest host name, a colon and a port.
const MAX_ADDRESS_BYTES: usize = 253 + 6;

/// Exchanges the addresses of voters.
pub struct AddressExchange {
    mesh: Arc<Mesh>,
    network: Arc<dyn Network>,
    seeds: Vec<String>,
    /// There is at least one. The calls name them in turn, because a callee may reach only some.
    own_addresses: Vec<String>,
    /// The addresses that other nodes have told about themselves.
    told_addresses: Mutex<BTreeMap<NodeId, String>>,
}

impl AddressExchange {
    /// Creates the exchange of the node with these settings.
    pub fn new(settings: &NodeConfig, network: Arc<dyn Network>, mesh: Arc<Mesh>) -> Self {
        Self {
            mesh,
            network,
            seeds: settings.cluster.seeds.clone(),
            own_addresses: own_addresses(settings).list_peer_addresses(),
            told_addresses: Mutex::default(),
        }
    }

    /// Calls the seeds and the other voters while a group of this node has no leader.
    pub async fn run(self: Arc<Self>, groups: Arc<LocalRaftGroups>) {
        for own_address in self.own_addresses.iter().cycle() {
            wait_for_next_period(EXCHANGE_INTERVAL).await;
            if let Some(voters) = groups.voters_without_leader() {
                self.call_all(voters, own_address).await;
            }
        }
    }

    async fn call_all(&self, voters: BTreeSet<NodeId>, own_address: &str) {
        let request = &ExchangeAddresses(own_address.to_owned());
        let seed_calls = self.seeds.iter().map(|seed| async move {
            let response =
                call_address(&*self.network, self.mesh.local_node(), seed, request, CALL_TIMEOUT)
                    .await;
            self.handle_response(seed, response.map(|(_, addresses)| addresses));
        });
        let voter_calls = voters.into_iter().map(|node| async move {
            self.handle_response(
                &node.to_string(),
                self.mesh.call(node, request, CALL_TIMEOUT).await,
            );
        });
        join(join_all(seed_calls), join_all(voter_calls)).await;
    }

    fn handle_response(
        &self,
        callee: &str,
        response: Result<BTreeMap<NodeId, String>, impl Display>,
    ) {
        match response {
            Ok(addresses) => {
                let own_node = self.mesh.local_node().node;
                addresses
                    .iter()
                    .filter(|(node, _)| **node != own_node)
                    .for_each(|(node, address)| self.mesh.suggest_address(*node, address));
            }
            Err(reason) => {
                tracing::debug!(%callee, %reason, "a node did not send the addresses of voters");
            }
        }
    }
}

/// Tells the caller's address, and fetches the addresses that other voters told the callee.
#[derive(Serialize, Deserialize)]
pub struct ExchangeAddresses(String);

impl Call for ExchangeAddresses {
    const NUMBER: u8 = 12;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = BTreeMap<NodeId, String>;
    type Encoding = Json;
}

#[async_trait]
impl Handler<ExchangeAddresses> for AddressExchange {
    async fn call(
        &self,
        from: NodeId,
        ExchangeAddresses(address): ExchangeAddresses,
    ) -> Result<BTreeMap<NodeId, String>, PeerHandlerError> {
        if address.len() > MAX_ADDRESS_BYTES {
            return Err(PeerHandlerError("this is no address".into()));
        }
        self.mesh.suggest_address(from, &address);
        let mut told_addresses = self.told_addresses.lock();
        if told_addresses.len() < MAX_NODES || told_addresses.contains_key(&from) {
            told_addresses.insert(from, address);
        }
        let mut response = told_addresses.clone();
        response.insert(self.mesh.local_node().node, self.own_addresses[0].clone());
        Ok(response)
    }
}
