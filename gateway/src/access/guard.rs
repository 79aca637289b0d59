//! Authentication: checks the token of a call against the tokens of the cluster.
//!
//! The tokens are one immutable snapshot that is replaced as a unit, so a call holds the lock only
//! while it copies a pointer. A gateway that loses contact with the metadata continues with its
//! last snapshot: it still refuses tokens that expire, but does not learn of revoked ones.

use super::{
    audit_log::AuditLog,
    caller::Caller,
    endpoints::{AccessRequirement, Endpoint},
    secret::TokenSecret,
};
use crate::{
    environment::GatewayClock, error::ApiError, metrics::ApiMethod, refused_calls::CallRecorder,
};
use axum::http::{HeaderMap, header::AUTHORIZATION};
use parking_lot::RwLock;
use proto::{
    id::{ClusterId, TokenId},
    reason::ErrorReason,
};
use raft::registry::{Registry, access::AccessToken};
use std::{collections::HashMap, sync::Arc};

const SCHEME: &str = "Bearer ";

/// The tokens of a cluster at one point in time.
#[derive(Debug, Default)]
pub enum TokenSnapshot {
    /// The gateway has not loaded the tokens yet and rejects all calls.
    #[default]
    Unknown,
    /// The cluster requires no tokens.
    Open,
    /// The cluster requires one of these tokens.
    Tokens {
        /// The cluster id, which is part of the token hashes.
        cluster: ClusterId,
        tokens: HashMap<TokenId, Arc<AccessToken>>,
    },
}

impl TokenSnapshot {
    /// Creates a snapshot of a registry's tokens.
    #[must_use]
    pub fn from_registry(registry: &Registry) -> Self {
        let Some(record) = &registry.cluster_settings else {
            return Self::Unknown;
        };
        if registry.access.authority.is_none() {
            return Self::Open;
        }
        let tokens = registry.access.tokens.iter();
        Self::Tokens {
            cluster: record.id,
            tokens: tokens.map(|(id, token)| (*id, Arc::clone(token))).collect(),
        }
    }
}

/// Authenticates and authorizes calls. Clones share their tokens.
#[derive(Clone)]
pub struct AccessGuard {
    snapshot: Arc<RwLock<Arc<TokenSnapshot>>>,
    clock: Arc<dyn GatewayClock>,
    audit_log: Option<Arc<AuditLog>>,
    calls: CallRecorder,
}

/// A rejected call, with its caller as far as it is known.
pub(crate) struct RejectedCall {
    pub(crate) caller: Caller,
    pub(crate) failure: Box<ApiError>,
}

impl AccessGuard {
    /// Creates a guard that rejects all calls until it receives the first snapshot.
    #[must_use]
    pub fn new(clock: Arc<dyn GatewayClock>) -> Self {
        Self {
            snapshot: Arc::default(),
            calls: CallRecorder::new(Arc::clone(&clock)),
            clock,
            audit_log: None,
        }
    }

    /// Creates a guard for a cluster without access control.
    #[must_use]
    pub fn unrestricted(clock: Arc<dyn GatewayClock>) -> Self {
        let guard = Self::new(clock);
        guard.update_tokens(TokenSnapshot::Open);
        guard
    }

    /// Records administrative calls in this audit log.
    #[must_use]
    pub fn with_audit_log(mut self, audit_log: Arc<AuditLog>) -> Self {
        self.audit_log = Some(audit_log);
        self
    }

    /// Replaces the snapshot of the tokens.
    pub fn update_tokens(&self, snapshot: TokenSnapshot) {
        *self.snapshot.write() = Arc::new(snapshot);
    }

    pub(crate) fn audit_log(&self) -> Option<&Arc<AuditLog>> {
        self.audit_log.as_ref()
    }

    /// Counts all calls of the gateway.
    pub(crate) const fn calls(&self) -> &CallRecorder {
        &self.calls
    }

    pub(crate) fn wall_millis(&self) -> u64 {
        self.clock.wall_micros() / 1_000
    }

