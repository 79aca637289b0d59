//! Chooses the voters of the regional Raft group. The group grows, replaces lost and draining
//! voters, and drops removed nodes.

use super::{ControllerEffect, PlacementController};
use crate::placement::voters::{self, VoterCandidate, VoterSpread};
use proto::id::NodeId;
use std::collections::BTreeSet;

impl PlacementController {
    pub(super) fn decide_voters(
        &mut self,
        now_millis: u64,
        leading_since_millis: u64,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let voter_lost_after_millis = self.settings.voter_lost_after_millis;
        let is_change_pending = self.voters_proposed_at_millis.is_some_and(|proposed_at_millis| {
            now_millis.saturating_sub(proposed_at_millis) < voter_lost_after_millis
        });
        // Removed nodes lose their vote, even if no other node can replace them. Before the first
        // node of a group registers, the group has no members.
        let members = &self.placement.nodes;
        let present: BTreeSet<NodeId> =
            self.voters.iter().filter(|node| members.contains_key(node)).copied().collect();
        if present.is_empty() || is_change_pending {
            return;
        }
        let lost_voters = self.lost_voters(now_millis, leading_since_millis);
        let candidates = self.candidates(now_millis);
        let new_voters =
            voters::select_voters(&candidates, &present, &lost_voters, VoterSpread::Zones);
        if new_voters != self.voters {
            self.voters_proposed_at_millis = Some(now_millis);
            effects.push(ControllerEffect::SetVoters(new_voters));
        }
    }

    fn candidates(&self, now_millis: u64) -> Vec<VoterCandidate> {
        self.placement
            .nodes
            .values()
            .filter(|member| self.placement.may_vote(member))
            .map(|member| VoterCandidate {
                node: member.node,
                domain: member.zone.clone(),
                is_reachable: self.reported_recently(now_millis, member.node),
            })
            .collect()
    }

    fn reported_recently(&self, now_millis: u64, node: NodeId) -> bool {
        let report = self.reports.get(&node);
        report.is_some_and(|report| {
            now_millis.saturating_sub(report.reported_at_millis) < self.settings.lost_after_millis
        })
    }

    fn lost_voters(&self, now_millis: u64, leading_since_millis: u64) -> BTreeSet<NodeId> {
        let is_lost = |node: &&NodeId| {
            let last_report_millis =
                self.reports.get(node).map_or(0, |report| report.reported_at_millis);
            let silence_millis =
                now_millis.saturating_sub(last_report_millis.max(leading_since_millis));
            // A new node with the name of a silent voter replaces it, so the voter does not return.
            let reported_recently = |node| self.reported_recently(now_millis, node);
            let is_replaced =
                || voters::has_replacement(&self.placement.nodes, **node, reported_recently);
            silence_millis >= self.settings.voter_lost_after_millis
                || (silence_millis >= self.settings.lost_after_millis && is_replaced())
        };
        self.voters.iter().filter(is_lost).copied().collect()
    }
}
