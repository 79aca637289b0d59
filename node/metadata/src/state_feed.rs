//! The messages that carry the newest committed state of a metadata group to nodes that do not vote
//! in it.
//!
//! A request names the revision that the caller has. If there is no newer one, the response waits
//! for a while. So changes arrive at once, and an idle group causes little traffic. A
//! follower receives only the entries that differ from those it has received last.

use parking_lot::Mutex;
use peer::{Call, Json, TrafficClass};
use proto::{
    id::{NodeId, Revision},
    state_machine::{InvalidStateEntryError, StateEntryMap, StateMachine},
};
use raft::group::{PeerAddress, RaftGroupId};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use xxhash_rust::xxh3::Xxh3;

/// How many of the states that it has sent a node keeps. Its followers are rarely further apart.
const SENT_STATES: usize = 8;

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
    /// The digest of the entries that the caller has received last. A revision would not identify them: a group that
    /// was rebuilt uses some again.
    #[serde(default)]
    pub base: Option<u64>,
}

/// The entries of a state.
#[derive(Debug)]
pub(super) struct EncodedState {
    revision: Revision,
    pub(super) digest: u64,
    entries: StateEntryMap,
}

impl EncodedState {
    fn new(revision: Revision, entries: StateEntryMap) -> Self {
        let mut digest = Xxh3::new();
        for part in entries.iter().flat_map(|(key, json)| [key.as_bytes(), json]) {
            digest.update(&(part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        Self { revision, digest: digest.digest(), entries }
    }
}

/// The states that this node has sent to followers, the newest first.
#[derive(Default)]
pub(super) struct SentStates(Mutex<VecDeque<Arc<EncodedState>>>);

impl SentStates {
    /// The response with `state` to a follower that has the entries with the digest `base`.
    pub(super) fn respond<S: StateMachine>(
        &self,
        group_info: GroupInfo,
        state: &S,
        base: Option<u64>,
    ) -> MetadataStateResponse {
        let mut sent = self.0.lock();
        let base = sent.iter().find(|state| Some(state.digest) == base).cloned();
        if sent.front().is_none_or(|newest| newest.revision != state.revision()) {
            sent.push_front(Arc::new(EncodedState::new(state.revision(), state.entries())));
            sent.truncate(SENT_STATES);
        }
        let newest = Arc::clone(&sent[0]);
        drop(sent);
        let old = base.as_ref().map(|base| &base.entries);
        let new = &newest.entries;
        let changed = new
            .iter()
            .filter(|(key, json)| old.and_then(|entries| entries.get(*key)) != Some(json));
        MetadataStateResponse {
            parts: Some(to_parts(changed)),
            removed: old
                .map(|old| old.keys().filter(|key| !new.contains_key(*key)).cloned().collect()),
            ..MetadataStateResponse::new::<S>(group_info, None)
        }
    }
}

fn to_parts<'a>(
    entries: impl Iterator<Item = (&'a String, &'a Vec<u8>)>,
) -> BTreeMap<String, Box<RawValue>> {
    let raw = |json: &[u8]| serde_json::from_slice(json).expect("a state entry is JSON");
    entries.map(|(key, json)| (key.clone(), raw(json))).collect()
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
    /// If this is set, the state also has all other entries of the request's base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<Vec<String>>,
}

impl Call for MetadataStateRequest {
    const NUMBER: u8 = 5;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = MetadataStateResponse;
    type Encoding = Json;
}

impl MetadataStateResponse {
    pub(super) fn new<S: StateMachine>(group_info: GroupInfo, state: Option<&S>) -> Self {
        Self {
            voters: group_info.voters,
            leader: group_info.leader,
            term: group_info.term,
            parts: state.map(|state| to_parts(state.entries().iter())),
            removed: None,
        }
    }

    /// `base` has the entries that the request has named. It is replaced by those of the new state.
    pub(super) fn into_parts<S: StateMachine>(
        self,
        base: &mut Option<Arc<EncodedState>>,
    ) -> Result<(GroupInfo, Option<S>), InvalidStateEntryError> {
        let group_info = GroupInfo { voters: self.voters, leader: self.leader, term: self.term };
        let Some(parts) = self.parts else {
            return Ok((group_info, None));
        };
        let mut entries = StateEntryMap::new();
        if let Some(removed) = self.removed {
            let unrequested = || InvalidStateEntryError::new("", "changes were not requested");
            entries.clone_from(&base.as_ref().ok_or_else(unrequested)?.entries);
            removed.iter().for_each(|key| drop(entries.remove(key)));
        }
        entries.extend(parts.into_iter().map(|(key, json)| (key, json.get().as_bytes().to_vec())));
        let state = S::from_entries(&entries)?;
        *base = Some(Arc::new(EncodedState::new(state.revision(), entries)));
        Ok((group_info, Some(state)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::placement::{Placement, PlacementCommand, state::PlacementPolicy};

    fn decode(bytes: &[u8]) -> anyhow::Result<(GroupInfo, Option<Placement>)> {
        Ok(serde_json::from_slice::<MetadataStateResponse>(bytes)?.into_parts(&mut None)?)
    }

    /// A state that is nothing but its entries.
    #[derive(Debug, Clone, Default, PartialEq)]
    struct Entries(StateEntryMap);

    impl StateMachine for Entries {
        type Command = PlacementCommand;
        type Outcome = ();

        fn apply(&mut self, _: PlacementCommand) {}

        fn revision(&self) -> Revision {
            Revision(self.0["revision"][0].into())
        }

        fn changes_to(&self, next: &Self) -> proto::state_machine::StateEntryChanges {
            next.0.iter().map(|(key, json)| (key.clone(), Some(json.clone()))).collect()
        }

        fn from_entries(entries: &StateEntryMap) -> Result<Self, InvalidStateEntryError> {
            Ok(Self(entries.clone()))
        }
    }

    #[test]
    fn follower_receives_only_changes_if_the_sender_knows_its_entries() {
        let voter = SentStates::default();
        let other_voter = SentStates::default();
        let mut base = None;
        let mut send = |sender: &SentStates, entries: &[(&str, &str)]| {
            let state =
                Entries(entries.iter().map(|entry| (entry.0.into(), entry.1.into())).collect());
            let digest = base.as_ref().map(|base: &Arc<EncodedState>| base.digest);
            let json = serde_json::to_vec(&sender.respond(GroupInfo::default(), &state, digest));
            let response: MetadataStateResponse = serde_json::from_slice(&json.unwrap()).unwrap();
            let sent: Vec<_> = response.parts.iter().flatten().map(|part| part.0.clone()).collect();
            assert_eq!(response.into_parts(&mut base).unwrap().1, Some(state));
            sent.join(" ")
        };
        assert_eq!(send(&voter, &[("revision", "1"), ("a", "1"), ("b", "{}")]), "a b revision");
        assert_eq!(send(&voter, &[("revision", "2"), ("b", "{}"), ("c", "[]")]), "c revision");
        // The group was rebuilt, and its second revision differs now.
        other_voter.respond(
            GroupInfo::default(),
            &Entries([("revision".into(), "2".into()), ("d".into(), "4".into())].into()),
            None,
        );
        assert_eq!(send(&other_voter, &[("revision", "3"), ("d", "4")]), "d revision");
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
