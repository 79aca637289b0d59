//! Creates, revokes and lists access and join tokens. A caller needs administration rights on
//! everything that a token grants.

use crate::endpoints::access_guard::GuardRevision;
use datapath::error::ApiError;
use gateway::{
    access::{AuditNote, Caller, Permission},
    admin::{AdminCallHandler, AdminContext},
};
use metadata::registry_client::{RegistryClient, idempotency_key};
use peer::security::{JoinToken, random_bits};
use proto::{
    id::{ClusterId, TokenId},
    name::Name,
    reason::{ErrorReason, RequestError},
    state_machine::IdempotencyKey,
};
use registry::{
    RegistryRequest,
    access::{AccessRole, AccessToken, JoinScope, RoleGrant, TokenPurpose, TokenSecret},
};
use std::{sync::Arc, time::Duration};
use wire::v1;

/// The maximum lifetime of a token. With a longer one, the expiry time could overflow.
const MAX_LIFETIME: Duration = Duration::from_hours(24 * 365 * 100);

/// The default lifetime of a join token for one node. It is short because the token is stored in a file until
/// its node starts.
const DEFAULT_JOIN_LIFETIME: Duration = Duration::from_hours(24);

/// Handles the requests for tokens.
pub struct TokenHandler {
    /// The cluster's id, which is part of every token's hash.
    cluster: ClusterId,
    /// The registry, which stores the tokens.
    global: Arc<RegistryClient>,
    /// Tells which revision of the tokens this node checks callers against.
    guard: GuardRevision,
}

impl AdminCallHandler<v1::CreateTokenRequest> for TokenHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        self.create(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::RevokeTokenRequest> for TokenHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RevokeTokenRequest,
    ) -> Result<v1::RevokeTokenResponse, ApiError> {
        self.revoke(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::ListTokensRequest> for TokenHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        _: v1::ListTokensRequest,
    ) -> Result<v1::ListTokensResponse, ApiError> {
        Ok(v1::ListTokensResponse { tokens: self.list(&context.caller) })
    }
}

impl TokenHandler {
    pub fn new(cluster: ClusterId, global: &Arc<RegistryClient>, guard: GuardRevision) -> Self {
        let global = Arc::clone(global);
        Self { cluster, global, guard }
    }

    /// Creates a token. The registry stores a hash of its secret, and only the response has the
    /// secret itself. A repeated request returns the same token, because the token's id follows from
    /// the request id, and the secret from the seed that the client sends again.
    pub async fn create(
        &self,
        caller: &Caller,
        note: &AuditNote,
        mut request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        let seed = std::mem::take(&mut request.secret_seed);
        // Without the seed: the log must not contain anything that is derived from it but the hash.
        let key = idempotency_key(&request.request_id, &request)?;
        let purpose = read_purpose(&request)?;
        note.write(format!("{:?}: {purpose}", request.name));
        check_may_administer(caller, &purpose)?;
        let now = self.global.wall_millis();
        let valid_for = request.valid_for_seconds.map(Duration::from_secs).or(matches!(
            purpose,
            TokenPurpose::Join { .. }
        )
        .then_some(DEFAULT_JOIN_LIFETIME));
        let millis = |span: Duration| span.min(MAX_LIFETIME).as_millis() as u64;
        let secret = TokenSecret::new(choose_token_id(key), read_secret_seed(&seed)?);
        let token = AccessToken {
            id: secret.id(),
            hash: secret.hash(self.cluster),
            name: request.name,
            purpose,
            expires_at_millis: valid_for.map(|span| now.saturating_add(millis(span))),
            created_at_millis: now,
            created_by: caller.author(),
        };
        note.write(format!("token {} ({}): {}", token.id, token.name, token.purpose));
        let created = RegistryRequest::CreateToken { token: token.clone() };
        self.change(caller, key, created).await?;
        // An earlier attempt may have created the token, with other times and another secret.
        let catalog = self.global.catalog();
        let token = catalog.registry().access.tokens.get(&token.id).map_or(&token, AsRef::as_ref);
        if !secret.matches(&token.hash, self.cluster) {
            return Err(lost_secret_error(token.id));
        }
        let info = describe_token(token, now);
        let token = if request.join { self.join_token(secret)? } else { secret.text() };
        Ok(v1::CreateTokenResponse { token, info: Some(info) })
    }

    fn join_token(&self, secret: TokenSecret) -> Result<String, ApiError> {
        let catalog = self.global.catalog();
        let authority = catalog.registry().access.authority.as_deref();
        let token = JoinToken::new(secret, self.cluster, authority.unwrap_or_default());
        let token = token.map_err(|error| ApiError::internal(error.to_string()))?;
        Ok(token.encode())
    }

    /// Revokes a token.
    pub async fn revoke(
        &self,
        caller: &Caller,
        note: &AuditNote,
        request: v1::RevokeTokenRequest,
    ) -> Result<v1::RevokeTokenResponse, ApiError> {
        let key = idempotency_key(&request.request_id, &request)?;
        let unknown = || {
            let message =
                format!("there is no token {:?}; `atoll token list` shows their ids", request.id);
            ApiError::for_field(ErrorReason::InvalidRequest, "id", message)
        };
        let id: TokenId = request.id.parse().map_err(|_| unknown())?;
        note.write(format!("token {id}"));
        let catalog = self.global.catalog();
        if let Some(revision) = self.global.find_change(key)? {
            self.guard.wait_for_revision(revision).await;
            return Ok(v1::RevokeTokenResponse {});
        }
        let token = catalog.registry().access.tokens.get(&id);
        let token = token.ok_or_else(unknown)?;
        check_may_administer(caller, &token.purpose)?;
        note.write(format!("token {id} ({}): {}", token.name, token.purpose));
        self.change(caller, key, RegistryRequest::RevokeToken { id }).await?;
        Ok(v1::RevokeTokenResponse {})
    }

