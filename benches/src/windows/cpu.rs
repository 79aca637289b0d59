//! Compares only the CPU time of a Kafka event, in Atoll and in Flink with Valkey.
//!
//! A consumer that counts events at once has smaller batches if the producer sends more often, so the producer sends at
//! two intervals. Flink runs twice too: with batches of a second, which cost least, and with batches of 25 ms.

use super::{
    AtollView, Consumer, catch_up, define_view,
    events::{EventTopic, Popularity, TOP_ARTICLE},
    flink::{self, FlinkJob},
    follow_topic, start_node, wait_for_count_of_flink,
};
use crate::{
    results::{ResultRow, ratio},
    server_process::build_atoll,
};
use anyhow::{Result, ensure};
use std::time::Duration;
use test_harness::broker::{BrokerOptions, KafkaBroker};

const SEND_INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(5)];
const FLINK_JOBS: [(&str, &str); 2] =
    [("tiles", "Flink, batches of 1 s"), ("fresh", "Flink, batches of 25 ms")];

/// Each consumer follows the topic for eight times `window`.
pub fn measure(window: Duration) -> Result<Vec<ResultRow>> {
    let program = build_atoll()?;
    let folder = tempfile::tempdir()?;
    flink::build(folder.path())?;
    let broker = KafkaBroker::start_with("flink", BrokerOptions::default())?;
    let mut topic = EventTopic::create(&broker, "events", 1);

    let node = start_node(&program, &broker, &define_view("one", &["events"]))?;
    let mut view = AtollView(&node, "one");
    let atoll_costs = measure_intervals("Atoll", &mut view, &mut topic, window)?;
    ensure!(view.read_views(TOP_ARTICLE)? == topic.top_article_views, "Atoll has a wrong count");
    drop(node);

    let mut rows = Vec::new();
    for (form, name) in FLINK_JOBS {
        let mut job = FlinkJob::start(folder.path(), form, &broker)?;
        let costs = measure_intervals(name, &mut job, &mut topic, window)?;
        wait_for_count_of_flink(&mut job, &topic)?;
        for ((interval, cpu), atoll) in SEND_INTERVALS.into_iter().zip(costs).zip(atoll_costs) {
            rows.push(new_row(name, interval, cpu));
            rows.push(new_row("Atoll", interval, atoll).compared_with(name, ratio(atoll, cpu)));
        }
    }
    Ok(rows)
}

/// Returns the CPU time of an event for each of [`SEND_INTERVALS`].
fn measure_intervals(
    name: &str,
    consumer: &mut impl Consumer,
    topic: &mut EventTopic,
    window: Duration,
) -> Result<[Duration; 2]> {
    catch_up(consumer, topic)?;
    let mut follow = |interval: Duration, duration: Duration| {
        topic.send_interval = interval;
        follow_topic(name, consumer, topic, Popularity::Zipf, duration)
    };
    let [long, short] = SEND_INTERVALS;
    // Java compiles its code meanwhile.
    follow(long, 2 * window)?;
    Ok([follow(long, 3 * window)?, follow(short, 3 * window)?])
}

fn new_row(name: &str, interval: Duration, cpu: Duration) -> ResultRow {
    ResultRow::new(format!("{name}: an event, sent every {interval:?}")).cpu(cpu)
}
