//! The settings of feature statistics and of tracing.

use super::ConfigDuration;
use anyhow::{Context as _, ensure};
use registry::percentage::Percentage;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, time::Duration};

/// Hourly summaries of the features of views and services, from which drift is computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct StatisticsSection {
    /// Whether this node samples lookups and views. Use the same value on all nodes of a region.
    pub enabled: bool,
    /// How often the node saves its summaries, looks for views to sample, and updates the drift
    /// metrics, from 1 s to 1 h. A crash loses the samples of up to two such periods.
    pub interval: ConfigDuration,
}

/// Exports OpenTelemetry spans for sampled lookups and writes. Without this section, the node
/// exports none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TracingSection {
    /// The base URL of a receiver for OTLP over HTTP, such as `http://collector:4318`. The node
    /// appends `/v1/traces`.
    pub endpoint: String,
    /// The share of the calls without a `traceparent` header that are traced, such as `"1%"`. A call
    /// with that header is traced if its caller has sampled it.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "String"))]
    pub sample: Percentage,
    /// A PEM file with the certificate authorities of an `https` endpoint. By default, the node
    /// trusts those of the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

impl Default for StatisticsSection {
    fn default() -> Self {
        Self { enabled: true, interval: ConfigDuration(Duration::from_mins(1)) }
    }
}

impl StatisticsSection {
    pub fn check(&self) -> anyhow::Result<()> {
        let allowed = Duration::from_secs(1)..=Duration::from_hours(1);
        let interval = self.interval;
        ensure!(
            allowed.contains(&interval.0),
            "statistics.interval is {interval}; choose 1s to 1h"
        );
        Ok(())
    }
}

impl TracingSection {
    /// The URL to which spans are sent.
    pub fn traces_url(&self) -> anyhow::Result<Url> {
        let base = self.endpoint.trim_end_matches('/');
        let url = Url::parse(&format!("{base}/v1/traces")).ok();
        let is_base = |url: &Url| {
            let has_extras = url.query().or(url.fragment()).or(url.password()).is_some();
            ["http", "https"].contains(&url.scheme())
                && !has_extras
                && !base.ends_with("/v1/traces")
        };
        url.filter(is_base).context(
            "tracing.endpoint is not the base URL of a receiver for OTLP over HTTP; write it like \
             http://collector:4318, without a password, a query or /v1/traces",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_must_be_the_base_url_of_a_receiver() {
        let to_url = |endpoint: &str| {
            let sample = Percentage::default();
            let section = TracingSection { endpoint: endpoint.into(), sample, ca_file: None };
            section.traces_url().ok().map(String::from)
        };
        assert_eq!(to_url("https://c:4318/otlp/").unwrap(), "https://c:4318/otlp/v1/traces");
        for endpoint in
            ["c:4318", "grpc://c:4317", "http://c/v1/traces", "http://a:b@c", "http://c?a"]
        {
            assert_eq!(to_url(endpoint), None, "{endpoint}");
        }
    }
}
