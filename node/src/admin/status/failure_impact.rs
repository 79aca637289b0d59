//! Says what the loss of one more node, zone or region would cost. Pure.
//!
//! Nodes that are unreachable now count as lost already.

use super::failure_tolerance::reachable_in_sync_nodes;
use crate::shard_list::format_shards;
use proto::{
    id::{NodeId, ShardId},
    plural::counted,
};
use raft::placement::Placement;
use registry::{Registry, region::Region};
use std::collections::{BTreeMap, BTreeSet};
use wire::v1;

const GLOBAL_MAJORITY_LOST: &str =
    "the global Raft group loses its majority: definitions, tokens and regions cannot be changed";

pub struct ImpactInputs<'a> {
    pub registry: &'a Registry,
    pub placement: &'a Placement,
    pub alive: &'a BTreeSet<NodeId>,
    pub regional_voters: &'a BTreeSet<NodeId>,
    /// Each with the name of its region.
    pub global_voters: &'a BTreeMap<NodeId, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    DataLoss,
    Degraded,
    None,
}

type Consequences = Vec<(Severity, String)>;

impl ImpactInputs<'_> {
    pub fn describe_all(&self) -> Vec<v1::FailureImpact> {
        let replicas = self.placement.shards.iter().map(|(shard, config)| {
            (*shard, reachable_in_sync_nodes(self.placement, config, self.alive))
        });
        let replicas: BTreeMap<_, _> = replicas.into_iter().collect();
        let mut members: Vec<_> = self
            .placement
            .nodes
            .values()
            .filter(|member| self.alive.contains(&member.node))
            .collect();
        members.sort_by_key(|member| &member.name);
        let mut zones = BTreeMap::<&str, BTreeSet<NodeId>>::new();
        let mut impacts = Vec::new();
        for member in members {
            zones.entry(&member.zone).or_default().insert(member.node);
            impacts.push(new_impact(
                "node",
                &member.name,
                self.lose_nodes(&[member.node].into(), &replicas),
            ));
        }
        for (zone, nodes) in zones.iter().filter(|(_, nodes)| nodes.len() > 1) {
            impacts.push(new_impact("zone", zone, self.lose_nodes(nodes, &replicas)));
        }
        for region in
            self.registry.regions.values().filter(|region| !region.state.is_lost_or_removed())
        {
            impacts.push(new_impact(
                "region",
                region.settings.name.as_str(),
                self.lose_region(region),
            ));
        }
        impacts
    }

    /// `replicas` has the reachable nodes that are in sync for each shard.
    fn lose_nodes(
        &self,
        lost: &BTreeSet<NodeId>,
        replicas: &BTreeMap<ShardId, BTreeSet<NodeId>>,
    ) -> Consequences {
        let min_in_sync = self.placement.policy.map_or(1, |policy| usize::from(policy.min_in_sync));
        let mut without_replica = Vec::new();
        let mut without_writes = Vec::new();
        let mut failovers = 0;
        for (shard, nodes) in replicas.iter().filter(|(_, nodes)| !nodes.is_disjoint(lost)) {
            match nodes.difference(lost).count() {
                0 => without_replica.push(*shard),
                remaining if remaining < min_in_sync => without_writes.push(*shard),
                _ => {
                    failovers +=
                        usize::from(lost.contains(&self.placement.shards[shard].primary.node));
                }
            }
        }
        let mut consequences = Consequences::new();
        if !without_replica.is_empty() {
            let text = format!(
                "no other reachable replica has all writes of {}",
                format_shards(&without_replica)
            );
            consequences.push((Severity::DataLoss, text));
        }
        if !without_writes.is_empty() {
            let text = format!(
                "writes to {} are refused until {min_in_sync} replicas are in sync again",
                format_shards(&without_writes)
            );
            consequences.push((Severity::Degraded, text));
        }
        let mut gateways = self
            .placement
            .nodes
            .values()
            .filter(|member| member.is_gateway && self.alive.contains(&member.node));
        if gateways.all(|member| lost.contains(&member.node)) {
            consequences
                .push((Severity::Degraded, "the region has no gateway for its clients".into()));
        }
        if self.loses_majority(self.global_voters.keys().copied(), |node| lost.contains(&node)) {
            consequences.push((Severity::Degraded, GLOBAL_MAJORITY_LOST.into()));
        }
        if self.loses_majority(self.regional_voters.iter().copied(), |node| lost.contains(&node)) {
            let text = "the region's Raft group loses its majority: no primary is replaced and no replica is added";
            consequences.push((Severity::Degraded, text.into()));
        } else if failovers > 0 {
            let text = format!(
                "writes to {} wait a moment for a new primary",
                counted(failovers, "shard")
            );
            consequences.push((Severity::None, text));
        }
        consequences
    }

    fn lose_region(&self, region: &Region) -> Consequences {
        let is_other =
            |id: &_| *id != region.id && !self.registry.regions[id].state.is_lost_or_removed();
        let only_here = self.registry.declared_views().filter(|view| {
            let regions = self.registry.residency_regions(view.residency);
            regions.contains(&region.id) && !regions.iter().any(is_other)
        });
        let mut consequences = Consequences::new();
        if let streams @ 1.. = only_here.clone().filter(|view| view.stream.is_some()).count() {
            consequences.push((
                Severity::DataLoss,
                format!("no other region has the events of {}", counted(streams, "stream")),
            ));
        }
        if let views @ 1.. = only_here.filter(|view| view.stream.is_none()).count() {
            consequences.push((
                Severity::DataLoss,
                format!("no other region has the rows of {}", counted(views, "view")),
            ));
        }
        if !self.registry.regions.keys().any(is_other) {
            consequences.push((
                Severity::Degraded,
                "it is the only region, so all lookups and writes stop".into(),
            ));
            return consequences;
        }
        let is_in_region = |node| self.global_voters[&node] == region.settings.name.as_str();
        if self.loses_majority(self.global_voters.keys().copied(), is_in_region) {
            consequences.push((Severity::Degraded, GLOBAL_MAJORITY_LOST.into()));
        }
        if let sources @ 1.. =
            self.registry.sources.values().filter(|source| source.region == region.id).count()
        {
            consequences.push((
                Severity::Degraded,
                format!("no other region reads the topic of {}", counted(sources, "source")),
            ));
        }
        if region.state.can_have_unreplicated_writes() {
            let text = "its clients must call another region, which lacks its last writes until it returns";
            consequences.push((Severity::Degraded, text.into()));
        }
        consequences
    }

    /// Voters of other regions count as reachable, since their heartbeats do not arrive here.
    fn loses_majority(
        &self,
        voters: impl Iterator<Item = NodeId> + Clone,
        is_lost: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_reachable =
            |node: &NodeId| self.alive.contains(node) || !self.placement.nodes.contains_key(node);
        let remaining = voters.clone().filter(is_reachable).filter(|node| !is_lost(*node)).count();
        voters.clone().any(&is_lost) && remaining <= voters.count() / 2
    }
}

