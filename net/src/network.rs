//! Stream connections between nodes, and between gateways and clients.
//!
//! When the system reports an error to a listener, for example because the process has no free file
//! descriptors, the listener logs it, pauses and continues. A listener that ended would make the
//! node unreachable until it is restarted.

use async_trait::async_trait;
use parking_lot::Mutex;
use std::{fmt::Display, io, net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep},
};

/// A byte stream in both directions.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Accepts connections.
#[async_trait]
pub trait Listener: Send {
    /// Accepts the next connection. Returns it with the address of the peer.
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)>;

    /// The address on which it listens, with the actual port if port 0 was requested.
    fn address(&self) -> io::Result<SocketAddr>;
}

/// Accepts the next connection, whatever errors occur before it.
pub async fn accept_next(listener: &mut dyn Listener) -> (Box<dyn Connection>, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                log_listener_error(listener.address().ok(), &error);
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}

/// Opens connections and listeners.
#[async_trait]
pub trait Network: Send + Sync {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>>;

    /// Connects to `host:port`.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>>;
}

/// TCP with `TCP_NODELAY`.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNetwork;

#[async_trait]
impl Network for TcpNetwork {
    async fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>> {
        let listener = TcpListener::bind(address).await?;
        Ok(Box::new(listener))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

#[async_trait]
impl Listener for TcpListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        let (stream, from) = TcpListener::accept(self).await?;
        stream.set_nodelay(true)?;
        Ok((Box::new(stream), from))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }
}

/// The pause before the next attempt.
pub const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);
/// At 20 attempts a second, a line for each would flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

static NEXT_LOG: Mutex<Option<Instant>> = Mutex::new(None);

/// Logs an error of the listener at `address`, unless an error of any listener was logged recently.
pub fn log_listener_error(address: Option<SocketAddr>, error: &dyn Display) {
    let now = Instant::now();
    let mut next_log = NEXT_LOG.lock();
    if next_log.is_none_or(|next| next <= now) {
        *next_log = Some(now + LOG_INTERVAL);
        tracing::warn!(%error, ?address, "a listener cannot accept or receive; it tries again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listener that fails some times before each connection.
    struct FailingListener(u32);

    #[async_trait]
    impl Listener for FailingListener {
        async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
            self.0 += 1;
            if self.0.is_multiple_of(5) {
                let (connection, _) = tokio::io::duplex(1);
                return Ok((Box::new(connection), self.address()?));
            }
            Err(io::Error::other("too many open files"))
        }

        fn address(&self) -> io::Result<SocketAddr> {
            Ok(([127, 0, 0, 1], 1).into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn listener_continues_after_errors() {
        let mut listener = FailingListener(0);
        for attempts in [5, 10] {
            accept_next(&mut listener).await;
            assert_eq!(listener.0, attempts);
        }
    }
}
