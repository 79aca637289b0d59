//! A minimal gRPC client: one HTTP/2 connection and unary calls with encoded messages.
//!
//! A complete client library needs several times as much CPU per call. In an overload benchmark it
//! would use up its CPU before the server does.

use anyhow::Context as _;
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{self, SendRequest};
use http::{HeaderMap, HeaderValue, Request, header::AUTHORIZATION};
use std::net::SocketAddr;
use tokio::{io::BufWriter, net::TcpStream, spawn};
use tonic::{Code, Status};

/// The path of the lookup method.
pub const LOOKUP_PATH: &str = "/atoll.v1.FeatureService/Lookup";
/// The timeout that a usual client sends. The server parses it and starts a timer.
const DEADLINE: &str = "5S";
/// Size of the header of each message: a compression flag and the length.
const MESSAGE_HEADER_BYTES: usize = 5;
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const WRITE_BYTES: usize = 64 << 10;

/// An HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub struct GrpcConnection {
    calls: SendRequest<Bytes>,
    authority: String,
    pub authorization: Option<HeaderValue>,
}

impl GrpcConnection {
    /// Opens a connection.
    pub async fn connect(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await.context("connect to the server")?;
        stream.set_nodelay(true)?;
        let mut builder = client::Builder::new();
        builder
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .enable_push(false);
        let (calls, connection) = builder
            // The buffer lets several calls that are sent together share one system call.
            .handshake(BufWriter::with_capacity(WRITE_BYTES, stream))
            .await
            .context("HTTP/2 handshake with the server")?;
        spawn(connection);
        Ok(Self { calls, authority: address.to_string(), authorization: None })
    }

    /// Encodes a message with its header.
    pub fn frame_message(message: &[u8]) -> Bytes {
        let mut framed = BytesMut::with_capacity(MESSAGE_HEADER_BYTES + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put_slice(message);
        framed.freeze()
    }

    /// Sends an encoded message, and returns the message of the response.
    pub async fn call(&self, framed: Bytes) -> Result<Bytes, Status> {
        let mut calls = self.calls.clone().ready().await.map_err(to_status)?;
        let mut request = Request::post(format!("http://{}{LOOKUP_PATH}", self.authority))
            .header("te", "trailers")
            .header("content-type", "application/grpc")
            .header("grpc-timeout", DEADLINE)
            .body(())
            .map_err(|error| Status::internal(error.to_string()))?;
        request
            .headers_mut()
            .extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
        let (response, mut body) = calls.send_request(request, false).map_err(to_status)?;
        body.send_data(framed, true).map_err(to_status)?;
        let (head, mut body) = response.await.map_err(to_status)?.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        let mut message = BytesMut::new();
        while let Some(data) = body.data().await {
            let data = data.map_err(to_status)?;
            let _ = body.flow_control().release_capacity(data.len());
            message.extend_from_slice(&data);
        }
        check_trailers(body.trailers().await.map_err(to_status)?.as_ref())?;
        if message.len() < MESSAGE_HEADER_BYTES {
            return Err(Status::internal("the response has no message"));
        }
        Ok(message.split_off(MESSAGE_HEADER_BYTES).freeze())
    }
}

fn check_trailers(trailers: Option<&HeaderMap>) -> Result<(), Status> {
    let status = trailers.and_then(Status::from_header_map);
    match status.filter(|status| status.code() == Code::Ok) {
        Some(_) => Ok(()),
        None => Err(trailers
            .and_then(Status::from_header_map)
            .unwrap_or_else(|| Status::internal("the response has no status"))),
    }
}

fn to_status(error: h2::Error) -> Status {
    Status::unavailable(error.to_string())
}
