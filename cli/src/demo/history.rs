//! Computes and loads the state before the demo: the shop's first months, shifted in time so that
//! they end when the demo starts. The latest row of each key is loaded, and the events of the longest window.

use super::{
    article,
    customer_regions::CustomerRegions,
    embedded_cluster::RegionClient,
    members::DemoRegion,
    shop::{Shop, transaction_line::TransactionLine},
    shop_views::{self, ShopViews},
};
use anyhow::Context as _;
use client::{
    gateway_client::GatewayClient,
    load::send::{self, RetryLimits},
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::{codec, v1};

/// The split between history and stream: lines before 2011-09-01 (by the shop's clock) are history,
/// the others are streamed.
const STREAM_START_MICROS: i64 = 1_314_835_200_000_000;
const KEYS_PER_REQUEST: usize = 500;
const LINES_PER_REQUEST: usize = 4_000;
/// The longest window of the views.
const RECENT_MICROS: i64 = 30 * 86_400_000_000;
/// Requests in flight in each region.
const REQUESTS_PER_REGION: usize = 4;

/// The features after the history, and the lines that are left for the stream.
#[derive(Debug)]
pub struct InitialState {
    /// The share of each region, in the order of the regions.
    pub shares: Vec<RegionShare>,
    /// The number of lines in the history.
    pub lines: usize,
    /// The first day of the history, before the shift.
    pub first_day: String,
}

/// A customer and two items with recent events, so that none of their features has expired.
#[derive(Debug)]
pub struct ExampleKeys {
    pub customer: i64,
    /// Stock codes.
    pub items: Vec<Arc<str>>,
}

/// The customers, items and lines of one region.
#[derive(Debug)]
pub struct RegionShare {
    pub region: DemoRegion,
    /// The features of its customers, and of the items that it sold, after the history.
    pub shop: Shop,
    /// Its lines that are still in a window, with their shifted times.
    pub recent_lines: Vec<TransactionLine>,
    /// The lines that are streamed there, in order.
    pub remaining_lines: Vec<TransactionLine>,
}

impl InitialState {
    /// All items that any region sold.
    pub fn items(&self) -> BTreeSet<Arc<str>> {
        self.shares.iter().flat_map(|share| share.shop.items().keys()).map(Arc::clone).collect()
    }

    /// The customer and the items that have the most lines of the last 30 days in the first region.
    pub fn example_keys(&self) -> ExampleKeys {
        let lines = &self.shares[0].recent_lines;
        let customers = sort_by_count(lines.iter().filter_map(|line| line.customer));
        let items = sort_by_count(lines.iter().map(|line| Arc::clone(&line.item)));
        ExampleKeys {
            customer: customers.first().copied().unwrap_or(0),
            items: items.into_iter().take(2).collect(),
        }
    }
}

/// Each value once, the most frequent first.
fn sort_by_count<T: Ord>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut counts = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_insert(0) += 1);
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    counts.into_iter().map(|(value, _)| value).collect()
}

/// Computes the features of the history, shifted so that its last line is at `now_micros`.
pub fn compute(
    mut lines: Vec<TransactionLine>,
    now_micros: i64,
    regions: &'static [DemoRegion],
) -> InitialState {
    let customer_regions = CustomerRegions::from_lines(&lines, regions);
    let split = lines.partition_point(|line| line.time_micros < STREAM_START_MICROS);
    let streamed = lines.split_off(split);
    let last_time = lines.last().map_or(now_micros, |line| line.time_micros);
    let shift = now_micros - last_time;
    let share = |region: &DemoRegion| RegionShare {
        region: *region,
        shop: Shop::default(),
        recent_lines: Vec::new(),
        remaining_lines: Vec::new(),
    };
    let mut shares: Vec<RegionShare> = regions.iter().map(share).collect();
    for line in &lines {
        let region = customer_regions.region_of_line(line);
        let share = share_of(&mut shares, region);
        let time_micros = line.time_micros + shift;
        share.shop.apply(line, time_micros);
        if time_micros > now_micros - RECENT_MICROS {
            share.recent_lines.push(TransactionLine { time_micros, ..line.clone() });
        }
    }
    for line in streamed {
        let region = customer_regions.region_of_line(&line);
        share_of(&mut shares, region).remaining_lines.push(line);
    }
    let first_time = lines.first().map_or(0, |line| line.time_micros);
    let first_day = Timestamp::from_microsecond(first_time)
        .map_or_else(|_| String::new(), |time| time.strftime("%Y-%m-%d").to_string());
    InitialState { shares, lines: lines.len(), first_day }
}

