//! Simulates a region whose gateways keep read replicas of the reference shards, while the rows are
//! written, replaced and erased, and while gateways and nodes restart or are cut off.
//!
//! Each write gives all rows the next version number. A lookup is correct if it has at least the
//! version that its consistency token and its staleness promise. To prove that a gateway answers from
//! its own copy, the simulation cuts it off from the nodes.

use crate::{
    conflicts::{REGIONS, calls},
    faults::{FaultSchedule, Host, HostFault},
    run, shared_history,
    simulation::{
        HostClock, RunTrace, SimulatedMachine, Simulation, SimulationConfig, build_components,
        node::{self, multi_region_cluster_config, multi_region_node_config, run_in_region},
    },
};
use ::node::config::NodeRole;
use anyhow::{Context, Result, anyhow, ensure};
use futures::future::try_join_all;
use std::{cell::RefCell, ops::Range, rc::Rc, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Request, transport::Channel};
use wire::v1::{
    self, admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
    lookup_request::Select,
};

const PROJECT: &str = "catalog";
const DEFINITIONS: &str = "
project: catalog
entities: [{ name: item, keys: [{ name: id, type: int64 }], copies: every_node }]
views: [{ name: content, entity: item, features: [{ name: version, type: int64 }] }]
";
const VIEW: &str = "content";
const NODES: usize = 3;
const KEYS: Range<i64> = 0..40;
const ERASED_KEY: i64 = 0;
/// A gateway that is cut off discards its copy after a quarter of this time.
const ERASE_WITHIN: Duration = Duration::from_secs(40);
/// The region forgets a gateway after 30 seconds of silence.
const LONG_CUT: Duration = Duration::from_secs(45);
/// The gateways restart in this many waves.
const RESTART_WAVES: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Runs the simulation with at least three gateways. Fails if a lookup breaks a promise, if a node
/// stops itself, or if a step takes more than two simulated minutes.
pub fn run(seed: u64, gateway_count: usize) -> Result<()> {
    ensure!(gateway_count >= 3, "simulate at least 3 gateways");
    run::run_seeded(seed, || simulate(seed, NODES..NODES + gateway_count))
}

fn simulate(seed: u64, gateways: Range<usize>) -> Result<()> {
    let config = SimulationConfig {
        // Each tick visits every pair of hosts.
        tick: Duration::from_millis(10),
        ..SimulationConfig::from_seed(seed, 20 * STEP_TIMEOUT)
    };
    let mut simulation = Simulation::new(&config, RunTrace::default());
    for index in 0..gateways.end {
        add_host(&mut simulation, seed, index);
    }
    let faults = Rc::default();
    let operator = Operator { gateways, faults: Rc::clone(&faults), writes: Vec::new() };
    simulation.add_client("operator", async move {
        Ok(operator.run().await.map_err(|error| format!("{error:#}"))?)
    });
    simulation
        .run_with_filter(&FaultSchedule::default(), |_, _| faults.take(), drop)
        .map_err(|error| anyhow!("{error}"))
}

/// The first hosts are nodes, and the others gateways.
fn add_host(simulation: &mut Simulation, seed: u64, index: usize) {
    let host = node::node_name(index);
    let machine = SimulatedMachine::new(seed.wrapping_add(index as u64));
    let components =
        build_components(seed, &host, &HostClock::default(), Arc::new(machine.clone()));
    let mut settings = multi_region_node_config(index, NODES, REGIONS[0], ERASE_WITHIN / 4);
    settings.store.erase_within.0 = ERASE_WITHIN;
    if index >= NODES {
        settings.node.roles = vec![NodeRole::Gateway, NodeRole::Reference];
    }
    let cluster = (index == 0).then(|| multi_region_cluster_config(&[(REGIONS[0], 2)]));
    simulation.add_host(&host, move || {
        run_in_region(machine.clone(), settings.clone(), cluster.clone(), components.clone())
    });
}

struct Operator {
    /// The numbers of their hosts.
    gateways: Range<usize>,
    /// The faults to inject after this tick.
    faults: Rc<RefCell<Vec<HostFault>>>,
    /// When each write was acknowledged. The first one has version 1.
    writes: Vec<u64>,
}

