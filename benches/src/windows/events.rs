//! A topic with the views and clicks of articles. Its records have no key, so those of an article are in all partitions.

use crate::smoke;
use proto::random::split_mix;
use serde_json::{Value as Json, json};
use std::{
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use test_harness::{broker::KafkaBroker, topic::UserTopic};

/// The key whose events show how far a consumer has read.
pub const MARKER: u64 = 0;
/// The most popular article.
pub const TOP_ARTICLE: u64 = 1;
pub const EVENTS_PER_SECOND: u64 = 20_000;
const ARTICLES: u64 = 30_000;
const PARTITIONS: u64 = 12;
const PAST_EVENTS: u64 = 200_000;
const PAST_MILLIS: u64 = 29 * 86_400_000;
const SEND_INTERVAL: Duration = Duration::from_millis(50);

/// How events are spread over the articles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Popularity {
    Zipf,
    /// Half of the events belong to one article, and the others follow Zipf's law.
    HotKey,
}

pub struct EventTopic {
    topic: UserTopic,
    /// For each article, the sum of the weights up to it.
    weights: Vec<f64>,
    random: u64,
    probes: u64,
    pub markers: u64,
    pub top_article_views: u64,
    /// The shortest time between two batches of [`Self::stream`].
    pub send_interval: Duration,
}

fn now_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl EventTopic {
    /// Creates a topic that has events of the last 29 days.
    pub fn create(broker: &KafkaBroker, name: &str, seed: u64) -> Self {
        let weights = (1..=ARTICLES).scan(0.0, |sum, rank| {
            *sum += 1.0 / rank as f64;
            Some(*sum)
        });
        let topic = UserTopic::create(broker, name, PARTITIONS as i32);
        let mut topic = Self {
            topic,
            weights: weights.collect(),
            random: seed,
            probes: 0,
            markers: 0,
            top_article_views: 0,
            send_interval: SEND_INTERVAL,
        };
        let start = now_millis() - PAST_MILLIS;
        let count = smoke::shorten(PAST_EVENTS, 1_000);
        let times: Vec<_> = (0..count).map(|index| start + index * PAST_MILLIS / count).collect();
        for times in times.chunks(20_000) {
            topic.send(times, Popularity::Zipf);
        }
        topic
    }

    fn new_event(&mut self, millis: u64, popularity: Popularity) -> (i32, Json) {
        let [place, choice] = [(); 2].map(|()| split_mix(&mut self.random));
        let weight = place as f64 / u64::MAX as f64 * self.weights[self.weights.len() - 1];
        let id = match popularity {
            Popularity::HotKey if choice >> 63 == 0 => TOP_ARTICLE,
            Popularity::HotKey | Popularity::Zipf => {
                self.weights.partition_point(|cumulative| *cumulative < weight) as u64 + 1
            }
        };
        let action = if (choice >> 8).is_multiple_of(11) { "click" } else { "view" };
        self.top_article_views += u64::from(id == TOP_ARTICLE && action == "view");
        let event = json!({ "id": id, "millis": millis, "action": action, "dwell": (choice >> 32) % 6_000 });
        ((choice % PARTITIONS) as i32, event)
    }

    fn send(&mut self, times: &[u64], popularity: Popularity) {
        let events: Vec<_> =
            times.iter().map(|millis| self.new_event(*millis, popularity)).collect();
        self.topic.send(events);
    }

    /// Sends a marker to each partition.
    pub fn send_markers(&mut self) {
        let marker = json!({ "id": MARKER, "millis": now_millis(), "action": "view", "dwell": 0 });
        self.topic.send((0..PARTITIONS as i32).map(|partition| (partition, marker.clone())));
        self.markers += PARTITIONS;
    }

    /// Sends the only event of a new key, and returns that key.
    pub fn send_probe(&mut self) -> u64 {
        self.probes += 1;
        let id = ARTICLES + self.probes;
        let event = json!({ "id": id, "millis": now_millis(), "action": "view", "dwell": 0 });
        self.topic.send([((id % PARTITIONS) as i32, event)]);
        id
    }

    /// Sends events at the steady rate, calls `after_batch` in between, and returns their number.
    pub fn stream(
        &mut self,
        popularity: Popularity,
        duration: Duration,
        mut after_batch: impl FnMut(&mut Self),
    ) -> u64 {
        let started = Instant::now();
        let mut sent = 0;
        while started.elapsed() < duration {
            let batch_started = Instant::now();
            // A batch has all events that are due, so a slow broker does not lower the rate.
            let rate = smoke::shorten(EVENTS_PER_SECOND, 200);
            let due = (started.elapsed().as_secs_f64() * rate as f64) as u64;
            self.send(&vec![now_millis(); (due - sent).min(50_000) as usize], popularity);
            sent = due.min(sent + 50_000);
            after_batch(self);
            thread::sleep(self.send_interval.saturating_sub(batch_started.elapsed()));
        }
        sent
    }
}
