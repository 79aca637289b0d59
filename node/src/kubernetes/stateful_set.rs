//! Keeps a region in step with the `StatefulSet` of its nodes.
//!
//! Kubernetes deletes a surplus pod without asking. The pod drains itself before it stops. The region's
//! leader then removes it, and only then deletes its volume.

use super::{
    RETRY_INTERVAL, RegionAdmin,
    api::{ApiServer, ApiServerError},
    secret::{JOIN_TOKEN, Secret, SecretKeeper},
};
use crate::{
    config::{ClusterConfig, NodeConfig, ObjectStoreSection, StatefulSetSection},
    membership::{
        cluster_init::{InitOptions, InitOverrides, InitRequest, check_can_init, probe},
        departures,
        safe_stop::SafeStop,
    },
    storage::NodeStorage,
};
use anyhow::{Context as _, bail, ensure};
use metadata::{MetadataGroups, group::MetadataGroup};
use net::network::Network;
use proto::id::NodeId;
use raft::placement::{Placement, PlacementCommand, RegisteredNode};
use reqwest::StatusCode;
use runtime::workers::{Workers, record_error};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use wire::v1::SetObjectStoreRequest;

/// The annotation of the `StatefulSet` that has the keys of `[region.object_store]`, as JSON.
const OBJECT_STORE_ANNOTATION: &str = "atoll/object-store";

/// How often the region's leader reads the Secret.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long a stop waits for the API server before it assumes that the pod is only restarted.
const STOP_QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stop waits for a 401 to pass. The API server also answers 401 if it merely fails to
/// look up the service account.
const UNAUTHORIZED_PATIENCE: Duration = Duration::from_secs(20);

/// A pod without a cluster, and what it needs to create one.
pub struct Founder {
    pub pod: String,
    pub seeds: Vec<String>,
    pub network: Arc<dyn Network>,
    pub me: peer::LocalNode,
    pub requests: mpsc::Sender<InitRequest>,
}

#[derive(Clone)]
pub struct StatefulSet {
    api: ApiServer,
    settings: StatefulSetSection,
    cluster_config: ClusterConfig,
}

impl StatefulSet {
    pub(super) fn new(
        api: ApiServer,
        settings: StatefulSetSection,
        node: &NodeConfig,
    ) -> anyhow::Result<Self> {
        let name = &node.node.name;
        let set = &settings.name;
        ensure!(
            settings.ordinal_of(name).is_some(),
            "node.name is {name:?}, which is not a pod of the StatefulSet {set}; set it to the pod's name"
        );
        let cluster_config = settings.load_cluster_config()?;
        check_can_init(node, &cluster_config)?;
        Ok(Self { api, settings, cluster_config })
    }

    /// Lets pod 0, which belongs to no cluster, create one unless the Secret or another pod has one.
    pub fn start_founder(&self, founder: Founder, workers: &Workers) {
        if !self.settings.creates_cluster || self.settings.ordinal_of(&founder.pod) != Some(0) {
            return;
        }
        let set = self.clone();
        workers.spawn_job("cluster-founder", async move {
            while let Err(error) = set.found_cluster(&founder).await {
                tracing::warn!(%error, "the cluster cannot be created yet; retrying");
                record_error(error);
                sleep(RETRY_INTERVAL).await;
            }
        });
    }