impl Operator {
    async fn run(mut self) -> Result<()> {
        shared_history::apply_definitions(&address_of(0), DEFINITIONS.into()).await?;
        self.write_and_read_everywhere().await.context("at the start")?;
        self.check_own_copies().await.context("at the start")?;
        self.replace_view().await.context("in a replacement")?;
        self.restart_all().await.context("in a rolling restart")?;
        self.check_own_copies().await.context("after a rolling restart")?;
        self.erase_while_cut_off().await.context("in an erasure")
    }

    /// Checks that each gateway returns a write to a caller who has its token.
    async fn write_and_read_everywhere(&mut self) -> Result<()> {
        let token = self.write(VIEW).await?;
        let operator = &*self;
        let check = async |gateway| {
            let rows = retry("a lookup succeeds", async || {
                operator.look_up(gateway, &token).await.transpose()
            });
            ensure!(
                rows.await?? == operator.newest_rows(),
                "host {gateway} misses a token's write"
            );
            Ok(())
        };
        try_join_all(self.gateways.clone().map(check)).await.map(drop)
    }

    /// Cuts all gateways off, and checks that they still answer, with a staleness that admits the
    /// write which they miss.
    async fn check_own_copies(&mut self) -> Result<()> {
        self.wait_for_copies().await?;
        let copied_rows = self.newest_rows();
        let cuts = self.cut_off(self.gateways.clone(), 0..NODES).await;
        self.write(VIEW).await?;
        self.check_all_gateways(&copied_rows).await?;
        self.inject(cuts.into_iter().map(HostFault::recovery)).await;
        self.write_and_read_everywhere().await
    }

    /// Checks that each gateway switches from all of the old rows to all of the new ones, and has done
    /// so when the replacement returns.
    async fn replace_view(&mut self) -> Result<()> {
        self.wait_for_copies().await?;
        let old_rows = self.newest_rows();
        let mut admin = AdminServiceClient::new(connect(0)?);
        let project = PROJECT.to_owned();
        let begin =
            v1::BeginReplacementRequest { project, view: VIEW.into(), ..Default::default() };
        let target = admin.begin_replacement(begin).await?.into_inner().target;
        self.write(&target).await?;
        // No staleness promises the new rows before the switch.
        *self.writes.last_mut().expect("the write was recorded") = u64::MAX;
        self.check_all_gateways(&old_rows).await?;

        let project = PROJECT.to_owned();
        let complete = v1::CompleteReplacementRequest { project, target, ..Default::default() };
        let operator = &*self;
        let follow_switch = async |gateway| {
            let has_switched = async || match operator.look_up(gateway, &[]).await {
                Ok(Some(rows)) if rows == old_rows => None,
                Ok(Some(rows)) if rows == operator.newest_rows() => Some(Ok(())),
                Ok(rows) => Some(Err(anyhow!("host {gateway} returns {rows:?}"))),
                Err(error) => Some(Err(error)),
            };
            retry("the gateway switches", has_switched).await?
        };
        let switch = async {
            admin.complete_replacement(complete).await?;
            operator.check_all_gateways(&operator.newest_rows()).await
        };
        futures::try_join!(switch, try_join_all(self.gateways.clone().map(follow_switch)))?;
        Ok(())
    }

    /// Kills and restarts the gateways in waves, and one node with each wave.
    async fn restart_all(&mut self) -> Result<()> {
        for wave in 0..RESTART_WAVES {
            let gateways = self.gateways.clone().skip(wave).step_by(RESTART_WAVES);
            let crashes: Vec<_> = gateways.chain([wave]).map(Host).map(HostFault::Crash).collect();
            self.inject(crashes.iter().copied()).await;
            self.inject(crashes.into_iter().map(HostFault::recovery)).await;
            self.write_and_read_everywhere().await?;
        }
        Ok(())
    }

