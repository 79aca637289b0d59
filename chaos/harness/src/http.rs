//! A small HTTP client for JSON and text. It opens one connection for each request, and has
//! timeouts.

use anyhow::{Context as _, Result, bail};
use serde_json::Value as Json;
use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    time::Duration,
};

/// Larger than any valid response. A longer response is truncated and then rejected as incomplete.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;
/// The timeout of the requests of tests. It is long enough for a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_mins(5);

/// The status and the body of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    pub body: String,
}

/// Sends `GET path` to `address`.
pub fn get_from(address: SocketAddr, path: &str, timeout: Duration) -> Result<HttpResponse> {
    let head = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    exchange(address, &head, timeout).with_context(|| format!("GET {path} from {address}"))
}

/// Sends `POST path` with a JSON body to `address`. Returns the status and the JSON of the
/// response.
pub fn post_to(
    address: SocketAddr,
    path: &str,
    body: &Json,
    timeout: Duration,
) -> Result<(u16, Json)> {
    let body = body.to_string();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let description = || format!("POST {path} to {address}");
    let response = exchange(address, &head, timeout).with_context(description)?;
    let json = serde_json::from_str(&response.body)
        .with_context(|| format!("{}: not JSON: {:?}", description(), response.body))?;
    Ok((response.status, json))
}

/// Sends a `GET` to a loopback port, and returns the status and body, or `None` if there is no
/// complete response.
pub fn get(port: u16, path: &str) -> Option<(u16, String)> {
    send_request(
        port,
        &format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"),
    )
}

/// Sends a `POST` to a loopback port, and returns the status and body, or `None` if there is no
/// complete response.
pub fn post(port: u16, path: &str, body: &str) -> Option<(u16, Json)> {
    post_with(port, path, "", body)
}

/// Sends a `POST` with additional headers. Each of them ends with a line break.
pub fn post_with(port: u16, path: &str, headers: &str, body: &str) -> Option<(u16, Json)> {
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}content-length: {}",
        body.len()
    );
    let (status, text) = send_request(port, &format!("{head}\r\n\r\n{body}"))?;
    Some((
        status,
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error} in {text:?}")),
    ))
}

/// Sends a request as it is and returns the status and body, or `None` if there is no complete
/// response.
pub fn send_request(port: u16, request: &str) -> Option<(u16, String)> {
    let response = exchange((Ipv4Addr::LOCALHOST, port).into(), request, TEST_TIMEOUT).ok()?;
    Some((response.status, response.body))
}

fn exchange(address: SocketAddr, request: &str, timeout: Duration) -> Result<HttpResponse> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response)?;
    parse_response(&response)
}

fn parse_response(response: &str) -> Result<HttpResponse> {
    let Some((head, body)) = response.split_once("\r\n\r\n") else {
        bail!("the response ended within its headers: {response:?}");
    };
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1));
    let status = status.and_then(|status| status.parse().ok());
    if status == Some(400) && head.to_ascii_lowercase().contains("retry-after:") {
        bail!("the response tells the caller to repeat an invalid request: {response:?}");
    }
    let length = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    });
    match (status, length) {
        // If a process is killed while it responds, the body is incomplete.
        (Some(_), Some(length)) if length != body.len() => {
            bail!("the response ended after {} of {length} bytes", body.len())
        }
        (Some(status), Some(_)) => Ok(HttpResponse { status, body: body.to_owned() }),
        _ => bail!("no status or no content-length in the headers {head:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_response_is_an_error() {
        let complete = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\nwait";
        let response = parse_response(complete).unwrap();
        assert_eq!((response.status, response.body.as_str()), (503, "wait"));
        for incomplete in [&complete[..complete.len() - 1], &complete[..30], ""] {
            assert!(parse_response(incomplete).is_err(), "{incomplete:?}");
        }
    }
}
