//! Makes a node part of a cluster: the one in its data directory, a new one, or that of its seeds.

use super::{CHECK_INTERVAL, INIT_TIMEOUT, MetadataStartup, NO_CLUSTER_MESSAGE};
use crate::{
    config::ClusterConfig,
    membership::{
        cluster_init::{self, InitOptions, InitOverrides, InitRequest, InitializedCluster},
        cluster_join::{JoinResponse, find_groups_through_seeds},
        enrollment,
    },
    start_error::MetadataError,
};
use anyhow::{Context as _, ensure};
use metadata::{group::MetadataGroup, raft_groups::LocalRaftGroups};
use net::https::read_file;
use peer::{
    PeerHandlerError,
    security::{self, AuthorityKeys, FIRST_TOKEN, NodeIdentity, NodeKey},
};
use proto::id::ClusterId;
use registry::{
    Registry, RegistryRequest,
    access::{AccessControl, ClusterSecurity, TokenSecret},
};
use runtime::workers::Workers;
use tokio::{sync::mpsc, time::sleep};

/// The inputs for starting the global group.
pub(super) struct GroupStartup<'a> {
    /// Receives the group once it has started.
    pub(super) groups: &'a LocalRaftGroups,
    pub(super) workers: &'a Workers,
}

/// The global group, if it was already started in order to initialize a cluster.
type StartedGlobalGroup = Option<MetadataGroup<Registry>>;

