//! The messages that carry the newest committed state of a metadata group to nodes that do not vote
//! in it.
//!
//! A request names the revision that the caller has. If there is no newer one, the response waits
//! for a while. So changes arrive at once, and an idle group causes little traffic.

use peer::{Call, Json, TrafficClass};
use proto::{
    id::{NodeId, Revision},
    state_machine::{InvalidStateEntryError, StateEntryMap, StateMachine},
};
use raft::group::{PeerAddress, RaftGroupId};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, time::Duration};

/// The state of a group as a peer reports it.
#[derive(Debug, Clone, Default)]
pub struct GroupInfo {
    /// The voters.
    pub voters: BTreeMap<NodeId, PeerAddress>,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The leader's term.
    pub term: u64,
}

/// Requests a state that is newer than a known revision.
#[derive(Debug, Serialize, Deserialize)]
pub struct MetadataStateRequest {
    pub group: RaftGroupId,
    /// The revision that the caller has.
    pub known: Revision,
    /// How long to wait for a newer state.
    pub held_for: Duration,
    #[serde(default)]
    pub caller: Option<StateCaller>,
}

/// A caller that matters to a voter which has restarted as the only one.
#[derive(Debug, Serialize, Deserialize)]
pub enum StateCaller {
    /// A node that follows the group. The voter's volume may not name it.
    Follower(PeerAddress),
    /// That voter itself, with the revision on its volume.
    OnlyVoter(Revision),
}

/// The response: the voters, and the state if it is newer.
#[derive(Debug, Serialize, Deserialize)]
pub struct MetadataStateResponse {
    voters: BTreeMap<NodeId, PeerAddress>,
    leader: Option<NodeId>,
    term: u64,
    parts: Option<BTreeMap<String, Box<RawValue>>>,
}

impl Call for MetadataStateRequest {
    const NUMBER: u8 = 5;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = MetadataStateResponse;
    type Encoding = Json;
}

impl MetadataStateResponse {
    pub(super) fn new<S: StateMachine>(group_info: GroupInfo, state: Option<&S>) -> Self {
        let raw = |json: Vec<u8>| {
            let text = String::from_utf8(json).expect("a state entry is JSON");
            RawValue::from_string(text).expect("a state entry is JSON")
        };
        let entries = state.map(StateMachine::entries);
        Self {
            voters: group_info.voters,
            leader: group_info.leader,
            term: group_info.term,
            parts: entries.map(|entries: StateEntryMap| {
                entries.into_iter().map(|(key, json)| (key, raw(json))).collect()
            }),
        }
    }

    pub(super) fn into_parts<S: StateMachine>(
        self,
    ) -> Result<(GroupInfo, Option<S>), InvalidStateEntryError> {
        let group_info = GroupInfo { voters: self.voters, leader: self.leader, term: self.term };
        let Some(entries) = self.parts else {
            return Ok((group_info, None));
        };
        let entries: StateEntryMap =
            entries.into_iter().map(|(key, json)| (key, json.get().as_bytes().to_vec())).collect();
        Ok((group_info, Some(S::from_entries(&entries)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::placement::{Placement, PlacementCommand, state::PlacementPolicy};

    fn decode(bytes: &[u8]) -> anyhow::Result<(GroupInfo, Option<Placement>)> {
        Ok(serde_json::from_slice::<MetadataStateResponse>(bytes)?.into_parts()?)
    }

    #[test]
    fn response_with_state_and_voters_survives_a_round_trip() {
        let mut state = Placement::default();
        state.apply(PlacementCommand::SetPolicy(PlacementPolicy {
            region: proto::id::RegionId(1),
            group_number: 1,
            shards: 8,
            copies: 2,
            min_in_sync: 1,
            identified_by_process_run: false,
        }));
        let peer = PeerAddress { address: "127.0.0.1:1".into(), location: "a".into() };
        let group_info = GroupInfo {
            voters: BTreeMap::from([(NodeId(7), peer)]),
            leader: Some(NodeId(7)),
            term: 3,
        };
        let bytes =
            serde_json::to_vec(&MetadataStateResponse::new(group_info.clone(), Some(&state)))
                .unwrap();
        let (decoded_info, decoded_state) = decode(&bytes).unwrap();
        assert_eq!(
            (decoded_info.voters, decoded_info.leader),
            (group_info.voters.clone(), group_info.leader)
        );
        assert_eq!(decoded_state, Some(state));
        let without_state =
            serde_json::to_vec(&MetadataStateResponse::new::<Placement>(group_info, None)).unwrap();
        assert_eq!(decode(&without_state).unwrap().1, None);
        assert!(decode(&bytes[..bytes.len() - 2]).is_err());
    }
}