    /// The tokens that the caller may revoke.
    pub fn list(&self, caller: &Caller) -> Vec<v1::TokenInfo> {
        let catalog = self.global.catalog();
        let now = self.global.wall_millis();
        catalog
            .registry()
            .access
            .tokens
            .values()
            .filter(|token| check_may_administer(caller, &token.purpose).is_ok())
            .map(|token| describe_token(token, now))
            .collect()
    }

    /// Changes the tokens in the registry. Returns when this node checks callers against the new
    /// tokens.
    async fn change(
        &self,
        caller: &Caller,
        key: Option<IdempotencyKey>,
        request: RegistryRequest,
    ) -> Result<(), ApiError> {
        let revision = self.global.change(&caller.author(), key, request).await?;
        self.guard.wait_for_revision(revision).await;
        Ok(())
    }
}

/// The id of a new token: the random half of the request id, or a random number.
fn choose_token_id(key: Option<IdempotencyKey>) -> TokenId {
    let random = random_bits();
    let random_half = match &key {
        Some(key) => key.request_id.as_bytes().last_chunk(),
        None => random.last_chunk(),
    };
    TokenId(u64::from_le_bytes(*random_half.expect("both have at least 8 bytes")))
}

fn read_secret_seed(seed: &[u8]) -> Result<[u8; 32], ApiError> {
    if seed.is_empty() {
        return Ok(random_bits());
    }
    seed.try_into().map_err(|_| {
        let message = "the seed must be 32 random bytes; omit it if you do not repeat requests";
        ApiError::for_field(ErrorReason::InvalidRequest, "secret_seed", message)
    })
}

fn lost_secret_error(id: TokenId) -> ApiError {
    let message = format!(
        "an earlier attempt of this request created token {id}, and its secret is lost; revoke the token with `atoll \
         token revoke {id}`, and create another with a new request id"
    );
    ApiError::for_field(ErrorReason::RequestIdReused, "request_id", message)
}

/// Checks that the caller administers everything that the token grants. Otherwise the caller may
/// not create or revoke it.
fn check_may_administer(caller: &Caller, purpose: &TokenPurpose) -> Result<(), ApiError> {
    let TokenPurpose::Access(grants) = purpose else {
        return caller.require_in_cluster(Permission::Administer);
    };
    grants.iter().try_for_each(|grant| match &grant.project {
        Some(project) => caller.require_in_project(Permission::Administer, project.as_str()),
        None => caller.require_in_cluster(Permission::Administer),
    })
}

fn read_purpose(request: &v1::CreateTokenRequest) -> Result<TokenPurpose, RequestError> {
    let invalid =
        |message: String| RequestError::for_field(ErrorReason::InvalidRequest, "grants", message);
    if let Some(scope) = &request.reusable_for {
        let invalid =
            |message| RequestError::for_field(ErrorReason::InvalidRequest, "reusable_for", message);
        if !request.join || !request.grants.is_empty() {
            return Err(invalid("only a join token is reusable, and it grants no roles".into()));
        }
        let region = Name::new(&scope.region).map_err(|error| invalid(error.to_string()))?;
        return Ok(TokenPurpose::JoinMany(JoinScope {
            region,
            is_for_gateways: scope.gateways_only,
        }));
    }
    if request.join {
        if request.grants.is_empty() {
            return Ok(TokenPurpose::Join { used_by: None });
        }
        return Err(invalid(
            "a join token cannot grant roles; create a separate token for the roles".into(),
        ));
    }
    let grant = |grant: &v1::Grant| {
        let role: AccessRole = grant.role.parse().map_err(|error| invalid(format!("{error}")))?;
        let project = match grant.project.as_str() {
            "" => None,
            name => Some(Name::new(name).map_err(|error| invalid(error.to_string()))?),
        };
        Ok::<_, RequestError>(RoleGrant { role, project })
    };
    let mut grants: Vec<RoleGrant> = request.grants.iter().map(grant).collect::<Result<_, _>>()?;
    grants.sort();
    grants.dedup();
    Ok(TokenPurpose::Access(grants))
}

fn describe_token(token: &AccessToken, now_millis: u64) -> v1::TokenInfo {
    let micros = |millis: u64| i64::try_from(millis.saturating_mul(1_000)).unwrap_or(i64::MAX);
    let (grants, join, used_by) = match &token.purpose {
        TokenPurpose::Access(grants) => (grants.as_slice(), false, None),
        TokenPurpose::Join { used_by } => ([].as_slice(), true, used_by.as_ref()),
        TokenPurpose::JoinMany(_) => ([].as_slice(), true, None),
    };
    let reusable_for = match &token.purpose {
        TokenPurpose::JoinMany(scope) => Some(v1::JoinScope {
            region: scope.region.to_string(),
            gateways_only: scope.is_for_gateways,
        }),
        TokenPurpose::Access(_) | TokenPurpose::Join { .. } => None,
    };
    let grant = |grant: &RoleGrant| v1::Grant {
        role: grant.role.as_str().into(),
        project: grant.project.as_ref().map_or_default(ToString::to_string),
    };
    v1::TokenInfo {
        id: token.id.to_string(),
        name: token.name.clone(),
        grants: grants.iter().map(grant).collect(),
        join,
        used_by: used_by.map_or_default(|used_by| used_by.node.to_string()),
        created_at_us: micros(token.created_at_millis),
        created_by: token.created_by.clone(),
        expires_at_us: token.expires_at_millis.map(micros),
        expired: token.is_expired(now_millis),
        reusable_for,
    }
}
