//! Readers fail while Kafka elects new leaders and truncates their partition.
//!
//! Streams, deletions and dead letters recognize a repeat by its position. So each record must keep
//! one position, or it counts twice, and that position must exceed those of all earlier records, also
//! of truncated ones, or it is skipped.

use super::{
    LAST_MESSAGES, QuietRegion, Workers,
    region::NODES,
    start_node,
    topic_changes::{NOW_MILLIS, PARTITION, new_topic, publish, start},
};
use proto::row::CellValue;
use registry::source::positions::count_truncations;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::sleep;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Two records arrive, and are usually written but not in a checkpoint yet.
    Publish,
    /// There is time for a checkpoint.
    Wait,
    ReplaceReader,
    ElectLeader,
    /// A new leader lacks the last two records.
    Truncate,
}

struct Run {
    quiet: QuietRegion,
    /// The numbers of the partition's records.
    log: Vec<u64>,
    published: u64,
    _workers: Workers,
}

impl Run {
    async fn start() -> Self {
        let topics = new_topic();
        publish(&topics, 0..2, NOW_MILLIS);
        let quiet = start(&topics, "earliest").await;
        let workers = Workers::default();
        for node in 1..NODES {
            start_node(&quiet.region, node, &quiet.catalogs, &topics, &workers);
        }
        Self { quiet, log: vec![0, 1], published: 2, _workers: workers }
    }

    async fn take(&mut self, step: Step) {
        let topics = &self.quiet.topics;
        match step {
            Step::Publish => {
                let numbers = self.published..self.published + 2;
                self.published = numbers.end;
                self.log.extend(numbers.clone());
                publish(topics, numbers, NOW_MILLIS);
                sleep(Duration::from_millis(700)).await;
            }
            Step::Wait => sleep(Duration::from_secs(6)).await,
            Step::ReplaceReader => self.quiet.region.replace_reader(self.quiet.source().id),
            Step::ElectLeader => topics.keep_only("activity", PARTITION, 0..self.log.len() as u64),
            Step::Truncate => {
                self.log.truncate(self.log.len().saturating_sub(2));
                topics.keep_only("activity", PARTITION, 0..self.log.len() as u64);
            }
        }
    }

    /// Publishes more records than were truncated, and resumes the source whenever it stops. Returns
    /// whether it has stopped.
    async fn finish(&mut self) -> bool {
        for _ in 0..=self.published.div_ceil(2) {
            self.take(Step::Publish).await;
        }
        sleep(LAST_MESSAGES).await;
        let has_stopped = self.quiet.state().pause.is_some();
        while self.quiet.state().pause.is_some() {
            self.quiet.accept_losses().await;
        }
        has_stopped
    }

    /// The numbers and positions of all written records.
    fn written(&self) -> BTreeSet<(u64, u64)> {
        let catalog = Arc::clone(&self.quiet.catalogs.borrow());
        let view = catalog.views().find(|view| view.definition.label() == "log@1").unwrap();
        let mut written = BTreeSet::new();
        for row in self.quiet.region.rows_of(view.row_set) {
            let (_, cell) = row.content.cells().unwrap().to_values().next().unwrap();
            let CellValue::Value(bytes) = cell else { panic!("a cell has no value") };
            let position = row.content.as_row().unwrap().position.unwrap();
            written.insert((u64::from_le_bytes(bytes[..].try_into().unwrap()), position.offset));
        }
        written
    }
}

/// Returns whether the source has stopped, and how many truncations the last position follows.
fn check(steps: &[Step]) -> (bool, u64) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let mut run = Run::start().await;
        for step in steps {
            run.take(*step).await;
        }
        let has_stopped = run.finish().await;
        let written = run.written();
        let is_ordered = written.iter().is_sorted_by(|one, next| one.0 < next.0 && one.1 < next.1);
        assert!(is_ordered, "{steps:?}: {written:?}");
        let numbers: BTreeSet<_> = written.iter().map(|(number, _)| number).collect();
        assert!(run.log.iter().all(|number| numbers.contains(number)), "{steps:?}: {written:?}");
        let may_stop = steps.iter().any(|step| matches!(step, Step::Truncate));
        assert!(may_stop || !has_stopped, "{steps:?}");
        (has_stopped, count_truncations(written.last().unwrap().1))
    })
}

#[test]
fn records_that_replace_those_of_a_failed_reader_get_new_positions() {
    use Step::*;
    assert_eq!(check(&[Publish, ReplaceReader, Truncate]), (false, 1));
}

#[test]
fn new_leader_changes_no_positions_once_the_reader_has_overtaken_its_predecessor() {
    use Step::*;
    assert_eq!(check(&[ElectLeader]), (false, 0));
    assert_eq!(check(&[ReplaceReader, Wait, Publish, Wait, ElectLeader]), (false, 0));
}

#[test]
fn no_sequence_of_failovers_and_truncations_skips_or_repeats_a_record() {
    use Step::*;
    const STEPS: [Step; 5] = [Publish, Wait, ReplaceReader, ElectLeader, Truncate];
    let sequence = |number: usize, length: u32| -> Vec<_> {
        (0..length).map(|place| STEPS[number / 5_usize.pow(place) % 5]).collect()
    };
    for number in 0..5_usize.pow(4) {
        check(&sequence(number, 4));
    }
    for seed in 0..50_u64 {
        check(&sequence(xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()) as usize, 14));
    }
}
