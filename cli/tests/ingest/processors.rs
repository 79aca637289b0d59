//! Topics that Flink, Spark and Kafka Streams wrote, from a real broker to a lookup.

use super::{formats::start_node, how_to::blocks};
use serde_json::{Map, Value as Json, json};
use std::{fs, path::Path};
use test_harness::{
    broker::KafkaBroker, process::wait_for, single_node::SingleNode, topic::UserTopic,
};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ingest/recorded");
const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../docs/how-to/read-from-stream-processors.md"
);

/// A recorded topic that was sent to the broker and feeds a view.
struct FeedingTopic {
    topic: UserTopic,
    /// The name of its project and of its source.
    name: String,
    record_count: i64,
    expected: Json,
}

impl FeedingTopic {
    fn start(broker: &KafkaBroker, node: &SingleNode, folder: &Path) -> Self {
        let name = folder.file_name().unwrap().to_str().unwrap();
        let read = |file| fs::read_to_string(folder.join(file)).unwrap();
        let topic = UserTopic::create(broker, name, 1);
        let records = read("records.jsonl");
        for line in records.lines() {
            topic.send_recorded(&serde_json::from_str(line).unwrap());
        }
        let mut definitions = folder.join("definitions.yaml");
        if !definitions.exists() {
            let mut on_page = blocks(PAGE, "yaml").into_iter();
            let block = on_page.find(|block| block.contains(&format!("topic: {name},")));
            definitions = node.write_file("page.yaml", &block.unwrap());
        }
        node.atoll(&["apply", "--yes", definitions.to_str().unwrap()])
            .expect_success();
        Self {
            topic,
            name: name.replace('-', "_"),
            record_count: records.lines().count() as i64,
            expected: serde_json::from_str(&read("expected.json")).unwrap(),
        }
    }

    /// Waits until the source has written all records, and checks the values and statuses.
    fn check(&self, node: &SingleNode) {
        wait_for(&format!("the last offset of {}", self.name), || {
            let offsets = self.topic.committed_offsets(&self.name, 1);
            (offsets == [Some(self.record_count)]).then_some(())
        });
        let body = json!({
            "project": self.name, "features": ["features:*"], "rows": self.expected["rows"],
        });
        let response = node.post_ok("/v1/lookup", &body);
        let columns = response["features"].as_array().unwrap().iter();
        let columns = columns.map(|column| {
            let (_, name) = column["name"].as_str().unwrap().split_once(':').unwrap();
            let [values, statuses] =
                ["values", "statuses"].map(|it| column[it].as_array().unwrap());
            let cells = values.iter().zip(statuses);
            let cells =
                cells.map(|(value, status)| if status == "PRESENT" { value } else { status });
            (name.to_owned(), cells.cloned().collect())
        });
        let columns = Json::Object(columns.collect::<Map<_, _>>());
        assert_eq!(columns, self.expected["features"], "{}", self.name);
    }
}

#[test]
fn recorded_topics_give_the_results_of_their_jobs_also_after_a_replay() {
    let Some(broker) = KafkaBroker::start("processors") else {
        return;
    };
    let node = start_node(&broker, 1);
    let folders = fs::read_dir(RECORDED).unwrap();
    let topics: Vec<_> = folders
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .map(|folder| FeedingTopic::start(&broker, &node, &folder))
        .collect();
    assert_eq!(topics.len(), 11);
    for topic in &topics {
        topic.check(&node);
    }

    let join = topics
        .iter()
        .find(|it| it.name == "flink_left_join")
        .unwrap();
    let count_records = || {
        let status = node.atoll(&["ingest", "status", &join.name, "--output", "json"]);
        let status: Json = serde_json::from_str(&status.expect_success()).unwrap();
        assert_eq!(status["refused"], 0, "{status}");
        status["written"].as_i64().unwrap() + status["deleted"].as_i64().unwrap()
    };
    node.atoll(&[
        "ingest",
        "replay",
        &join.name,
        "--from",
        "2026-01-01T00:00:00Z",
    ])
    .expect_success();
    wait_for("the replay", || {
        (count_records() == 2 * join.record_count).then_some(())
    });
    join.check(&node);
}
