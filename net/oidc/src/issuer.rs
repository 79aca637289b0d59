//! An identity provider: its settings, and its keys as they were last fetched.

use crate::{
    discovery::{Endpoints, discover, fetch},
    login::LoginClient,
    verifier::TokenError,
};
use anyhow::{Context as _, ensure};
use jsonwebtoken::{
    AlgorithmFamily, DecodingKey,
    jwk::{Jwk, PublicKeyUse},
};
use net::https;
use parking_lot::Mutex;
use registry::access::RoleGrant;
use reqwest::Client;
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// A key that the issuer has withdrawn is trusted for at most this long, if the issuer answers.
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);

/// Anybody can send a token that names an unknown key, so this limits the calls to the issuer.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The number of unknown key ids that are remembered, and the length of each.
const MAX_UNKNOWN_KEYS: usize = 64;
const MAX_KEY_ID_BYTES: usize = 256;

/// The settings of one issuer.
#[derive(Debug, Clone)]
pub struct IssuerConfig {
    /// The claim `iss` of its tokens.
    pub url: String,
    pub audience: String,
    pub roles_claim: String,
    pub name_claim: String,
    /// The roles in Atoll for each value of `roles_claim`.
    pub grants: BTreeMap<String, Vec<RoleGrant>>,
    pub keys: KeySource,
    pub ca_file: Option<PathBuf>,
    /// A file with the token for an issuer that shows its keys only to known callers.
    pub token_file: Option<PathBuf>,
    /// Set if people log in with this issuer.
    pub login: Option<LoginClient>,
}

/// Where the JSON Web Key Set of an issuer is.
#[derive(Debug, Clone)]
pub enum KeySource {
    Discovery,
    Url(String),
    File(PathBuf),
}

pub struct Issuer {
    pub config: IssuerConfig,
    state: Mutex<IssuerState>,
    /// Rises when the keys change.
    keys_version: AtomicU64,
    needs_refresh: Notify,
}

#[derive(Default)]
struct IssuerState {
    keys: Vec<Jwk>,
    endpoints: Option<Endpoints>,
    /// Why the last fetch failed, if it did.
    error: Option<String>,
    /// The unknown key ids that tokens have named since the last fetch began.
    wanted_ids: BTreeSet<String>,
    /// Those that a later fetch has not brought either.
    absent_ids: BTreeSet<String>,
}

#[derive(Deserialize)]
struct KeySet {
    /// Read one by one, because a set may have keys of unknown types.
    keys: Vec<serde_json::Value>,
}

impl Issuer {
    /// Creates an issuer without keys. Its owner has to run [`Self::keep_keys_current`].
    pub fn new(config: IssuerConfig) -> Self {
        Self {
            config,
            state: Mutex::default(),
            keys_version: AtomicU64::new(0),
            needs_refresh: Notify::new(),
        }
    }

    /// Fetches the keys regularly, and when a token names an unknown one. After a failure, which goes
    /// to `report`, the last keys stay in use.
    pub async fn keep_keys_current(&self, report: impl Fn(&str)) {
        loop {
            let result = self.refresh().await;
            result.as_ref().err().inspect(|error| report(error));
            sleep(MIN_REFRESH_INTERVAL).await;
            if result.is_ok() {
                let _ = timeout(REFRESH_INTERVAL, self.needs_refresh.notified()).await;
            }
        }
    }

    pub(crate) async fn refresh(&self) -> Result<(), String> {
        let wanted_ids = std::mem::take(&mut self.state.lock().wanted_ids);
        let fetched = self.fetch_keys().await.map_err(|error| format!("{error:#}"));
        let has_own_keys = !matches!(self.config.keys, KeySource::Discovery);
        self.use_keys(fetched, wanted_ids)?;
        if self.config.login.is_some() && has_own_keys {
            let discovered = self.discover().await.map_err(|error| format!("{error:#}"));
            discovered.inspect_err(|error| self.state.lock().error = Some(error.clone()))?;
        }
        Ok(())
    }

