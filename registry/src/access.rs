//! Access control: the tokens of a cluster, and the roles that they grant.
//!
//! The registry stores only the hash of a token's secret; the caller who creates the token sees the
//! secret once. The gateway checks the secrets of callers, and decides who may create tokens.

mod rotation;
mod secret;

pub use rotation::{AuthorityRotation, RotationChange, RotationPhase};
pub use secret::{InvalidTokenError, TokenSecret};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use proto::{
    id::{NodeId, TokenId},
    limits::{GRANTS_PER_TOKEN, TOKEN_NAME_BYTES, TOKENS},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    sync::Arc,
};

/// How long an expired token stays listed.
const EXPIRED_TOKEN_RETENTION_MILLIS: u64 = 30 * 24 * 3_600_000;
/// How long a gateway that has given up its id is refused: a day longer than a certificate lasts.
const RETIREMENT_MILLIS: u64 = 31 * 24 * 3_600_000;

/// The tokens and the certificate authority of a cluster. Tokens are shared, so that a comparison
/// of pointers finds the differences between two copies.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct AccessControl {
    /// The certificate of the certificate authority, as PEM. A cluster that has one is secured:
    /// nodes authenticate by certificates, and callers by tokens. A cluster without one is open.
    pub authority: Option<Arc<str>>,
    pub tokens: BTreeMap<TokenId, Arc<AccessToken>>,
    /// The nodes that operators removed from any region. No node accepts them again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_nodes: BTreeSet<NodeId>,
    /// The gateways that gave up their ids when they stopped, and when. They are refused like removed
    /// nodes. An autoscaler adds many, so they are forgotten once their certificates have expired.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retired_gateways: BTreeMap<NodeId, u64>,
    #[serde(default, skip_serializing_if = "AuthorityRotation::is_unused")]
    pub rotation: AuthorityRotation,
}

/// The credentials that a secured cluster is created with.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSecurity {
    /// The certificate of the certificate authority, as PEM.
    pub authority: Arc<str>,
    /// The first token, which creates all others.
    pub administrator: AccessToken,
}

/// A token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessToken {
    pub id: TokenId,
    /// The hash of its secret.
    pub hash: TokenHash,
    /// The purpose, in the words of the person who created the token.
    pub name: String,
    pub purpose: TokenPurpose,
    /// A token without an expiry time is valid until it is revoked.
    pub expires_at_millis: Option<u64>,
    pub created_at_millis: u64,
    pub created_by: String,
}

/// What a token permits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TokenPurpose {
    /// Calls that the roles allow.
    Access(Vec<RoleGrant>),
    /// One node joins the cluster.
    Join {
        /// The node that used the token.
        used_by: Option<JoinedNode>,
    },
    /// Any number of nodes join the cluster.
    JoinMany(JoinScope),
}

/// The nodes that may use a reusable join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinScope {
    /// The region may be added later than the token.
    pub region: Name,
    /// Whether they must be gateways that store no rows and do not vote.
    pub is_for_gateways: bool,
}

/// The node that used a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinedNode {
    pub node: NodeId,
    /// The node's public key, as hexadecimal digits. With the same key, the node may repeat its
    /// request if the response was lost.
    pub public_key: String,
}

/// A role and its scope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleGrant {
    pub role: AccessRole,
    /// The name of the project, which may be created later than the token. `None` means the cluster
    /// with all its projects.
    pub project: Option<Name>,
}

/// The roles of callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessRole {
    /// Allows lookups.
    Reader,
    /// Allows writes and deletions.
    Writer,
    /// Allows proposals to change definitions, which a registrar approves.
    Proposer,
    /// Allows changes of definitions.
    Registrar,
    /// Allows all of these and the management of tokens. In the scope of the cluster, it also
    /// allows to operate it.
    Admin,
}

impl AccessRole {
    pub const ALL: [Self; 5] =
        [Self::Reader, Self::Writer, Self::Proposer, Self::Registrar, Self::Admin];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Proposer => "proposer",
            Self::Registrar => "registrar",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for AccessRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error for a text that names no role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a role; choose reader, writer, proposer, registrar or admin")]
pub struct UnknownRoleError(String);

impl FromStr for AccessRole {
    type Err = UnknownRoleError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| UnknownRoleError(text.chars().take(40).collect()))
    }
}

