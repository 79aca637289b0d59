//! The settings of a node that runs in a pod.

use super::{ClusterConfig, NodeConfig, load};
use serde::{Deserialize, Serialize};
use std::{iter, path::PathBuf};

/// Settings for a node that runs in a Kubernetes pod. With this section, the node calls the
/// Kubernetes API using the pod's service account. The Helm chart fills in these settings for you.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct KubernetesSection {
    /// The name of the Kubernetes node that runs the pod. Atoll uses that node's
    /// `topology.kubernetes.io/zone` label in place of `node.zone`, or the node's name if the label
    /// is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stateful_set: Option<StatefulSetSection>,
}

/// Settings for the pods of the `StatefulSet` that stores a region's rows. These pods create the
/// cluster or the region, publish tokens in a Secret, and adjust the region when you scale the
/// `StatefulSet`. `node.name` must be the pod's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StatefulSetSection {
    /// The name of the `StatefulSet`. Its volume claim template must be named `data`.
    pub name: String,
    /// The name of an existing Secret. The region's leader adds any of these keys that are missing
    /// from the Secret: `authority.pem`, `admin-token`, `metrics-token`, `gateway-join-token` and
    /// `join-token`.
    pub secret: String,
    /// The path of a `cluster.toml` that defines this region.
    pub cluster_file: PathBuf,
    /// If true, pod 0 creates a new cluster, unless the Secret already contains a `join-token`. If
    /// false, the pods add their region to the existing cluster at `cluster.seeds`.
    pub creates_cluster: bool,
    /// The name of a Secret whose key `join-token` contains the join token of a region that does not
    /// create the cluster. The region's leader updates that token after each rotation of the
    /// certificate authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_secret: Option<String>,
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
