//! Writes transaction lines in their order at a steady rate, with the present time as event time.
//! Each line is an event of the stream, and also changes the rows of its customer and its item.

use super::{
    load_meter::LoadMeter,
    shop::{Shop, transaction_line::TransactionLine},
    shop_views::{self, ShopViews},
    throttle::Throttle,
};
use client::{
    gateway_client::GatewayClient,
    load::send::{self, RetryLimits},
};
use ingest::topic::{MemoryTopics, TopicRecord};
use proto::{id::SourcePartition, plural::counted};
use serde_json::json;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};
use wire::{codec, v1};

/// How often the lines that are due are written.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// After a longer stall, the stream skips the lines that were due, so that it does not write them
/// in a burst.
const MAX_TICK: Duration = Duration::from_millis(200);
/// The maximum number of requests in flight. At the limit the stream waits, as a streaming job with
/// a slow sink does.
const MAX_REQUESTS_IN_FLIGHT: usize = 8;

/// The transaction lines of one region as a stream, with the features computed so far.
#[derive(Debug)]
pub struct EventStream {
    lines: Vec<TransactionLine>,
    next: usize,
    shop: Shop,
    views: Arc<ShopViews>,
    /// Gets all lines too, as a topic that feeds a view.
    purchases: Option<PurchaseTopic>,
    last_micros: i64,
}

/// A write request, and the number of events that it has.
struct EventBatch {
    events: u64,
    request: v1::WriteRequest,
}

impl EventStream {
    /// Continues with `lines` from the features in `shop`.
    pub fn new(
        shop: Shop,
        lines: Vec<TransactionLine>,
        views: Arc<ShopViews>,
        purchases: Option<PurchaseTopic>,
    ) -> Self {
        Self { lines, next: 0, shop, views, purchases, last_micros: 0 }
    }

    /// Writes a `share` of all events, until the throttle stops and the last write has ended.
    pub async fn run(
        mut self,
        gateways: Arc<GatewayClient>,
        meter: Arc<LoadMeter>,
        throttle: Arc<Throttle>,
        share: f64,
    ) -> anyhow::Result<()> {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut in_flight = JoinSet::new();
        let mut due_events = 0.0;
        let mut last_tick_at = Instant::now();
        while !throttle.is_stopped() {
            ticks.tick().await;
            while in_flight.len() >= MAX_REQUESTS_IN_FLIGHT {
                in_flight.join_next().await;
            }
            while in_flight.try_join_next().is_some() {}
            let elapsed = last_tick_at.elapsed().min(MAX_TICK);
            last_tick_at = Instant::now();
            due_events += f64::from(throttle.rates().events) * share * elapsed.as_secs_f64();
            let batch = self.next_batch(due_events as usize, now_micros())?;
            if batch.events == 0 {
                continue;
            }
            due_events -= batch.events as f64;
            in_flight.spawn(write(Arc::clone(&gateways), Arc::clone(&meter), batch));
        }
        in_flight.join_all().await;
        Ok(())
    }

    /// Applies the next `events` lines at the time `now_micros`, and returns their events and the rows
    /// that they change.
    fn next_batch(&mut self, events: usize, now_micros: i64) -> anyhow::Result<EventBatch> {
        let mut customers = BTreeSet::new();
        let mut items = BTreeSet::new();
        let mut lines = Vec::new();
        for _ in 0..events {
            let line = self.lines[self.next].clone();
            self.next = (self.next + 1) % self.lines.len();
            // Each event has its own event time, and the times increase in the order of the events.
            self.last_micros = now_micros.max(self.last_micros + 1);
            self.shop.apply(&line, self.last_micros);
            if let (Some(purchases), Some(customer)) = (&self.purchases, line.customer) {
                purchases.publish(&line, customer, self.last_micros)?;
            }
            customers.extend(line.customer);
            items.insert(Arc::clone(&line.item));
            lines.push(TransactionLine { time_micros: self.last_micros, ..line });
        }
        let writes = vec![
            self.views.events(&lines)?,
            self.views.profiles(customers.iter().map(|id| (*id, &self.shop.customers()[id])))?,
            self.views.catalog(items.iter().map(|code| (&**code, &self.shop.items()[code])))?,
        ];
        Ok(EventBatch { events: events as u64, request: shop_views::build_write_request(writes) })
    }
}

