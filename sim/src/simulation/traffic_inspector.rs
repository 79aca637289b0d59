//! Searches the traffic between hosts for byte patterns that must not leave a region. It inspects
//! both directions of every connection. Gossip is not inspected, because it carries no rows.

use super::SimNetwork;
use async_trait::async_trait;
use memchr::memmem;
use net::network::{Connection, Listener, Network};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A byte pattern to search for: a number in the encoding of messages.
pub type SearchPattern = [u8; 8];

/// The two ends of a connection: the host that opened it and the host that accepted it.
pub type ConnectionEnds = (String, String);

/// Inspects all connections of a simulation.
#[derive(Debug, Clone)]
pub struct TrafficInspector {
    patterns: Vec<SearchPattern>,
    /// For each pattern the connections that transferred it.
    connections_by_pattern: Arc<Mutex<Vec<BTreeSet<ConnectionEnds>>>>,
}

impl TrafficInspector {
    /// Creates an inspector that searches for these patterns.
    pub fn new(patterns: &[SearchPattern]) -> Self {
        Self {
            patterns: patterns.to_vec(),
            connections_by_pattern: Arc::new(Mutex::new(vec![BTreeSet::new(); patterns.len()])),
        }
    }

    /// Returns a network for `host` that inspects all connections of the host.
    pub fn network(&self, host: &str) -> Arc<dyn Network> {
        Arc::new(InspectedNetwork { host: host.to_owned(), inspector: self.clone() })
    }

    /// The connections that transferred the pattern at `pattern_index`.
    pub fn connections_with_pattern(&self, pattern_index: usize) -> BTreeSet<ConnectionEnds> {
        self.connections_by_pattern.lock()[pattern_index].clone()
    }
}

struct InspectedNetwork {
    host: String,
    inspector: TrafficInspector,
}

#[async_trait]
impl Network for InspectedNetwork {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        SimNetwork.listen(address).await
    }

    /// The side that opens the connection inspects both directions.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let connection = SimNetwork.connect(address).await?;
        let (to, _) = address.rsplit_once(':').unwrap_or((address, ""));
        Ok(Box::new(InspectedConnection {
            connection,
            ends: (self.host.clone(), to.to_owned()),
            inspector: self.inspector.clone(),
            received_tail: Vec::new(),
            sent_tail: Vec::new(),
        }))
    }
}

struct InspectedConnection {
    connection: Box<dyn Connection>,
    ends: ConnectionEnds,
    inspector: TrafficInspector,
    /// The last bytes that were received, because a pattern may be split over two reads.
    received_tail: Vec<u8>,
    sent_tail: Vec<u8>,
}

impl TrafficInspector {
    fn search(&self, ends: &ConnectionEnds, tail: &mut Vec<u8>, bytes: &[u8]) {
        tail.extend_from_slice(bytes);
        for (index, pattern) in self.patterns.iter().enumerate() {
            if memmem::find(tail, pattern).is_some() {
                self.connections_by_pattern.lock()[index].insert(ends.clone());
            }
        }
        let searched = tail.len().saturating_sub(size_of::<SearchPattern>() - 1);
        tail.drain(..searched);
    }
}

impl AsyncRead for InspectedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let inspected = &mut *self;
        let before = buffer.filled().len();
        let polled = Pin::new(&mut inspected.connection).poll_read(context, buffer);
        let received = &buffer.filled()[before..];
        inspected.inspector.search(&inspected.ends, &mut inspected.received_tail, received);
        polled
    }
}

impl AsyncWrite for InspectedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let inspected = &mut *self;
        let polled = Pin::new(&mut inspected.connection).poll_write(context, bytes);
        if let Poll::Ready(Ok(sent)) = polled {
            let sent_bytes = &bytes[..sent];
            inspected.inspector.search(&inspected.ends, &mut inspected.sent_tail, sent_bytes);
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_found_in_one_or_several_pieces() {
        let pattern = *b"a marker";
        let ends = ("one".to_owned(), "other".to_owned());
        for pieces in [vec!["xa markery"], vec!["say a ma", "", "r", "ker"]] {
            let inspector = TrafficInspector::new(&[*b"no word!", pattern]);
            let mut tail = Vec::new();
            for piece in &pieces {
                assert!(inspector.connections_with_pattern(1).is_empty());
                inspector.search(&ends, &mut tail, piece.as_bytes());
            }
            assert_eq!(
                inspector.connections_with_pattern(1),
                BTreeSet::from([ends.clone()]),
                "{pieces:?}"
            );
            assert!(inspector.connections_with_pattern(0).is_empty() && tail.len() < pattern.len());
        }
    }
}
