//! The operator of a simulated region. It waits until the region is formed. It loses a disk only if
//! the other nodes have all its data. After the faults it checks that the region recovers and reads
//! all rows back.

use super::{
    clients::{WORKLOAD, connect_client},
    coverage::{self, CONFIGURED_MESSAGE, RareStateCounts},
    faults::{DiskLoss, NODES},
    status::{fetch_shards, fetch_status, gateway_address, is_answering, wait_until_in_sync},
};
use crate::{
    client::WriteCompletion,
    shared_history::{self, SCHEMA, SharedHistory},
    simulation::{DiskLossKind, NodeLog, NodeLogLine, SimulatedMachine, node},
    workload::{WorkloadConfig, WorkloadGenerator, WorkloadOperation, WorkloadSchema},
};
use proto::{id::NodeId, time::EventTime};
use std::{cell::RefCell, collections::BTreeMap, error::Error, rc::Rc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use wire::v1::{RecoverRequest, admin_service_client::AdminServiceClient};

/// The largest difference between the clock of a host and the true time under the injected faults,
/// in microseconds.
const CLOCK_ERROR_MICROS: u64 = 3_010_000;
/// The time after the last fault within which every shard must be in sync again.
pub const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// The time within which every gateway must then accept a write and answer every lookup.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time within which commit positions reach the disks and the secondaries if there are no
/// further writes.
const COMMIT_POSITION_DELAY: Duration = Duration::from_secs(2);

/// When the operator acts, and which views it defines.
#[derive(Debug, Clone, Copy)]
pub struct OperatorTimes {
    /// The time at which the region must be formed.
    pub formed_by: Duration,
    /// The time at which all faults are healed.
    pub healed_at: Duration,
    /// The views that are defined.
    pub schema: WorkloadSchema,
}

/// Forms the region, starts the history, and adds the final reads once all faults are healed.
pub async fn operate(
    seed: u64,
    machine: SimulatedMachine,
    times: OperatorTimes,
    shared: SharedHistory,
    rare_states: Rc<RefCell<RareStateCounts>>,
) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let forming = async {
        shared_history::define_views(&gateway_address(0), &times.schema).await?;
        wait_until_in_sync(times.formed_by).await
    };
    timeout(times.formed_by, forming)
        .await
        .map_err(|_| "the nodes did not form a region in time")??;
    let cluster = machine.cluster().ok_or("a node answered before it joined a cluster")?;
    let title = "a simulated region";
    let history =
        shared.start(shared_history::build_header(title, seed, cluster, CLOCK_ERROR_MICROS));
    sleep_until(start + times.healed_at).await;
    if let Err(error) = wait_until_in_sync(IN_SYNC_TIMEOUT).await {
        let has_lost_disk = rare_states.borrow().count(coverage::DISK_LOST) > 0;
        if !has_lost_disk || !recover_shards().await? {
            return Err(error);
        }
        rare_states.borrow_mut().add(coverage::RECOVERED, 1);
        wait_until_in_sync(IN_SYNC_TIMEOUT).await?;
    }
    let mut client = connect_client(history, seed, 0, NODES as u64 + 1)?;
    // The checker ignores these rows: it only matters that the gateways accept the writes.
    let write_workload = WorkloadConfig { key_count: 1, write_percent: 100, ..WORKLOAD };
    let mut generator = WorkloadGenerator::new(SCHEMA, write_workload, seed, 900);
    for gateway in 0..NODES {
        client.select_gateway(gateway);
        let now = EventTime::saturating(shared_history::wall_micros());
        let WorkloadOperation::Write { request_id_seed: id, rows } = generator.next_operation(now)
        else {
            return Err("the workload contains only writes".into());
        };
        let write = timeout(
            RESPONSE_TIMEOUT,
            client.write(id, rows, shared_history::wall_micros() / 1_000),
        );
        match write.await {
            Ok(Ok(WriteCompletion::Acknowledged)) => {}
            completion => {
                let host = node::node_name(gateway);
                return Err(format!(
                    "{host} did not accept a write after all faults were healed: {completion:?}"
                )
                .into());
            }
        }
    }
    sleep(COMMIT_POSITION_DELAY).await;
    let every_row = WorkloadGenerator::all_rows(&SCHEMA, &WORKLOAD);
    for gateway in 0..NODES {
        client.select_gateway(gateway);
        client.read_final_state(&every_row, &node::node_name(gateway), RESPONSE_TIMEOUT).await?;
    }
    // After this time the last writes are on every disk, and every store has logged its commit
    // position.
    sleep(COMMIT_POSITION_DELAY).await;
    Ok(())
}

