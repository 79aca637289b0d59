//! Measures three totals in five windows over a live topic, in Atoll and in two jobs of Flink SQL that write to Valkey.
//! One after the other reads the topic from its start, which does not count, and then follows it.
//!
//! Atoll syncs each event to disk and keeps a history. Flink has a checkpoint each minute, and Valkey stores nothing.
//! The CPU time of the broker and of the producer does not count.

pub mod cpu;
mod events;
mod flink;
mod lookups;

use crate::{
    machine::{read_process_cpu, read_process_memory},
    results::{Latencies, ResultRow, average, ratio},
    server_process::build_atoll,
};
use anyhow::{Context as _, Result, ensure};
use events::{EVENTS_PER_SECOND, EventTopic, MARKER, Popularity, TOP_ARTICLE};
use flink::FlinkJob;
use serde_json::json;
use std::{
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};
use test_harness::{
    broker::{BrokerOptions, KafkaBroker},
    node::NodeProcess,
    single_node::SingleNode,
};

const WINDOWS: [&str; 5] = ["10m", "1h", "24h", "7d", "30d"];
const TIMEOUT: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What reads the topic.
trait Consumer {
    fn processes(&self) -> Result<Vec<u32>>;
    fn count_markers(&mut self) -> Result<u64>;
}

/// A node, and the view whose markers count.
struct AtollView<'a>(&'a SingleNode, &'a str);

impl AtollView<'_> {
    fn read_views(&self, key: u64) -> Result<u64> {
        self.0.row(self.1, key)["views_30d"][0].as_u64().context("the count is unavailable")
    }
}

impl Consumer for AtollView<'_> {
    fn processes(&self) -> Result<Vec<u32>> {
        Ok(vec![self.0.process()?.id()])
    }

    fn count_markers(&mut self) -> Result<u64> {
        self.read_views(MARKER)
    }
}

struct ConsumerCost {
    /// CPU time for an event.
    zipf: Duration,
    hot_key: Duration,
    /// Resident after the events that follow Zipf's law.
    memory_bytes: u64,
}

/// A view with 20 aggregates, and its sources, each with a topic of the same name.
fn define_view(name: &str, sources: &[&str]) -> String {
    let features = WINDOWS.iter().flat_map(|window| {
        let count = |name, action| json!({ "name": name, "aggregate": "count", "window": window, "where": { "action": action } });
        [
            count(format!("views_{window}"), "view"),
            count(format!("clicks_{window}"), "click"),
            json!({ "name": format!("dwell_{window}"), "aggregate": "sum", "of": "dwell", "window": window }),
            json!({ "name": format!("ctr_{window}"), "ratio": [format!("clicks_{window}"), format!("views_{window}")], "default": 0.0 }),
        ]
    });
    let events = json!({
        "sources": sources,
        "event_time": { "field": "millis", "unit": "ms" },
        "fields": [{ "name": "action", "type": "string" }, { "name": "dwell", "type": "int64" }],
    });
    let sources =
        sources.iter().map(|source| json!({ "name": source, "topic": source, "brokers": "lab" }));
    json!({
        "project": "lab",
        "entities": [{ "name": "article", "keys": [{ "name": "id", "type": "int64" }] }],
        "sources": sources.collect::<Vec<_>>(),
        "views": [{ "name": name, "entity": "article", "events": events, "features": features.collect::<Vec<_>>() }],
    })
    .to_string()
}

/// Each consumer follows the topic for 30 times `window`.
pub fn measure(window: Duration) -> Result<Vec<ResultRow>> {
    let program = build_atoll()?;
    let folder = tempfile::tempdir()?;
    flink::build(folder.path())?;
    let broker = KafkaBroker::start_with("windows", BrokerOptions::default())?;
    let mut topic = EventTopic::create(&broker, "events", 1);

    let node = start_node(&program, &broker, &define_view("one", &["events"]))?;
    let mut view = AtollView(&node, "one");
    let atoll = measure_costs("Atoll", &mut view, &mut topic, window)?;
    let delays = measure_delays(&mut view, &mut topic, 10 * window)?;
    ensure!(view.read_views(TOP_ARTICLE)? == topic.top_article_views, "Atoll has a wrong count");
    let mut rows = Vec::from(atoll.to_rows("Atoll"));
    let name = format!("Atoll at {EVENTS_PER_SECOND} events/s, from acknowledged to counted");
    rows.push(ResultRow::new(name).latency(&delays));
    let lookup_rows = lookups::measure(&node, &broker, &mut topic, window)?;
    drop(node);

    for (form, name) in [("tiles", "Flink, tiles"), ("hop", "Flink, HOP")] {
        let mut job = FlinkJob::start(folder.path(), form, &broker)?;
        let flink = measure_costs(name, &mut job, &mut topic, window)?;
        if form == "tiles" {
            wait_for_count_of_flink(&mut job, &topic)?;
        }
        let [zipf, hot_key, memory] = flink.to_rows(name);
        rows.extend([
            zipf.compared_with("CPU of Atoll", ratio(flink.zipf, atoll.zipf)),
            hot_key.compared_with("CPU of Atoll", ratio(flink.hot_key, atoll.hot_key)),
            memory.compared_with(
                "memory of Atoll",
                flink.memory_bytes as f64 / atoll.memory_bytes as f64,
            ),
        ]);
    }
    rows.extend(lookup_rows);
    Ok(rows)
}

