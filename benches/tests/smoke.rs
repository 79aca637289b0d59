//! Runs each benchmark briefly, to check that it still works. Nothing is asserted about its figures.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod benchmarks {
    use std::{env, process::Command};
    use test_harness::{
        broker::is_kafka_installed,
        process::{CommandOutput, atoll_path},
        skip,
    };

    fn benches() -> Command {
        Command::new(env!("CARGO_BIN_EXE_benches"))
    }

    /// Runs a benchmark with this build as its own baseline.
    fn run(benchmark: &str) {
        let peers =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/dev/peers.sh")).output();
        let Ok(peers) = CommandOutput::from(peers.unwrap()).into_stdout() else {
            return skip("Valkey, Kvrocks and fio are not installed: run deploy/dev/peers.sh");
        };
        if matches!(benchmark, "windows" | "flink") && !is_kafka_installed().unwrap() {
            return skip("Kafka is not installed: run deploy/dev/kafka.sh install");
        }
        let status = benches()
            .args([benchmark, "--smoke", "--baseline"])
            .arg(atoll_path().unwrap())
            .env("PATH", format!("{}:{}", peers.trim(), env::var("PATH").unwrap()))
            .status();
        assert!(status.unwrap().success(), "`benches {benchmark} --smoke` failed");
    }

    macro_rules! smoke_tests {
    ($($name:ident),*) => {
        const TESTED: &[&str] = &[$(stringify!($name)),*];
        $(#[test]
        fn $name() {
            run(&stringify!($name).replace('_', "-"));
        })*
    };
}

    smoke_tests!(
        quick, report, store, lookup, overload, load, console, tokens, scale, long_run, aggregates,
        windows, flink, erasures
    );

    #[test]
    fn every_benchmark_has_a_smoke_test() {
        let refusal = CommandOutput::from(benches().arg("unknown").output().unwrap()).stderr;
        let expected = format!("[possible values: {}, all]", TESTED.join(", ").replace('_', "-"));
        assert!(refusal.contains(&expected), "{refusal}");
    }
}
