//! A gateway over rows in memory. It merges and encodes rows like a real node, but runs in this
//! process.

pub mod any_body;
pub mod catalog;
pub mod clients;
pub mod news;
pub mod openapi;
pub mod rows;

use datapath::{deadline::Deadline, error::ApiError, write::erase::ListEntries};
use gateway::{
    FeastConfig, Gateway, GatewayConfig, GatewayDependencies, Observers, Readiness,
    access::{AccessGuard, Caller},
    cluster::{ClusterBackend, ErasureRetention, SettledErasure},
    registry::RegistryBackend,
};
use proto::{
    environment::{Clock, ClockReading, Entropy},
    id::{ResidencyId, Revision},
    reason::ErrorReason,
};
use registry::Catalog;
use rows::InMemoryReplicas;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use wire::v1;

/// The wall clock at the start of a test: 2026-11-20T10:00:00Z.
pub const START_MICROS: u64 = 1_795_168_800_000_000;
pub const SECOND: u64 = 1_000_000;

/// The gateway and the components that a test can control.
pub struct GatewayHarness {
    pub gateway: Arc<Gateway>,
    pub rows: Arc<InMemoryReplicas>,
    pub clock: Arc<ManualGatewayClock>,
    catalogs: watch::Sender<Arc<Catalog>>,
    pub readiness: watch::Sender<Readiness>,
}

pub struct ManualGatewayClock(AtomicU64);

impl ManualGatewayClock {
    pub fn set(&self, wall_micros: u64) {
        self.0.store(wall_micros, Ordering::Relaxed);
    }
}

impl Clock for ManualGatewayClock {
    fn now(&self) -> ClockReading {
        let micros = self.0.load(Ordering::Relaxed);
        ClockReading::new(Duration::from_micros(micros), micros)
    }
}

struct SequentialEntropy(AtomicU64);

impl Entropy for SequentialEntropy {
    fn bits(&self) -> u128 {
        u128::from(self.0.fetch_add(1, Ordering::Relaxed)) << 32
    }
}

/// A scanner whose shards cannot be scanned, to test how errors pass through the gateway.
struct FailingScanner;

#[tonic::async_trait]
impl datapath::scan::ViewScanner for FailingScanner {
    async fn scan(
        &self,
        _: proto::id::RowSetId,
        shard: proto::id::ShardId,
    ) -> Result<Box<dyn datapath::scan::RecordStream>, ApiError> {
        let message = format!("shard {shard} cannot be scanned now");
        Err(ApiError::new(ErrorReason::NoPrimary, message))
    }

    fn schemas(&self) -> Arc<dyn proto::schema::SchemaProvider + Send + Sync> {
        Arc::new(proto::schema::SchemaMap::default())
    }
}

/// A registry that builds its responses from the requests, to test how both pass through the
/// gateway.
struct EchoRegistry;

#[tonic::async_trait]
impl RegistryBackend for EchoRegistry {
    async fn newest(&self) -> Result<Revision, ApiError> {
        Ok(Revision(0))
    }

    async fn plan(
        &self,
        _: &Caller,
        request: v1::PlanRequest,
    ) -> Result<v1::PlanResponse, ApiError> {
        let changes = request.files.into_iter().map(|file| v1::Change {
            action: v1::ChangeAction::Create.into(),
            object: file.name,
            ..Default::default()
        });
        Ok(v1::PlanResponse { base_revision: 1, changes: changes.collect(), ..Default::default() })
    }

    async fn apply(
        &self,
        _: &Caller,
        request: v1::ApplyRequest,
    ) -> Result<v1::ApplyResponse, ApiError> {
        if request.expect_revision.is_some_and(|revision| revision != 1) {
            return Err(ApiError::new(
                ErrorReason::RevisionChanged,
                "the registry is at revision 1; plan again",
            ));
        }
        Ok(v1::ApplyResponse { revision: 2, changes: Vec::new() })
    }

    async fn get(
        &self,
        _: &Caller,
        request: v1::GetRequest,
    ) -> Result<v1::RegistryObject, ApiError> {
        Err(ApiError::new(ErrorReason::UnknownView, format!("there is no {}", request.name)))
    }

    async fn list(&self, _: &Caller, _: v1::ListRequest) -> Result<v1::ListResponse, ApiError> {
        Ok(v1::ListResponse { revision: 1, objects: Vec::new() })
    }

    async fn history(
        &self,
        _: &Caller,
        _: v1::HistoryRequest,
    ) -> Result<v1::HistoryResponse, ApiError> {
        Ok(v1::HistoryResponse { entries: Vec::new() })
    }

    async fn rollback(
        &self,
        _: &Caller,
        request: v1::RollbackRequest,
    ) -> Result<v1::ApplyResponse, ApiError> {
        Ok(v1::ApplyResponse { revision: request.revision, changes: Vec::new() })
    }

    async fn plan_rollback(
        &self,
        request: v1::RollbackRequest,
    ) -> Result<v1::PlanResponse, ApiError> {
        Ok(v1::PlanResponse { base_revision: request.revision, ..Default::default() })
    }

    fn watch(
        &self,
        request: v1::WatchRequest,
    ) -> futures::stream::BoxStream<'static, v1::RevisionNotice> {
        let notice = v1::RevisionNotice { revision: request.after_revision + 1 };
        Box::pin(futures::stream::iter([notice]))
    }
}

struct SingleNodeCluster;

#[tonic::async_trait]
impl ClusterBackend for SingleNodeCluster {
    fn identity(&self) -> Result<v1::ClusterIdentity, ApiError> {
        Ok(v1::ClusterIdentity {
            name: "shop-prod".into(),
            region: "eu".into(),
            ..Default::default()
        })
    }

