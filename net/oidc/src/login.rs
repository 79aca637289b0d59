//! Obtains tokens for people: by the authorization code flow with PKCE (RFC 7636) in a browser, and by
//! the device flow (RFC 8628) in a terminal. Atoll is a public client, so it has no secret.

use crate::discovery::{Endpoints, check_url};
use anyhow::{Context as _, anyhow, bail};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::dangerous::insecure_decode;
use net::https;
use reqwest::{
    Client,
    header::{ACCEPT, CONTENT_TYPE},
};
use ring::{
    digest::{SHA256, digest},
    rand::{self, SystemRandom},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

/// The pause between two polls if the issuer names none, and what `slow_down` adds to it.
const POLL_SECONDS: u64 = 5;

/// Nobody waits longer for a login.
const MAX_DEVICE_LOGIN_SECONDS: u64 = 3_600;

/// How Atoll is registered at an issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginClient {
    pub client_id: String,
    /// Separated by spaces.
    pub scopes: String,
    /// Whether callers send the ID token instead of the access token.
    pub uses_id_token: bool,
    /// What the issuer needs besides the standard parameters when a login begins.
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
}

impl LoginClient {
    /// The parameters that the flows set themselves.
    pub const STANDARD_PARAMETERS: [&str; 7] = [
        "response_type",
        "client_id",
        "scope",
        "redirect_uri",
        "state",
        "code_challenge",
        "code_challenge_method",
    ];
}

/// The result of a login.
pub struct Tokens {
    /// What a caller sends to Atoll.
    pub token: String,
    pub refresh_token: Option<String>,
    pub expires_in: Option<Duration>,
}

/// A login that waits for a person to confirm it in a browser.
#[derive(Deserialize)]
pub struct DeviceLogin {
    device_code: String,
    pub user_code: String,
    #[serde(alias = "verification_url")]
    pub verification_uri: String,
    /// The address with the code in it.
    pub verification_uri_complete: Option<String>,
    expires_in: u64,
    interval: Option<u64>,
    #[serde(skip)]
    code_verifier: String,
}

/// The issuer's answer to a request that it refuses.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("the issuer refuses with {error}: {error_description}")]
struct IssuerRefusal {
    error: String,
    #[serde(default)]
    error_description: String,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: Option<String>,
    id_token: Option<String>,
    refresh_token: Option<String>,
    /// Some issuers send a string.
    #[serde(default)]
    expires_in: Value,
}

/// The calls of one client to one issuer.
pub struct LoginFlow<'a> {
    pub http: Client,
    pub endpoints: Endpoints,
    pub client: &'a LoginClient,
}

/// Returns 256 random bits as text: a `state` or a `code_verifier`.
pub fn new_secret() -> String {
    let bits = rand::generate::<[u8; 32]>(&SystemRandom::new());
    URL_SAFE_NO_PAD.encode(bits.expect("the machine has randomness").expose())
}

fn challenge_of(code_verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, code_verifier.as_bytes()))
}

/// For how long a JSON Web Token was issued, by the issuer's own clock.
pub(crate) fn find_lifetime_seconds(token: &str) -> Option<u64> {
    let claims = insecure_decode::<Value>(token).ok()?.claims;
    claims["exp"].as_u64()?.checked_sub(claims["iat"].as_u64()?)
}