async fn write(gateways: Arc<GatewayClient>, meter: Arc<LoadMeter>, batch: EventBatch) {
    let limits =
        RetryLimits { call_timeout: Duration::from_secs(5), total_timeout: Duration::from_mins(1) };
    match send::send(&gateways, codec::pack(&batch.request), limits).await {
        Ok(response) if response.unknown.is_empty() => {
            let rejected = response.rejected.len() as u64;
            meter.record_write(batch.events, response.accepted, rejected, Instant::now());
        }
        Ok(response) => {
            meter.record_write_error(format!(
                "no acknowledgement in time for {}",
                counted(response.unknown.len(), "row")
            ));
        }
        Err(error) => meter.record_write_error(error.to_string()),
    }
}

/// Microseconds since 1970, from the clock of this machine.
pub fn now_micros() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let micros = since_epoch.expect("the clock is after 1970").as_micros();
    i64::try_from(micros).expect("the clock is before the year 292,000")
}

/// The topic in `examples/stream/purchases.yaml`.
const TOPIC: &str = "shop.purchases";
const PARTITIONS: u32 = 4;

/// Publishes transaction lines as JSON to the topic `shop.purchases`, in the memory of this
/// process. Region `eu` reads it as it reads topics in Kafka.
#[derive(Debug)]
pub struct PurchaseTopic(MemoryTopics);

impl PurchaseTopic {
    /// Creates the topic.
    pub fn create(topics: &MemoryTopics) -> Self {
        topics.create(TOPIC, PARTITIONS);
        Self(topics.clone())
    }

    /// Publishes the line of a known customer. All lines of a customer are in one partition.
    pub fn publish(
        &self,
        line: &TransactionLine,
        customer: i64,
        micros: i64,
    ) -> anyhow::Result<()> {
        let record = json!({
            "time": micros,
            "customer": { "id": customer, "country": &*line.country },
            "item": &*line.item,
            "quantity": line.quantity,
        });
        let partition = customer.rem_euclid(i64::from(PARTITIONS));
        let partition =
            u32::try_from(partition).expect("a remainder is below the number of partitions");
        let record = TopicRecord {
            timestamp_millis: Some(micros / 1_000),
            key: Some(customer.to_string().into()),
            value: Some(record.to_string().into()),
            ..TopicRecord::default()
        };
        Ok(self.0.publish(TOPIC, SourcePartition(partition), record)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::shop::transaction_line::LineKind;

    fn line(number: i32, item: &str, customer: Option<i64>) -> TransactionLine {
        TransactionLine {
            invoice: 1,
            number,
            kind: LineKind::Sale,
            item: item.into(),
            description: Some("a thing".into()),
            quantity: 1,
            price_thousandths: 1_000,
            time_micros: 0,
            customer,
            country: "Finland".into(),
        }
    }

    fn find_rows<'a>(batch: &'a EventBatch, view: &str) -> &'a v1::ViewRows {
        batch.request.writes.iter().find(|rows| rows.view == view).unwrap()
    }

    #[test]
    fn batch_has_each_event_and_each_changed_row_with_the_current_time() {
        let lines = vec![line(1, "A", Some(7)), line(2, "B", Some(7)), line(1, "A", None)];
        let mut stream =
            EventStream::new(Shop::default(), lines, ShopViews::new().unwrap().into(), None);
        let batch = stream.next_batch(3, 1_000).unwrap();
        assert_eq!(find_rows(&batch, "invoice_lines").event_times_us, [1_000, 1_001, 1_002]);
        assert_eq!(find_rows(&batch, "item_catalog").event_times_us, [1_002, 1_001]);
        let ids: Vec<i64> = find_rows(&batch, "customer_profile").keys[0].ints.clone();
        assert_eq!(ids, [7]);
    }

    #[test]
    fn event_times_increase_even_if_the_clock_goes_back() {
        let mut stream = EventStream::new(
            Shop::default(),
            vec![line(1, "A", Some(7))],
            ShopViews::new().unwrap().into(),
            None,
        );
        let first = stream.next_batch(1, 1_000).unwrap();
        let second = stream.next_batch(1, 500).unwrap();
        assert_eq!(find_rows(&first, "invoice_lines").event_times_us, [1_000]);
        assert_eq!(find_rows(&second, "invoice_lines").event_times_us, [1_001]);
    }

    #[test]
    fn lines_repeat_as_new_orders() {
        let mut stream = EventStream::new(
            Shop::default(),
            vec![line(1, "A", Some(7))],
            ShopViews::new().unwrap().into(),
            None,
        );
        let batch = stream.next_batch(3, 1_000).unwrap();
        let profile = find_rows(&batch, "customer_profile");
        let orders = profile.features.iter().find(|column| column.feature == "orders");
        assert_eq!(orders.unwrap().i64, [3]);
    }
}
