//! Measures the pages of the console in a large cluster, and what open consoles add to the latency of lookups.
//!
//! The cluster has 1,024 shards on three nodes, and a gateway. Besides the shop, it has a project with 25,000 features,
//! a month of their statistics, and a registered model with 2,200 columns.

mod monitoring;

use super::{
    client::{LoadClient, RequestRate},
    dataset::{self, Dataset, RequestForm},
};
use crate::{
    results::{Latencies, ResultRow, ratio},
    server_process::ServerProcess,
    smoke,
};
use anyhow::{Result, ensure};
use serde_json::{Map, Value as Json, json};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

const SHARDS: u16 = 1_024;
/// One view has 2,000 features, and the others have 50 each.
const WIDE_FEATURES: usize = 2_000;
const NARROW_FEATURES: usize = 50;
const NARROW_VIEWS: usize = 460;
const SERVICES: usize = 100;
const VIEWS_PER_SERVICE: usize = 4;
const WIDE_ROWS: usize = 2_000;
const CONSOLES: u32 = 10;
/// As `console/templates/layout.html` has it. Shared responses are older than that when they are used again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
const LOADS_PER_PAGE: usize = 5;
const LOOKUPS_PER_SECOND: u32 = 400;
const ROUNDS: usize = 8;

const PAGES: [&str; 26] = [
    "",
    "?span=6h",
    "catalog",
    "catalog?sort=-rows",
    "catalog?q=clicks+in+the+last",
    "catalog?kind=feature&page=400",
    "projects/large/entities/user",
    "projects/large/views/wide",
    "projects/large/views/wide?span=30d",
    "projects/shop/views/article_features",
    "projects/large/services/model_0",
    "projects/large/services/model_0?model=ranker&version=1",
    "lookup",
    "lookup?project=large&service=model_0&key.user_id=1",
    "explain?project=large&view=wide&key.user_id=1",
    "edit?project=large&kind=view&name=wide",
    "proposals",
    "revisions",
    "rollback?to=1",
    "ingestion",
    "ingestion/history",
    "operations",
    "operations/quotas",
    "operations/shards",
    "operations/workers",
    "operations/audit",
];

pub fn measure(round_duration: Duration) -> Result<Vec<ResultRow>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let processes = ServerProcess::region_with_shards(smoke::shorten(SHARDS, 16))?;
    let gateway = processes.last().expect("the region has a gateway");
    // This project comes first, so that the ids of its views and services begin at 1.
    load_large_project(gateway)?;
    let data = runtime.block_on(Dataset::load(gateway.address()))?;
    let mut rows = monitoring::write_month_of_statistics(&processes[0])?;
    runtime.block_on(monitoring::register_models(gateway))?;
    for page in PAGES {
        if smoke::is_enabled() && page.contains("&page=") {
            // The catalog of a smoke test is too short for this page.
            continue;
        }
        rows.push(measure_page(&processes, page)?);
    }

    let client = runtime
        .block_on(LoadClient::new(gateway.address(), data.build_requests(RequestForm::Sdk)))?;
    dataset::check_response(&runtime.block_on(client.call_once())?)?;
    let run_round = |consoles: u32| {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let is_over = &is_over;
            let consoles: Vec<_> = (0..consoles)
                .map(|index| scope.spawn(move || refresh_console(gateway, index, is_over)))
                .collect();
            let load = runtime
                .block_on(client.run(RequestRate::Steady(LOOKUPS_PER_SECOND), round_duration));
            is_over.store(true, Ordering::Relaxed);
            consoles
                .into_iter()
                .try_for_each(|console| console.join().expect("a console does not panic"))?;
            load
        })
    };
    // The second run without consoles shows how much two equal runs differ.
    let mut runs = [("no console", 0), ("ten consoles", CONSOLES), ("no console again", 0)]
        .map(|phase| (phase, Latencies::default()));
    for round in 0..smoke::shorten(ROUNDS, 1) {
        for index in 0..runs.len() {
            let ((_, consoles), latencies) = &mut runs[(index + round) % 3];
            latencies.add(&run_round(*consoles)?.latencies);
        }
    }
    let reference = runs[0].1.quantile(0.99);
    rows.extend(runs.iter().map(|((name, _), latencies)| {
        let row = ResultRow::new(format!("lookups, {name}"))
            .rate(LOOKUPS_PER_SECOND.into(), "requests/s");
        row.latency(latencies)
            .compared_with("p99 with no console", ratio(latencies.quantile(0.99), reference))
    }));
    Ok(rows)
}

