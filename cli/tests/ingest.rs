//! Kafka topics that feed views, with a real Apache Kafka broker that `deploy/dev/kafka.sh` starts.
//!
//! If no broker is installed, the tests are skipped with a message. With `CI=true` they fail.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod ingest {
    mod failures;
    mod formats;
    mod how_to;
    mod one_node;
    mod topic;

    #[path = "../kafka/broker.rs"]
    #[allow(dead_code, reason = "the tests of region logs use the rest")]
    mod broker;
    #[path = "../single_node/client.rs"]
    #[allow(dead_code, reason = "the tests of a single node use the rest")]
    mod client;
    #[path = "../region/cluster.rs"]
    #[allow(dead_code, reason = "the tests of a region use the rest")]
    mod cluster;
    #[path = "../single_node/process.rs"]
    #[allow(dead_code, reason = "the tests of a single node use the rest")]
    mod process;
    #[path = "../region/prometheus.rs"]
    #[allow(dead_code, reason = "the tests of a region use the rest")]
    mod prometheus;
}
