//! A real Flink job feeds a region of three nodes while one of them is killed. The test installs Flink.

use serde_json::{Value as Json, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant, SystemTime},
};
use test_harness::{
    broker::KafkaBroker,
    process::{ChildProcess, wait_for},
    single_region::SingleRegionCluster,
    topic::UserTopic,
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/dev/flink.sh");
const PARTITIONS: i32 = 4;
const USERS: i64 = 120;
const SHOPS: i64 = 8;
/// The orders of every tenth user become fraud in the last phase, which deletes a row of `regulars`.
const FRAUD_EVERY: i64 = 10;
/// Flink starts slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(5);

/// The event times are older than Flink's clock, which dates the tombstones. Those of a Top-N
/// also go backwards without a tombstone, so its view has the times of the Kafka records.
const DEFINITIONS: &str = "
project: lab
entities:
  - { name: shop_place, keys: [{ name: shop, type: int64 }, { name: place, type: int64 }] }
sources:
  - { name: joined, topic: joined, brokers: lab }
  - { name: ranked, topic: ranked, brokers: lab }
  - { name: regulars, topic: regulars, brokers: lab }
views:
  - name: joined
    entity: thing
    from: { source: joined, event_time: { field: at_ms, unit: ms } }
    features: [{ name: cents, type: int64 }, { name: tier, type: int64 }]
  - name: ranked
    entity: shop_place
    from: { source: ranked }
    features: [{ name: user_id, type: int64 }, { name: cents, type: int64 }]
  - name: regulars
    entity: thing
    from: { source: regulars, event_time: { field: at_ms, unit: ms } }
    features: [{ name: orders, type: int64 }]
";

/// The mistake of dating the rows of the Top-N by their own field, which would keep replaced rows.
const DATED_TOP_N: &str = "
project: lab
sources:
  - { name: dated_ranks, topic: ranked, brokers: lab }
views:
  - name: dated_ranks
    entity: shop_place
    from: { source: dated_ranks, event_time: { field: at_ms, unit: ms } }
    features: [{ name: user_id, type: int64 }, { name: cents, type: int64 }]
";

/// A view and a key in it.
type RowKey = (String, Vec<i64>);

/// The command that runs the queries and then `statements`. `end` says where Flink stops reading.
fn flink_command(folder: &Path, broker: &KafkaBroker, statements: &str, end: &str) -> Command {
    let text = [include_str!("flink/queries.sql"), statements].join("\n");
    let file = folder.join(format!("{end}.sql"));
    fs::write(&file, text.replace("$BROKERS", &broker.address()).replace("$END", end)).unwrap();
    let mut command = Command::new(SCRIPT);
    command
        .arg("run")
        .arg(file)
        .env("JAVA_TOOL_OPTIONS", format!("-Djava.io.tmpdir={}", folder.display()));
    command
}

/// Looks up all keys. A row is `None` if it is not found, and left out if it is unavailable.
fn read_rows(cluster: &SingleRegionCluster, node: usize) -> BTreeMap<RowKey, Option<Json>> {
    let users: Vec<_> = (0..USERS).map(|id| vec![id]).collect();
    let places: Vec<_> =
        (0..SHOPS).flat_map(|shop| (1..=3).map(move |place| vec![shop, place])).collect();
    let mut rows = BTreeMap::new();
    for (view, names, keys) in [
        ("joined", &["id"][..], &users),
        ("regulars", &["id"], &users),
        ("ranked", &["shop", "place"], &places),
    ] {
        let mut body = json!({ "project": "lab", "features": [format!("{view}:*")], "rows": {}, "on_unavailable": "serve" });
        for (index, name) in names.iter().enumerate() {
            body["rows"][name] = keys.iter().map(|key| key[index]).collect();
        }
        let Some((200, response)) = cluster.try_post(node, "/v1/lookup", &body) else {
            continue;
        };
        let columns = response["features"].as_array().unwrap();
        for (index, key) in keys.iter().enumerate() {
            let values = match columns[0]["statuses"][index].as_str().unwrap() {
                "UNAVAILABLE" => continue,
                "NOT_FOUND" => None,
                _ => Some(columns.iter().map(|column| column["values"][index].clone()).collect()),
            };
            rows.insert((view.to_owned(), key.clone()), values);
        }
    }
    rows
}

/// Sends orders to Flink, and watches what Atoll makes of its results.
struct Shop {
    orders: UserTopic,
    tiers: UserTopic,
    order_count: i64,
    /// The cents of all orders of user 1.
    first_user_cents: i64,
    has_fraud: bool,
    /// The rows that must be found in each lookup.
    live_rows: BTreeSet<RowKey>,
    live_read_count: usize,
    flink: ChildProcess,
}

impl Shop {
    fn send_orders(&mut self) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let numbers = self.order_count..self.order_count + 20;
        self.order_count = numbers.end;
        self.orders.send(numbers.map(|number| {
            let user = number * 7 % USERS;
            // No two amounts are equal, and later orders often displace earlier ones from the top three.
            let cents = (number + number * 7_919 % 500) * 1_000_000 + number;
            self.first_user_cents += if user == 1 { cents } else { 0 };
            let order = json!({
                "user_id": user, "shop": number % SHOPS, "cents": cents, "at_ms": now - 60_000 - number * 31 % 5_000,
                "is_fraud": self.has_fraud && user % FRAUD_EVERY == 0,
            });
            ((number % i64::from(PARTITIONS)) as i32, order)
        }));
        // Most users get their first tier long after their first order, and every third one never does.
        let user = self.order_count / 20 * 11 % USERS;
        if user % 3 != 0 {
            self.tiers.send([(0, json!({ "user_id": user, "tier": self.order_count }))]);
        }
    }

    /// Looks up all keys, and fails if a live one is not found.
    fn read(
        &mut self,
        cluster: &SingleRegionCluster,
        node: usize,
    ) -> BTreeMap<RowKey, Option<Json>> {
        assert_eq!(self.flink.exit_status(), None, "Flink has ended");
        let rows = read_rows(cluster, node);
        for (key, values) in rows.iter().filter(|(key, _)| self.live_rows.contains(key)) {
            assert!(values.is_some(), "{key:?} is not found on node {node}");
            self.live_read_count += 1;
        }
        rows
    }

    /// Sends orders and reads on these nodes, until all of them have the next `count` orders.
    fn run(&mut self, cluster: &SingleRegionCluster, nodes: &[usize], count: i64) {
        let start = Instant::now();
        let last_order = self.order_count + count;
        let mut is_current = false;
        while !is_current {
            assert!(start.elapsed() < TIMEOUT, "order {last_order} did not arrive");
            if self.order_count < last_order {
                self.send_orders();
            }
            is_current = self.order_count >= last_order;
            for node in nodes {
                let row = self.read(cluster, *node).remove(&("joined".to_owned(), vec![1]));
                is_current &= row.flatten().is_some_and(|row| row[0] == self.first_user_cents);
            }
        }
    }
}

