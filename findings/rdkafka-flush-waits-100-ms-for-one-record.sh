#!/usr/bin/env bash
# rdkafka 0.39.0 (Rust): `BaseProducer::flush` takes 100 ms even if the broker acknowledges the only record within a
# few. So does `commit_transaction`, which flushes first: such a producer commits at most 10 transactions a second.
#
# The crate does not let librdkafka wait. It polls in steps of 100 ms, and its `poll` always uses its whole timeout.
#
# Remedy: call `poll` with a timeout of zero until `in_flight_count` is 0, and flush or commit after that.
#
# Output seen (the broker is librdkafka's own mock cluster; the fastest of 20 tries counts):
#   flush: at least 100 ms
#   poll until delivered, then flush: less than 50 ms
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
export CARGO_TARGET_DIR="$folder/target"

mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "flush"
version = "0.1.0"
edition = "2024"
[workspace]
[dependencies]
rdkafka = { version = "=0.39.0", default-features = false }
TOML
cat >src/main.rs <<'RUST'
use rdkafka::{ClientConfig, mocking::MockCluster, producer::{BaseProducer, BaseRecord, Producer}};
use std::time::{Duration, Instant};

fn main() {
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("topic", 1, 1).unwrap();
    let mut config = ClientConfig::new();
    let producer: BaseProducer = config.set("bootstrap.servers", cluster.bootstrap_servers()).create().unwrap();
    for (name, polls) in [("flush", false), ("poll until delivered, then flush", true)] {
        let measure = |_| {
            let start = Instant::now();
            producer.send(BaseRecord::<(), str>::to("topic").payload("value")).unwrap();
            while polls && producer.in_flight_count() > 0 {
                producer.poll(Duration::ZERO);
            }
            producer.flush(Duration::from_secs(10)).unwrap();
            start.elapsed().as_millis()
        };
        let text = match (0..20).map(measure).min().unwrap() {
            ..50 => "less than 50 ms",
            50..100 => "50 to 100 ms",
            100.. => "at least 100 ms",
        };
        println!("{name}: {text}");
    }
}
RUST
cargo run --quiet | tee output
diff - output <<'END'
flush: at least 100 ms
poll until delivered, then flush: less than 50 ms
END
