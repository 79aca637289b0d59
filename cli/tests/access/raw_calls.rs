//! Calls any endpoint by its path, without a generated client, and returns the reason if the call
//! is refused.

use bytes::Bytes;
use prost::Message as _;
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};
use tokio_stream::StreamExt;
use tonic::{Request, client::Grpc, transport::Channel};
use tonic_types::StatusExt;
use wire::{
    codec::BytesCodec,
    v1::{WriteAck, write_ack::Outcome},
};

/// Calls a gRPC method with one message.
pub async fn call_grpc(
    channel: &Channel,
    path: &str,
    token: Option<&str>,
    body: &[u8],
) -> CallOutcome {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let message = Bytes::copy_from_slice(body);
    let mut request = Request::new(tokio_stream::iter([message]));
    request.set_timeout(Duration::from_secs(20));
    if let Some(token) = token {
        let header = format!("Bearer {token}").parse().unwrap();
        request.metadata_mut().insert("authorization", header);
    }
    let is_write_stream = path.ends_with("/WriteStream");
    let path = path.parse().unwrap();
    let response = match client.streaming(request, path, BytesCodec).await {
        Ok(response) => response.into_inner().next().await,
        Err(status) => Some(Err(status)),
    };
    match response {
        Some(Ok(message)) if is_write_stream => read_ack_outcome(message),
        Some(Ok(_)) | None => CallOutcome(None),
        Some(Err(status)) => {
            let details = status.get_error_details();
            let reason = details
                .error_info()
                .map_or_else(|| format!("{:?}", status.code()), |info| info.reason.clone());
            CallOutcome(Some((reason, status.message().to_owned())))
        }
    }
}

/// Reads the outcome of the only batch. A write stream continues after a refused batch, so the
/// refusal is in the acknowledgement.
fn read_ack_outcome(message: Bytes) -> CallOutcome {
    match WriteAck::decode(message).unwrap().outcome {
        Some(Outcome::Error(error)) => CallOutcome(Some((error.reason, error.message))),
        Some(Outcome::Response(_)) | None => CallOutcome(None),
    }
}

/// Calls an HTTP endpoint.
pub fn call_http(
    address: SocketAddr,
    method: &str,
    path: &str,
    token: Option<&str>,
    body: &str,
) -> CallOutcome {
    let mut stream = TcpStream::connect(address).unwrap();
    let authorization = token.map(|token| format!("authorization: Bearer {token}\r\n"));
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{}content-length: {}\r\n\r\n{body}",
        authorization.unwrap_or_default(),
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let status: u16 = response.split(' ').nth(1).unwrap().parse().unwrap();
    if status < 400 {
        return CallOutcome(None);
    }
    let json = response.split_once("\r\n\r\n").unwrap().1;
    let json: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    let text = |name: &str| json["error"][name].as_str().unwrap_or("?").to_owned();
    let expected_status = match text("reason").as_str() {
        "UNAUTHENTICATED" => Some(401),
        "FORBIDDEN" => Some(403),
        _ => None,
    };
    assert!(expected_status.is_none_or(|expected| expected == status), "{response}");
    CallOutcome(Some((text("reason"), text("message"))))
}

/// The reason and message of the error that a call returned, or `None` if the call succeeded.
#[derive(Debug)]
pub struct CallOutcome(pub Option<(String, String)>);

impl CallOutcome {
    pub fn reason(&self) -> &str {
        self.0.as_ref().map_or("", |(reason, _)| reason)
    }

    /// Whether the call passed the access check. It may have failed afterwards.
    pub fn is_authorized(&self) -> bool {
        !matches!(self.reason(), "UNAUTHENTICATED" | "FORBIDDEN")
    }
}
