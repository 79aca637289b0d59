//! Opens the transport for replication streams between regions: direct links or Kafka, as the
//! cluster's founding record says.

use super::{NodeEnvironment, shard_runtime::ShardRuntime};
use crate::start_error::{StartError, io};
use data_plane::{
    background_tasks::BackgroundTasks,
    metadata::{region_directory::RegionDirectory, registry_client::RegistryClient},
    region_link::{
        direct_transport::{DirectLogServer, DirectRegionLogs},
        kafka_region_logs::KafkaRegionLogs,
    },
    scans::{RegionCopyFetcher, ScanHandler, SnapshotUploader},
    shard::{
        Confirmations, OwnStreamTable, RegionCopyCommand, RegionLinkDependencies, ShardDriverEvent,
    },
};
use proto::id::RegionId;
use raft::registry::region::LinkTransport;
use std::sync::Arc;
use tokio::{runtime::Handle, sync::mpsc};
use transport::{
    components::{Components, LinkEndpoint},
    peer::LocalNode,
    region_log::RegionLogs,
};

/// The transport between this node and other regions.
pub(super) struct RegionTransport {
    region_directory: RegionDirectory,
    /// Accepts connections from nodes of other regions; `None` if Kafka carries the streams.
    endpoint: Option<Arc<dyn LinkEndpoint>>,
    /// The logs of all regions, if Kafka carries the streams.
    kafka: Option<KafkaRegionLogs>,
    /// The state of the replication streams that this node leads.
    table: OwnStreamTable,
    /// Requests copies of rows from other regions.
    copy_commands: mpsc::Sender<RegionCopyCommand>,
    copy_command_queue: mpsc::Receiver<RegionCopyCommand>,
}

/// The limit on queued copies. A link repeats a command that does not fit.
const MAX_QUEUED_COPIES: usize = 4_096;

fn link_transport(global: &RegistryClient) -> Option<LinkTransport> {
    let catalog = global.catalog();
    catalog
        .cluster_settings()
        .map(|founding| founding.transport)
}

impl RegionTransport {
    /// Opens the transport. With direct links, it starts to listen for nodes of other regions.
    pub(super) async fn open(
        environment: NodeEnvironment<'_>,
        me: &LocalNode,
        global: &RegistryClient,
        region_directory: &RegionDirectory,
    ) -> Result<Self, StartError> {
        let endpoint = match link_transport(global) {
            Some(LinkTransport::Direct) => {
                let address = environment.settings.listen.link;
                let links = &environment.components.links;
                let endpoint = links.open(address, &me.security).await;
                let operation =
                    format!("listen on {address}, the address in the setting listen.link");
                Some(endpoint.map_err(io(operation))?)
            }
            Some(LinkTransport::Kafka) | None => None,
        };
        let (copy_commands, copy_command_queue) = mpsc::channel(MAX_QUEUED_COPIES);
        Ok(Self {
            region_directory: region_directory.clone(),
            endpoint,
            kafka: None,
            table: OwnStreamTable::default(),
            copy_commands,
            copy_command_queue,
        })
    }

    /// Creates the dependencies of the shards' region links.
    pub(super) fn link_dependencies(
        &mut self,
        environment: NodeEnvironment<'_>,
        me: &LocalNode,
        own_region_id: RegionId,
        global: &RegistryClient,
        shard_events: &mpsc::Sender<ShardDriverEvent>,
        confirmations: &Confirmations,
    ) -> RegionLinkDependencies {
        let cluster = me.cluster.cluster();
        let cluster = cluster.expect("a node with metadata belongs to a cluster");
        let clock = Arc::clone(&environment.components.clock);
        let shard_events = shard_events.clone();
        let logs: Arc<dyn RegionLogs> = match &self.endpoint {
            Some(endpoint) => Arc::new(DirectRegionLogs {
                cluster,
                own_region_id,
                region_directory: self.region_directory.clone(),
                endpoint: Arc::clone(endpoint),
                shard_events,
                clock,
                runtime: Handle::current(),
            }),
            None => {
                let logs = KafkaRegionLogs {
                    own_region_id,
                    catalogs: global.catalogs(),
                    settings: Arc::new(environment.settings.clone()),
                    shard_events,
                    clock,
                    runtime: Handle::current(),
                };
                self.kafka = Some(logs.clone());
                Arc::new(logs)
            }
        };
        RegionLinkDependencies {
            cluster,
            logs: Some(logs),
            own_streams: self.table.clone(),
            copy_commands: self.copy_commands.clone(),
            confirmations: confirmations.clone(),
        }
    }

    /// Starts to fetch copies of other regions' rows. Also lets other regions read this node's log,
    /// or uploads snapshots for them if Kafka carries the streams.
    pub(super) fn serve(
        self,
        runtime: &ShardRuntime,
        global: &RegistryClient,
        components: &Components,
        background: &mut BackgroundTasks,
    ) {
        let (executor, clock) = (components.blocking, Arc::clone(&components.clock));
        let fetcher = RegionCopyFetcher::new(
            Arc::clone(&runtime.mesh),
            self.region_directory,
            global.catalogs(),
            runtime.shard_events.clone(),
            Arc::clone(&runtime.store),
            executor,
            self.kafka,
        );
        fetcher.start(self.copy_command_queue, background);
        let cluster = runtime.mesh.local_node().cluster.cluster();
        let cluster = cluster.expect("a node with metadata belongs to a cluster");
        let Some(endpoint) = self.endpoint else {
            let scans = ScanHandler::new(
                Arc::clone(&runtime.store),
                runtime.reader.clone(),
                Arc::clone(&clock),
                executor,
            );
            let uploader = SnapshotUploader {
                scans,
                region: runtime.region.clone(),
                catalogs: global.catalogs(),
                cluster,
                clock,
                erase_within: runtime.store.settings().erase_within,
            };
            uploader.start(background);
            return;
        };
        let server = DirectLogServer {
            cluster,
            store: Arc::clone(&runtime.store),
            table: self.table,
            region: runtime.region.clone(),
            blocking: executor,
        };
        server.start(endpoint, background);
    }
}
