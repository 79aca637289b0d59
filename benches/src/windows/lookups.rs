//! Lookups of 51 popular articles with 20 aggregates, and with the same values as stored features.

use super::{
    AtollView, Consumer as _, define_view,
    events::{EventTopic, Popularity},
    wait_until,
};
use crate::{
    lookup::client::{LoadClient, RequestRate},
    machine::read_process_cpu,
    results::{ResultRow, average, ratio},
};
use anyhow::Result;
use cli::demo::lookups::FastRandom;
use prost::Message as _;
use serde_json::{Map, Value as Json, json};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};
use test_harness::{broker::KafkaBroker, single_node::SingleNode};
use wire::v1::{self, lookup_request::Select};

/// Candidates are among so many of the most popular articles.
const POPULAR_ARTICLES: u64 = 3_000;
const ROUNDS: u32 = 3;
const VIEWS: [(&str, &str); 3] = [
    ("stored", "20 stored features"),
    ("one", "20 aggregates of one source"),
    ("three", "20 aggregates of three sources"),
];

/// The node has the view `one`, which reads `topic`.
pub fn measure(
    node: &SingleNode,
    broker: &KafkaBroker,
    topic: &mut EventTopic,
    window: Duration,
) -> Result<Vec<ResultRow>> {
    fill_from_three_sources(node, broker, window)?;
    store_values(node)?;
    let mut rows = Vec::new();
    // Without writes, each key is computed once. With them, the popular ones change each second.
    let process = node.process()?.id();
    let mut add_rows = |state: &str, costs: Vec<Duration>| {
        println!("lookups{state}: {costs:.1?}");
        rows.extend(VIEWS.iter().zip(&costs).map(|((_, name), cpu)| {
            ResultRow::new(format!("lookup of 51 keys, {name}{state}"))
                .cpu(*cpu)
                .compared_with("CPU with stored features", ratio(*cpu, costs[0]))
        }));
    };
    add_rows("", measure_views(node, &VIEWS, window, 0.0)?);
    let is_done = AtomicBool::new(false);
    let costs = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                topic.stream(Popularity::Zipf, window, |_| {});
            }
        });
        let measure = || {
            thread::sleep(window);
            let before = read_process_cpu(process)?;
            let duration = 5 * window;
            thread::sleep(duration);
            let cores_for_events =
                read_process_cpu(process)?.saturating_sub(before).div_duration_f64(duration);
            measure_views(node, &VIEWS[..2], 2 * window, cores_for_events)
        };
        let costs = measure();
        is_done.store(true, Ordering::Relaxed);
        costs
    });
    add_rows(", while events arrive", costs?);
    Ok(rows)
}

/// Returns the CPU time of a lookup in each view, without that of other work.
fn measure_views(
    node: &SingleNode,
    views: &[(&str, &str)],
    window: Duration,
    other_cores: f64,
) -> Result<Vec<Duration>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let process = node.process()?.id();
    let mut totals = vec![(Duration::ZERO, 0); views.len()];
    for _ in 0..ROUNDS {
        for ((view, _), (cpu, count)) in views.iter().zip(&mut totals) {
            let client =
                runtime.block_on(LoadClient::new(node.grpc_address(), build_requests(view)))?;
            runtime.block_on(client.run(RequestRate::Saturating, window / 10))?;
            let before = read_process_cpu(process)? + window.mul_f64(other_cores);
            *count +=
                runtime.block_on(client.run(RequestRate::Saturating, window))?.latencies.count();
            *cpu += read_process_cpu(process)?.saturating_sub(before);
        }
    }
    Ok(totals.into_iter().map(|(cpu, count)| average(cpu, count)).collect())
}

/// The rows of this view are those that each of three regions would have.
fn fill_from_three_sources(
    node: &SingleNode,
    broker: &KafkaBroker,
    window: Duration,
) -> Result<()> {
    let names = ["eu", "us", "ap"];
    let topics: Vec<_> =
        names.iter().zip(2..).map(|(name, seed)| EventTopic::create(broker, name, seed)).collect();
    node.apply_definitions(&define_view("three", &names))?;
    let mut markers = 0;
    for mut topic in topics {
        topic.stream(Popularity::Zipf, window, |_| {});
        topic.send_markers();
        markers += topic.markers;
    }
    wait_until("the events of three sources", || {
        Ok(AtollView(node, "three").count_markers()? == markers)
    })
}

fn store_values(node: &SingleNode) -> Result<()> {
    let ids: Vec<_> = (1..=POPULAR_ARTICLES).collect();
    let rows: Vec<_> = ids.chunks(500).flat_map(|ids| node.rows("one", ids)).collect();
    let cells = |row: &Json| row.as_object().cloned().unwrap_or_default().into_iter();
    let features = cells(&rows[0]).map(|(name, _)| json!({ "type": if name.starts_with("ctr") { "float64" } else { "int64" }, "name": name }));
    let view =
        json!({ "name": "stored", "entity": "article", "features": features.collect::<Vec<_>>() });
    node.apply_definitions(&json!({ "project": "lab", "views": [view] }).to_string())?;
    let to_row = |(id, row): (&u64, &Json)| {
        let values = cells(row).map(|(name, cell)| {
            (name, if cell[0].is_null() { json!(0.0) } else { cell[0].clone() })
        });
        Json::Object(values.chain([("id".into(), json!(id))]).collect::<Map<_, _>>())
    };
    let written = node.write("stored", ids.iter().zip(&rows).map(to_row).collect());
    anyhow::ensure!(written["accepted"] == POPULAR_ARTICLES, "{written}");
    Ok(())
}

fn build_requests(view: &str) -> Vec<bytes::Bytes> {
    let mut random = FastRandom::new(11);
    let build = |_| {
        let ints = (0..51).map(|_| 1 + random.next_below(POPULAR_ARTICLES).cast_signed()).collect();
        let request = v1::LookupRequest {
            project: "lab".into(),
            select: Some(Select::Features(v1::Features { names: vec![format!("{view}:*")] })),
            rows: vec![v1::KeyColumn { name: "id".into(), ints, ..Default::default() }],
            omit_names: true,
            ..Default::default()
        };
        request.encode_to_vec().into()
    };
    (0..512).map(build).collect()
}
