//! Runs the workload of `sim::conflicts` and the events of `sim::regions::events` against real processes, in real time.

use super::{
    RegionsOptions,
    cluster::{GatewayAddresses, RegionCluster},
};
use crate::{
    availability_checker::{WriteAck, WriteGap, longest_gap},
    clients::LoadClients,
    clock::{self, RunClock},
};
use anyhow::Result;
use hyper_util::rt::TokioIo;
use sim::{
    conflicts::{
        ConflictWorkload, DEFINITIONS, GatewayConnector, LoadEnvironment, PROJECT, ProbeOutcome,
        REGIONS,
    },
    history::HistoryTime,
    random::Random,
    regions::events::{self, EventCoverage, EventFeed, EventFeedConfig, EventTopics},
};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use test_harness::{process::wait_until, topic::UserTopic};
use tokio::{net::TcpStream, task::spawn_blocking, time::timeout};
use tonic::transport::{Endpoint, Uri};
use tower::service_fn;
use wire::v1::{OperateSourceRequest, admin_service_client::AdminServiceClient};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a client checks whether the gateway of its current call still answers, and how long it
/// waits for that. It then connects to another gateway.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
const REPLAY_TIMEOUT: Duration = Duration::from_secs(2);

/// The running clients and their workload.
pub struct ConflictLoad {
    clients: LoadClients,
    workload: Arc<ConflictWorkload>,
    events: Arc<EventFeed>,
}

impl ConflictLoad {
    pub fn start(
        options: &RegionsOptions,
        cluster: &RegionCluster,
        clock: RunClock,
    ) -> Result<Self> {
        // Rows expire after one hour, so they are lost if a clock that is two hours ahead decides that.
        let definitions =
            DEFINITIONS.replace("name: state,", "name: state, ttl: 1h, purge_after: 0s,");
        cluster.apply_definitions(&definitions, PROJECT)?;
        let topics =
            options.has_event_topics().then(|| KafkaTopics::create(cluster)).transpose()?;
        let definitions = if topics.is_some() {
            events::DEFINITIONS.into()
        } else {
            events::definitions_without_sources()
        };
        cluster.apply_definitions(&definitions, PROJECT)?;
        let mut clients = LoadClients::new()?;
        let environment = LoadEnvironment {
            clock: Arc::new(move || clock.now()),
            wall_at_start: clock.wall_at_start(),
            connect: gateway_connector(cluster),
            stop: clients.stop_signal(),
        };
        let workload = ConflictWorkload::new(options.load, environment);
        workload.clients().into_iter().for_each(|client| clients.spawn(client));
        let events = EventFeed::new(EventFeedConfig {
            seed: options.load.seed,
            operation: None,
            max_future: proto::limits::MAX_FUTURE,
            clock_errors: [options.max_clock_error(); REGIONS.len()],
            machine_clock: clock::machine_micros,
        });
        clients.spawn(Arc::clone(&events).run_client(Arc::clone(&workload)));
        clients.spawn(Arc::clone(&events).run_reader(Arc::clone(&workload)));
        if let Some(topics) = topics {
            clients.spawn(Arc::clone(&events).run_producer(Arc::clone(&workload), topics));
        }
        Ok(Self { clients, workload, events })
    }

    /// Stops all clients after their current operation.
    pub fn stop(&mut self) -> Result<()> {
        self.clients.stop()
    }

    /// The workload, which also collects violations.
    pub fn workload(&self) -> &ConflictWorkload {
        &self.workload
    }

    /// The longest write gap of a region.
    pub fn longest_gap(&self, region: usize, from: HistoryTime, to: HistoryTime) -> WriteGap {
        let acks = self.workload.acknowledged_requests(region).into_iter().map(|rows| WriteAck {
            writer: 0,
            sent_at: rows.sent_at,
            acknowledged_at: rows.answered_at,
        });
        longest_gap(&acks.collect::<Vec<_>>(), 1, from, to)
    }

    /// The results of the probes in a time range.
    pub fn probe_outcomes(&self, from: HistoryTime, to: HistoryTime) -> Vec<ProbeOutcome> {
        self.workload.probe_outcomes(from, to)
    }

    /// Reads all rows and counts in a region, and returns the errors in them.
    pub fn verify_region(&self, region: usize) -> Result<Vec<String>> {
        self.clients.block_on(self.workload.verify_region(region))
    }

    /// Waits until the aggregates of all regions have each event once.
    pub fn wait_until_events_counted(&self, timeout: Duration) -> Result<EventCoverage> {
        let verify = || self.clients.block_on(self.events.verify(&self.workload));
        wait_until("each event to count once", timeout, verify)?;
        Ok(self.events.coverage())
    }
}

/// A topic of events in the broker of each region.
struct KafkaTopics {
    topics: Arc<[UserTopic]>,
    connect: GatewayConnector,
}

impl KafkaTopics {
    fn create(cluster: &RegionCluster) -> Result<Self> {
        let create = |region| {
            Ok(UserTopic::create(
                cluster.broker(region)?,
                &events::source(region),
                events::PARTITIONS.cast_signed(),
            ))
        };
        let topics = (0..REGIONS.len()).map(create).collect::<Result<_>>()?;
        Ok(Self { topics, connect: gateway_connector(cluster) })
    }
}

impl EventTopics for KafkaTopics {
    async fn publish(&self, region: usize, partition: u32, value: String) -> Result<()> {
        let topics = Arc::clone(&self.topics);
        let value = serde_json::from_str(&value)?;
        Ok(spawn_blocking(move || topics[region].send([(partition.cast_signed(), value)])).await?)
    }

    async fn replay(&self, region: usize, from_micros: u64, _: &mut Random) -> Result<bool> {
        let request = OperateSourceRequest {
            source: events::source(region),
            operation: "replay".into(),
            from_us: from_micros.cast_signed(),
            ..OperateSourceRequest::default()
        };
        let mut admin = AdminServiceClient::new((self.connect)(region)?);
        Ok(matches!(timeout(REPLAY_TIMEOUT, admin.operate_source(request)).await, Ok(Ok(_))))
    }
}

/// Returns channels that connect to any gateway of a region, as through a load balancer. When a
/// connection breaks, the next call connects to the next gateway.
fn gateway_connector(cluster: &RegionCluster) -> GatewayConnector {
    let addresses = cluster.gateway_addresses();
    let attempts = Arc::<AtomicUsize>::default();
    Arc::new(move |region| {
        let endpoint = Endpoint::from_static("http://gateway")
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        let addresses = Arc::clone(&addresses);
        let attempts = Arc::clone(&attempts);
        let connector = service_fn(move |_: Uri| {
            let attempt = attempts.fetch_add(1, Ordering::Relaxed);
            connect_to_any_gateway(Arc::clone(&addresses), region, attempt)
        });
        Ok(endpoint.connect_with_connector_lazy(connector))
    })
}

/// Connects to the first gateway of a region that accepts connections. `first` determines the order.
async fn connect_to_any_gateway(
    addresses: GatewayAddresses,
    region: usize,
    first: usize,
) -> io::Result<TokioIo<TcpStream>> {
    let addresses = addresses.lock()[region].clone();
    let mut last_error = io::ErrorKind::NotFound.into();
    for offset in 0..addresses.len() {
        match TcpStream::connect(&addresses[(first + offset) % addresses.len()]).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(TokioIo::new(stream));
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