impl fmt::Display for RoleGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.project {
            Some(project) => write!(f, "{} of {project}", self.role),
            None => write!(f, "{} of the cluster", self.role),
        }
    }
}

impl fmt::Display for TokenPurpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Access(grants) => {
                let words: Vec<String> = grants.iter().map(ToString::to_string).collect();
                f.write_str(&words.join(", "))
            }
            Self::JoinMany(JoinScope { region, is_for_gateways }) => {
                let nodes = if *is_for_gateways { "gateways" } else { "nodes" };
                write!(f, "join, all {nodes} of region {region}")
            }
            Self::Join { used_by: None } => f.write_str("join, once"),
            Self::Join { used_by: Some(joined) } => write!(f, "join, used by node {}", joined.node),
        }
    }
}

/// The hash of a token's secret; stored as hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TokenHash(pub [u8; 32]);

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash")
    }
}

impl From<TokenHash> for String {
    fn from(hash: TokenHash) -> Self {
        HEXLOWER.encode(&hash.0)
    }
}

impl TryFrom<String> for TokenHash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let invalid = "a hash has 64 hexadecimal digits";
        let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| invalid)?;
        bytes.try_into().map(Self).map_err(|_| invalid)
    }
}

impl AccessToken {
    /// The node that joined with this token.
    pub fn joined_node(&self) -> Option<&JoinedNode> {
        match &self.purpose {
            TokenPurpose::Join { used_by } => used_by.as_ref(),
            TokenPurpose::Access(_) | TokenPurpose::JoinMany(_) => None,
        }
    }

    /// Whether the token has expired.
    pub fn is_expired(&self, at_millis: u64) -> bool {
        self.expires_at_millis.is_some_and(|expires_at_millis| expires_at_millis <= at_millis)
    }

    fn check(&self) -> Result<(), RequestError> {
        let invalid = |field, message: String| {
            RequestError::for_field(ErrorReason::InvalidRequest, field, message)
        };
        if self.name.len() > TOKEN_NAME_BYTES || self.name.chars().any(char::is_control) {
            let message = format!(
                "a token's name must be a single line of at most {TOKEN_NAME_BYTES} characters"
            );
            return Err(invalid("name", message));
        }
        let TokenPurpose::Access(grants) = &self.purpose else {
            return Ok(());
        };
        if grants.is_empty() || grants.len() > GRANTS_PER_TOKEN {
            let message = format!("a token must have 1 to {GRANTS_PER_TOKEN} roles");
            return Err(invalid("grants", message));
        }
        Ok(())
    }
}

impl AccessControl {
    pub(super) fn enable(&mut self, security: ClusterSecurity) -> Vec<String> {
        let ClusterSecurity { authority, administrator } = security;
        let summary = format!("first token {}: {}", administrator.id, administrator.purpose);
        self.authority = Some(authority);
        let id = administrator.id;
        self.tokens.insert(id, Arc::new(administrator));
        vec![summary]
    }

    pub(super) fn create_token(
        &mut self,
        token: AccessToken,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        if self.authority.is_none() {
            let message = "this cluster is open and uses no tokens; to use them, create a cluster with cluster.secure = true";
            return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
        }
        token.check()?;
        self.remove_expired_tokens(at_millis);
        if self.tokens.contains_key(&token.id) {
            let message = format!("token {} already exists", token.id);
            return Err(RequestError::for_field(ErrorReason::InvalidRequest, "id", message));
        }
        if self.tokens.len() >= TOKENS {
            let message = format!("a cluster can have at most {TOKENS} tokens; revoke some");
            return Err(RequestError::new(ErrorReason::Quota, message));
        }
        let summary = format!("create token {} ({}): {}", token.id, token.name, token.purpose);
        self.tokens.insert(token.id, Arc::new(token));
        Ok(vec![summary])
    }

