//! Turns the gateway's sampled calls into OpenTelemetry spans, and sends them over OTLP/HTTP.
//!
//! `docs/how-to/monitoring.md` lists the spans. A batch that the collector does not take is
//! dropped and counted, because traces must never hold up or fill up a gateway. The next batch
//! then waits, so that an overloaded collector can recover.

use crate::{config::TracingSection, node::Node};
use anyhow::Context as _;
use datapath::lookup::LookupProfile;
use gateway::traces::{CallOutcome, CallTraces, TracedCall};
use net::https::{self, HttpsError};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse},
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span::SpanKind, status::StatusCode},
};
use prost::Message as _;
use proto::{backoff::Backoff, environment::Entropy, id::NodeId};
use raft::placement::Placement;
use reqwest::{
    Client, Url,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use runtime::workers::record_error;
use std::{
    ops::Range,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{sleep, timeout};

const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause after failures, unless the collector asks for a longer one.
const MAX_BACKOFF: Duration = Duration::from_secs(8);
const MAX_RETRY_AFTER: Duration = Duration::from_mins(5);

#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error(transparent)]
    Unreachable(#[from] HttpsError),
    #[error("the collector answered with the status {status}")]
    Refused { status: reqwest::StatusCode, retry_after: Duration },
}

impl ExportError {
    /// `Retry-After` may also be a date, which collectors do not send.
    fn refused(status: reqwest::StatusCode, headers: &reqwest::header::HeaderMap) -> Self {
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let retry_after = Duration::from_secs(seconds.unwrap_or(0)).min(MAX_RETRY_AFTER);
        Self::Refused { status, retry_after }
    }

    fn choose_pause(&self, backoff: &mut Backoff) -> Duration {
        match self {
            Self::Unreachable(_) => backoff.next_pause(),
            Self::Refused { retry_after, .. } => backoff.next_pause().max(*retry_after),
        }
    }
}

pub struct SpanExporter {
    node: Arc<Node>,
    pub traces: Arc<CallTraces>,
    client: Client,
    url: Url,
}

impl SpanExporter {
    pub fn new(node: &Arc<Node>, settings: &TracingSection) -> anyhow::Result<Self> {
        Ok(Self {
            node: Arc::clone(node),
            traces: Arc::new(CallTraces::new(settings.sample)),
            client: https::new_client(settings.ca_file.as_deref()).context("tracing.ca_file")?,
            url: settings.traces_url()?,
        })
    }

    /// Exports until `stop` completes, and then once more.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        let mut is_stopping = false;
        let mut is_failing = false;
        let mut backoff = Backoff::new(EXPORT_INTERVAL, MAX_BACKOFF);
        while !is_stopping {
            tokio::select! {
                () = &mut stop => is_stopping = true,
                () = self.traces.wait_until_half_full() => {}
                () = sleep(EXPORT_INTERVAL) => {}
            }
            let calls = self.traces.take();
            let count = calls.len() as u64;
            if count == 0 {
                continue;
            }
            let result = self.export(calls).await;
            if let Err(error) = &result {
                self.traces.dropped.fetch_add(count, Ordering::Relaxed);
                let message = format!(
                    "spans were dropped: {error:#}; check that tracing.endpoint names a receiver \
                     for OTLP over HTTP, which usually has the port 4318"
                );
                // The log gets one line for each outage.
                if !is_failing {
                    tracing::warn!("{message}");
                }
                record_error(message);
                if !is_stopping {
                    // After a stop, a collector that has asked for a pause gets no last batch.
                    is_stopping =
                        timeout(error.choose_pause(&mut backoff), &mut stop).await.is_ok();
                }
            } else {
                backoff.reset();
            }
            is_failing = result.is_err();
        }
    }

    async fn export(&self, calls: Vec<TracedCall>) -> Result<(), ExportError> {
        let node = Arc::clone(&self.node);
        let body = self.node.components.blocking.run(move || encode(&node, &calls)).await;
        let request = self.client.post(self.url.clone()).timeout(EXPORT_TIMEOUT);
        let request = request.header(CONTENT_TYPE, "application/x-protobuf").body(body);
        let response = request.send().await.map_err(HttpsError::from)?;
        if !response.status().is_success() {
            return Err(ExportError::refused(response.status(), response.headers()));
        }
        let body = https::read_body(response).await?;
        let response = ExportTraceServiceResponse::decode(&*body).unwrap_or_default();
        if let Some(partial) = response.partial_success.filter(|partial| partial.rejected_spans > 0)
        {
            let reason: String = partial.error_message.chars().take(200).collect();
            record_error(format!(
                "the collector rejected {} spans: {reason}",
                partial.rejected_spans
            ));
        }
        Ok(())
    }
}

fn encode(node: &Node, calls: &[TracedCall]) -> Vec<u8> {
    let placement = node.region.placement();
    let spans = calls.iter().flat_map(|call| {
        SpanTree::new(call, &*node.components.entropy, &placement).add_steps(call)
    });
    let attributes = vec![
        text("service.name", "atoll"),
        text("service.version", env!("CARGO_PKG_VERSION")),
        text("service.instance.id", &node.settings.node.name),
        text("atoll.region", &node.region.name()),
    ];
    let scope = InstrumentationScope { name: "atoll".into(), ..Default::default() };
    let resource_spans = ResourceSpans {
        resource: Some(Resource { attributes, ..Default::default() }),
        scope_spans: vec![ScopeSpans {
            scope: Some(scope),
            spans: spans.collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    ExportTraceServiceRequest { resource_spans: vec![resource_spans] }.encode_to_vec()
}

/// The spans of one call. The first is that of the call itself. Times are microseconds since 1970.
struct SpanTree<'a> {
    spans: Vec<Span>,
    entropy: &'a dyn Entropy,
    placement: &'a Placement,
}

impl<'a> SpanTree<'a> {
    fn new(call: &TracedCall, entropy: &'a dyn Entropy, placement: &'a Placement) -> Self {
        let new_trace = || (entropy.bits().max(1).to_be_bytes().to_vec(), Vec::new());
        let (trace_id, parent_span_id) = call.parent.map_or_else(new_trace, |parent| {
            (parent.trace_id().to_vec(), parent.parent_span_id().to_vec())
        });
        let arrived = call.ended_at_micros.saturating_sub(to_micros(call.waited + call.elapsed));
        let root = Span {
            trace_id,
            parent_span_id,
            kind: SpanKind::Server.into(),
            ..new_span(
                format!("atoll.{}", call.method.as_str()),
                arrived..call.ended_at_micros,
                entropy,
            )
        };
        Self { spans: vec![root], entropy, placement }
    }

    fn add_steps(mut self, call: &TracedCall) -> Vec<Span> {
        let end = call.ended_at_micros;
        let start = end.saturating_sub(to_micros(call.elapsed));
        self.add_child(0, "admit", start.saturating_sub(to_micros(call.waited))..start);
        match &call.outcome {
            CallOutcome::Lookup { service, profile } => {
                self.spans[0].attributes = vec![
                    text("atoll.project", &call.project),
                    text("atoll.service", service),
                    number("atoll.rows", profile.row_count),
                ];
                self.add_lookup_steps(profile, end);
            }
            CallOutcome::Write { accepted, rejected, replication_time, slowest } => {
                self.spans[0].attributes = vec![
                    text("atoll.project", &call.project),
                    number("atoll.rows", *accepted as usize),
                    number("atoll.rejected_rows", *rejected),
                ];
                let sent = end.saturating_sub(to_micros(*replication_time)).max(start);
                self.add_child(0, "parse", start..sent);
                let replicate = self.add_child(0, "replicate", sent..end);
                let shard =
                    slowest.map(|slowest| number("atoll.slowest_shard", slowest.shard.0 as usize));
                let primary =
                    slowest.and_then(|slowest| slowest.primary).map(|node| self.name_node(node));
                self.spans[replicate].attributes.extend(shard.into_iter().chain(primary));
            }
            CallOutcome::Failed(reason) => self.set_error(reason.as_str()),
            CallOutcome::Abandoned => self.set_error("CANCELLED"),
        }
        self.spans
    }

    fn set_error(&mut self, reason: &str) {
        self.spans[0].attributes = vec![text("error.type", reason)];
        self.spans[0].status =
            Some(Status { code: StatusCode::Error.into(), message: reason.to_owned() });
    }

    /// The steps end with the call. Before them, it may have waited for newer definitions.
    fn add_lookup_steps(&mut self, profile: &LookupProfile, end: u64) {
        let fetched = end.saturating_sub(profile.assemble_micros);
        let planned = fetched.saturating_sub(profile.fetch_micros);
        self.add_child(0, "plan", planned.saturating_sub(profile.plan_micros)..planned);
        let fetch = self.add_child(0, "fetch", planned..fetched);
        self.spans[fetch].attributes = vec![
            number("atoll.rounds", profile.round_count),
            number("atoll.keys", profile.key_count),
            number("atoll.shards", profile.shard_count),
        ];
        for attempt in &profile.attempts {
            let sent = (planned + attempt.sent_after_micros).min(fetched);
            let answered =
                attempt.elapsed_micros.map_or(fetched, |micros| (sent + micros).min(fetched));
            let read = self.add_child(fetch, "read", sent..answered);
            self.spans[read].attributes = vec![
                self.name_node(attempt.node),
                number("atoll.shards", attempt.shard_count),
                number("atoll.used_shards", attempt.used_shard_count),
                attribute("atoll.hedge", Value::BoolValue(attempt.is_hedge)),
            ];
        }
        self.add_child(0, "assemble", fetched..end);
    }

    /// Returns the index of the new span.
    fn add_child(&mut self, parent: usize, name: &str, micros: Range<u64>) -> usize {
        let parent = &self.spans[parent];
        self.spans.push(Span {
            trace_id: parent.trace_id.clone(),
            parent_span_id: parent.span_id.clone(),
            ..new_span(name.to_owned(), micros, self.entropy)
        });
        self.spans.len() - 1
    }

    fn name_node(&self, node: NodeId) -> KeyValue {
        text("atoll.node", &crate::admin::node_name(node, self.placement))
    }
}

fn new_span(name: String, micros: Range<u64>, entropy: &dyn Entropy) -> Span {
    Span {
        span_id: entropy.id().max(1).to_be_bytes().to_vec(),
        name,
        kind: SpanKind::Internal.into(),
        start_time_unix_nano: micros.start * 1_000,
        end_time_unix_nano: micros.end * 1_000,
        ..Default::default()
    }
}

const fn to_micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn number(key: &str, value: usize) -> KeyValue {
    attribute(key, Value::IntValue(value as i64))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_each_failure_and_obeys_the_collector() {
        let mut backoff = Backoff::new(EXPORT_INTERVAL, MAX_BACKOFF);
        let pauses = ["", "soon", "30", "1", "86400"].map(|retry_after| {
            let headers = [(RETRY_AFTER, retry_after.parse().unwrap())].into_iter().collect();
            let error = ExportError::refused(reqwest::StatusCode::TOO_MANY_REQUESTS, &headers);
            error.choose_pause(&mut backoff).as_secs()
        });
        assert_eq!(pauses, [1, 2, 30, 8, 300]);
    }
}
