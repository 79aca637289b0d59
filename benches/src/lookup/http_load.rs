//! Sends feed lookups as JSON over HTTP/1.1, with the concurrency of the gRPC client.

use super::{
    client::{CONNECTIONS, IN_FLIGHT},
    dataset::Dataset,
};
use crate::smoke;
use anyhow::{Context as _, ensure};
use cli::demo::{
    definitions::{ARTICLE_SERVICE, PROJECT},
    lookups::CANDIDATES,
};
use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    task::JoinSet,
};

/// Encoded requests, and where to send them.
#[derive(Clone)]
pub struct HttpLoad {
    address: SocketAddr,
    requests: Arc<[String]>,
}

impl HttpLoad {
    /// Prepares requests for the node with this gRPC address.
    pub fn new(grpc: SocketAddr, data: &Dataset) -> Self {
        let requests = data.choose_keys(CANDIDATES).into_iter().map(|(customer, urls)| {
            let body = format!(
                r#"{{"project":"{PROJECT}","service":"{ARTICLE_SERVICE}","shared":{{"customer_id":{customer}}},"rows":{{"url":{urls:?}}}}}"#
            );
            format!(
                "POST /v1/lookup HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
        });
        Self { address: SocketAddr::new(grpc.ip(), grpc.port() + 1), requests: requests.collect() }
    }

    /// Returns the number of lookups.
    pub async fn run(&self, window: Duration) -> anyhow::Result<u64> {
        let end = Instant::now() + window;
        let connections = (0..smoke::shorten(CONNECTIONS * IN_FLIGHT, 1))
            .map(|number| self.clone().run_connection(number, end));
        let counts = connections.collect::<JoinSet<_>>().join_all().await;
        counts.into_iter().sum()
    }

    async fn run_connection(self, number: usize, end: Instant) -> anyhow::Result<u64> {
        let mut stream = BufReader::new(TcpStream::connect(self.address).await?);
        let first = number * self.requests.len() / (CONNECTIONS * IN_FLIGHT);
        let requests = self.requests.iter().cycle().skip(first);
        let mut count = 0;
        let mut body = Vec::new();
        for request in requests.take_while(|_| Instant::now() < end) {
            stream.write_all(request.as_bytes()).await?;
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                ensure!(stream.read_line(&mut head).await? > 0, "the node closed the connection");
            }
            ensure!(head.starts_with("HTTP/1.1 200"), "the node answered {head}");
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            body.resize(length.context("the response has no length")?.parse()?, 0);
            stream.read_exact(&mut body).await?;
            count += 1;
        }
        Ok(count)
    }
}
