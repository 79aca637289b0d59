//! Makes lookups at a steady rate, alternately for one customer with 50 items and one customer
//! with 50 articles. Latency is measured from the time when a lookup was due, so that a stall is
//! not hidden.

use super::{
    definitions::{ARTICLE_SERVICE, ITEM_SERVICE, PROJECT},
    load_meter::{LoadMeter, LookupKind},
    throttle::Throttle,
};
use client::{gateway_client::GatewayClient, key_column::KeyColumnBuilder};
use proto::{random::split_mix, types::ScalarType, value::TypedValue};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use wire::v1::{self, lookup_request::Select};

/// Items or articles in one lookup.
pub const CANDIDATES: usize = 50;
/// The timeout of a lookup. It is long, so that a busy machine shows as latency and not as failures.
const DEADLINE: Duration = Duration::from_secs(30);
/// Lookups that are overdue by more than this are skipped.
const MAX_BACKLOG: Duration = Duration::from_secs(1);
/// The number of lookups on one connection that may wait for a response.
const MAX_PENDING: usize = 4;
/// One lookup in this many is for a customer that does not exist.
const UNKNOWN_CUSTOMER_INTERVAL: u64 = 50;
/// All real customer ids are below this one.
const FIRST_UNKNOWN_CUSTOMER: i64 = 1_000_000;

/// The keys that lookups choose from.
#[derive(Debug)]
pub struct LookupKeys {
    /// Existing customers.
    pub customers: Vec<i64>,
    /// Existing items.
    pub items: Vec<String>,
    /// Existing articles.
    pub articles: Vec<String>,
}

/// A small pseudorandom generator (SplitMix64). The numbers need to be well distributed, not
/// unpredictable.
#[derive(Debug)]
pub struct FastRandom(u64);

impl FastRandom {
    pub fn new(seed: u64) -> Self {
        Self(seed ^ 0x9e37_79b9_7f4a_7c15)
    }

    /// Returns a number below `bound`, which must not be 0.
    pub fn next_below(&mut self, bound: u64) -> u64 {
        split_mix(&mut self.0) % bound
    }

    fn choose<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        let index = self.next_below(all.len() as u64);
        &all[usize::try_from(index).expect("an index of a slice")]
    }
}

impl LookupKeys {
    /// Builds a lookup of this kind with random keys.
    pub fn build_request(
        &self,
        kind: LookupKind,
        rows: usize,
        random: &mut FastRandom,
    ) -> v1::LookupRequest {
        let (service, key, candidates) = match kind {
            LookupKind::Items => (ITEM_SERVICE, "stock_code", &self.items),
            LookupKind::Articles => (ARTICLE_SERVICE, "url", &self.articles),
        };
        let customer = if random.next_below(UNKNOWN_CUSTOMER_INTERVAL) == 0 {
            FIRST_UNKNOWN_CUSTOMER + random.next_below(1_000).cast_signed()
        } else {
            *random.choose(&self.customers)
        };
        let mut shared = KeyColumnBuilder::new("customer_id", ScalarType::Int64);
        shared.push(&TypedValue::Int64(customer)).expect("its type is int64");
        let mut keys = KeyColumnBuilder::new(key, ScalarType::String);
        for _ in 0..rows {
            let candidate = random.choose(candidates).clone();
            keys.push(&TypedValue::String(candidate)).expect("its type is string");
        }
        v1::LookupRequest {
            project: PROJECT.to_owned(),
            select: Some(Select::Service(service.to_owned())),
            shared: vec![shared.finish()],
            rows: vec![keys.finish()],
            omit_names: true,
            on_unavailable: v1::OnUnavailable::Serve.into(),
            ..Default::default()
        }
    }
}

/// Makes a `share` of all lookups over one connection, until the throttle stops and the last one has
/// ended. Lookups do not wait for earlier ones, as those of independent clients would not.
pub async fn run_lookups(
    gateways: Arc<GatewayClient>,
    lookup_keys: Arc<LookupKeys>,
    meter: Arc<LoadMeter>,
    throttle: Arc<Throttle>,
    share: f64,
    seed: u64,
) {
    let period = || Duration::from_secs_f64(1.0 / (f64::from(throttle.rates().lookups) * share));
    let mut random = FastRandom::new(seed);
    // A random offset, so that the connections do not send at the same moments.
    let mut due = Instant::now() + period().mul_f64(random.next_below(1_000) as f64 / 1_000.0);
    let mut kind = LookupKind::Items;
    let mut pending = JoinSet::new();
    while !throttle.is_stopped() {
        // Choosing random keys is not part of a lookup, so it happens before the lookup is due.
        let request = lookup_keys.build_request(kind, CANDIDATES, &mut random);
        sleep_until(due).await;
        while pending.try_join_next().is_some() {}
        if pending.len() >= MAX_PENDING {
            pending.join_next().await;
        }
        let gateways = Arc::clone(&gateways);
        let meter = Arc::clone(&meter);
        pending.spawn(async move {
            match gateways.lookup(request, DEADLINE).await {
                Ok(response) => meter.record_lookup(kind, due.elapsed(), &response),
                Err(error) => meter.record_lookup_error(error.to_string()),
            }
        });
        kind = match kind {
            LookupKind::Items => LookupKind::Articles,
            LookupKind::Articles => LookupKind::Items,
        };
        // Skips the lookups that were due during a long stall, so that it is counted once with its
        // full length.
        due = (due + period()).max(Instant::now().checked_sub(MAX_BACKLOG).unwrap_or(due));
    }
    pending.join_all().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::key_column;

    #[test]
    fn request_has_one_customer_and_fifty_candidates() {
        let lookup_keys = LookupKeys {
            customers: vec![17_850],
            items: vec!["85123A".to_owned(), "71053".to_owned()],
            articles: vec!["http://a/".to_owned()],
        };
        let mut random = FastRandom::new(1);
        let request = lookup_keys.build_request(LookupKind::Items, CANDIDATES, &mut random);
        assert_eq!(request.shared[0].ints.len(), 1);
        let codes = key_column::column_texts(&request.rows[0]);
        assert_eq!(codes.len(), 50);
        assert!(codes.contains(&"85123A".to_owned()) && codes.contains(&"71053".to_owned()));
    }

    #[test]
    fn some_requests_are_for_unknown_customers() {
        let lookup_keys = LookupKeys {
            customers: vec![17_850],
            items: vec!["85123A".to_owned()],
            articles: vec!["http://a/".to_owned()],
        };
        let mut random = FastRandom::new(7);
        let unknown_customers = (0..1_000)
            .filter(|_| {
                let request = lookup_keys.build_request(LookupKind::Articles, 1, &mut random);
                request.shared[0].ints[0] >= FIRST_UNKNOWN_CUSTOMER
            })
            .count();
        assert!((5..60).contains(&unknown_customers), "{unknown_customers} of 1,000");
    }
}
