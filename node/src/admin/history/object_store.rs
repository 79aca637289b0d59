//! Checks a request to set the region's object store, and decides what it means. The region's leader then moves the
//! history, in [`history::store_move`].

use crate::{config::ObjectStoreSection, membership::gossip::liveness::Liveness, node::Node};
use anyhow::{Context as _, anyhow, bail, ensure};
use async_trait::async_trait;
use datapath::error::ApiError;
use futures::future::try_join_all;
use gateway::admin::{AdminCallHandler, AdminContext};
use history::{RegionRecord, store_move::FORWARDING_ADDRESS};
use net::object_location::ObjectLocation;
use peer::{Call, Handler, Json, PeerHandlerError, TrafficClass};
use proto::{format::ClusterFormat, id::NodeId, reason::ErrorReason};
use registry::{
    RegistryRequest,
    earlier_history::HistoryFolder,
    region::{ObjectStoreConfig, Region},
    store_change::{StoreChange, StoreMove},
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use wire::v1;

/// The client of an object store would retry for minutes.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The folder of the objects with which the nodes try a store, below the root of the history.
const PROBES: &str = "probes";

/// Asks a node whether it can read and write an object that the caller has just written.
#[derive(Serialize, Deserialize)]
pub struct ProbeStore {
    store: ObjectStoreConfig,
    path: String,
}

impl Call for ProbeStore {
    const NUMBER: u8 = 70;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Result<(), String>;
    type Encoding = Json;
}

/// Sets the region's object store, and probes a new one for other nodes.
pub struct ObjectStoreHandler {
    pub node: Arc<Node>,
    pub liveness: Liveness,
}

#[async_trait]
impl Handler<ProbeStore> for ObjectStoreHandler {
    async fn call(
        &self,
        _: NodeId,
        probe: ProbeStore,
    ) -> Result<Result<(), String>, PeerHandlerError> {
        let cluster = self.node.cluster;
        let check = async {
            let object = history::open_root(Some(&probe.store), None, cluster)?.join(&probe.path);
            let bytes = object.get().await?.context(
                "it does not see the files of other nodes there; all nodes must share the store",
            )?;
            anyhow::Ok(object.put(bytes).await?)
        };
        Ok(in_time(check).await.map_err(|error| format!("{error:#}")))
    }
}

impl AdminCallHandler<v1::SetObjectStoreRequest> for ObjectStoreHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::SetObjectStoreRequest,
    ) -> Result<v1::SetObjectStoreResponse, ApiError> {
        let suffix = crate::admin::dry_run_suffix(request.dry_run);
        context.note.write(format!(
            "set the object store of region {} to {}{suffix}",
            request.region, request.url
        ));
        self.set_object_store(&context.caller.author(), request).await
    }
}

/// What a request leads to.
struct Decision {
    change: Option<StoreChange>,
    summary: String,
}

impl Decision {
    const fn new(change: StoreChange, summary: String) -> Self {
        Self { change: Some(change), summary }
    }
}