    async fn status(&self, _: v1::StatusRequest) -> Result<v1::StatusResponse, ApiError> {
        let node = v1::NodeStatus {
            name: "eu-1".into(),
            roles: vec!["node".into(), "gateway".into()],
            reachable: true,
            primaries: 1,
            staleness_seconds: Some(0.25),
            ..Default::default()
        };
        let group = v1::GroupStatus { group: "global".into(), ..Default::default() };
        Ok(v1::StatusResponse {
            cluster_name: "shop-prod".into(),
            region: "eu".into(),
            nodes: vec![node],
            groups: vec![group],
            warnings: vec!["1 voter".into()],
            shards: 1,
            ..Default::default()
        })
    }

    async fn shards(&self, _: v1::ShardsRequest) -> Result<v1::ShardsResponse, ApiError> {
        let replica = v1::ReplicaStatus {
            node: "eu-1".into(),
            role: "primary".into(),
            in_sync: true,
            position: None,
        };
        let shard = v1::ShardStatus {
            primary: "eu-1".into(),
            replicas: vec![replica],
            committed: Some(7),
            ..Default::default()
        };
        Ok(v1::ShardsResponse { revision: 3, shards: vec![shard], copies: 1 })
    }

    async fn lag(&self, _: v1::LagRequest) -> Result<v1::LagResponse, ApiError> {
        let own_lag = v1::OriginLag {
            origin: "eu".into(),
            staleness_us: Some(250_000),
            ..Default::default()
        };
        let remote_lag = v1::OriginLag {
            origin: "us".into(),
            links: vec![v1::LinkCount { state: "replay".into(), shards: 1 }],
            ..Default::default()
        };
        Ok(v1::LagResponse {
            region: "eu".into(),
            origins: vec![own_lag, remote_lag],
            ..Default::default()
        })
    }

    async fn backfill(
        &self,
        _: datapath::write::backfill::BackfillBatch,
    ) -> Result<proto::request::RowSummary, ApiError> {
        Err(ApiError::internal("this cluster has no history"))
    }

    async fn settle_erasure(
        &self,
        _: ListEntries,
        regions: &[String],
        _: Deadline,
    ) -> SettledErasure {
        SettledErasure { confirmed: regions.to_vec(), is_archived: true }
    }

    fn erasure_retention(&self, _: &BTreeSet<ResidencyId>) -> Vec<ErasureRetention> {
        let retention = |region: &str, topic_retention| ErasureRetention {
            region: region.into(),
            disk_retention: Duration::from_hours(24),
            topic_retention,
            history_retention: None,
            cache_retention: None,
        };
        let topic_retention = Some(Duration::from_hours(48));
        vec![retention("eu", None), retention("us", topic_retention)]
    }

    fn regions(&self) -> Result<v1::ListRegionsResponse, ApiError> {
        let gateway =
            v1::GatewayAddress { node: "eu-1".into(), reachable: Some(true), ..Default::default() };
        let region = v1::RegionStatus {
            name: "eu".into(),
            state: "active".into(),
            copies: 2,
            gateways: vec![gateway],
            ..Default::default()
        };
        Ok(v1::ListRegionsResponse { regions: vec![region], ..Default::default() })
    }
}

impl GatewayHarness {
    /// Creates a gateway with the empty shop of [`catalog::shop`].
    pub fn new() -> Self {
        Self::with_catalog(catalog::shop())
    }

    pub fn with_catalog(catalog: Catalog) -> Self {
        Self::with_feast(catalog, FeastConfig::default())
    }

    pub fn with_feast(catalog: Catalog, feast: FeastConfig) -> Self {
        Self::with_settings(catalog, GatewayConfig { feast, ..GatewayConfig::default() })
    }

    pub fn with_settings(catalog: Catalog, settings: GatewayConfig) -> Self {
        Self::with_observers(catalog, settings, Observers::default())
    }

    pub fn with_observers(catalog: Catalog, settings: GatewayConfig, observers: Observers) -> Self {
        let clock = Arc::new(ManualGatewayClock(AtomicU64::new(START_MICROS)));
        let catalogs = watch::Sender::new(Arc::new(catalog));
        let rows = Arc::new(InMemoryReplicas::new(catalogs.subscribe(), Arc::clone(&clock)));
        let (readiness, readiness_receiver) = watch::channel(Readiness::Ready);
        let gateway = Arc::new(Gateway::new(GatewayDependencies {
            observers,
            quotas: Arc::default(),
            source_watermarks: Arc::default(),
            lookup_log: None,
            lookup_counts: Arc::default(),
            traffic: Arc::default(),
            region: "eu".into(),
            catalogs: catalogs.subscribe(),
            replicas: Arc::clone(&rows) as Arc<dyn datapath::lookup::fetch::ReplicaReader>,
            writer: Arc::clone(&rows) as Arc<dyn datapath::write::writer::ShardWriter>,
            scanner: Arc::new(FailingScanner),
            registry: Arc::new(EchoRegistry),
            cluster: Arc::new(SingleNodeCluster),
            admin: Default::default(),
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            entropy: Arc::new(SequentialEntropy(AtomicU64::new(1))),
            memory: datapath::admission::CallMemory::largest(
                &(Arc::clone(&clock) as Arc<dyn Clock>),
            ),
            guard: AccessGuard::unrestricted(Arc::clone(&clock) as Arc<dyn Clock>),
            readiness: readiness_receiver,
            metrics: prometheus_client::registry::Registry::default(),
            settings,
        }));
        Self { gateway, rows, clock, catalogs, readiness }
    }

    /// Replaces the gateway's definitions.
    pub fn set_catalog(&self, catalog: Catalog) {
        self.catalogs.send_replace(Arc::new(catalog));
    }
}