impl LoginFlow<'_> {
    /// The address at which a browser logs in. The issuer then leads it to `redirect_uri`.
    pub fn authorization_url(
        &self,
        redirect_uri: &str,
        state: &str,
        code_verifier: &str,
    ) -> anyhow::Result<String> {
        let endpoint = self.endpoints.authorization_endpoint.as_deref();
        let mut url = check_url(endpoint.context("the issuer has no login for browsers")?)?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.client.client_id),
            ("scope", &self.client.scopes),
            ("redirect_uri", redirect_uri),
            ("state", state),
            ("code_challenge", &challenge_of(code_verifier)),
            ("code_challenge_method", "S256"),
        ]);
        url.query_pairs_mut().extend_pairs(&self.client.parameters);
        Ok(url.into())
    }

    /// Exchanges the code that the browser has brought back.
    pub async fn redeem_code(
        &self,
        code: &str,
        redirect_uri: &str,
        code_verifier: &str,
    ) -> anyhow::Result<Tokens> {
        self.request_tokens(&[
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", code_verifier),
        ])
        .await
    }

    pub async fn start_device_login(&self) -> anyhow::Result<DeviceLogin> {
        let endpoint = self.endpoints.device_authorization_endpoint.as_deref();
        let endpoint = endpoint.context("the issuer does not offer the device flow")?;
        // Keycloak demands PKCE here too if the client requires it for browsers.
        let code_verifier = new_secret();
        let challenge = challenge_of(&code_verifier);
        let mut fields = vec![
            ("scope", self.client.scopes.as_str()),
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
        ];
        for (name, value) in &self.client.parameters {
            fields.push((name.as_str(), value.as_str()));
        }
        Ok(DeviceLogin { code_verifier, ..self.post(endpoint, &fields).await? })
    }

    /// Waits until the person has confirmed or denied the login, or until its code has expired.
    pub async fn finish_device_login(&self, login: &DeviceLogin) -> anyhow::Result<Tokens> {
        let lifetime = Duration::from_secs(login.expires_in.min(MAX_DEVICE_LOGIN_SECONDS));
        let deadline = Instant::now() + lifetime;
        let mut pause_seconds = login.interval.unwrap_or(POLL_SECONDS).clamp(1, 60);
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
            ("device_code", &login.device_code),
            ("code_verifier", &login.code_verifier),
        ];
        while Instant::now() < deadline {
            sleep(Duration::from_secs(pause_seconds)).await;
            let result = self.request_tokens(&fields).await;
            let refusal = result.as_ref().err().and_then(anyhow::Error::downcast_ref);
            match refusal.map(|refusal: &IssuerRefusal| refusal.error.as_str()) {
                Some("authorization_pending") => {}
                Some("slow_down") => pause_seconds += POLL_SECONDS,
                _ => return result,
            }
        }
        bail!("nobody has confirmed the code in time")
    }

    pub async fn refresh(&self, refresh_token: &str) -> anyhow::Result<Tokens> {
        let fields = [("grant_type", "refresh_token"), ("refresh_token", refresh_token)];
        self.request_tokens(&fields).await
    }

    async fn request_tokens(&self, fields: &[(&str, &str)]) -> anyhow::Result<Tokens> {
        let endpoint = self.endpoints.token_endpoint.as_deref();
        let response: TokenResponse =
            self.post(endpoint.context("the issuer has no token endpoint")?, fields).await?;
        let token = if self.client.uses_id_token {
            response.id_token.context("the issuer has sent no ID token; add the scope openid")?
        } else {
            response.access_token.context("the issuer has sent no access token")?
        };
        let seconds = &response.expires_in;
        let seconds = seconds.as_u64().or_else(|| seconds.as_str()?.parse().ok());
        // `expires_in` is about the access token. An ID token may end earlier.
        let seconds = [seconds, find_lifetime_seconds(&token)].into_iter().flatten().min();
        let expires_in = seconds.map(Duration::from_secs);
        Ok(Tokens { token, refresh_token: response.refresh_token, expires_in })
    }

    async fn post<T: DeserializeOwned>(
        &self,
        url: &str,
        fields: &[(&str, &str)],
    ) -> anyhow::Result<T> {
        let fields = [fields, &[("client_id", &self.client.client_id)]].concat();
        let request = self
            .http
            .post(check_url(url)?)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json")
            .body(serde_urlencoded::to_string(fields)?);
        let (status, body) = https::send(request).await?;
        if let Ok(refusal) = serde_json::from_slice::<IssuerRefusal>(&body) {
            return Err(refusal.into());
        }
        // The error of the parser could quote a token.
        serde_json::from_slice(&body)
            .map_err(|_| anyhow!("{url} answers {status}, and not as OAuth says"))
    }
}