/// Starts a node that knows the broker as `lab`.
fn start_node(program: &Path, broker: &KafkaBroker, definitions: &str) -> Result<SingleNode> {
    let mut process = NodeProcess::single()?;
    program.clone_into(&mut process.program);
    let brokers = json!([broker.address()]).to_string();
    process.environment.insert("ATOLL_KAFKA__LAB__BROKERS".into(), brokers);
    let node = SingleNode::start_from(process);
    node.apply_definitions(definitions)?;
    Ok(node)
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_done()? {
        ensure!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn catch_up(consumer: &mut impl Consumer, topic: &mut EventTopic) -> Result<()> {
    topic.send_markers();
    wait_until("the last events", || Ok(consumer.count_markers()? == topic.markers))
}

fn wait_for_count_of_flink(job: &mut FlinkJob, topic: &EventTopic) -> Result<()> {
    wait_until("the count of Flink", || {
        Ok(job.read_views(TOP_ARTICLE, 43_200)? == topic.top_article_views)
    })
}

/// Sends events for `duration`, and returns the consumer's CPU time for each.
fn follow_topic(
    name: &str,
    consumer: &mut impl Consumer,
    topic: &mut EventTopic,
    popularity: Popularity,
    duration: Duration,
) -> Result<Duration> {
    let processes = consumer.processes()?;
    let read_cpu = || processes.iter().copied().map(read_process_cpu).sum::<Result<Duration>>();
    let before = read_cpu()?;
    let count = topic.stream(popularity, duration, |_| {});
    catch_up(consumer, topic)?;
    let cpu = average(read_cpu()?.saturating_sub(before), count);
    println!("{name}, {popularity:?}: {count} events, {cpu:.1?} each");
    Ok(cpu)
}

fn measure_costs(
    name: &str,
    consumer: &mut impl Consumer,
    topic: &mut EventTopic,
    window: Duration,
) -> Result<ConsumerCost> {
    let processes = consumer.processes()?;
    catch_up(consumer, topic)?;
    let mut follow =
        |popularity, duration| follow_topic(name, consumer, topic, popularity, duration);
    // Java compiles its code meanwhile.
    follow(Popularity::Zipf, 3 * window)?;
    let zipf = follow(Popularity::Zipf, 20 * window)?;
    let memory_bytes = processes.iter().copied().map(read_process_memory).sum::<Result<_>>()?;
    Ok(ConsumerCost { zipf, hot_key: follow(Popularity::HotKey, 7 * window)?, memory_bytes })
}

/// Measures the time from the broker's acknowledgement of an event until a lookup has counted it.
fn measure_delays(
    view: &mut AtollView<'_>,
    topic: &mut EventTopic,
    duration: Duration,
) -> Result<Latencies> {
    let (sender, probes) = mpsc::channel();
    let delays = thread::scope(|scope| {
        let topic = &mut *topic;
        // Sending fails only if a lookup has failed.
        scope.spawn(move || {
            topic.stream(Popularity::Zipf, duration, |producer| {
                let _ = sender.send((producer.send_probe(), Instant::now()));
            })
        });
        let mut delays = Latencies::default();
        let mut waiting = Vec::<(u64, Instant)>::new();
        while let Some(probe) = waiting.pop().or_else(|| probes.recv().ok()) {
            waiting.extend([probe].into_iter().chain(probes.try_iter()));
            ensure!(probe.1.elapsed() < TIMEOUT, "an event did not arrive");
            let rows =
                view.0.rows(view.1, &waiting.iter().map(|(key, _)| *key).collect::<Vec<_>>());
            let mut is_counted = rows.iter().map(|row| row["views_30d"][0] == 1);
            for (_, acknowledged_at) in waiting.extract_if(.., |_| is_counted.next() == Some(true))
            {
                delays.record(acknowledged_at.elapsed());
            }
            thread::sleep(POLL_INTERVAL / 4);
        }
        Ok(delays)
    })?;
    catch_up(view, topic).map(|()| delays)
}

impl ConsumerCost {
    fn to_rows(&self, name: &str) -> [ResultRow; 3] {
        [
            ResultRow::new(format!("{name}: an event, by Zipf's law")).cpu(self.zipf),
            ResultRow::new(format!("{name}: an event, half of all for one key")).cpu(self.hot_key),
            ResultRow::new(format!("{name}: memory")).rate(self.memory_bytes as f64 / 1e6, "MB"),
        ]
    }
}