#[test]
fn each_key_ends_as_flink_computes_it_and_no_live_key_is_missing_while_a_node_is_killed() {
    let Some(broker) = KafkaBroker::start("flink") else {
        return;
    };
    assert!(Command::new(SCRIPT).arg("install").status().unwrap().success());
    let folder = tempfile::tempdir().unwrap();
    let [orders, tiers, ..] = ["orders", "tiers", "joined", "ranked", "regulars"]
        .map(|name| UserTopic::create(&broker, name, PARTITIONS));
    let mut job =
        flink_command(folder.path(), &broker, include_str!("flink/stream.sql"), "unbounded");
    let mut shop = Shop {
        orders,
        tiers,
        order_count: 0,
        first_user_cents: 0,
        has_fraud: false,
        live_rows: BTreeSet::new(),
        live_read_count: 0,
        flink: ChildProcess::spawn(&mut job),
    };
    let settings = format!("[kafka.lab]\nbrokers = [\"{}\"]\n", broker.address());
    let mut cluster = SingleRegionCluster::start_with(|node| node.configure(&settings));
    cluster.apply(DEFINITIONS);

    // After two orders of each user, all rows exist. The next orders make sure that all replicas have them.
    shop.run(&cluster, &[0, 1, 2], 2 * USERS);
    shop.run(&cluster, &[0, 1, 2], USERS);
    shop.run(&cluster, &[0, 1, 2], USERS);
    let is_live = |(view, key): &RowKey| view != "regulars" || key[0] % FRAUD_EVERY != 0;
    shop.live_rows = read_rows(&cluster, 0).into_keys().filter(is_live).collect();
    assert_eq!(shop.live_rows.len() as i64, 2 * USERS - USERS / FRAUD_EVERY + 3 * SHOPS);
    shop.run(&cluster, &[0, 1, 2], 1_200);
    (0..10).for_each(|_| shop.send_orders());
    cluster[1].kill();
    shop.run(&cluster, &[0, 2], 1_200);
    cluster.restart(1);
    shop.has_fraud = true;
    shop.run(&cluster, &[0, 1, 2], 1_200);

    let output =
        flink_command(folder.path(), &broker, include_str!("flink/batch.sql"), "latest-offset")
            .output()
            .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut expected: BTreeMap<_, _> =
        (0..USERS).map(|id| (("regulars".to_owned(), vec![id]), None)).collect();
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let (view, key, values): (String, Vec<i64>, Json) = serde_json::from_str(line).unwrap();
        expected.insert((view, key), Some(values));
    }
    assert_eq!(expected.values().flatten().count(), shop.live_rows.len());
    for node in SingleRegionCluster::nodes() {
        wait_for("Flink's own result", || (shop.read(&cluster, node) == expected).then_some(()));
    }
    for source in ["joined", "regulars"] {
        let status = cluster.run_command(0, &["ingest", "status", source]);
        assert!(status["deleted"] != 0 && status["refused"] == 0, "{status}");
    }
    cluster.apply(DATED_TOP_N);
    wait_for("a refusal that names the setting", || {
        let status = cluster.run_command(0, &["ingest", "status", "dated_ranks"]);
        (status["refused"] != 0 && status.to_string().contains("remove from.event_time"))
            .then_some(())
    });
    eprintln!("{} orders, {} reads of live rows", shop.order_count, shop.live_read_count);
}