    fn use_keys(
        &self,
        fetched: Result<Vec<Jwk>, String>,
        wanted_ids: BTreeSet<String>,
    ) -> Result<(), String> {
        let mut state = self.state.lock();
        state.error = fetched.as_ref().err().cloned();
        let keys = fetched?;
        if state.keys != keys {
            state.keys = keys;
            self.keys_version.fetch_add(1, Ordering::Relaxed);
        }
        if state.absent_ids.len() >= MAX_UNKNOWN_KEYS {
            state.absent_ids.clear();
        }
        state.absent_ids.extend(wanted_ids);
        Ok(())
    }

    /// Fetches and keeps the issuer's addresses. Returns that of its keys.
    async fn discover(&self) -> anyhow::Result<String> {
        let token = self.read_token()?;
        let endpoints = discover(&self.new_client()?, &self.config.url, token.as_deref()).await?;
        Ok(self.state.lock().endpoints.insert(endpoints).jwks_uri.clone())
    }

    fn read_token(&self) -> anyhow::Result<Option<String>> {
        Ok(self.config.token_file.as_deref().map(https::read_file).transpose()?)
    }

    async fn fetch_keys(&self) -> anyhow::Result<Vec<Jwk>> {
        let config = &self.config;
        let token = self.read_token()?;
        let set: KeySet = match &config.keys {
            KeySource::Discovery => {
                fetch(&self.new_client()?, &self.discover().await?, token.as_deref()).await?
            }
            KeySource::Url(url) => fetch(&self.new_client()?, url, token.as_deref()).await?,
            KeySource::File(file) => serde_json::from_str(&https::read_file(file)?)
                .with_context(|| format!("{} has no JSON Web Key Set", file.display()))?,
        };
        let keys = set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok());
        let keys: Vec<Jwk> = keys.filter(is_for_signatures).collect();
        ensure!(!keys.is_empty(), "it has no public key for signatures");
        Ok(keys)
    }

    /// Creates a client for calls to this issuer. It reads `ca_file` again.
    pub fn new_client(&self) -> anyhow::Result<Client> {
        Ok(https::new_client(self.config.ca_file.as_deref())?)
    }

    /// The addresses for logins, as they were last fetched.
    pub fn endpoints(&self) -> anyhow::Result<Endpoints> {
        let state = self.state.lock();
        let reason = state.error.as_deref().unwrap_or("it has not answered yet");
        state.endpoints.clone().with_context(|| format!("{}: {reason}", self.config.url))
    }

    pub(crate) fn keys_version(&self) -> u64 {
        self.keys_version.load(Ordering::Relaxed)
    }

    /// Finds the key that a token names. A token may name none if the issuer has only one.
    pub(crate) fn find_key(&self, id: Option<&str>) -> Result<DecodingKey, TokenError> {
        let mut state = self.state.lock();
        let key = match (id, state.keys.as_slice()) {
            (None, [only]) => Some(only),
            (None, _) => None,
            (Some(_), keys) => keys.iter().find(|key| key.common.key_id.as_deref() == id),
        };
        if let Some(key) = key.and_then(|key| DecodingKey::from_jwk(key).ok()) {
            return Ok(key);
        }
        self.needs_refresh.notify_one();
        let id = id.unwrap_or_default();
        let issuer = self.config.url.clone();
        if id.len() > MAX_KEY_ID_BYTES || (state.absent_ids.contains(id) && state.error.is_none()) {
            return Err(TokenError::UnknownKey { issuer });
        }
        if state.wanted_ids.len() < MAX_UNKNOWN_KEYS {
            state.wanted_ids.insert(id.to_owned());
        }
        let reason = state.error.clone().unwrap_or_else(|| "they are being fetched".into());
        Err(TokenError::KeysUnavailable { issuer, reason })
    }
}

fn is_for_signatures(key: &Jwk) -> bool {
    key.common.public_key_use.as_ref().is_none_or(|usage| *usage == PublicKeyUse::Signature)
        && DecodingKey::from_jwk(key).is_ok_and(|key| key.family() != AlgorithmFamily::Hmac)
}