impl MetadataStartup<'_> {
    /// Waits until the node belongs to a cluster: the one in its data directory, one that is
    /// initialized here, or that of the seeds. The data directory is bound to the cluster last, so
    /// an interrupted initialization is repeated at the next start.
    pub(super) async fn join_or_init_cluster(
        &self,
        mut startup: GroupStartup<'_>,
        init_requests: &mut mpsc::Receiver<InitRequest>,
    ) -> Result<MetadataGroup<Registry>, MetadataError> {
        if let Some(cluster) = self.storage.cluster()? {
            if self.me.security.needs_certificate() {
                self.restore_credentials(cluster).await?;
            }
            self.me.cluster.join(cluster);
            return self.start_global_group(None, &mut startup).await;
        }
        let mut group = None;
        if let Some(config) = self.cluster_config {
            let overrides = InitOverrides::default();
            let options = InitOptions { config: config.clone(), restore: None, overrides };
            let (global, _) = self.init_cluster(&options, &mut group, &mut startup).await?;
            return Ok(global);
        }
        let join_response = async {
            if self.settings.cluster.seeds.is_empty() {
                self.report_waiting(NO_CLUSTER_MESSAGE.into());
                std::future::pending().await
            } else {
                self.request_credentials().await?;
                Ok::<_, MetadataError>(self.call_seeds_until_joined().await)
            }
        };
        tokio::pin!(join_response);
        // All nodes may have the same settings, so a node with seeds can be initialized too, as
        // long as none of the seeds belongs to a cluster.
        loop {
            let request = tokio::select! {
                response = &mut join_response => return self.join_cluster(&response?, group, &mut startup).await,
                request = init_requests.recv() => request.ok_or(MetadataError::Stopped)?,
            };
            let initialized = self.handle_init_request(request, &mut group, &mut startup);
            if let Some(global) = initialized.await? {
                return Ok(global);
            }
        }
    }

    /// Obtains new credentials for a member whose own have expired or are missing.
    async fn restore_credentials(&self, cluster: ClusterId) -> Result<(), MetadataError> {
        // The registry is not open yet. If it has a later step of a rotation, the node renews again.
        let authority = match NodeIdentity::load(self.storage)? {
            Some(identity) => Some(identity.credentials.authority),
            None => security::load_authority_certificate(self.storage)?,
        };
        let access = AccessControl { authority: authority.map(Into::into), ..Default::default() };
        if AuthorityKeys::load(self.storage)?.can_issue(&access) {
            return self.issue_own_credentials(cluster, &access);
        }
        if self.settings.cluster.join_token_file.is_some() {
            return self.request_credentials().await;
        }
        Err(MetadataError::Refused {
            operation: "rejoin the cluster",
            reason: "this node's certificate has expired or is missing from secrets/ in its data directory; put a new join \
                  token in cluster.join_token_file (`atoll token create --role join`)"
                .into(),
        })
    }

    /// Requests credentials for this node if it has a join token and no certificate yet.
    async fn request_credentials(&self) -> Result<(), MetadataError> {
        if self.me.security.has_certificate() || self.settings.cluster.join_token_file.is_none() {
            return Ok(());
        }
        let report =
            |reason| self.report_waiting(format!("no seed lets this node join yet: {reason}"));
        let settings = self.settings;
        let components = self.components;
        let result =
            enrollment::request_credentials(settings, components, self.me, self.storage, report)
                .await;
        result.map_err(|error| MetadataError::Refused {
            operation: "join the cluster",
            reason: error.to_string(),
        })?;
        Ok(())
    }

    async fn join_cluster(
        &self,
        join_response: &JoinResponse,
        group: StartedGlobalGroup,
        startup: &mut GroupStartup<'_>,
    ) -> Result<MetadataGroup<Registry>, MetadataError> {
        self.storage.set_cluster(join_response.cluster)?;
        self.me.cluster.join(join_response.cluster);
        let global = match group {
            Some(global) => global,
            None => self.start_global_group(Some(join_response.regions), startup).await?,
        };
        global.set_nodes_with_state(join_response.nodes_with_registry());
        global.update_info(join_response.global());
        Ok(global)
    }

    /// Initializes the cluster for `atoll init`, or replies why it cannot. Returns the global group
    /// if it did.
    async fn handle_init_request(
        &self,
        InitRequest { options, reply }: InitRequest,
        group: &mut StartedGlobalGroup,
        startup: &mut GroupStartup<'_>,
    ) -> Result<StartedGlobalGroup, MetadataError> {
        let attempt = async {
            match self.check_init_request(&options).await {
                Ok(()) => self.init_cluster(&options, group, startup).await,
                Err(error) => Err(MetadataError::Refused {
                    operation: "initialize the cluster",
                    reason: error.to_string(),
                }),
            }
        };
        let result = self.me.cluster.while_initializing(attempt).await;
        // The caller may have disconnected; then it has to check the status by itself.
        match result {
            Ok((global, cluster)) => {
                let _ = reply.send(Ok(cluster));
                Ok(Some(global))
            }
            Err(MetadataError::Refused { reason, .. }) => {
                let _ = reply.send(Err(PeerHandlerError(reason)));
                Ok(None)
            }
            Err(error) => {
                let _ = reply.send(Err(PeerHandlerError(error.to_string())));
                Err(error)
            }
        }
    }

    async fn check_init_request(&self, options: &InitOptions) -> anyhow::Result<()> {
        cluster_init::check_can_init(self.settings, &options.config)?;
        // After an interrupted initialization, this node may be a seed that looks like a member.
        if AuthorityKeys::load(self.storage)?.count() > 0 && self.me.security.has_certificate() {
            return Ok(());
        }
        let network = &*self.components.network;
        cluster_init::check_seeds(self.settings, network, self.me, &options.overrides).await
    }

    /// Initializes the cluster, or completes an interrupted initialization.
    async fn init_cluster(
        &self,
        InitOptions { config, restore, .. }: &InitOptions,
        started_group: &mut StartedGlobalGroup,
        startup: &mut GroupStartup<'_>,
    ) -> Result<(MetadataGroup<Registry>, InitializedCluster), MetadataError> {
        let operation = "initialize the cluster";
        let global = match started_group {
            Some(global) => global.clone(),
            None => {
                let regions = Some(config.regions.len());
                let global = self.start_global_group(regions, startup).await?;
                started_group.insert(global).clone()
            }
        };
        let Some(group) = global.member() else {
            let reason = "the node does not have the role voter".into();
            return Err(MetadataError::Refused { operation, reason });
        };
        if !group.is_initialized().await? {
            group.initialize(self.self_as_only_voter()).await?;
        }
        let propose_error = |source| MetadataError::Propose { operation, source };
        let committed = group.read_linearizable(INIT_TIMEOUT).await.map_err(propose_error)?;
        let mut registry = committed.state;
        if registry.cluster_settings.is_none() {
            let entropy = &*self.components.entropy;
            let cluster = ClusterId(entropy.bits());
            let security = self.create_security(cluster, config)?;
            let request = cluster_init::init_request(
                config,
                self.settings,
                cluster,
                security,
                self.components.initial_format,
                entropy,
            );
            self.propose_change(&global, operation, request).await?;
            registry = group.read_linearizable(INIT_TIMEOUT).await.map_err(propose_error)?.state;
        }
        if let Some(source) = restore.clone() {
            let request = RegistryRequest::AnnounceRestore { source };
            self.propose_change(&global, operation, request).await?;
        }
        let founding =
            registry.cluster_settings.as_ref().expect("the cluster was initialized above");
        if registry.access.authority.is_some() {
            self.issue_own_credentials(founding.id, &registry.access)?;
        }
        self.storage.set_cluster(founding.id)?;
        self.me.cluster.join(founding.id);
        let first_token = registry.access.authority.is_some().then(|| {
            let secrets = self.settings.node.data_dir.join("secrets");
            let file = secrets.join(FIRST_TOKEN);
            // This fails only if the process has no working directory any more.
            std::path::absolute(&file).unwrap_or(file)
        });
        let cluster = InitializedCluster {
            cluster: founding.id,
            node: self.me.node,
            gateway: cluster_init::gateway_address(self.settings),
            first_token,
            has_existed: false,
        };
        Ok((global, cluster))
    }

    /// Signs this node's own certificate with the authority's key.
    fn issue_own_credentials(
        &self,
        cluster: ClusterId,
        access: &AccessControl,
    ) -> Result<(), MetadataError> {
        let refused =
            |reason| MetadataError::Refused { operation: "sign the node's certificate", reason };
        let keys = AuthorityKeys::load(self.storage)?;
        let key =
            NodeKey::load_or_create(self.storage).map_err(|error| refused(error.to_string()))?;
        let request = enrollment::certificate_request(&key, self.me.node, self.settings);
        let clock = &self.components.clock;
        let now_millis = clock.now().wall_millis();
        let credentials = keys.issue_credentials(
            access,
            cluster,
            &request,
            now_millis,
            security::CERTIFICATE_LIFETIME,
        )?;
        let identity = NodeIdentity::save(self.storage, &key, credentials)?;
        Ok(self.me.security.use_identity(&identity, clock)?)
    }

    /// Creates the certificate authority and the first access token. They are stored before the
    /// cluster is initialized, so an interrupted initialization continues with them.
    fn create_security(
        &self,
        cluster: ClusterId,
        config: &ClusterConfig,
    ) -> Result<Option<ClusterSecurity>, MetadataError> {
        if !cluster_init::is_secured(self.settings, config) {
            return Ok(None);
        }
        self.copy_given_secrets().map_err(|error| MetadataError::Refused {
            operation: "initialize the cluster",
            reason: format!("{error:#}"),
        })?;
        let now = self.components.clock.now().wall_millis();
        Ok(Some(security::create_authority(self.storage, cluster, now)?))
    }

    /// Puts the key and the token that the settings name where an interrupted initialization leaves its own.
    fn copy_given_secrets(&self) -> anyhow::Result<()> {
        if let Some(file) = &self.settings.cluster.authority_key_file {
            let keys =
                AuthorityKeys::from_pem(&read_file(file)?).context("cluster.authority_key_file")?;
            ensure!(keys.count() == 1, "cluster.authority_key_file must have exactly one key");
            keys.save(self.storage)?;
        }
        if let Some(file) = &self.settings.cluster.admin_token_file {
            let token =
                TokenSecret::parse(&read_file(file)?).context("cluster.admin_token_file")?;
            self.storage.write_secret(FIRST_TOKEN, &token.text())?;
        }
        Ok(())
    }

    pub(super) async fn call_seeds_until_joined(&self) -> JoinResponse {
        loop {
            match find_groups_through_seeds(self.settings, self.components, self.me).await {
                Ok(join_response) => return join_response,
                Err(reason) if self.me.cluster.cluster().is_some() => self.report_waiting(format!(
                    "this node belongs to a cluster, and waits until one of its seeds answers: {reason}; list nodes of its own region in cluster.seeds, so that it can start while the region is cut off"
                )),
                Err(reason) if self.settings.kubernetes.is_some() => {
                    self.report_waiting(format!("no seed lets this node join yet: {reason}"));
                }
                Err(reason) => self.report_waiting(format!(
                    "no seed lets this node join yet: {reason}; only if there is no cluster yet, run `atoll init`"
                )),
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
