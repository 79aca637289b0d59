//! Calls of small HTTP APIs, such as those of identity providers and of Kubernetes.

use reqwest::{Certificate, Client, RequestBuilder, Response, StatusCode, redirect::Policy};
use std::{error::Error, fs, iter, path::Path, time::Duration};

/// How long a call may take.
const TIMEOUT: Duration = Duration::from_secs(10);

const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// A call had no response, or could not be prepared. The text has the innermost cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HttpsError(String);

impl From<reqwest::Error> for HttpsError {
    fn from(error: reqwest::Error) -> Self {
        let innermost = iter::successors(error.source(), |&cause| cause.source()).last();
        Self(innermost.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")))
    }
}

/// Creates a client that trusts the authorities in `ca_file`, or else those of the machine. It follows
/// no redirects, which could lead away from TLS.
pub fn new_client(ca_file: Option<&Path>) -> Result<Client, HttpsError> {
    crate::tls::install_provider();
    let builder = Client::builder().timeout(TIMEOUT).redirect(Policy::none());
    let Some(file) = ca_file else {
        return Ok(builder.build()?);
    };
    let authorities = Certificate::from_pem_bundle(read_file(file)?.as_bytes())?;
    if authorities.is_empty() {
        return Err(HttpsError(format!("{} has no PEM certificate", file.display())));
    }
    Ok(builder.tls_certs_only(authorities).build()?)
}

/// Reads a file, without the white space around its text.
pub fn read_file(file: &Path) -> Result<String, HttpsError> {
    let text = fs::read_to_string(file);
    let text = text.map_err(|error| HttpsError(format!("read {}: {error}", file.display())))?;
    Ok(text.trim().to_owned())
}

/// Sends a request, and returns the status and the body of the response.
pub async fn send(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), HttpsError> {
    let response = request.send().await?;
    Ok((response.status(), read_body(response).await?))
}

/// Reads the body of a response, which must be small.
pub async fn read_body(mut response: Response) -> Result<Vec<u8>, HttpsError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            return Err(HttpsError(format!("the response of {} is too large", response.url())));
        }
    }
    Ok(body)
}
