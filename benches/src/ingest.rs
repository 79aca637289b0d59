//! Measures a Kafka topic that feeds a view, side by side with a Java consumer that writes the same
//! records to Redis. The broker, the producer and both consumers run on this machine.
//!
//! Atoll syncs each row to disk, and Redis stores nothing. The CPU time of the broker and of the
//! producer does not count.

use crate::{
    lookup::redis::RedisServer,
    machine::read_process_cpu,
    results::{Latencies, ResultRow, average, ratio},
    server_process::build_atoll,
};
use anyhow::{Context as _, ensure};
use serde_json::{Value as Json, json};
use std::{
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    ops::Range,
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use test_harness::{
    broker::{BrokerOptions, KafkaBroker},
    node::NodeProcess,
    single_node::SingleNode,
    topic::UserTopic,
};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/ingest");
const TOPIC: &str = "activity";
const PARTITIONS: u64 = 12;
/// Each key has one record in each round, so no consumer can skip a record.
const ROUNDS: u64 = 3;
/// The producer waits for the broker after this number of records.
const RECORDS_PER_SEND: u64 = 20_000;
const STEADY_RECORDS_PER_SECOND: f64 = 5_000.0;
/// The shortest time between two batches of the steady load.
const STEADY_INTERVAL: Duration = Duration::from_millis(10);
/// CPU time counts for this long after the last record, for work such as compaction.
const BACKGROUND_WORK_TIME: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(300);

const DEFINITIONS: &str = "
project: lab
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
sources: [{ name: activity, topic: activity, brokers: lab }]
views:
  - name: activity
    entity: user
    from: { source: activity, event_time: { field: at, unit: ms } }
    features:
      - { name: round, type: int64 }
      - { name: clicks, type: int64 }
      - { name: spend, type: float64 }
      - { name: segment, type: string }
";

/// The time that one consumer needed for all rounds.
#[derive(Default)]
struct ConsumerCost {
    cpu: Duration,
    elapsed: Duration,
}

/// The process of `RedisSink.java`.
struct RedisSink {
    child: Child,
    output: BufReader<ChildStdout>,
}

/// Sends `key_count` records in each round. The steady load lasts for ten times `window`. The program
/// `baseline` reads the rounds too.
pub fn measure(
    key_count: u64,
    window: Duration,
    baseline: Option<&Path>,
) -> anyhow::Result<Vec<ResultRow>> {
    let program = build_atoll()?;
    let folder = tempfile::tempdir()?;
    let redis = RedisServer::start()?;
    println!("{}\n", redis.version);
    let broker = KafkaBroker::start_with("ingest", BrokerOptions::default())?;
    let topic = UserTopic::create(&broker, TOPIC, PARTITIONS as i32);
    let mut sink = RedisSink::start(folder.path(), &broker, &redis)?;
    let programs = std::iter::once(program.as_path()).chain(baseline);
    let nodes = programs
        .map(|program| Ok((start_node(program, &broker, DEFINITIONS)?, ConsumerCost::default())));
    let mut nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
    let mut java = ConsumerCost::default();
    for round in 0..=ROUNDS {
        for (node, _) in &nodes {
            node.atoll(&["ingest", "pause", TOPIC]).expect_success();
        }
        send(&topic, 0..key_count, round);
        for (node, cost) in &mut nodes {
            cost.add(&[node.process()?.id()], || {
                node.atoll(&["ingest", "resume", TOPIC]).expect_success();
                wait_for_last_records(node, key_count, round)
            })?;
        }
        java.add(&[sink.child.id(), redis.id()], || sink.read(key_count, round))?;
        // The first round creates the keys, and lets Java compile its code.
        if round == 0 {
            java = ConsumerCost::default();
            for (_, cost) in &mut nodes {
                *cost = ConsumerCost::default();
            }
        }
    }
    let (node, atoll) = nodes.remove(0);
    let baseline_cost = nodes.pop().map(|(_, cost)| cost);
    let started = Instant::now();
    send(&topic, 0..key_count, ROUNDS + 1);
    wait_for_last_records(&node, key_count, ROUNDS + 1)?;
    let rate_with_producer = key_count as f64 / started.elapsed().as_secs_f64();
    let (delays, syncs) = thread::scope(|scope| {
        let syncs = scope.spawn(|| measure_syncs(folder.path(), 10 * window));
        let delays = measure_delays(&topic, &node, ROUNDS + 2, 10 * window);
        (delays, syncs.join().expect("the thread does not panic"))
    });

    let record_count = ROUNDS * key_count;
    let mut rows = vec![
        java.to_row("Java consumer and Redis", record_count),
        atoll
            .to_row("Atoll", record_count)
            .compared_with("records per CPU second of Java and Redis", ratio(java.cpu, atoll.cpu)),
        ResultRow::new("Atoll, while the producer sends").rate(rate_with_producer, "records/s"),
        ResultRow::new("Atoll at 5,000 records/s, from acknowledged to readable").latency(&delays?),
        ResultRow::new("meanwhile, a write and sync of 4 KiB without Atoll").latency(&syncs?),
    ];
    rows.extend(baseline_cost.map(|cost| {
        let row = cost.to_row("baseline", record_count);
        row.compared_with("records per CPU second of this build", ratio(atoll.cpu, cost.cpu))
    }));
    Ok(rows)
}

/// Starts a node that knows the broker as `lab`.
pub fn start_node(
    program: &Path,
    broker: &KafkaBroker,
    definitions: &str,
) -> anyhow::Result<SingleNode> {
    let mut process = NodeProcess::single()?;
    program.clone_into(&mut process.program);
    let brokers = json!([broker.address()]).to_string();
    process.environment.insert("ATOLL_KAFKA__LAB__BROKERS".into(), brokers);
    let node = SingleNode::start_from(process);
    node.apply_definitions(definitions)?;
    Ok(node)
}

/// Sends one record of about 100 bytes for each key, with the Kafka key, and waits until the broker has them.
fn send(topic: &UserTopic, keys: Range<u64>, round: u64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let millis = now.unwrap_or_default().as_millis() as u64;
    let record = |id: u64| {
        let value = json!({
            "id": id, "at": millis, "round": round, "clicks": (id + round) % 997,
            "spend": (id * 31 % 100_000) as f64 / 100.0, "segment": format!("segment-{}", id % 100),
        });
        ((id % PARTITIONS) as i32, id.to_string(), value)
    };
    for first in keys.clone().step_by(RECORDS_PER_SEND as usize) {
        topic.send_with_keys((first..keys.end.min(first + RECORDS_PER_SEND)).map(record));
    }
}

/// Waits until the last record of each partition can be read.
fn wait_for_last_records(node: &SingleNode, key_count: u64, round: u64) -> anyhow::Result<()> {
    wait_until_readable(node, key_count - PARTITIONS..key_count, round, Duration::from_millis(20))
}

fn wait_until_readable(
    node: &SingleNode,
    keys: Range<u64>,
    round: u64,
    interval: Duration,
) -> anyhow::Result<()> {
    let (ids, started): (Vec<u64>, _) = (keys.collect(), Instant::now());
    let is_written = |row: &Json| row["round"][0] == round;
    while !node.rows(TOPIC, &ids).iter().all(is_written) {
        ensure!(started.elapsed() < TIMEOUT, "the records of round {round} did not arrive");
        thread::sleep(interval);
    }
    Ok(())
}

/// Measures the time from the broker's acknowledgement of a batch until a lookup has all its rows.
fn measure_delays(
    topic: &UserTopic,
    node: &SingleNode,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Latencies> {
    let max_batches = duration.div_duration_f64(STEADY_INTERVAL) as usize;
    let (sender, batches) = mpsc::sync_channel(max_batches);
    thread::scope(|scope| {
        scope.spawn(move || {
            let (started, mut sent_count) = (Instant::now(), 0);
            let mut next_batch = STEADY_INTERVAL;
            while next_batch <= duration {
                thread::sleep(next_batch.saturating_sub(started.elapsed()));
                // A batch has all records that are due, so a slow broker does not lower the rate.
                let elapsed = started.elapsed();
                let keys = sent_count..(elapsed.as_secs_f64() * STEADY_RECORDS_PER_SECOND) as u64;
                (sent_count, next_batch) = (keys.end, elapsed + STEADY_INTERVAL);
                send(topic, keys.clone(), round);
                if sender.send((keys, Instant::now())).is_err() {
                    return;
                }
            }
        });
        let mut delays = Latencies::default();
        for (keys, acknowledged_at) in batches {
            // The last record of each partition is written last.
            let last_keys = keys.end - PARTITIONS..keys.end;
            wait_until_readable(node, last_keys, round, Duration::from_millis(1))?;
            delays.record(acknowledged_at.elapsed());
        }
        Ok(delays)
    })
}

/// Measures how long the disk makes any program wait. Atoll syncs a record before it can be read, so
/// it cannot be faster.
fn measure_syncs(folder: &Path, duration: Duration) -> anyhow::Result<Latencies> {
    let mut file = File::create(folder.join("synced"))?;
    let (started, mut latencies) = (Instant::now(), Latencies::default());
    let mut due = started;
    while due < started + duration {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        file.write_all(&[1; 4 << 10])?;
        file.sync_data()?;
        // A slow sync also delays the later ones that should have begun meanwhile.
        let now = Instant::now();
        while due <= now {
            latencies.record(now - due);
            due += STEADY_INTERVAL;
        }
    }
    Ok(latencies)
}

impl ConsumerCost {
    /// Adds the time that `processes` use while `work` runs.
    fn add(
        &mut self,
        processes: &[u32],
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let read_cpu = || -> anyhow::Result<Duration> {
            processes.iter().copied().map(read_process_cpu).sum()
        };
        let (cpu_before, started) = (read_cpu()?, Instant::now());
        work()?;
        self.elapsed += started.elapsed();
        thread::sleep(BACKGROUND_WORK_TIME);
        self.cpu += read_cpu()?.saturating_sub(cpu_before);
        Ok(())
    }

    fn to_row(&self, name: &str, record_count: u64) -> ResultRow {
        ResultRow::new(name)
            .rate(record_count as f64 / self.elapsed.as_secs_f64(), "records/s")
            .cpu(average(self.cpu, record_count))
    }
}

/// Downloads the libraries that a file of Maven names.
pub fn download_jars(pom: &str, folder: &Path) -> anyhow::Result<()> {
    let download = Command::new("mvn")
        .args(["-q", "-B", "-Dstyle.color=never", "dependency:copy-dependencies", "-f", pom])
        .arg(format!("-DoutputDirectory={}", folder.display()))
        .status()
        .context("start mvn; install Maven")?;
    ensure!(download.success(), "Maven did not download the libraries of {pom}");
    Ok(())
}

impl RedisSink {
    /// Downloads the libraries to `folder`, and starts the consumer.
    fn start(folder: &Path, broker: &KafkaBroker, redis: &RedisServer) -> anyhow::Result<Self> {
        download_jars(&format!("{SOURCES}/pom.xml"), folder)?;
        let mut child = Command::new("java")
            .args(["-Xmx1g", "-XX:+UseSerialGC", "-cp"])
            .arg(folder.join("*"))
            .args([&format!("{SOURCES}/RedisSink.java"), &broker.address(), TOPIC])
            .args([PARTITIONS.to_string(), redis.port().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start java; install a JDK of version 17 or later")?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok(Self { child, output })
    }

    /// Lets the consumer read one record for each key.
    fn read(&mut self, key_count: u64, round: u64) -> anyhow::Result<()> {
        writeln!(self.child.stdin.as_mut().expect("it is piped"), "{key_count}")?;
        let mut result = String::new();
        self.output.read_line(&mut result)?;
        let expected = format!("{key_count} keys, round {round}");
        ensure!(result.trim() == expected, "Redis has {result:?} instead of {expected}");
        Ok(())
    }
}

impl Drop for RedisSink {
    fn drop(&mut self) {
        // It is no error if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