    /// One gateway loses the nodes, and another one loses everybody, so that the region forgets it.
    /// Both must discard their copies, and get new ones without the erased row.
    async fn erase_while_cut_off(&mut self) -> Result<()> {
        self.wait_for_copies().await?;
        let [remembered, forgotten] = [self.gateways.start, self.gateways.start + 1];
        let mut cuts = self.cut_off(remembered..forgotten, 0..NODES).await;
        cuts.extend(self.cut_off(forgotten..forgotten + 1, 0..self.gateways.end).await);
        let erasure = v1::EraseRequest {
            project: PROJECT.into(),
            entity: "item".into(),
            keys: vec![calls::build_key_column(vec![ERASED_KEY])],
            ..Default::default()
        };
        FeatureServiceClient::new(connect(0)?).erase(with_deadline(erasure)).await?;
        sleep(LONG_CUT).await;

        let status = AdminServiceClient::new(connect(0)?).status(v1::StatusRequest {}).await?;
        let is_member =
            |host| status.get_ref().nodes.iter().any(|member| member.name == node::node_name(host));
        ensure!(is_member(remembered) && !is_member(forgotten), "the cuts had no effect");
        for gateway in [remembered, forgotten] {
            let response = send_lookup(gateway, &[]).await.context("the lookup failed")?;
            let is_unavailable = |row| calls::decode_value(&response, 0, row).is_none();
            ensure!((0..KEYS.count()).all(is_unavailable), "host {gateway} has kept its copy");
        }

        self.inject(cuts.into_iter().map(HostFault::recovery)).await;
        self.wait_for_copies().await?;
        self.cut_off(self.gateways.clone(), 0..NODES).await;
        let mut rows = self.newest_rows();
        rows[ERASED_KEY as usize] = None;
        self.check_all_gateways(&rows).await
    }

    fn newest_rows(&self) -> Vec<Option<i64>> {
        KEYS.map(|_| Some(self.writes.len() as i64)).collect()
    }

    /// Writes the next version of all rows through the first node, and returns the token.
    async fn write(&mut self, view: &str) -> Result<Vec<u8>> {
        let version = self.writes.len() as i64 + 1;
        let now = shared_history::wall_micros().cast_signed();
        let rows: Vec<_> = KEYS.map(|key| (key, version, now)).collect();
        let writes = vec![calls::build_view_rows(view, &["version"], &rows)];
        let request = v1::WriteRequest { project: PROJECT.into(), writes, ..Default::default() };
        let token = retry("a write succeeds", async || {
            let mut node = FeatureServiceClient::new(connect(0).ok()?);
            let written = timeout(2 * CALL_TIMEOUT, node.write(with_deadline(request.clone())));
            let response = written.await.ok()?.ok()?.into_inner();
            let is_complete = response.accepted + response.superseded == rows.len() as u64;
            is_complete.then(|| response.token.to_vec())
        });
        let token = token.await?;
        self.writes.push(shared_history::wall_micros());
        Ok(token)
    }

    async fn check_all_gateways(&self, expected: &[Option<i64>]) -> Result<()> {
        let check = async |gateway| {
            let rows = self.look_up(gateway, &[]).await?;
            ensure!(rows.as_deref() == Some(expected), "host {gateway} returns {rows:?}");
            Ok(())
        };
        try_join_all(self.gateways.clone().map(check)).await.map(drop)
    }

    /// Returns the version of each row, or `None` if some are unavailable. Fails if a row lacks a
    /// write that the staleness of the response promises.
    async fn look_up(&self, gateway: usize, token: &[u8]) -> Result<Option<Vec<Option<i64>>>> {
        let sent_at = shared_history::wall_micros();
        let Some(response) = send_lookup(gateway, token).await else { return Ok(None) };
        let rows = calls::decode_values(&response).map(|rows| rows.concat());
        let complete_at = calls::find_complete_times(&response, sent_at)[0];
        let promised =
            self.writes.iter().rposition(|acknowledged_at| *acknowledged_at < complete_at);
        let promised = promised.map_or(0, |index| index as i64 + 1);
        ensure!(
            rows.iter().flatten().flatten().all(|version| *version >= promised),
            "the staleness of host {gateway} promises version {promised}, but it returns {rows:?}"
        );
        Ok(rows)
    }