fn new_impact(scope: &str, name: &str, mut consequences: Consequences) -> v1::FailureImpact {
    consequences.sort_by_key(|(severity, _)| *severity);
    let severity = match consequences.first().map_or(Severity::None, |(severity, _)| *severity) {
        Severity::DataLoss => "data_loss",
        Severity::Degraded => "degraded",
        Severity::None => "none",
    };
    v1::FailureImpact {
        scope: scope.into(),
        name: name.into(),
        severity: severity.into(),
        consequences: consequences.into_iter().map(|(_, text)| text).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::test_fixtures::region;
    use std::sync::Arc;

    const DEFINITIONS: &str = "
project: shop
views:
  - { name: everywhere, features: [{ name: a, type: int64 }] }
  - { name: at_home, regions: [eu], features: [{ name: a, type: int64 }] }
";

    /// Nodes 1 to 3 vote in the region. The global voters are node 1, and one in each other region.
    fn describe(placement: &Placement, alive: &[u64]) -> Vec<String> {
        let catalog = registry::testing::catalog_with(&["eu", "us", "ap"], DEFINITIONS);
        let global_voters = [(1, "eu"), (11, "us"), (21, "ap")]
            .map(|(node, region)| (NodeId(node), region.to_owned()));
        let inputs = ImpactInputs {
            registry: catalog.registry(),
            placement,
            alive: &alive.iter().copied().map(NodeId).collect(),
            regional_voters: &[1, 2, 3].map(NodeId).into(),
            global_voters: &global_voters.into(),
        };
        let describe = |impact: v1::FailureImpact| {
            format!(
                "{} {} {}: {}",
                impact.scope,
                impact.name,
                impact.severity,
                impact.consequences.join("; ")
            )
        };
        inputs.describe_all().into_iter().map(describe).collect()
    }

    #[test]
    fn healthy_region_loses_nothing_with_a_node_and_only_its_own_views_with_itself() {
        let impacts = describe(&region(3, &[&[1, 2], &[2, 3]]), &[1, 2, 3]);
        assert_eq!(impacts[0], "node eu-1 none: writes to 1 shard wait a moment for a new primary");
        assert_eq!(impacts[2], "node eu-3 none: ");
        assert!(
            impacts[3].starts_with(
                "region eu data_loss: no other region has the rows of 1 view; its clients"
            ),
            "{impacts:?}"
        );
        assert!(impacts[4].starts_with("region us degraded: its clients"), "{impacts:?}");
    }

    #[test]
    fn unreachable_node_counts_as_lost() {
        let impacts = describe(&region(3, &[&[1, 2], &[2, 3]]), &[2, 3]);
        assert!(
            impacts[0].starts_with("node eu-2 data_loss: no other reachable replica has all writes of shard 0; the region's Raft group"),
            "{impacts:?}"
        );
        assert!(impacts[3].starts_with("region us degraded: the global Raft group"), "{impacts:?}");
    }

    #[test]
    fn zone_with_both_replicas_of_a_shard_loses_data_and_too_few_replicas_stop_writes() {
        let mut placement = region(3, &[&[1, 2], &[2, 3]]);
        Arc::make_mut(placement.nodes.get_mut(&NodeId(2)).unwrap()).zone = "z1".into();
        placement.policy.as_mut().unwrap().min_in_sync = 2;
        let impacts = describe(&placement, &[1, 2, 3]);
        assert_eq!(
            impacts[2],
            "node eu-3 degraded: writes to shard 1 are refused until 2 replicas are in sync again"
        );
        assert!(
            impacts[3].starts_with(
                "zone z1 data_loss: no other reachable replica has all writes of shard 0;"
            ),
            "{impacts:?}"
        );
    }
}
