//! Fills the region's Secret with what pods and people need to enter the cluster.
//!
//! A token that the Secret has is never replaced, also if it was revoked. To get a new one, an
//! administrator deletes its key.

use super::{
    RegionAdmin,
    api::{ApiServer, ApiServerError},
};
use crate::storage::NodeStorage;
use anyhow::{Context as _, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use gateway::access::{AuditNote, Caller};
use peer::security::{FIRST_TOKEN, JoinToken};
use registry::access::{AccessControl, RotationPhase, TokenSecret};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use wire::v1;

pub const JOIN_TOKEN: &str = "join-token";
const GATEWAY_JOIN_TOKEN: &str = "gateway-join-token";
const ADMIN_TOKEN: &str = "admin-token";
const METRICS_TOKEN: &str = "metrics-token";
const AUTHORITY: &str = "authority.pem";

/// The id of the cluster that the tokens belong to.
const CLUSTER: &str = "cluster-id";

/// The Secret as it was read.
pub struct Secret {
    path: String,
    object: Value,
}

impl Secret {
    pub async fn fetch(api: &ApiServer, name: &str) -> Result<Self, ApiServerError> {
        let path = format!("/api/v1/namespaces/{}/secrets/{name}", api.namespace);
        Ok(Self { object: api.get(&path).await?, path })
    }

    pub fn get(&self, key: &str) -> Option<String> {
        let bytes = STANDARD.decode(self.object["data"][key].as_str()?).ok()?;
        String::from_utf8(bytes).ok().filter(|text| !text.is_empty())
    }

    /// Makes the join token that an administrator has put into this Secret name the present authority.
    pub async fn renew_join_token(
        &self,
        api: &ApiServer,
        access: &AccessControl,
    ) -> Result<(), ApiServerError> {
        let renewed = self.get(JOIN_TOKEN).and_then(|token| {
            with_present_authority(&token, access).filter(|renewed| renewed != token.trim())
        });
        self.write(api, renewed.map(|token| (JOIN_TOKEN, token)).into_iter().collect()).await
    }

    /// Sets these keys, unless the Secret has changed since it was read.
    async fn write(
        &self,
        api: &ApiServer,
        keys: BTreeMap<&str, String>,
    ) -> Result<(), ApiServerError> {
        if keys.is_empty() {
            return Ok(());
        }
        let version = &self.object["metadata"]["resourceVersion"];
        let patch = json!({ "metadata": { "resourceVersion": version }, "stringData": keys });
        api.patch(&self.path, &patch).await?;
        tracing::info!(secret = self.path, keys = ?keys.keys(), "a Secret was written");
        Ok(())
    }
}

/// Keeps the Secret complete.
#[derive(Default)]
pub struct SecretKeeper {
    /// Tokens that were created and are not in the Secret yet.
    pending: BTreeMap<&'static str, String>,
}

impl SecretKeeper {
    /// Writes what `secret` lacks. `needs_join_token` is false if the nodes have been given one.
    pub async fn complete(
        &mut self,
        api: &ApiServer,
        secret: &Secret,
        needs_join_token: bool,
        admin: &RegionAdmin,
        storage: &dyn NodeStorage,
    ) -> anyhow::Result<()> {
        let catalog = admin.node.global.catalog();
        let cluster = admin.node.cluster.to_string();
        let access = &catalog.registry().access;
        if access.authority.is_none() {
            return Ok(());
        }
        let filled_by = secret.get(CLUSTER);
        if let Some(other) = filled_by.as_ref().filter(|found| **found != cluster) {
            bail!(
                "the region's Secret has the tokens of cluster {other}, not of {cluster}; if that one is gone, delete \
                 all keys of the Secret"
            );
        }
        let mut wanted = BTreeMap::from([
            (CLUSTER, cluster),
            (AUTHORITY, access.trusted_authorities().collect()),
        ]);
        let keys = [ADMIN_TOKEN, METRICS_TOKEN, GATEWAY_JOIN_TOKEN].into_iter();
        for key in keys.chain(needs_join_token.then_some(JOIN_TOKEN)) {
            let first = || {
                let is_wanted = key == ADMIN_TOKEN && filled_by.is_none();
                is_wanted.then(|| find_first_token(admin, storage))?
            };
            let known = secret.get(key).or_else(|| self.pending.get(key).cloned());
            let token = match known.or_else(first) {
                Some(token) => token,
                None => {
                    let token = create_token(key, admin).await?;
                    self.pending.entry(key).or_insert(token).clone()
                }
            };
            wanted.insert(key, with_present_authority(&token, access).unwrap_or(token));
        }
        wanted.retain(|key, text| secret.get(key).as_ref() != Some(text));
        secret.write(api, wanted).await?;
        self.pending.clear();
        Ok(())
    }
}

async fn create_token(key: &str, admin: &RegionAdmin) -> anyhow::Result<String> {
    let region = admin.node.region.name();
    let mut request =
        v1::CreateTokenRequest { name: format!("{key} of region {region}"), ..Default::default() };
    let grant = |role: &str| vec![v1::Grant { role: role.into(), project: String::new() }];
    match key {
        ADMIN_TOKEN => request.grants = grant("admin"),
        // The weakest role: it reads no rows, and changes nothing without an approval.
        METRICS_TOKEN => request.grants = grant("proposer"),
        _ => {
            request.join = true;
            request.reusable_for =
                Some(v1::JoinScope { region, gateways_only: key == GATEWAY_JOIN_TOKEN });
        }
    }
    let created = admin.tokens.create(&Caller::system(), &AuditNote::default(), request).await;
    Ok(created.with_context(|| format!("create the {key}"))?.token)
}

/// The token with which the cluster was created, if this node has it and it is not revoked.
fn find_first_token(admin: &RegionAdmin, storage: &dyn NodeStorage) -> Option<String> {
    let token = TokenSecret::parse(storage.secret(FIRST_TOKEN).ok()??.trim()).ok()?;
    admin
        .node
        .global
        .catalog()
        .registry()
        .access
        .tokens
        .contains_key(&token.id())
        .then(|| token.text())
}

/// A join token names the authority to trust, and would stop working after a few rotations.
fn with_present_authority(token: &str, access: &AccessControl) -> Option<String> {
    let token = JoinToken::parse(token)
        .ok()
        .filter(|_| access.rotation.phase == RotationPhase::Complete)?;
    Some(JoinToken::new(token.secret, token.cluster, access.authority.as_deref()?).ok()?.encode())
}
