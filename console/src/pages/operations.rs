//! The pages for operators: nodes, shards, workers, quotas and the audit log.

use super::overview::SPANS;
use crate::{
    format::{Now, Number as _, Text as _, Time as _},
    page::{Page, PageResult, Pager},
    plot::LoadPlot,
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use proto::reason::ErrorReason;
use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};
use wire::v1;

const LISTED_MOVES: usize = 20;
/// The shards in one map. More would be narrower than a pixel.
const MAPPED_SHARDS: usize = 2_048;
/// All entries that a node keeps in memory.
const AUDIT_ENTRIES: u32 = 1_000;

#[derive(Template)]
#[template(path = "nodes.html")]
struct NodesPage<'a> {
    status: &'a v1::StatusResponse,
    nodes: &'a [&'a v1::NodeStatus],
    load: &'a v1::NodeLoadResponse,
    /// Those that still send heartbeats are not marked in `nodes`.
    silent_nodes: &'a [String],
    zones: BTreeMap<&'a str, Zone>,
    drains: Vec<Drain<'a>>,
    moves: &'a [v1::ReplicaMove],
    impacts: Vec<&'a v1::FailureImpact>,
    pager: Pager,
}

#[derive(Template)]
#[template(path = "node.html")]
struct NodePage<'a> {
    region: &'a str,
    node: &'a v1::NodeStatus,
    span: &'static str,
    cpu: LoadPlot,
    memory: LoadPlot,
    errors: LoadPlot,
}

#[derive(Default)]
struct Zone {
    nodes: u32,
    reachable: u32,
    replicas: u32,
}

struct Drain<'a> {
    node: &'a v1::NodeStatus,
    /// The replicas that it still has, and an even share of all.
    remaining: u32,
    share: u32,
}

#[derive(Template)]
#[template(path = "shards.html")]
struct ShardsPage<'a> {
    status: &'a v1::StatusResponse,
    mapped: &'a [v1::ShardStatus],
    strips: Vec<NodeStrip<'a>>,
    /// The marks of the shards that need attention.
    problem_path: String,
    problem_count: usize,
    shows_problems: bool,
    shards: &'a [&'a v1::ShardStatus],
    pager: Pager,
}

/// The replicas of one node as SVG paths, with one unit for each shard.
struct NodeStrip<'a> {
    node: &'a v1::NodeStatus,
    /// By the role of the replicas.
    paths: BTreeMap<&'a str, String>,
}

#[derive(Template)]
#[template(path = "workers.html")]
struct WorkersPage<'a> {
    workers: &'a [&'a v1::WorkerStatus],
    unreachable_nodes: &'a [String],
    pager: Pager,
}

#[derive(Template)]
#[template(path = "quotas.html")]
struct QuotasPage<'a> {
    quotas: Vec<(&'a v1::Quota, v1::StoredData)>,
    pager: Pager,
}

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditPage<'a> {
    node: &'a str,
    entries: &'a [v1::AuditLogEntry],
    pager: Pager,
    now: Now,
}

pub async fn show_nodes(request: Arc<PageRequest>) -> PageResult {
    let client = &request.client;
    let shared = &request.console.shared_calls;
    let (status, impacts, workers, load) = tokio::try_join!(
        shared.status.get(client),
        shared.impacts.get(client),
        shared.workers.get(client),
        shared.load[0].get_with(client, v1::NodeLoadRequest { seconds: SPANS[0].1 }),
    )?;
    let count_replicas = |node: &v1::NodeStatus| node.primaries + node.secondaries;
    let mut zones = BTreeMap::<&str, Zone>::new();
    for node in &status.nodes {
        let zone = zones.entry(&node.zone).or_default();
        zone.nodes += 1;
        zone.reachable += u32::from(node.reachable);
        zone.replicas += count_replicas(node);
    }
    let with_rows = status
        .nodes
        .iter()
        .filter(|node| node.roles.iter().any(|role| role == "node"))
        .count()
        .max(1);
    let share = status.nodes.iter().map(count_replicas).sum::<u32>() / with_rows as u32;
    let drains =
        status.nodes.iter().filter(|node| ["draining", "drained"].contains(&node.state.as_str()));
    let drains = drains.map(|node| Drain {
        node,
        remaining: count_replicas(node),
        share: share.max(count_replicas(node)).max(1),
    });
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    nodes.sort_by_key(|node| node.state == "serving");
    let pager = Pager::new(&request, nodes.len())?;
    let nodes = pager.select(&nodes);
    let is_listed = |impact: &&v1::FailureImpact| {
        impact.scope != "node" || nodes.iter().any(|node| node.name == impact.name)
    };
    let page = NodesPage {
        status: &status,
        nodes,
        load: &load,
        silent_nodes: &workers.unreachable_nodes,
        zones,
        drains: drains.collect(),
        moves: &status.moves[..status.moves.len().min(LISTED_MOVES)],
        impacts: impacts.impacts.iter().filter(is_listed).collect(),
        pager,
    };
    Ok(Page::live("Nodes", &page))
}

