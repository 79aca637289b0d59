//! Lists the nodes of all regions with their addresses. Each list comes from the placement of its
//! region.
//!
//! A region's placement stays in the region. Other regions need only its nodes and their addresses:
//! to choose voters of the global group, for nodes that join through seeds in another region, and
//! for clients that look for gateways. Nodes exchange the lists in the background (`exchange`).
//! Nothing waits for them, and no decision about data depends on them.

mod exchange;

pub use exchange::DirectoryHandler;

use super::group::MetadataGroup;
use parking_lot::Mutex;
use proto::id::{NodeId, RegionId, Revision};
use raft::{
    group::PeerAddress,
    placement::{Placement, RegisteredNode},
};
use registry::Registry;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The limit on nodes of a region that are sent to a node that looks for the region.
const MAX_CONTACTS: usize = 8;

/// The nodes of a region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegionMembers {
    pub region: RegionId,
    /// The version of this data.
    pub version: RegionMembersVersion,
    pub members: BTreeMap<NodeId, Arc<RegisteredNode>>,
    /// The gateways that have left, and that the region has not locked out yet.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub departed_gateways: BTreeSet<NodeId>,
    /// How many shards the region has to have.
    pub shards: u16,
    /// How many shards are placed, so that they have a primary.
    pub placed: u16,
}

/// The version of a region's member list. A placement group that was rebuilt has a higher number,
/// and its revisions start again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RegionMembersVersion {
    /// The number of the region's placement group.
    pub group: u32,
    /// The revision of the placement.
    pub revision: Revision,
}

impl RegionMembers {
    /// The members in a placement; `None` if it has none.
    fn from_placement(placement: &Placement) -> Option<Self> {
        let policy = placement.policy?;
        if placement.nodes.is_empty() {
            return None;
        }
        Some(Self {
            region: policy.region,
            version: RegionMembersVersion {
                group: policy.group_number,
                revision: placement.revision,
            },
            members: placement.nodes.clone(),
            departed_gateways: placement.departed_gateways.keys().copied().collect(),
            shards: policy.shards,
            placed: u16::try_from(placement.shards.len()).unwrap_or(u16::MAX),
        })
    }

    /// The nodes that may vote in metadata groups.
    pub fn voters(&self) -> impl Iterator<Item = &Arc<RegisteredNode>> {
        self.members.values().filter(|member| member.can_vote && !member.draining)
    }

    /// Some nodes that know the region's placement group. Those that may vote come first.
    pub fn contact_peers(&self) -> BTreeMap<NodeId, PeerAddress> {
        let others = self.members.values().filter(|member| !member.can_vote);
        self.voters().chain(others).take(MAX_CONTACTS).map(|member| peer_address(member)).collect()
    }
}

/// The id and the address of a node.
pub fn peer_address(member: &RegisteredNode) -> (NodeId, PeerAddress) {
    let address =
        PeerAddress { address: member.addresses.peer.clone(), location: member.zone.clone() };
    (member.node, address)
}

/// The members of all regions, as far as this node knows them. Clones share them.
#[derive(Clone)]
pub struct RegionDirectory {
    global: MetadataGroup<Registry>,
    regional: MetadataGroup<Placement>,
    region: RegionId,
    others: Arc<Mutex<BTreeMap<RegionId, Arc<RegionMembers>>>>,
}

impl RegionDirectory {
    /// Creates the directory of a node in `region`.
    pub fn new(
        region: RegionId,
        global: MetadataGroup<Registry>,
        regional: MetadataGroup<Placement>,
    ) -> Self {
        Self { global, regional, region, others: Arc::default() }
    }

    pub const fn region(&self) -> RegionId {
        self.region
    }

    /// The members of a region; `None` if they are unknown.
    pub fn members_of(&self, region: RegionId) -> Option<Arc<RegionMembers>> {
        if region == self.region {
            return self.own_region();
        }
        self.others.lock().get(&region).cloned()
    }

    /// The members of the other regions, as far as they are known.
    pub fn others(&self) -> Vec<Arc<RegionMembers>> {
        self.others.lock().values().cloned().collect()
    }

    /// Finds a node of another region, with that region.
    pub fn find_remote_node(&self, node: NodeId) -> Option<(RegionId, Arc<RegisteredNode>)> {
        let others = self.others.lock();
        others.values().find_map(|region_members| {
            let member = region_members.members.get(&node)?;
            Some((region_members.region, Arc::clone(member)))
        })
    }

    /// Some nodes of this region, beginning with this one.
    pub fn own_region_peers(&self, me: NodeId) -> BTreeMap<NodeId, PeerAddress> {
        let members = self.own_region();
        let all = members.iter().flat_map(|region_members| region_members.members.values());
        let (own_nodes, others): (Vec<_>, Vec<_>) = all.partition(|member| member.node == me);
        own_nodes
            .into_iter()
            .chain(others)
            .take(MAX_CONTACTS)
            .map(|member| peer_address(member))
            .collect()
    }

    /// Whether the members of every region are known.
    pub fn is_complete(&self) -> bool {
        self.own_region().is_some() && !self.has_unknown_region()
    }

    fn own_region(&self) -> Option<Arc<RegionMembers>> {
        RegionMembers::from_placement(&self.regional.latest()).map(Arc::new)
    }

    fn all_regions(&self) -> Vec<Arc<RegionMembers>> {
        self.own_region().into_iter().chain(self.others()).collect()
    }

    fn versions(&self) -> BTreeMap<RegionId, RegionMembersVersion> {
        self.all_regions()
            .into_iter()
            .map(|region_members| (region_members.region, region_members.version))
            .collect()
    }

    /// Stores a newer member list from another node. Ignores lists of this region, which this node
    /// knows better, and of regions that are not in the registry.
    fn update(&self, region_members: RegionMembers) {
        let registry = self.global.latest();
        let mut others = self.others.lock();
        others.retain(|region, _| registry.regions.contains_key(region));
        let is_newer = |members: &Arc<RegionMembers>| members.version < region_members.version;
        let is_relevant = region_members.region != self.region
            && registry.regions.contains_key(&region_members.region);
        if is_relevant && others.get(&region_members.region).is_none_or(is_newer) {
            others.insert(region_members.region, Arc::new(region_members));
        }
    }

    /// Whether a region has a placement group but its members are unknown here.
    fn has_unknown_region(&self) -> bool {
        let registry = self.global.latest();
        let mut regions = registry.regions.values();
        let others = self.others.lock();
        regions.any(|region| {
            region.id != self.region
                && region.group.is_some()
                && region.state.holds_data()
                && !others.contains_key(&region.id)
        })
    }
}