/// The median of several loads, none of which finds the shared responses of another. The CPU time is that of all
/// nodes, including what they do meanwhile anyway. The size includes the scripts and style sheets.
fn measure_page(processes: &[ServerProcess], page: &str) -> Result<ResultRow> {
    let gateway = processes.last().expect("the region has a gateway");
    let read_cpu = || processes.iter().map(ServerProcess::read_cpu).sum::<Result<Duration>>();
    let path = format!("/console/{page}");
    let mut cpu_times = Vec::new();
    let mut latencies = Latencies::default();
    let html = gateway.process().get(&path)?;
    for _ in 0..smoke::shorten(LOADS_PER_PAGE, 1) {
        if html.contains("hx-trigger=\"every") && !smoke::is_enabled() {
            thread::sleep(REFRESH_INTERVAL);
        }
        let before = read_cpu()?;
        let started = Instant::now();
        gateway.process().get(&path)?;
        latencies.record(started.elapsed());
        cpu_times.push(read_cpu()? - before);
    }
    ensure!(!html.contains("values are not shown"), "{path} lacks its statistics");
    let mut assets: Vec<_> =
        html.split('"').filter(|path| path.starts_with("/console/assets/")).collect();
    assets.sort_unstable();
    assets.dedup();
    let bytes = assets
        .into_iter()
        .try_fold(html.len(), |sum, asset| anyhow::Ok(sum + gateway.process().get(asset)?.len()))?;
    cpu_times.sort();
    Ok(ResultRow::new(path)
        .rate(bytes as f64 / 1e3, "kB")
        .latency(&latencies)
        .cpu(cpu_times[cpu_times.len() / 2]))
}

/// Fetches a live page as a browser does. Most consoles show the overview.
fn refresh_console(gateway: &ServerProcess, index: u32, is_over: &AtomicBool) -> Result<()> {
    let page = ["operations", "operations/shards", "ingestion"].get(index as usize).unwrap_or(&"");
    thread::sleep(REFRESH_INTERVAL * index / CONSOLES);
    while !is_over.load(Ordering::Relaxed) {
        gateway.process().get(&format!("/console/{page}"))?;
        thread::sleep(REFRESH_INTERVAL);
    }
    Ok(())
}

fn load_large_project(gateway: &ServerProcess) -> Result<()> {
    let wide_features = smoke::shorten(WIDE_FEATURES, 20);
    let new_view = |name: String, features: usize| {
        let features = (0..features).map(|index| {
            json!({ "name": format!("clicks_{index}"), "type": "float64", "description": format!("Clicks in the last {index} hours") })
        });
        json!({ "name": name, "entity": "user", "owner": "growth", "freshness": "1d", "features": features.collect::<Vec<_>>() })
    };
    let narrow = (0..smoke::shorten(NARROW_VIEWS, 4))
        .map(|index| new_view(format!("view_{index}"), NARROW_FEATURES));
    let services = (0..smoke::shorten(SERVICES, 1)).map(|index| {
        let views = (0..VIEWS_PER_SERVICE)
            .map(|view| format!("view_{}:*", VIEWS_PER_SERVICE * index + view))
            .chain((index == 0).then(|| "wide:*".into()));
        json!({ "name": format!("model_{index}"), "features": views.rev().collect::<Vec<_>>() })
    });
    let definitions = json!({
        "project": "large",
        "entities": [{ "name": "user", "keys": [{ "name": "user_id", "type": "int64" }] }],
        "views": narrow.chain([new_view("wide".into(), wide_features)]).collect::<Vec<_>>(),
        "services": services.collect::<Vec<_>>(),
    });
    post(
        gateway,
        "/v1/registry/apply",
        &json!({ "files": [{ "name": "large.json", "text": definitions.to_string() }] }),
    )?;
    let new_row = |key: usize| {
        let values = (0..wide_features)
            .map(|index| (format!("clicks_{index}"), json!((key * index % 997) as f64 / 8.0)));
        Json::Object(values.chain([("user_id".into(), json!(key))]).collect::<Map<_, _>>())
    };
    for first in (0..smoke::shorten(WIDE_ROWS, 100)).step_by(100) {
        let rows: Vec<_> = (first..first + 100).map(new_row).collect();
        post(
            gateway,
            "/v1/write",
            &json!({ "project": "large", "view": "wide", "deadline": "60s", "rows": rows }),
        )?;
    }
    Ok(())
}

fn post(gateway: &ServerProcess, path: &str, body: &Json) -> Result<()> {
    let (status, response) = test_harness::http::post_to(
        gateway.process().http_address(),
        path,
        body,
        Duration::from_secs(120),
    )?;
    ensure!(status == 200, "{path} failed: {response}");
    Ok(())
}