fn share_of(shares: &mut [RegionShare], region: DemoRegion) -> &mut RegionShare {
    shares
        .iter_mut()
        .find(|share| share.region == region)
        .expect("customers are assigned to regions of the cluster")
}

/// Loads the latest rows and events. Each region receives those of its customers and of the items that it
/// sold, and a part of the articles. Returns the number of rows and the URLs of the articles.
pub async fn load(
    region_clients: &[RegionClient],
    shares: &[RegionShare],
    views: &ShopViews,
) -> anyhow::Result<(u64, Vec<String>)> {
    let (urls, articles) = article::load_articles()?;
    let mut requests = Vec::new();
    for (region_client, share) in region_clients.iter().zip(shares) {
        let region_requests = write_requests(share, views)?;
        requests.extend(region_requests.into_iter().map(|request| (region_client, request)));
    }
    let articles = articles.into_iter().map(|rows| shop_views::build_write_request(vec![rows]));
    requests.extend(region_clients.iter().cycle().zip(articles));

    let rows = stream::iter(requests)
        .map(|(region_client, request)| write(&region_client.gateways, request))
        .buffer_unordered(REQUESTS_PER_REGION * region_clients.len())
        .try_fold(0, |sum, rows| async move { Ok(sum + rows) })
        .await?;
    Ok((rows, urls))
}

fn write_requests(share: &RegionShare, views: &ShopViews) -> anyhow::Result<Vec<v1::WriteRequest>> {
    let shop = &share.shop;
    let customers: Vec<_> = shop.customers().iter().map(|(id, customer)| (*id, customer)).collect();
    let items: Vec<_> = shop.items().iter().map(|(code, item)| (&**code, item)).collect();
    let mut requests = Vec::new();
    for part in customers.chunks(KEYS_PER_REQUEST) {
        requests.push(shop_views::build_write_request(vec![views.profiles(part.iter().copied())?]));
    }
    for part in items.chunks(KEYS_PER_REQUEST) {
        requests.push(shop_views::build_write_request(vec![views.catalog(part.iter().copied())?]));
    }
    for lines in share.recent_lines.chunks(LINES_PER_REQUEST) {
        requests.push(shop_views::build_write_request(vec![views.events(lines)?]));
    }
    Ok(requests)
}

/// Returns the number of rows, and fails unless all are written.
pub async fn write(gateways: &GatewayClient, request: v1::WriteRequest) -> anyhow::Result<u64> {
    let response = send::send(gateways, codec::pack(&request), RetryLimits::default())
        .await
        .context("cannot load the sample data")?;
    if let Some(rejected) = response.rejected.first() {
        anyhow::bail!(
            "a row of the history was rejected: {} ({} {})",
            rejected.message,
            rejected.reason,
            rejected.field
        );
    }
    anyhow::ensure!(
        response.unknown.is_empty(),
        "rows of the history were not acknowledged in time"
    );
    Ok(response.accepted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::{data, shop::item::ShopItem};

    #[test]
    fn history_is_shifted_to_end_now() {
        let lines = data::lines().unwrap();
        let all = lines.len();
        let now = 1_795_000_000_000_000;
        let initial = compute(lines, now, &DemoRegion::ALL);
        let streamed = initial.shares.iter().map(|share| share.remaining_lines.len());
        assert_eq!(initial.lines + streamed.sum::<usize>(), all);
        let mut last = 0;
        for RegionShare { shop, remaining_lines, .. } in &initial.shares {
            assert!(remaining_lines.len() > 50_000, "too few lines are left for the stream");
            last = last.max(shop.items().values().map(ShopItem::last_event_at).max().unwrap());
        }
        assert_eq!(last, now);
        assert_eq!(initial.first_day, "2010-12-01");
        let customers = initial.shares.iter().map(|share| share.shop.customers().len());
        assert_eq!((customers.sum::<usize>(), initial.items().len()), (3_360, 3_774));
    }
}