impl ObjectStoreHandler {
    /// Repeating a request changes nothing, and does not touch the stores.
    pub(crate) async fn set_object_store(
        &self,
        author: &str,
        request: v1::SetObjectStoreRequest,
    ) -> Result<v1::SetObjectStoreResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let region = &catalog.registry().regions[&self.node.region.id()];
        let decision = self.decide_on_store(region, &request).await;
        let Decision { change, summary } = decision
            .map_err(|error| ApiError::new(ErrorReason::InvalidRequest, format!("{error:#}")))?;
        let is_moving = match &change {
            Some(change) => matches!(change, StoreChange::BeginMove(_)),
            None => matches!(region.store_move, Some(StoreMove::Copying { .. })),
        };
        let is_copying = is_moving && catalog.registry().list_awaited_regions(region).is_empty();
        if let Some(change) = change.filter(|_| !request.dry_run) {
            let request = RegistryRequest::ChangeStore {
                region: region.id,
                store_epoch: region.store_epoch,
                change,
            };
            self.node.global.change(author, None, request).await?;
        }
        Ok(v1::SetObjectStoreResponse { summary, is_copying, store_epoch: region.store_epoch })
    }

    async fn decide_on_store(
        &self,
        region: &Region,
        request: &v1::SetObjectStoreRequest,
    ) -> anyhow::Result<Decision> {
        let name = &region.settings.name;
        ensure!(
            request.region == name.as_str(),
            "this gateway belongs to region {name}; use a gateway of region {}, so that its nodes can try the store",
            request.region
        );
        let url = &request.url;
        let section = ObjectStoreSection { url: url.clone(), endpoint: request.endpoint.clone() };
        section.check()?;
        let store = section.to_registry();
        // The store of `atoll serve --single` is not in the registry.
        let is_present = match (&region.settings.objects, &self.node.components.history_store) {
            (Some(present), _) => present.is_meant_by(&store),
            (None, default) => default.as_ref().is_some_and(|default| store.has_url(default.url())),
        };
        match &region.store_move {
            Some(StoreMove::Copying { target }) if is_present => {
                let summary = format!(
                    "region {name} cancels the move to {}, and keeps its history in {url}",
                    target.url
                );
                Ok(Decision::new(StoreChange::Cancel, summary))
            }
            Some(unfinished) if is_present && request.accept_loss => {
                let summary = format!(
                    "region {name} gives up its files in {}; if they still exist, delete them, \
                     because Atoll can no longer erase keys from them",
                    unfinished.other_url()
                );
                Ok(Decision::new(StoreChange::EndMove, summary))
            }
            _ if is_present => Ok(Decision {
                change: None,
                summary: format!("region {name} has its history in {url}"),
            }),
            Some(copying @ StoreMove::Copying { target }) if !request.accept_loss => {
                let summary = self.node.global.catalog().registry().describe_move(region, copying);
                ensure!(
                    target.is_meant_by(&store),
                    "{summary}; to cancel that, set the present store again"
                );
                Ok(Decision { change: None, summary })
            }
            _ => self.decide_on_new_store(region, store, request.accept_loss).await,
        }
    }

    async fn decide_on_new_store(
        &self,
        region: &Region,
        mut store: ObjectStoreConfig,
        accept_loss: bool,
    ) -> anyhow::Result<Decision> {
        let catalog = self.node.global.catalog();
        let has_scopes = catalog.registry().format >= ClusterFormat::SAFE_DEFAULTS;
        ensure!(
            has_scopes || store.scope.is_none(),
            "a URL can name an AWS region or Azure account only after the upgrade of all nodes is finished"
        );
        let name = &region.settings.name;
        let url = store.url.clone();
        ensure!(
            store.endpoint.is_none() || !url.starts_with("file:"),
            "{url} is a folder, so it has no endpoint; leave the endpoint out, or use an s3:// URL"
        );
        let present = region.settings.objects.as_ref().filter(|present| present.has_url(&url));
        store.scope = store.scope.take().or_else(|| present?.scope.clone());
        let root = history::open_root(Some(&store), None, self.node.cluster)?;
        if has_scopes && store.scope.is_none() {
            store.scope = root.assumed_scope().map(str::to_owned);
        }
        if let Some((outer, _)) =
            url.split_once(&format!("/{}", HistoryFolder::path_of(self.node.cluster)))
        {
            bail!(
                "{url} is a folder of this cluster's history, and not a store; the store around it is {outer}"
            );
        }
        let hint = if store.endpoint.is_none() && !url.starts_with("file:") {
            ". For a server of your own, add --endpoint"
        } else {
            ""
        };
        self.probe_on_all_nodes(&store, &root).await.map_err(|error| anyhow!("{error:#}{hint}"))?;
        ensure!(
            in_time(root.join(FORWARDING_ADDRESS).get()).await?.is_none(),
            "this cluster has left {url} before, and cannot use it again; choose another path in that store"
        );
        let Some(history) = self.node.history.current().filter(|history| history.has_files())
        else {
            return Ok(Decision::new(
                StoreChange::Set(store),
                format!("region {name} begins its history in {url}"),
            ));
        };

        if let Some(present) = present
            && in_time(history::exists(&root)).await?
        {
            // If the old address still works, this lets a mere copy of the bucket fall behind.
            history.flush(u64::MAX, &[], STORE_TIMEOUT).await?;
            let archive = &self.node.regional.latest().archive;
            RegionRecord::check_store_is_current(&root, region.id, archive).await.context("the bucket at that endpoint is an incomplete copy; complete it, or move the history to an empty path")?;
            let summary =
                format!("region {name} reaches the same history in {url} through the new endpoint");
            // The leader records a scope that only this node's environment has named.
            let has_new_scope = present.scope != store.scope
                && (present.scope.is_some() || root.assumed_scope().is_none());
            if !has_new_scope {
                return Ok(Decision::new(StoreChange::SetEndpoint(store.endpoint), summary));
            }
            if let Some(unfinished) = &region.store_move {
                bail!("{}; wait until `atoll status` no longer says so", unfinished.describe());
            }
            return Ok(Decision::new(StoreChange::Set(store), summary));
        }
        if !accept_loss {
            if let Some(unfinished) = &region.store_move {
                bail!(
                    "{}; wait until `atoll status` no longer says so. If that store is gone, set the present one again with --accept-loss",
                    unfinished.describe()
                );
            }
            catalog.registry().check_can_move(region, &store)?;
        }
        let paths = in_time(root.list()).await?;
        ensure!(
            paths.iter().all(|path| path.starts_with(PROBES)),
            "{} has files already; Atoll copies the history itself, so choose an empty path",
            root.url()
        );
        let read_old_store = async {
            let old_root = history.root.as_ref().map_err(|problem| anyhow!("{problem}"))?;
            ensure!(history::exists(old_root).await?, "{} has no history", old_root.url());
            Ok(old_root)
        };
        match (in_time(read_old_store).await, accept_loss) {
            (Ok(old_root), false) => {
                let probe = old_root.join(PROBES).join("before-move");
                let write_and_delete = async {
                    probe.put("".into()).await?;
                    probe.delete().await
                };
                in_time(write_and_delete)
                    .await
                    .context("a move must also write to the old store, and delete its files")?;
                for sharer in catalog.registry().list_sharers(region) {
                    in_time(check_shares_folder(region, sharer, old_root)).await?;
                }
                let summary = if catalog.registry().list_awaited_regions(region).is_empty() {
                    format!(
                        "region {name} copies its history to {url}, switches to it, and later deletes the old files"
                    )
                } else {
                    let copying = StoreMove::Copying { target: store.clone() };
                    catalog.registry().describe_move(region, &copying)
                };
                Ok(Decision::new(StoreChange::BeginMove(store), summary))
            }
            (Ok(_), true) => bail!(
                "the old store still has the history, so nothing needs to be lost; leave out --accept-loss"
            ),
            (Err(error), false) => bail!(
                "the old store cannot be read: {error:#}. If it is gone for good, begin a new history with \
                 `atoll region set-object-store --accept-loss`"
            ),
            (Err(_), true) => {
                let mut summary = format!(
                    "region {name} begins a new history in {url}, and training sets refuse \
                     earlier examples; if the old files ever return, delete them, because Atoll \
                     can no longer erase keys from them"
                );
                if let Some(unfinished) = &region.store_move {
                    summary +=
                        &format!(". The same holds for its files in {}", unfinished.other_url());
                }
                Ok(Decision::new(StoreChange::Set(store), summary))
            }
        }
    }

    /// Finds missing credentials, and folders that exist on only one machine, before anything depends on the store.
    async fn probe_on_all_nodes(
        &self,
        store: &ObjectStoreConfig,
        root: &ObjectLocation,
    ) -> anyhow::Result<()> {
        let path = format!("{PROBES}/{:016x}", self.node.components.entropy.id());
        let object = root.join(&path);
        let probe = &ProbeStore { store: store.clone(), path };
        let placement = self.node.regional.latest();
        let mut others: Vec<_> = placement.nodes.values().cloned().collect();
        others.retain(|member| {
            member.node != self.node.region.node_id()
                && (!member.is_stateless() || self.liveness.is_alive(member.node))
        });
        let probes = others.into_iter().map(|member| async move {
            let name = &member.name;
            let answer = self.node.mesh.call(member.node, probe, 2 * STORE_TIMEOUT).await;
            answer
                .with_context(|| {
                    format!(
                        "node {name} cannot test the object store; start or remove that node first"
                    )
                })?
                .map_err(|problem| {
                    anyhow!(
                        "node {name} cannot use {} from its own environment: {problem}",
                        store.url
                    )
                })
        });
        let check = in_time(history::check_put_if_absent(&object)).await;
        check.with_context(|| {
            format!(
                "node {} cannot use {} from its own environment",
                self.node.settings.node.name, store.url
            )
        })?;
        if root.can_sign_urls()
            && let Err(error) =
                in_time(root.sign_urls(std::slice::from_ref(&probe.path), STORE_TIMEOUT)).await
        {
            tracing::warn!(
                "this node cannot sign URLs, so training sets will download the history through \
                 the gateway, which is slower: {error:#}"
            );
        }
        let result = try_join_all(probes).await;
        in_time(object.delete()).await?;
        result.map(drop)
    }
}

/// One region copies the files of all. If an equal URL meant another store in one of them, its files
/// would be left behind.
async fn check_shares_folder(
    region: &Region,
    sharer: &Region,
    root: &ObjectLocation,
) -> anyhow::Result<()> {
    // A decommissioned region may have left before its first publication.
    let can_lack_files =
        !sharer.state.holds_data() && sharer.settings.objects == region.settings.objects;
    ensure!(
        can_lack_files || history::has_published(root, sharer.id).await?,
        "region {} has the same URL, but none of its files are in {}; if it is new, try again \
         after `atoll history flush`",
        sharer.settings.name,
        root.url()
    );
    Ok(())
}

async fn in_time<T, E: Into<anyhow::Error>>(
    request: impl Future<Output = Result<T, E>>,
) -> anyhow::Result<T> {
    let Ok(result) = timeout(STORE_TIMEOUT, request).await else {
        bail!(
            "the store did not answer within {STORE_TIMEOUT:?}; check its endpoint, and the credentials in the node's environment"
        );
    };
    result.map_err(Into::into)
}
