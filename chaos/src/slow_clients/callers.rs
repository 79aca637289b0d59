//! The slow clients. Each has its own connection, and reads its responses slowly or not at all.

use super::large_rows;
use anyhow::{Context as _, Result};
use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    runtime::Runtime,
    time::sleep,
};

/// The size of the socket's receive buffer. It is close to the minimum that the kernel allows, so
/// unread data stays in the gateway.
const RECEIVE_BUFFER_BYTES: u32 = 4 << 10;
/// The time between two calls on one connection. If all calls came at once, admission control would
/// reject them.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// How much a slow client reads at once.
const READ_BYTES: usize = 512;
const READ_INTERVAL: Duration = Duration::from_millis(200);
/// The kernel's list of IPv4 connections.
const CONNECTION_LIST: &str = "/proc/net/tcp";
const ESTABLISHED_STATE: &str = "01";

/// All slow clients. Their connections are closed when this value is dropped.
pub struct SlowClients {
    grpc_address: SocketAddr,
    http_address: SocketAddr,
    /// The local ports of the clients' connections.
    client_ports: BTreeSet<u16>,
    read_bytes: Arc<AtomicU64>,
    runtime: Runtime,
}

impl SlowClients {
    /// Creates the runtime for slow clients of a gateway on loopback. It does not start any client.
    pub fn new(grpc_port: u16, http_address: SocketAddr) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self {
            grpc_address: (Ipv4Addr::LOCALHOST, grpc_port).into(),
            http_address,
            client_ports: BTreeSet::new(),
            read_bytes: Arc::default(),
            runtime,
        })
    }

    /// Starts one more client. Clients alternate between gRPC and HTTP. With each protocol they
    /// alternate between reading nothing and reading slowly.
    pub fn start_client(&mut self) -> Result<()> {
        let index = self.client_ports.len();
        let (address, requests) = match index % 2 {
            0 => (self.grpc_address, large_rows::encode_grpc_requests()),
            _ => (self.http_address, large_rows::encode_http_request()),
        };
        let mut connection = self.runtime.block_on(connect(address))?;
        self.client_ports.insert(connection.local_addr()?.port());
        let read_bytes = Arc::clone(&self.read_bytes);
        let reads_slowly = index / 2 % 2 == 1;
        self.runtime.spawn(async move {
            for request in requests {
                if connection.write_all(&request).await.is_err() {
                    // The gateway has closed the connection.
                    return;
                }
                sleep(CALL_INTERVAL).await;
            }
            if reads_slowly {
                read_slowly(connection, &read_bytes).await;
            } else {
                // The connection stays open, but the client reads nothing.
                std::future::pending::<()>().await;
                drop(connection);
            }
        });
        Ok(())
    }

    /// The total size of the requested responses.
    pub fn requested_bytes(&self) -> usize {
        let count = self.client_ports.len();
        count.div_ceil(2) * large_rows::GRPC_RESPONSE_BYTES
            + count / 2 * large_rows::HTTP_RESPONSE_BYTES
    }

    /// The total number of bytes that the clients have read.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// The number of connections that the gateway has not closed. It comes from the kernel, because
    /// unread data hides the end of a connection from the client.
    pub fn count_open_connections(&self) -> Result<usize> {
        let list = fs::read_to_string(CONNECTION_LIST);
        let listed = list.with_context(|| format!("read {CONNECTION_LIST}"))?;
        let gateway_ports = [self.grpc_address.port(), self.http_address.port()];
        let connections = listed.lines().filter_map(parse_open_ports).filter(|(local, remote)| {
            gateway_ports.contains(local) && self.client_ports.contains(remote)
        });
        Ok(connections.count())
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    let connection = socket.connect(address).await;
    connection.with_context(|| format!("connect to {address}"))
}

async fn read_slowly(mut connection: TcpStream, read_bytes: &AtomicU64) {
    let mut buffer = [0; READ_BYTES];
    loop {
        match connection.read(&mut buffer).await {
            // The gateway has closed the connection.
            Ok(0) | Err(_) => return,
            Ok(count) => read_bytes.fetch_add(count as u64, Ordering::Relaxed),
        };
        sleep(READ_INTERVAL).await;
    }
}

/// Parses a line of the kernel's list. Returns the local and the remote port if the connection is
/// open.
fn parse_open_ports(line: &str) -> Option<(u16, u16)> {
    let mut words = line.split_whitespace().skip(1);
    let local = words.next()?;
    let remote = words.next()?;
    let state = words.next()?;
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    (state == ESTABLISHED_STATE).then_some((port(local)?, port(remote)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_are_parsed_from_the_kernel_list() {
        let open = "   1: 0100007F:19AA 0100007F:C350 01 00000000:00000000 00:00000000 00000000";
        assert_eq!(parse_open_ports(open), Some((6_570, 50_000)));
        let closed = "   2: 0100007F:19AA 0100007F:C350 04 00000001:00000000 01:00000019 00000000";
        assert_eq!(parse_open_ports(closed), None);
        let head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt";
        assert_eq!(parse_open_ports(head), None);
    }
}