/// Runs `atoll recover` if all shards that need it wait for a node that never returns, and returns
/// whether it did.
///
/// A shard rightly waits if one in-sync replica loses its disk and the other restarts before it can
/// take over, for example because its clock is wrong: nothing shows that the restarted log is
/// complete, since its volume could be an older snapshot. Here it is complete, so the checker still
/// allows no lost write.
async fn recover_shards() -> Result<bool, Box<dyn Error>> {
    let mut admin = AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(0))?);
    let request = RecoverRequest { region: fetch_status(0).await?.region, ..Default::default() };
    let plan = admin.recover(request.clone()).await?.into_inner();
    if plan.shards.is_empty() || plan.shards.iter().any(|shard| shard.unreachable_nodes.is_empty())
    {
        return Ok(false);
    }
    admin.recover(RecoverRequest { accept_loss_of: plan.cluster_name, ..request }).await?;
    Ok(true)
}

/// The parameters of [`lose_disk`].
pub struct DiskLossContext {
    /// The host that loses its disk, and when.
    pub disk_loss: DiskLoss,
    /// Which data the machine loses.
    pub loss_kind: DiskLossKind,
    /// The machine that loses its disk.
    pub machine: SimulatedMachine,
    /// The log of the nodes.
    pub node_log: NodeLog,
    /// Receives the count of the loss.
    pub rare_states: Rc<RefCell<RareStateCounts>>,
}

/// Loses the disk of the machine if the other nodes agree on a leader and have an in-sync replica
/// of every shard.
pub async fn lose_disk(context: DiskLossContext) -> Result<(), Box<dyn Error>> {
    let DiskLossContext { disk_loss, loss_kind, machine, node_log, rare_states: counts } = context;
    let start = Instant::now();
    sleep_until(start + disk_loss.checked_at).await;
    let host = disk_loss.host.0;
    // The other nodes must answer while the host is down.
    let deadline = start + disk_loss.restarts_at - Duration::from_millis(50);
    let has_leader =
        timeout_at(deadline, have_others_settled_leader(host, machine.node_id(), &node_log));
    if has_leader.await != Ok(true)
        || !has_other_in_sync_replicas(&node_log.lines(), machine.node_id())
    {
        return Ok(());
    }
    machine.lose_disk(loss_kind);
    let was_joining = is_joining(host).await;
    let mut counts = counts.borrow_mut();
    counts.add(coverage::DISK_LOST, 1);
    counts.add(coverage::DISK_REPLACED_IN_SYNC, usize::from(disk_loss.is_replaced_quickly));
    counts.add(coverage::JOINING_DISK_LOST, usize::from(was_joining));
    Ok(())
}

/// Returns whether the other nodes agree on a leader. Waits for a moment, so that the leader has
/// applied and published everything that was committed before.
async fn have_others_settled_leader(host: usize, node: Option<NodeId>, node_log: &NodeLog) -> bool {
    let is_agreed = do_others_agree_on_leader(host, node, node_log).await;
    sleep(Duration::from_millis(400)).await;
    is_agreed
}

/// Returns whether the newest configuration of each shard has an in-sync replica on another node
/// than `node`.
pub fn has_other_in_sync_replicas(lines: &[NodeLogLine], node: Option<NodeId>) -> bool {
    let mut newest = BTreeMap::<u64, (u64, bool)>::new();
    for line in lines.iter().filter(|line| line.message == CONFIGURED_MESSAGE) {
        let number = |name| line.number_field(name).unwrap_or_default();
        let is_on_other_node =
            number("in_sync") > 1 || line.id_field("primary").map(NodeId) != node;
        let known = newest.entry(number("shard")).or_default();
        if number("epoch") >= known.0 {
            *known = (number("epoch"), is_on_other_node);
        }
    }
    newest.values().all(|(_, is_on_other_node)| *is_on_other_node)
}

/// Returns whether the host is joining a shard and is not in sync yet.
async fn is_joining(host: usize) -> bool {
    let Some(other) = other_hosts(host).next() else {
        return false;
    };
    let Some(response) = fetch_shards(other).await else {
        return false;
    };
    let host = node::node_name(host);
    response
        .shards
        .iter()
        .flat_map(|shard| &shard.replicas)
        .any(|replica| replica.node == host && replica.role == "joining")
}

fn other_hosts(host: usize) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |index| *index != host)
}

/// Returns whether both other nodes run and have logged the same leader and term, and this leader is not `node`.
/// `atoll status` would wait for the node that is down.
async fn do_others_agree_on_leader(host: usize, node: Option<NodeId>, node_log: &NodeLog) -> bool {
    let mut leaders = Vec::new();
    for index in other_hosts(host) {
        if !is_answering(index).await {
            return false;
        }
        let name = node::node_name(index);
        let lines = node_log.lines();
        let newest = lines.iter().rfind(|line| {
            line.host == name && line.message == "the regional group has a new leader"
        });
        leaders.extend(
            newest.and_then(|line| {
                Some((NodeId(line.id_field("leader")?), line.number_field("term")?))
            }),
        );
    }
    matches!(leaders[..], [one, other] if one == other && one.0 != NodeId(0) && Some(one.0) != node)
}