    /// Identifies the caller from the headers of its call.
    pub fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, ApiError> {
        let snapshot = Arc::clone(&self.snapshot.read());
        match &*snapshot {
            TokenSnapshot::Unknown => Err(ApiError::new(
                ErrorReason::NotReady,
                "this node has not loaded the access tokens yet; try again",
            )),
            TokenSnapshot::Open => Ok(Caller::unrestricted()),
            TokenSnapshot::Tokens { cluster, tokens } => {
                let secret = parse_token(headers)?;
                let token_with_id = tokens.get(&secret.id());
                let valid_token =
                    token_with_id.filter(|token| secret.matches(&token.hash, *cluster));
                let token = valid_token.ok_or_else(|| {
                    unauthenticated(
                        "the token is unknown or revoked; ask an administrator for another one",
                    )
                })?;
                self.check_expiry(token)?;
                Ok(Caller::from_token(Arc::clone(token)))
            }
        }
    }

    /// Identifies the caller and checks its access to the endpoint. Records a refusal.
    pub(crate) fn authorize(
        &self,
        headers: &HeaderMap,
        endpoint: &Endpoint,
    ) -> Result<Caller, RejectedCall> {
        self.check_access(headers, endpoint.requirement)
            .inspect_err(|RejectedCall { caller, failure }| {
                let method = ApiMethod::of_endpoint(endpoint);
                self.calls
                    .record_refusal(method, caller, failure.reason, &failure.message);
            })
    }

    fn check_access(
        &self,
        headers: &HeaderMap,
        requirement: AccessRequirement,
    ) -> Result<Caller, RejectedCall> {
        if requirement == AccessRequirement::Open {
            return Ok(Caller::unauthenticated());
        }
        let caller = self.authenticate(headers).map_err(|failure| RejectedCall {
            caller: Caller::unauthenticated(),
            failure: Box::new(failure),
        })?;
        match requirement.check(&caller) {
            Ok(()) => Ok(caller.with_trace(headers)),
            Err(failure) => Err(RejectedCall {
                caller,
                failure: Box::new(failure),
            }),
        }
    }

    /// Fails if the caller of a long-running call has lost its access: its token was revoked or has
    /// expired.
    pub fn recheck(&self, caller: &Caller) -> Result<(), ApiError> {
        let Some(id) = caller.token() else {
            return Ok(());
        };
        let snapshot = Arc::clone(&self.snapshot.read());
        let token = match &*snapshot {
            TokenSnapshot::Tokens { tokens, .. } => tokens.get(&id),
            TokenSnapshot::Unknown | TokenSnapshot::Open => None,
        };
        match token {
            Some(token) => self.check_expiry(token),
            None => Err(unauthenticated(
                "the token was revoked; ask an administrator for another one",
            )),
        }
    }

    fn check_expiry(&self, token: &AccessToken) -> Result<(), ApiError> {
        if token.is_expired(self.wall_millis()) {
            return Err(unauthenticated(
                "the token has expired; ask an administrator for another one",
            ));
        }
        Ok(())
    }
}

fn parse_token(headers: &HeaderMap) -> Result<TokenSecret, ApiError> {
    let value = headers.get(AUTHORIZATION).ok_or_else(|| {
        unauthenticated(
            "this cluster requires a token: send the header \"authorization: Bearer TOKEN\", or use --token or ATOLL_TOKEN",
        )
    })?;
    let text = value.to_str().ok().and_then(|text| {
        let (scheme, rest) = text.split_at_checked(SCHEME.len())?;
        scheme.eq_ignore_ascii_case(SCHEME).then_some(rest.trim())
    });
    let text = text.ok_or_else(|| {
        unauthenticated("the header \"authorization\" is not of the form \"Bearer TOKEN\"")
    })?;
    TokenSecret::parse(text).map_err(|error| unauthenticated(&error.to_string()))
}

fn unauthenticated(message: &str) -> ApiError {
    ApiError::new(ErrorReason::Unauthenticated, message)
}
