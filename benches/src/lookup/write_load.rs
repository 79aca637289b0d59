//! Writes articles with 58 features again and again, with the time of the write as event time.

use super::dataset::{Dataset, RequestForm};
use anyhow::ensure;
use cli::demo::definitions::PROJECT;
use client::{calls::COMMAND_DEADLINE, gateway_client::GatewayClient};
use prost::Message as _;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, interval},
};
use wire::{codec, packed, v1};

pub const ROWS_PER_WRITE: u32 = 100;
const VIEW: &str = "article_features";
const WRITERS: usize = 4;

/// Prepared requests, and the node that they are for.
#[derive(Clone)]
pub struct ArticleWriteLoad {
    client: Arc<GatewayClient>,
    requests: Arc<[packed::WriteRequest]>,
}

impl ArticleWriteLoad {
    /// Reads the articles that will be written.
    pub async fn new(address: SocketAddr, data: &Dataset) -> anyhow::Result<Self> {
        let client = GatewayClient::new(&[address.to_string().parse()?], None)?;
        let mut requests = Vec::new();
        for lookup in
            data.build_requests_with_candidates(RequestForm::Plain, ROWS_PER_WRITE as usize)
        {
            let lookup = v1::LookupRequest::decode(lookup)?;
            let keys = lookup.rows.clone();
            let columns = client.lookup(lookup, COMMAND_DEADLINE).await?.columns;
            let features = columns.into_iter().filter_map(|column| {
                let feature = column.feature.strip_prefix(VIEW)?.strip_prefix(':')?.to_owned();
                Some(v1::Column { feature, ..column })
            });
            let rows = v1::ViewRows {
                view: VIEW.to_owned(),
                keys,
                features: features.collect(),
                ..Default::default()
            };
            requests.push(codec::pack(&v1::WriteRequest {
                project: PROJECT.to_owned(),
                writes: vec![rows],
                ..Default::default()
            }));
        }
        Ok(Self { client: Arc::new(client), requests: requests.into() })
    }

    /// Writes as fast as the node acknowledges. Returns the number of rows.
    pub async fn run_saturating(&self, window: Duration) -> anyhow::Result<u64> {
        let end = Instant::now() + window;
        let writers = (0..WRITERS).map(|writer| {
            let load = self.clone();
            async move {
                let mut rows = 0;
                for number in (writer..).step_by(WRITERS).take_while(|_| Instant::now() < end) {
                    load.clone().write(number).await?;
                    rows += u64::from(ROWS_PER_WRITE);
                }
                Ok(rows)
            }
        });
        let counts = writers.collect::<JoinSet<_>>().join_all().await;
        counts.into_iter().sum()
    }

    /// Sends this number of requests per second, regardless of the responses.
    pub async fn run_at_rate(&self, per_second: u32, window: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + window;
        let mut ticks = interval(Duration::from_secs(1) / per_second);
        let mut writes = JoinSet::new();
        while ticks.tick().await < end {
            writes.spawn(self.clone().write(writes.len()));
        }
        writes.join_all().await.into_iter().collect()
    }

    async fn write(self, number: usize) -> anyhow::Result<()> {
        let request = self.requests[number % self.requests.len()].clone();
        let response = self.client.write_packed(request, COMMAND_DEADLINE).await?;
        ensure!(
            response.accepted == u64::from(ROWS_PER_WRITE),
            "not all rows were written: {response:?}"
        );
        Ok(())
    }
}