    /// Waits until each gateway has the whole log of each reference shard, and can read it.
    async fn wait_for_copies(&self) -> Result<()> {
        let gateways: Vec<_> = self.gateways.clone().map(node::node_name).collect();
        let is_copied = |shard: &&v1::ShardStatus| {
            let has_log = |name: &String| {
                let mut replicas = shard.replicas.iter();
                replicas.any(|replica| replica.node == *name && replica.position == shard.committed)
            };
            shard.committed.is_some() && gateways.iter().all(has_log)
        };
        let are_all_copied = async || {
            let mut admin = AdminServiceClient::new(connect(0).ok()?);
            let shards = timeout(STEP_TIMEOUT / 10, admin.shards(v1::ShardsRequest::default()));
            let copied = shards.await.ok()?.ok()?.get_ref().shards.iter().filter(is_copied).count();
            (copied == usize::from(proto::limits::REFERENCE_SHARDS)).then_some(())
        };
        retry("all gateways have their copies", are_all_copied).await?;
        let copied_at = shared_history::wall_micros();

        // A copy is readable and complete only after later heartbeats of its primary.
        let are_all_readable = async || {
            let mut admin = AdminServiceClient::new(connect(0).ok()?);
            let time_since_copy = shared_history::wall_micros() - copied_at;
            let lag = timeout(STEP_TIMEOUT / 10, admin.lag(v1::LagRequest {})).await.ok()?.ok()?;
            let is_complete = |lag: &v1::NodeStaleness| {
                lag.staleness_us.is_some_and(|staleness| staleness <= time_since_copy)
            };
            let is_readable = |gateway: &&v1::NodeLag| {
                gateways.contains(&gateway.node)
                    && gateway.readable_shards == Some(proto::limits::REFERENCE_SHARDS.into())
                    && gateway.staleness.iter().all(is_complete)
            };
            (lag.get_ref().nodes.iter().filter(is_readable).count() == gateways.len()).then_some(())
        };
        retry("all gateways can read their copies", are_all_readable).await
    }

    /// Partitions some hosts from others, and returns these faults.
    async fn cut_off(&self, hosts: Range<usize>, others: Range<usize>) -> Vec<HostFault> {
        let mut cuts = Vec::new();
        for host in hosts {
            let others = others.clone().filter(|other| *other != host);
            cuts.extend(others.map(|other| HostFault::Partition(Host(host), Host(other))));
        }
        self.inject(cuts.iter().copied()).await;
        cuts
    }

    async fn inject(&self, faults: impl IntoIterator<Item = HostFault>) {
        self.faults.borrow_mut().extend(faults);
        sleep(RETRY_PAUSE).await;
    }
}

fn address_of(host: usize) -> String {
    format!("{}:{}", node::node_name(host), node::GRPC_PORT)
}

fn connect(host: usize) -> Result<Channel> {
    Ok(shared_history::gateway_channel(&address_of(host))?)
}

fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

async fn send_lookup(gateway: usize, token: &[u8]) -> Option<v1::LookupResponse> {
    let request = with_deadline(v1::LookupRequest {
        project: PROJECT.into(),
        select: Some(Select::Features(v1::Features { names: vec![format!("{VIEW}:version")] })),
        rows: vec![calls::build_key_column(KEYS.collect())],
        token: token.to_vec().into(),
        on_unavailable: v1::OnUnavailable::Serve.into(),
        ..Default::default()
    });
    let mut client = FeatureServiceClient::new(connect(gateway).ok()?);
    Some(timeout(2 * CALL_TIMEOUT, client.lookup(request)).await.ok()?.ok()?.into_inner())
}

/// Repeats an attempt until it has a result.
async fn retry<T>(goal: &str, attempt: impl AsyncFn() -> Option<T>) -> Result<T> {
    let retrying = async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    };
    timeout(STEP_TIMEOUT, retrying).await.with_context(|| format!("waiting until {goal}"))
}