pub async fn show_node(request: Arc<PageRequest>) -> PageResult {
    let client = &request.client;
    let shared = &request.console.shared_calls;
    let span_index = SPANS.iter().position(|(name, _)| *name == request.get("span")).unwrap_or(0);
    let (span, seconds) = SPANS[span_index];
    let (status, load) = tokio::try_join!(
        shared.status.get(client),
        shared.load[span_index].get_with(client, v1::NodeLoadRequest { seconds }),
    )?;
    let name = request.get("name");
    let node = status.nodes.iter().find(|node| node.name == name).ok_or_else(|| {
        ApiError::new(
            ErrorReason::UnknownNode,
            format!("region {} has no node {name:?}", status.region),
        )
    })?;
    let plot = |value: fn(&v1::NodeLoadStep) -> f64| {
        let values = find_load(&load, node).iter().map(|step| (step.at_seconds, value(step)));
        LoadPlot::new(&values.collect::<Vec<_>>(), load.step_seconds)
    };
    let page = NodePage {
        region: &status.region,
        node,
        span,
        cpu: plot(|step| step.cores),
        memory: plot(|step| step.memory_bytes as f64),
        errors: plot(|step| step.errors_per_second),
    };
    Ok(Page::live(name, &page))
}

fn find_load<'a>(load: &'a v1::NodeLoadResponse, node: &v1::NodeStatus) -> &'a [v1::NodeLoadStep] {
    load.nodes
        .iter()
        .find(|history| history.node == node.name)
        .map_or(&[], |history| &history.steps)
}

pub async fn show_shards(request: Arc<PageRequest>) -> PageResult {
    let client = &request.client;
    let shared = &request.console.shared_calls;
    let (status, map) = tokio::try_join!(shared.status.get(client), shared.shards.get(client))?;
    let has_problem = |shard: &v1::ShardStatus| {
        let answering =
            shard.replicas.iter().filter(|replica| replica.in_sync && replica.position.is_some());
        shard.committed.is_none() || answering.count() < map.copies as usize
    };
    let shows_problems = !request.get("problems").is_empty();
    let listed: Vec<_> =
        map.shards.iter().filter(|shard| !shows_problems || has_problem(shard)).collect();
    let pager = Pager::new(&request, listed.len())?;
    let shards = pager.select(&listed);
    let mut maps = map.shards.chunks(MAPPED_SHARDS);
    let mapped = maps
        .rfind(|map| map[0].shard <= shards.first().map_or(0, |first| first.shard))
        .unwrap_or_default();

    let mut paths = BTreeMap::<&str, BTreeMap<&str, String>>::new();
    let mut problem_path = String::new();
    for (index, shard) in mapped.iter().enumerate() {
        for replica in &shard.replicas {
            let _ = write!(
                paths.entry(&replica.node).or_default().entry(&replica.role).or_default(),
                "M{index} 1h1"
            );
        }
        if has_problem(shard) {
            let _ = write!(problem_path, "M{index} 1h1");
        }
    }
    let strips = status
        .nodes
        .iter()
        .filter_map(|node| Some(NodeStrip { node, paths: paths.remove(node.name.as_str())? }));
    let page = ShardsPage {
        status: &status,
        mapped,
        strips: strips.collect(),
        problem_path,
        problem_count: map.shards.iter().filter(|shard| has_problem(shard)).count(),
        shows_problems,
        shards,
        pager,
    };
    Ok(Page::live("Shards", &page))
}

pub async fn show_workers(request: Arc<PageRequest>) -> PageResult {
    let response = request.console.shared_calls.workers.get(&request.client).await?;
    let mut workers: Vec<_> = response.workers.iter().collect();
    workers.sort_by_key(|worker| {
        (worker.state != "failed", worker.state != "backoff", worker.errors == 0)
    });
    let pager = Pager::new(&request, workers.len())?;
    Ok(Page::live(
        "Workers",
        &WorkersPage {
            workers: pager.select(&workers),
            unreachable_nodes: &response.unreachable_nodes,
            pager,
        },
    ))
}

pub async fn show_quotas(request: Arc<PageRequest>) -> PageResult {
    let v1::ListQuotasResponse { quotas, stored } =
        request.client.call(v1::ListQuotasRequest {}).await?;
    let pager = Pager::new(&request, quotas.len())?;
    let find_stored = |quota: &v1::Quota| {
        stored.iter().find(|usage| usage.project == quota.project).cloned().unwrap_or_default()
    };
    let quotas = pager.select(&quotas).iter().map(|quota| (quota, find_stored(quota))).collect();
    Ok(Page::live("Quotas", &QuotasPage { quotas, pager }))
}

pub async fn show_audit_log(request: Arc<PageRequest>) -> PageResult {
    let log = request.client.call(v1::AuditLogRequest { limit: AUDIT_ENTRIES }).await?;
    let pager = Pager::new(&request, log.entries.len())?;
    Ok(Page::new(
        "Audit log",
        &AuditPage {
            node: &log.node,
            entries: pager.select(&log.entries),
            pager,
            now: request.now(),
        },
    ))
}
