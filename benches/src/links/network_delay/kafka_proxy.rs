//! A proxy in front of a region's Kafka broker. All clients use the same address of a broker, but
//! the node of the broker's own region must not be delayed. This node only writes. So the proxy
//! delays a connection only after the client has sent a fetch request, because this client is in
//! the other region.

use super::{ANY_PORT, DelayedBytes, DelayedReader, SimulatedNetwork, create_delayed_channel};
use bytes::{Bytes, BytesMut};
use std::{
    io,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    spawn,
    sync::mpsc::Sender,
};

/// Maximum number of chunks in transit in one direction.
const CHANNEL_CAPACITY: usize = 1_024;
const CHUNK_BYTES: usize = 64 << 10;
/// The size of the length at the beginning of a request. The API key follows it.
const LENGTH_BYTES: usize = 4;
const FETCH_API_KEY: [u8; 2] = 1_u16.to_be_bytes();
/// Larger than any request of a Kafka client.
const MAX_REQUEST_BYTES: usize = 64 << 20;

/// Forwards connections to `broker` until the runtime ends. Returns the address of the proxy for
/// clients.
pub async fn start(broker: SocketAddr, delay: &SimulatedNetwork) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(ANY_PORT).await?;
    let address = listener.local_addr()?;
    let delay = delay.clone();
    spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            spawn(forward_connection(client, broker, delay.clone()));
        }
    });
    Ok(address)
}

/// Forwards one connection until the client or the broker closes it.
async fn forward_connection(
    client: TcpStream,
    broker: SocketAddr,
    delay: SimulatedNetwork,
) -> io::Result<()> {
    let broker = TcpStream::connect(broker).await?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_broker, to_broker) = broker.into_split();
    let (request_sender, requests) = create_delayed_channel(CHANNEL_CAPACITY);
    let (response_sender, responses) = create_delayed_channel(CHANNEL_CAPACITY);
    let connection = BrokerConnection { network: delay, is_remote: AtomicBool::new(false) };
    tokio::select! {
        result = connection.receive_requests(from_client, request_sender) => result,
        result = connection.receive_responses(from_broker, response_sender) => result,
        result = connection.deliver(requests, to_broker) => result,
        result = connection.deliver(responses, to_client) => result,
    }
}

struct BrokerConnection {
    network: SimulatedNetwork,
    /// Whether the client is in the other region.
    is_remote: AtomicBool,
}

impl BrokerConnection {
    async fn receive_requests(
        &self,
        mut client: OwnedReadHalf,
        broker: Sender<DelayedBytes>,
    ) -> io::Result<()> {
        loop {
            let request = read_request(&mut client).await?;
            if is_fetch(&request) {
                self.is_remote.store(true, Ordering::Relaxed);
            }
            self.send_delayed(&broker, request).await?;
        }
    }

    async fn receive_responses(
        &self,
        mut broker: OwnedReadHalf,
        client: Sender<DelayedBytes>,
    ) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            if broker.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            self.send_delayed(&client, buffer.split().freeze()).await?;
        }
    }

    async fn send_delayed(&self, sender: &Sender<DelayedBytes>, chunk: Bytes) -> io::Result<()> {
        let arrives_at = if self.is_remote.load(Ordering::Relaxed) {
            self.network.next_arrival()
        } else {
            tokio::time::Instant::now()
        };
        sender.send((arrives_at, chunk)).await.map_err(io::Error::other)
    }

    /// Delivers data when it arrives. While the network is disconnected, it waits, like TCP when
    /// packets are lost.
    async fn deliver(
        &self,
        mut receiver: DelayedReader,
        mut writer: OwnedWriteHalf,
    ) -> io::Result<()> {
        while let Some(chunk) = receiver.next().await {
            if self.is_remote.load(Ordering::Relaxed) {
                self.network.wait_until_connected().await;
            }
            writer.write_all(&chunk).await?;
        }
        Ok(())
    }
}

/// Reads the next request, including its length.
async fn read_request(client: &mut OwnedReadHalf) -> io::Result<Bytes> {
    let mut length = [0; LENGTH_BYTES];
    client.read_exact(&mut length).await?;
    let request_bytes = u32::from_be_bytes(length) as usize;
    if request_bytes > MAX_REQUEST_BYTES {
        return Err(io::Error::other("the request is too large for a Kafka client"));
    }
    let mut request = BytesMut::zeroed(LENGTH_BYTES + request_bytes);
    request[..LENGTH_BYTES].copy_from_slice(&length);
    client.read_exact(&mut request[LENGTH_BYTES..]).await?;
    Ok(request.freeze())
}

fn is_fetch(request: &[u8]) -> bool {
    request[LENGTH_BYTES..].starts_with(&FETCH_API_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetch_requests_are_recognized() {
        // Length, API key, API version, correlation id, client name.
        let fetch = [0, 0, 0, 10, 0, 1, 0, 17, 0, 0, 0, 5, 0, 0];
        let produce = [0, 0, 0, 10, 0, 0, 0, 12, 0, 0, 0, 5, 0, 0];
        assert!(is_fetch(&fetch) && !is_fetch(&produce));
        assert!(!is_fetch(&[0, 0, 0, 0]));
    }
}