    pub(super) fn revoke_token(&mut self, id: TokenId) -> Result<Vec<String>, RequestError> {
        let is_last_administrator = |tokens: &BTreeMap<TokenId, Arc<AccessToken>>| {
            let others = tokens.values().filter(|token| token.id != id);
            !others.into_iter().any(|token| token.is_administrator())
        };
        let Some(token) = self.tokens.get(&id) else {
            return Err(unknown_token_error(id));
        };
        if token.is_administrator() && is_last_administrator(&self.tokens) {
            let message = "this is the last token that administers the cluster; create another one before it is revoked";
            return Err(RequestError::for_field(ErrorReason::IncompatibleChange, "id", message));
        }
        let summary = format!("revoke token {id} ({}): {}", token.name, token.purpose);
        self.tokens.remove(&id);
        Ok(vec![summary])
    }

    /// Assigns a join token to a node. The caller has verified the secret. Whether the node is the
    /// first to use the token, and in time, is decided here, since all replicas agree on it.
    pub(super) fn use_join_token(
        &mut self,
        id: TokenId,
        node: JoinedNode,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let refuse =
            |message: String| RequestError::for_field(ErrorReason::Forbidden, "token", message);
        if self.removed_nodes.contains(&node.node) {
            return Err(refuse(format!(
                "node {} was removed; empty its data directory, so that it joins as a new node",
                node.node
            )));
        }
        let has_other_key =
            |joined: &JoinedNode| joined.node == node.node && joined.public_key != node.public_key;
        let mut joined = self.tokens.values().filter_map(|token| token.joined_node());
        let is_known_with_other_key = joined.any(has_other_key);
        let token = self.tokens.get_mut(&id).ok_or_else(|| unknown_token_error(id))?;
        let TokenPurpose::Join { used_by } = &token.purpose else {
            return Err(refuse(format!("token {id} is not a join token")));
        };
        match used_by {
            Some(first) if *first == node && !token.is_expired(at_millis) => return Ok(Vec::new()),
            Some(first) if *first == node => {}
            Some(first) => {
                return Err(refuse(format!(
                    "join token {id} was used by node {} already; create another one for each node",
                    first.node
                )));
            }
            None => {}
        }
        if is_known_with_other_key {
            return Err(refuse(format!(
                "node {} has joined with another key; empty its data directory, so that it joins as a new node",
                node.node
            )));
        }
        if token.is_expired(at_millis) {
            return Err(refuse(format!("join token {id} has expired; create another one")));
        }
        let summary = format!("node {} joined with token {id} ({})", node.node, token.name);
        Arc::make_mut(token).purpose = TokenPurpose::Join { used_by: Some(node) };
        Ok(vec![summary])
    }

    pub(super) fn record_removal(&mut self, node: NodeId) -> Vec<String> {
        let is_new = self.removed_nodes.insert(node);
        is_new.then(|| format!("node {node} was removed")).into_iter().collect::<Vec<_>>()
    }

    pub(super) fn retire_gateway(&mut self, node: NodeId, at_millis: u64) -> Vec<String> {
        let oldest_millis = at_millis.saturating_sub(RETIREMENT_MILLIS);
        self.retired_gateways.retain(|_, retired_at_millis| *retired_at_millis >= oldest_millis);
        self.retired_gateways.insert(node, at_millis);
        vec![format!("gateway {node} gave up its certificate")]
    }

    fn remove_expired_tokens(&mut self, at_millis: u64) {
        let oldest_listed_millis = at_millis.saturating_sub(EXPIRED_TOKEN_RETENTION_MILLIS);
        self.tokens.retain(|_, token| !token.is_expired(oldest_listed_millis));
    }
}

impl AccessToken {
    /// Whether the token administers the cluster and never expires.
    fn is_administrator(&self) -> bool {
        let administers_cluster =
            |grant: &RoleGrant| grant.role == AccessRole::Admin && grant.project.is_none();
        self.expires_at_millis.is_none()
            && matches!(&self.purpose, TokenPurpose::Access(grants) if grants.iter().any(administers_cluster))
    }
}

fn unknown_token_error(id: TokenId) -> RequestError {
    let message = format!("there is no token {id}; `atoll token list` shows all tokens");
    RequestError::for_field(ErrorReason::InvalidRequest, "id", message)
}
