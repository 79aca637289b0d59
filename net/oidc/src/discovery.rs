//! Finds the addresses of an issuer's keys and logins (OpenID Connect Discovery 1.0).

use anyhow::{Context as _, ensure};
use net::https;
use reqwest::{Client, Url, header::ACCEPT};
use serde::{Deserialize, de::DeserializeOwned};
use std::net::IpAddr;

/// Kubernetes answers 406 to a request for its keys that accepts only `application/json`.
const MEDIA_TYPES: &str = "application/json, application/jwk-set+json";

/// What an issuer publishes about itself. Kubernetes has no logins.
#[derive(Debug, Clone, Deserialize)]
pub struct Endpoints {
    issuer: String,
    pub(crate) jwks_uri: String,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) device_authorization_endpoint: Option<String>,
}

/// Fetches the endpoints of an issuer. `token` is for issuers that require one.
pub async fn discover(
    client: &Client,
    issuer: &str,
    token: Option<&str>,
) -> anyhow::Result<Endpoints> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let endpoints: Endpoints = fetch(client, &url, token).await?;
    ensure!(
        endpoints.issuer == issuer,
        "{url} names the issuer {:?}, not {issuer:?}; the setting must be exactly that text",
        endpoints.issuer
    );
    Ok(endpoints)
}

pub(crate) async fn fetch<T: DeserializeOwned>(
    client: &Client,
    url: &str,
    token: Option<&str>,
) -> anyhow::Result<T> {
    let mut request = client.get(check_url(url)?).header(ACCEPT, MEDIA_TYPES);
    if let Some(token) = token {
        request = request.bearer_auth(token);
    }
    let (status, body) = https::send(request).await?;
    ensure!(status.is_success(), "{url} answers {status}");
    serde_json::from_slice(&body).with_context(|| format!("the response of {url} cannot be read"))
}

/// Parses a URL that keys or tokens may travel to: one with TLS, or on this machine.
pub fn check_url(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).with_context(|| format!("{text:?} is not a URL"))?;
    let is_local = url.host_str().is_some_and(|host| {
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    });
    ensure!(
        url.scheme() == "https" || (url.scheme() == "http" && is_local),
        "{text} has no TLS, so anybody on the network could answer for it; use https://"
    );
    Ok(url)
}
