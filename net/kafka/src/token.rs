//! Gets the tokens of the SASL mechanism OAUTHBEARER. No error contains a token or a secret.

mod msk;

use crate::Secret;
use anyhow::{Context as _, anyhow, bail, ensure};
use net::https;
use object_store::aws::AmazonS3Builder;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Certificate, Client, StatusCode, header::CONTENT_TYPE, redirect};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// Shorter than the timeouts of requests to brokers, so that their errors can name the cause.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// A file does not say when its token will be replaced, so it is read again every few seconds.
const FILE_TOKEN_LIFETIME: Duration = Duration::from_secs(10);
/// The lifetime of a token whose issuer names none.
const DEFAULT_LIFETIME: Duration = Duration::from_mins(1);
/// Tokens with a longer lifetime are replaced sooner, in case they are revoked.
const MAX_LIFETIME: Duration = Duration::from_hours(24);
/// The codes of RFC 6749. Any other text of a refusal might repeat the secret.
const REFUSAL_CODES: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];
/// All characters but the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A login with OAUTHBEARER.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenLogin {
    pub source: TokenSource,
    /// The SASL extensions that accompany each token, as keys and values.
    pub extensions: Vec<(String, String)>,
}

/// Where tokens come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenSource {
    /// A file that another program keeps current.
    File(PathBuf),
    ClientCredentials(ClientCredentials),
    /// Amazon MSK's IAM access control, with the AWS credentials of the node's environment.
    Msk {
        aws_region: String,
    },
}

/// A client of an OAuth 2.0 server, which gets tokens by the client credentials grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCredentials {
    pub token_url: String,
    pub client_id: String,
    pub client_secret: Secret,
    pub scope: Option<String>,
    /// Certificate authorities that are trusted besides those of the machine.
    pub ca_file: Option<PathBuf>,
}

#[derive(Debug)]
pub(crate) struct Token {
    pub(crate) value: Secret,
    pub(crate) lifetime: Duration,
}

impl TokenSource {
    /// Blocks the thread, on which no async runtime may run.
    pub(crate) fn fetch(&self) -> anyhow::Result<Token> {
        match self {
            Self::File(path) => read_token_file(path),
            Self::ClientCredentials(client) => run_request(client.request_token())
                .context("the server in token_url issues no token"),
            Self::Msk { aws_region } => {
                run_request(msk::create_token(AmazonS3Builder::from_env(), aws_region))
                    .context("the node's environment provides no AWS credentials")
            }
        }
    }
}

fn read_token_file(path: &Path) -> anyhow::Result<Token> {
    let text = fs::read_to_string(path)
        .with_context(|| format!("token_file {} cannot be read", path.display()))?;
    let value = text.trim();
    ensure!(!value.is_empty(), "token_file {} is empty", path.display());
    Ok(Token { value: Secret(value.to_owned()), lifetime: FILE_TOKEN_LIFETIME })
}

fn run_request(request: impl Future<Output = anyhow::Result<Token>>) -> anyhow::Result<Token> {
    net::tls::install_provider();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let response = runtime.block_on(async { tokio::time::timeout(FETCH_TIMEOUT, request).await });
    response.map_err(|_| anyhow!("no answer within {} s", FETCH_TIMEOUT.as_secs()))?
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

impl ClientCredentials {
    async fn request_token(&self) -> anyhow::Result<Token> {
        // The brokers often have a private authority while this server has a public one, so both count.
        let mut client = Client::builder().redirect(redirect::Policy::none());
        if let Some(file) = &self.ca_file {
            client = client.tls_certs_merge(Certificate::from_pem_bundle(&fs::read(file)?)?);
        }
        let scope = self.scope.as_ref().map(|scope| format!("&scope={}", escape(scope)));
        let request = client
            .build()?
            .post(&self.token_url)
            .basic_auth(escape(&self.client_id), Some(escape(&self.client_secret.0)))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(format!("grant_type=client_credentials{}", scope.unwrap_or_default()));
        let (status, body) = https::send(request).await?;
        parse_token_response(status, &body)
    }
}

fn parse_token_response(status: StatusCode, body: &[u8]) -> anyhow::Result<Token> {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    if !status.is_success() {
        let code = REFUSAL_CODES.into_iter().find(|code| response["error"] == *code);
        let code = code.map_or_else(String::new, |code| format!(" with {code}"));
        bail!("it answers {status}{code}; check username, the password and scope");
    }
    let value = response["access_token"].as_str().context("its response has no access_token")?;
    // Some servers send the number as text.
    let expires_in = &response["expires_in"];
    let seconds = expires_in.as_u64().or_else(|| expires_in.as_str()?.parse().ok());
    let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs).min(MAX_LIFETIME);
    Ok(Token { value: Secret(value.to_owned()), lifetime })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_is_a_number_a_text_or_missing() {
        for (field, seconds) in [
            (r#", "expires_in": 300"#, 300),
            (r#", "expires_in": "3599""#, 3_599),
            (r#", "expires_in": 18446744073709551615"#, 86_400),
            ("", 60),
        ] {
            let body = format!(r#"{{"access_token": "abc"{field}}}"#);
            let token = parse_token_response(StatusCode::OK, body.as_bytes()).unwrap();
            assert_eq!((token.value.0.as_str(), token.lifetime.as_secs()), ("abc", seconds));
        }
    }

    #[test]
    fn error_repeats_nothing_of_a_response_but_a_standard_code() {
        let standard = r#"{"error": "invalid_client", "error_description": "hunter2"}"#;
        for (status, body, expected) in [
            (StatusCode::UNAUTHORIZED, standard, "401 Unauthorized with invalid_client;"),
            (StatusCode::BAD_REQUEST, r#"{"error": "hunter2"}"#, "400 Bad Request;"),
            (StatusCode::OK, r#""hunter2""#, "has no access_token"),
        ] {
            let error = format!("{:#}", parse_token_response(status, body.as_bytes()).unwrap_err());
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
