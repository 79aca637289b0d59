//! Registers a model, so that the console has drift to show.
//!
//! The demo trains nothing. In place of a training set, it summarizes its own first lookups.

use super::{
    definitions::{ITEM_SERVICE, PROJECT},
    load_meter::LookupKind,
    lookups::{FastRandom, LookupKeys},
};
use anyhow::Context as _;
use client::gateway_client::GatewayClient;
use std::time::Duration;
use wire::v1;

/// Enough for the drift to be judged at once.
const LOOKUPS: usize = 500;
const DEADLINE: Duration = Duration::from_secs(30);

pub async fn register(gateways: &GatewayClient, keys: &LookupKeys) -> anyhow::Result<()> {
    let project = || PROJECT.to_owned();
    let service = || ITEM_SERVICE.to_owned();
    let request = v1::ListModelsRequest { project: project(), service: service() };
    // An earlier demo with the same data directory may have registered it.
    if !gateways.list_models(request, DEADLINE).await?.models.is_empty() {
        return Ok(());
    }
    let mut random = FastRandom::new(0);
    for _ in 0..LOOKUPS {
        gateways.lookup(keys.build_request(LookupKind::Items, 1, &mut random), DEADLINE).await?;
    }
    let request = v1::FeatureStatisticsRequest {
        project: project(),
        service: service(),
        hours: 1,
        histograms: true,
        ..Default::default()
    };
    let columns = gateways.feature_statistics(request, DEADLINE).await?.columns;
    let request = v1::RegisterModelRequest {
        project: project(),
        service: service(),
        name: "example_ranker".into(),
        version: "1".into(),
        columns: columns.into_iter().filter_map(to_baseline).collect(),
        plan: None,
    };
    // On a very busy machine, the gateway's samples may not have arrived in time.
    if !request.columns.is_empty() {
        gateways.register_model(request, DEADLINE).await.context("cannot register a model")?;
    }
    Ok(())
}

fn to_baseline(column: v1::ColumnHistory) -> Option<v1::BaselineColumn> {
    let period = column.periods.into_iter().max_by_key(|period| period.samples)?;
    let to_count = |share: f64| (share * period.samples as f64).round() as u64;
    Some(v1::BaselineColumn {
        name: column.name,
        measure: column.measure,
        nulls: to_count(period.null_share),
        non_finite: to_count(period.non_finite_share),
        histogram: period.histogram,
        samples: period.samples,
        categories: Vec::new(),
    })
}