    async fn found_cluster(&self, founder: &Founder) -> anyhow::Result<()> {
        let Founder { seeds, network, me, requests, .. } = founder;
        let secret = &self.settings.secret;
        if Secret::fetch(&self.api, secret).await?.get(JOIN_TOKEN).is_some() {
            tracing::info!(
                "the Secret {secret} belongs to a cluster, so this node joins it; if all volumes of that cluster are \
                 gone and you want a new one, uninstall the release and delete the Secret"
            );
            return Ok(());
        }
        // A pod that starts late may have the volume of a cluster whose Secret is lost.
        let replicas = self.count_replicas().await?;
        for seed in seeds {
            let ordinal = seed.split('.').next().and_then(|pod| self.settings.ordinal_of(pod));
            if ordinal.is_some_and(|ordinal| (1..replicas).contains(&u64::from(ordinal))) {
                let has_answered = probe(&**network, me, seed).await.is_some();
                ensure!(has_answered, "{seed} has not said yet whether it belongs to a cluster");
            }
        }
        // The other seeds are pods that the `StatefulSet` does not have.
        let overrides = InitOverrides { ignores_silent_seeds: true, ..Default::default() };
        let options = InitOptions { config: self.cluster_config.clone(), restore: None, overrides };
        let (reply, response) = oneshot::channel();
        // The queue is closed once the node belongs to a cluster.
        let _ = requests.send(InitRequest { options, reply }).await;
        match response.await {
            Ok(Err(refusal)) => bail!(refusal),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    pub fn start_workers(
        &self,
        admin: &Arc<RegionAdmin>,
        storage: &Arc<dyn NodeStorage>,
        workers: &Workers,
    ) {
        let state = (self.clone(), Arc::clone(admin), Arc::downgrade(storage));
        workers
            .spawn("kubernetes", state, |(set, admin, storage)| set.run_on_leader(admin, storage));
        workers.spawn(
            "kubernetes-object-store",
            (self.clone(), Arc::clone(admin)),
            |(set, admin)| set.follow_object_store(admin),
        );
        workers.spawn_job(
            "drain-end",
            end_drain(admin.node.regional.clone(), admin.node.me().clone()),
        );
    }

    async fn run_on_leader(self, admin: Arc<RegionAdmin>, storage: Weak<dyn NodeStorage>) {
        let mut keeper = SecretKeeper::default();
        let settings = &self.settings;
        loop {
            admin.node.regional.wait_until_leader().await;
            let complete_secret = async {
                let secret = Secret::fetch(&self.api, &settings.secret).await?;
                let storage = storage.upgrade().context("the node is stopping")?;
                keeper
                    .complete(&self.api, &secret, settings.creates_cluster, &admin, &*storage)
                    .await
            };
            let results = [
                complete_secret.await,
                self.renew_join_token(&admin).await,
                self.remove_surplus_nodes(&admin).await,
            ];
            for error in results.into_iter().filter_map(Result::err) {
                record_error(&error);
                tracing::warn!(
                    error = format!("{error:#}"),
                    "the region is not in step with Kubernetes; retrying"
                );
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn renew_join_token(&self, admin: &RegionAdmin) -> anyhow::Result<()> {
        let Some(name) = &self.settings.join_secret else { return Ok(()) };
        let secret = Secret::fetch(&self.api, name).await?;
        Ok(secret
            .renew_join_token(&self.api, &admin.node.global.catalog().registry().access)
            .await?)
    }

    /// Gives the region the object store that the chart's values name. They are read from the API server, because with a
    /// mounted file, a leader that still had the old values would cancel the move.
    async fn follow_object_store(self, admin: Arc<RegionAdmin>) -> anyhow::Result<()> {
        loop {
            admin.node.regional.wait_until_leader().await;
            let set = self.api.get(&self.api_path()).await?;
            if let Some(wanted) = set["metadata"]["annotations"][OBJECT_STORE_ANNOTATION].as_str() {
                let ObjectStoreSection { url, endpoint } = serde_json::from_str(wanted)
                    .with_context(|| {
                        format!("the annotation {OBJECT_STORE_ANNOTATION} is invalid")
                    })?;
                let request = SetObjectStoreRequest {
                    region: admin.node.region.name(),
                    url,
                    endpoint,
                    ..Default::default()
                };
                admin
                    .object_store
                    .set_object_store("kubernetes", request)
                    .await
                    .context("the chart's region.objectStore is not in effect")?;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn api_path(&self) -> String {
        format!(
            "/apis/apps/v1/namespaces/{}/statefulsets/{}",
            self.api.namespace, self.settings.name
        )
    }

    async fn remove_surplus_nodes(&self, admin: &RegionAdmin) -> anyhow::Result<()> {
        let RegionAdmin { node, liveness, .. } = admin;
        for member in node.regional.latest().nodes.values() {
            if member.is_stateless()
                || !departures::is_dispensable(node, liveness, member)
                || !self.is_surplus(member, self.count_replicas().await?)
            {
                continue;
            }
            // The claim goes first: after the removal, nothing would remember it. But it may belong to
            // a successor.
            if departures::find_successors(&node.regional.latest(), member).next().is_none() {
                self.delete_claim(&member.name).await?;
            }
            departures::propose(&node.regional, &PlacementCommand::Remove { node: member.node })
                .await?;
            tracing::info!(
                node = member.name,
                "a node was removed, because the StatefulSet has shrunk"
            );
        }
        Ok(())
    }

    async fn delete_claim(&self, pod: &str) -> Result<(), ApiServerError> {
        let claims = format!("/api/v1/namespaces/{}/persistentvolumeclaims", self.api.namespace);
        match self.api.delete(&format!("{claims}/data-{pod}")).await {
            Err(error) if error.has_status(StatusCode::FORBIDDEN) => {
                tracing::warn!(%error, pod, "the volume of a surplus node stays; delete its claim");
                Ok(())
            }
            Err(error) if !error.has_status(StatusCode::NOT_FOUND) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Zero replicas mean that the region is paused or uninstalled, and all volumes stay.
    fn is_surplus(&self, member: &RegisteredNode, replicas: u64) -> bool {
        let ordinal = self.settings.ordinal_of(&member.name);
        replicas > 0 && ordinal.is_some_and(|ordinal| u64::from(ordinal) >= replicas)
    }

    /// The number of pods that the set should have; 0 if it is gone.
    async fn count_replicas(&self) -> Result<u64, ApiServerError> {
        match self.api.get(&self.api_path()).await {
            Ok(set) if set["metadata"]["deletionTimestamp"].is_null() => {
                Ok(set["spec"]["replicas"].as_u64().unwrap_or(0))
            }
            Err(error) if !error.has_status(StatusCode::NOT_FOUND) => Err(error),
            Ok(_) | Err(_) => Ok(0),
        }
    }

    /// Waits until this pod can stop: at once if all pods are to stop, after a drain if it is surplus,
    /// and otherwise like any node.
    pub async fn prepare_stop(
        &self,
        me: &RegisteredNode,
        groups: &MetadataGroups,
        safe_stop: &SafeStop,
    ) {
        let stop_alone = async {
            while self.is_surplus_now(me).await && !drain(me.node, groups).await {
                sleep(RETRY_INTERVAL).await;
            }
            safe_stop.wait_until_safe().await;
        };
        let stop_together = async {
            while count_for_stop(|| self.count_replicas()).await != Some(0) {
                sleep(CHECK_INTERVAL).await;
            }
            tracing::info!("the StatefulSet wants no pods, so this one waits for no other");
        };
        tokio::select! {
            () = stop_alone => {}
            () = stop_together => {}
        }
    }

    async fn is_surplus_now(&self, me: &RegisteredNode) -> bool {
        let replicas = count_for_stop(|| self.count_replicas()).await;
        replicas.is_some_and(|replicas| self.is_surplus(me, replicas))
    }
}

/// Returns the number of wanted pods, or `None` if the API server does not say. An uninstall also
/// deletes the service account, so a lasting 401 counts as 0.
async fn count_for_stop<Count: Future<Output = Result<u64, ApiServerError>>>(
    count_replicas: impl Fn() -> Count,
) -> Option<u64> {
    let started = Instant::now();
    while started.elapsed() < UNAUTHORIZED_PATIENCE {
        match timeout(STOP_QUERY_TIMEOUT, count_replicas()).await.ok()? {
            Err(error) if error.has_status(StatusCode::UNAUTHORIZED) => {}
            result => return result.ok(),
        }
        sleep(RETRY_INTERVAL).await;
    }
    Some(0)
}

/// Begins the drain of this node unless it has begun. Returns whether it is complete.
async fn drain(me: NodeId, MetadataGroups { global, regional, .. }: &MetadataGroups) -> bool {
    let placement = regional.latest();
    let Some(member) = placement.nodes.get(&me) else {
        return true;
    };
    if !member.draining {
        let command = PlacementCommand::Drain { node: me, draining: true, fewer_copies: false };
        let result = departures::propose(regional, &command).await;
        tracing::info!(
            ?result,
            "the StatefulSet has shrunk, so this node moves its shards to the others"
        );
    }
    placement.is_drained(me)
        && !regional.voters().contains_key(&me)
        && !global.voters().contains_key(&me)
}

/// A pod that starts is wanted, also if its previous process was drained as surplus.
async fn end_drain(regional: MetadataGroup<Placement>, me: peer::LocalNode) {
    let mut placements = regional.watch();
    let is_registered = |placement: &Arc<Placement>| {
        placement.nodes.get(&me.node).is_some_and(|own| own.process_run == me.process_run)
    };
    let Ok(true) = placements
        .wait_for(is_registered)
        .await
        .map(|placement| placement.nodes[&me.node].draining)
    else {
        return;
    };
    let command = PlacementCommand::Drain { node: me.node, draining: false, fewer_copies: false };
    while let Err(error) = departures::propose(&regional, &command).await {
        record_error(error);
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_401_means_that_the_region_was_uninstalled() {
        for (refused_seconds, expected) in [(10, 3), (3_600, 0)] {
            let started = Instant::now();
            let count_replicas = || async move {
                if started.elapsed().as_secs() < refused_seconds {
                    return Err(ApiServerError::Refused(StatusCode::UNAUTHORIZED, String::new()));
                }
                Ok(3)
            };
            assert_eq!(count_for_stop(count_replicas).await, Some(expected));
        }
    }
}
