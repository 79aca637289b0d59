//! Sends prepared requests over a few connections, either at a steady rate or as fast as the server
//! responds.
//!
//! The client does not decode the responses, so it leaves most of the CPU of a small machine to the
//! server.

use super::grpc_connection::GrpcConnection;
use crate::{results::Latencies, smoke};
use bytes::Bytes;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};
use tonic::{Code, Status};

/// Number of connections to the server.
pub const CONNECTIONS: usize = 4;
/// Requests in flight on each connection when the server is saturated.
pub const IN_FLIGHT: usize = 4;
/// Minimum pause between requests. Requests that are due within this time are sent together. At
/// 20,000 requests per second, a separate wake-up for each request would use a whole core.
const BURST_INTERVAL: Duration = Duration::from_micros(250);
const MAX_ATTEMPTS: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// How fast requests are sent.
#[derive(Debug, Clone, Copy)]
pub enum RequestRate {
    /// This number of requests per second. Latencies count from the time at which a request was
    /// due, so stalls of the server are visible.
    Steady(u32),
    /// A new request is sent whenever a response arrives.
    Saturating,
}

/// The result of a load run.
#[derive(Default)]
pub struct LoadResult {
    /// The latencies of the responses.
    pub latencies: Latencies,
    /// Duration of the run.
    pub duration: Duration,
}

/// Sends requests to one server.
#[derive(Clone)]
pub struct LoadClient {
    connections: Vec<GrpcConnection>,
    /// The encoded gRPC messages.
    requests: Arc<[Bytes]>,
    next_request: Arc<AtomicUsize>,
}

impl LoadClient {
    /// Opens the connections.
    pub async fn new(address: SocketAddr, requests: Vec<Bytes>) -> anyhow::Result<Self> {
        let framed = requests.iter().map(|request| GrpcConnection::frame_message(request));
        Self::with_messages(address, framed.collect()).await
    }

    /// Opens connections to another server, for the same requests.
    pub async fn connect_to(&self, address: SocketAddr) -> anyhow::Result<Self> {
        Self::with_messages(address, Arc::clone(&self.requests)).await
    }

    async fn with_messages(address: SocketAddr, requests: Arc<[Bytes]>) -> anyhow::Result<Self> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(GrpcConnection::connect(address).await?);
        }
        Ok(Self { connections, requests, next_request: Arc::default() })
    }

    /// Sends this token with each request.
    pub fn with_token(mut self, token: &str) -> anyhow::Result<Self> {
        for connection in &mut self.connections {
            connection.authorization = Some(format!("Bearer {token}").parse()?);
        }
        Ok(self)
    }

    /// Sends one request.
    pub async fn call_once(&self) -> Result<Bytes, Status> {
        let number = self.next_request.fetch_add(1, Ordering::Relaxed);
        let request = self.requests[number % self.requests.len()].clone();
        self.connections[number % CONNECTIONS].call(request).await
    }

    /// Sends requests until the server does not reject one as overloaded, which it does after the
    /// machine has stalled. The time and the work of all attempts count for the one that succeeds.
    pub async fn call_until_admitted(&self) -> Result<Bytes, Status> {
        for _ in 1..smoke::shorten(MAX_ATTEMPTS, 1_000) {
            match self.call_once().await {
                Err(status) if status.code() == Code::ResourceExhausted => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
        self.call_once().await
    }

    /// Sends this number of requests per second, regardless of the responses. Returns the result
    /// and the latency of each request.
    pub async fn call_at_rate(
        &self,
        per_second: u32,
        window: Duration,
    ) -> anyhow::Result<Vec<(Result<Bytes, Status>, Duration)>> {
        let mut due_times = start_request_timer(per_second, window);
        let mut calls = JoinSet::new();
        while let Some(due) = due_times.recv().await {
            let client = self.clone();
            calls.spawn(async move {
                let response = client.call_once().await;
                (response.map(|_| Bytes::new()), due.elapsed())
            });
        }
        let mut responses = Vec::with_capacity(calls.len());
        while let Some(response) = calls.join_next().await {
            responses.push(response?);
        }
        Ok(responses)
    }

    /// Sends requests for the duration `window`.
    pub async fn run(&self, rate: RequestRate, window: Duration) -> anyhow::Result<LoadResult> {
        let started = Instant::now();
        let latencies = match rate {
            RequestRate::Steady(per_second) => {
                self.run_at_steady_rate(smoke::shorten(per_second, 20), window).await?
            }
            RequestRate::Saturating => self.run_saturating(window).await?,
        };
        Ok(LoadResult { latencies, duration: started.elapsed() })
    }

    async fn run_saturating(&self, window: Duration) -> anyhow::Result<Latencies> {
        let end = Instant::now() + window;
        let mut workers = JoinSet::new();
        for _ in 0..smoke::shorten(CONNECTIONS * IN_FLIGHT, 2) {
            let client = self.clone();
            workers.spawn(async move {
                let mut latencies = Latencies::default();
                loop {
                    let start = Instant::now();
                    if start >= end {
                        return Ok::<_, Status>(latencies);
                    }
                    client.call_until_admitted().await?;
                    latencies.record(start.elapsed());
                }
            });
        }
        let mut total = Latencies::default();
        while let Some(latencies) = workers.join_next().await {
            total.add(&latencies??);
        }
        Ok(total)
    }

    async fn run_at_steady_rate(
        &self,
        per_second: u32,
        window: Duration,
    ) -> anyhow::Result<Latencies> {
        let mut due_times = start_request_timer(per_second, window);
        let mut calls = JoinSet::new();
        while let Some(due) = due_times.recv().await {
            let client = self.clone();
            calls.spawn(async move {
                client.call_until_admitted().await?;
                Ok::<_, Status>(due.elapsed())
            });
        }
        let mut latencies = Latencies::default();
        while let Some(elapsed) = calls.join_next().await {
            latencies.record(elapsed??);
        }
        Ok(latencies)
    }
}

/// Sends each due time of a request at the moment when it is reached. It uses its own thread,
/// because the timers of the async runtime are less precise than the duration of a lookup.
fn start_request_timer(per_second: u32, window: Duration) -> mpsc::UnboundedReceiver<Instant> {
    let (sender, receiver) = mpsc::unbounded_channel();
    thread::spawn(move || {
        let started = Instant::now();
        let interval = Duration::from_secs(1) / per_second;
        let mut due = started;
        while due < started + window {
            let remaining = due.saturating_duration_since(Instant::now());
            if !remaining.is_zero() {
                thread::sleep(remaining.max(BURST_INTERVAL));
            }
            if sender.send(due).is_err() {
                return;
            }
            due += interval;
        }
    });
    receiver
}
