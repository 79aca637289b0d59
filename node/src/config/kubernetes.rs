//! The settings of a node that runs in a pod.

use super::{ClusterConfig, NodeConfig, load};
use serde::{Deserialize, Serialize};
use std::{iter, path::PathBuf};

/// For a node in a pod, which then calls the API server with its service account. The Helm chart sets all
/// of this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct KubernetesSection {
    /// The Kubernetes node that runs the pod. Its label `topology.kubernetes.io/zone`, or else its name,
    /// replaces `node.zone`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stateful_set: Option<StatefulSetSection>,
}

/// For the pods of the `StatefulSet` that stores a region's rows. They create the cluster or the region,
/// hand out tokens, and follow the number of replicas. `node.name` must be the pod's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StatefulSetSection {
    /// The name of the set. Its volume claim template is named `data`.
    pub name: String,
    /// An existing Secret. The region's leader adds the keys that it lacks: `authority.pem`,
    /// `admin-token`, `metrics-token`, `gateway-join-token` and `join-token`.
    pub secret: String,
    /// A `cluster.toml` with this region.
    pub cluster_file: PathBuf,
    /// If true, pod 0 creates the cluster unless the Secret has a `join-token`. If false, the pods add
    /// their region to the cluster of their seeds.
    pub creates_cluster: bool,
}

impl NodeConfig {
    pub fn stateful_set(&self) -> Option<&StatefulSetSection> {
        self.kubernetes.as_ref()?.stateful_set.as_ref()
    }
}

impl StatefulSetSection {
    /// The number of the pod with this name; `None` if it is no pod of the set.
    pub fn ordinal_of(&self, pod: &str) -> Option<u32> {
        pod.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()
    }

    pub fn load_cluster_config(&self) -> anyhow::Result<ClusterConfig> {
        let (config, _): (ClusterConfig, _) = load(&self.cluster_file, iter::empty())?;
        config.check()?;
        Ok(config)
    }
}
