//! Access control: identifies callers and checks their permissions. No caller reads or writes a
//! project without permission.
//!
//! [`TokenSecret`] turns the text of a token into a hash, [`AccessGuard`] knows the token hashes of
//! the cluster and the issuers of OIDC tokens, and [`Caller`] says what a caller may do. Every endpoint declares the access that it
//! requires: gRPC methods in `endpoints`, HTTP paths where their route is defined. The handler that
//! parses the request checks the permission for its project, because only the request names it.

mod audit_log;
mod endpoints;

pub use audit_log::{AuditLog, AuditLogEntry, AuditNote, AuditOutcome};
pub use endpoints::{AccessRequirement, AuditLogging, Endpoint, grpc_endpoints};

pub(crate) use endpoints::find_endpoint;

use axum::http::{HeaderMap, header::AUTHORIZATION};
use datapath::{
    admission::RejectionMetrics, api_method::ApiMethod, call_log::LogWindow,
    deadline::MonotonicInstant, error::ApiError, trace::TraceContext,
};
use oidc::{Identity, TokenError, Verifier};
use parking_lot::{Mutex, RwLock};
use proto::{
    environment::Clock,
    id::{ClusterId, TokenId},
    reason::{CallerAction, ErrorReason},
};
use registry::{
    Registry,
    access::{AccessRole, AccessToken, RoleGrant, TokenPurpose, TokenSecret},
};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

const SCHEME: &str = "Bearer ";

/// How long a stream may continue after its OIDC token has expired. Such tokens last minutes, and a scan
/// or a backup can take longer.
const STREAM_GRACE_MILLIS: u64 = 3_600_000;

/// The tokens of a cluster at one point in time.
///
/// The tokens are one immutable snapshot that is replaced as a unit, so a call holds the lock only
/// while it copies a pointer. A gateway that loses contact with the metadata continues with its
/// last snapshot: it still refuses tokens that expire, but does not learn of revoked ones. After a
/// while, the node therefore marks the snapshot as outdated.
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
    are_tokens_outdated: Arc<AtomicBool>,
    oidc: Arc<Verifier>,
    clock: Arc<dyn Clock>,
    audit_log: Option<Arc<AuditLog>>,
    calls: CallRecorder,
}

/// A rejected call, with its caller as far as it is known.
pub(crate) struct RejectedCall {
    pub(crate) caller: Caller,
    pub(crate) failure: Box<ApiError>,
}

impl From<RejectedCall> for ApiError {
    fn from(call: RejectedCall) -> Self {
        *call.failure
    }
}

impl AccessGuard {
    /// Creates a guard that rejects all calls until it receives the first snapshot.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            snapshot: Arc::default(),
            are_tokens_outdated: Arc::default(),
            oidc: Arc::default(),
            calls: CallRecorder::new(Arc::clone(&clock)),
            clock,
            audit_log: None,
        }
    }

    /// Creates a guard for a cluster without access control.
    pub fn unrestricted(clock: Arc<dyn Clock>) -> Self {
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

    /// Also accepts the tokens that `verifier` accepts.
    #[must_use]
    pub fn with_oidc(self, verifier: Arc<Verifier>) -> Self {
        Self { oidc: verifier, ..self }
    }

    pub fn oidc(&self) -> &Verifier {
        &self.oidc
    }

    /// Replaces the snapshot of the tokens.
    pub fn update_tokens(&self, snapshot: TokenSnapshot) {
        *self.snapshot.write() = Arc::new(snapshot);
    }

    /// Refuses the cluster's own tokens, because any of them may have been revoked.
    pub fn mark_tokens_outdated(&self) {
        self.are_tokens_outdated.store(true, Ordering::Relaxed);
    }

    /// Ends the effect of [`Self::mark_tokens_outdated`].
    pub fn mark_tokens_current(&self) {
        self.are_tokens_outdated.store(false, Ordering::Relaxed);
    }

    /// Counts all calls of the gateway.
    pub(crate) const fn calls(&self) -> &CallRecorder {
        &self.calls
    }

    /// The numbers of calls by their result, including those that were refused.
    pub fn call_counts(&self) -> &RejectionMetrics {
        self.calls().counts()
    }

    pub(crate) fn wall_millis(&self) -> u64 {
        self.clock.now().wall_millis()
    }

    /// Identifies the caller from the headers of its call.
    pub fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, ApiError> {
        let snapshot = Arc::clone(&self.snapshot.read());
        match &*snapshot {
            TokenSnapshot::Unknown => Err(ApiError::new(
                ErrorReason::NotReady,
                "this node is still starting; try again, or ask its /readyz for the reason",
            )),
            TokenSnapshot::Open => Ok(Caller::unrestricted()),
            TokenSnapshot::Tokens { cluster, tokens } => {
                let text = read_bearer_token(headers)?;
                // The parts of a JSON Web Token are separated by dots, which an access token never has.
                if text.contains('.') {
                    let identity =
                        self.oidc.verify(text, self.wall_millis()).map_err(to_api_error)?;
                    return Ok(Caller::untraced(CallerKind::Oidc(identity)));
                }
                let secret = TokenSecret::parse(text)
                    .map_err(|error| unauthenticated(&error.to_string()))?;
                let token_with_id = tokens.get(&secret.id());
                let token = token_with_id
                    .filter(|token| secret.matches(&token.hash, *cluster))
                    .ok_or_else(|| {
                        unauthenticated(
                            "the token is unknown or revoked; ask an administrator for another one",
                        )
                    })?;
                self.check_validity(token)?;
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
        self.check_access(headers, endpoint.requirement).inspect_err(
            |RejectedCall { caller, failure }| {
                let method = endpoint.api_method();
                self.calls.record_refusal(method, caller, failure.reason, &failure.message);
            },
        )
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
            Err(failure) => Err(RejectedCall { caller, failure: Box::new(failure) }),
        }
    }

    /// Fails if the caller of a long-running call has lost its access: its token was revoked or has
    /// expired.
    pub fn recheck(&self, caller: &Caller) -> Result<(), ApiError> {
        let id = match &caller.kind {
            CallerKind::Token(token) => token.id,
            CallerKind::Oidc(identity)
                if identity.expires_at_millis.saturating_add(STREAM_GRACE_MILLIS)
                    <= self.wall_millis() =>
            {
                let message = "the token of this stream expired an hour ago; open another stream with a new token";
                return Err(unauthenticated(message));
            }
            CallerKind::Oidc(_)
            | CallerKind::System
            | CallerKind::Unrestricted
            | CallerKind::Unauthenticated => return Ok(()),
        };
        let snapshot = Arc::clone(&self.snapshot.read());
        let token = match &*snapshot {
            TokenSnapshot::Tokens { tokens, .. } => tokens.get(&id),
            TokenSnapshot::Unknown | TokenSnapshot::Open => None,
        };
        match token {
            Some(token) => self.check_validity(token),
            None => {
                Err(unauthenticated("the token was revoked; ask an administrator for another one"))
            }
        }
    }

    /// Appends the call to the audit log, if there is one.
    pub(crate) fn write_audit_log(
        &self,
        endpoint: &Endpoint,
        caller: &Caller,
        note: &AuditNote,
        outcome: AuditOutcome,
    ) {
        let Some(audit_log) = &self.audit_log else {
            return;
        };
        let entry = AuditLogEntry {
            at_millis: self.wall_millis(),
            who: caller.author(),
            token: caller.token(),
            call: format!("{} {}", endpoint.method, endpoint.path),
            what: note.read(),
            outcome,
        };
        // A training set reads each table in many calls, which would displace all other entries.
        let only_reads = endpoint.requirement == AccessRequirement::InProject(Permission::Read);
        if !only_reads || !audit_log.has_recent_copy_of(&entry) {
            audit_log.append(entry);
        }
    }

    /// Begins the entry of a call that was authorized.
    pub(crate) fn begin_audit_entry(
        &self,
        endpoint: Endpoint,
        caller: Caller,
    ) -> PendingAuditEntry {
        PendingAuditEntry {
            guard: self.clone(),
            endpoint,
            caller,
            note: AuditNote::empty(),
            outcome: None,
        }
    }

    fn check_validity(&self, token: &AccessToken) -> Result<(), ApiError> {
        if token.is_expired(self.wall_millis()) {
            return Err(unauthenticated(
                "the token has expired; ask an administrator for another one",
            ));
        }
        if self.are_tokens_outdated.load(Ordering::Relaxed) {
            return Err(ApiError::new(
                ErrorReason::NotReady,
                "this node has not reached a quorum of the global group for longer than \
                 node.trust_tokens_for, so it cannot tell whether the token was revoked; use another \
                 gateway, restore the quorum, or restart the node to let it trust its tokens again",
            ));
        }
        Ok(())
    }
}

fn read_bearer_token(headers: &HeaderMap) -> Result<&str, ApiError> {
    let value = headers.get(AUTHORIZATION).ok_or_else(|| {
        unauthenticated(
            "this cluster requires a token: send the header \"authorization: Bearer TOKEN\", or use --token, ATOLL_TOKEN or `atoll login`",
        )
    })?;
    let text = value.to_str().ok().and_then(|text| {
        let (scheme, rest) = text.split_at_checked(SCHEME.len())?;
        scheme.eq_ignore_ascii_case(SCHEME).then_some(rest.trim())
    });
    text.ok_or_else(|| {
        unauthenticated("the header \"authorization\" is not of the form \"Bearer TOKEN\"")
    })
}

fn to_api_error(error: TokenError) -> ApiError {
    let reason = match error {
        TokenError::KeysUnavailable { .. } => ErrorReason::NotReady,
        TokenError::NoGrants { .. } | TokenError::ClaimLeftOut { .. } => ErrorReason::Forbidden,
        _ => ErrorReason::Unauthenticated,
    };
    ApiError::new(reason, error.to_string())
}

fn unauthenticated(message: &str) -> ApiError {
    ApiError::new(ErrorReason::Unauthenticated, message)
}

/// An action that requires permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// See definitions. Every role may.
    See,
    /// Look up features.
    Read,
    /// Write and delete rows.
    Write,
    /// Propose changes of definitions.
    Propose,
    /// Change definitions.
    Define,
    /// Manage tokens; with a grant for the whole cluster, operate it.
    Administer,
}

impl Permission {
    /// Returns whether a role has the permission.
    const fn is_granted_to(self, role: AccessRole) -> bool {
        match role {
            AccessRole::Admin => true,
            AccessRole::Reader => matches!(self, Self::See | Self::Read),
            AccessRole::Writer => matches!(self, Self::See | Self::Write),
            AccessRole::Proposer => matches!(self, Self::See | Self::Propose),
            AccessRole::Registrar => matches!(self, Self::See | Self::Propose | Self::Define),
        }
    }

    /// Describes the roles that have the permission, for messages.
    const fn roles(self) -> &'static str {
        match self {
            Self::See => "any role",
            Self::Read => "the role reader",
            Self::Write => "the role writer",
            Self::Propose => "the role proposer",
            Self::Define => "the role registrar",
            Self::Administer => "the role admin",
        }
    }
}

/// The caller of a request, and the trace that the request belongs to.
#[derive(Debug, Clone)]
pub struct Caller {
    kind: CallerKind,
    trace: Option<TraceContext>,
    /// Whether the gateway has recorded the call; see [`Self::with_record`].
    is_recorded: Option<Arc<AtomicBool>>,
    /// When the call arrived, if it had to pass admission control. Its timeout counts from then.
    pub(crate) arrived_at: Option<MonotonicInstant>,
}

#[derive(Debug, Clone)]
enum CallerKind {
    /// The cluster has no access control.
    Unrestricted,
    /// The endpoint requires no token, so the caller was not identified. It has no permissions.
    Unauthenticated,
    /// The caller sent this token.
    Token(Arc<AccessToken>),
    /// The caller sent a token of an identity provider.
    Oidc(Arc<Identity>),
    /// A worker of this node.
    System,
}

/// A call that is written to the audit log when this is dropped: also if its caller disconnects, since the change may
/// be committed all the same.
pub(crate) struct PendingAuditEntry {
    guard: AccessGuard,
    endpoint: Endpoint,
    caller: Caller,
    pub note: AuditNote,
    outcome: Option<AuditOutcome>,
}

impl PendingAuditEntry {
    pub fn finish(mut self, outcome: AuditOutcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for PendingAuditEntry {
    fn drop(&mut self) {
        let outcome = self.outcome.take().unwrap_or_else(|| AuditOutcome::Refused {
            reason: AuditOutcome::CANCELLED.into(),
            message: "the caller disconnected before the call ended; it may have taken effect"
                .into(),
        });
        self.guard.write_audit_log(&self.endpoint, &self.caller, &self.note, outcome);
    }
}

impl Caller {
    /// Creates the caller in a cluster without access control, which may do everything.
    pub fn unrestricted() -> Self {
        Self::untraced(CallerKind::Unrestricted)
    }

    /// Creates the caller for what the node does by itself, which may do everything.
    pub fn system() -> Self {
        Self::untraced(CallerKind::System)
    }

    /// Creates a caller without permissions.
    pub fn unauthenticated() -> Self {
        Self::untraced(CallerKind::Unauthenticated)
    }

    fn from_token(token: Arc<AccessToken>) -> Self {
        Self::untraced(CallerKind::Token(token))
    }

    const fn untraced(kind: CallerKind) -> Self {
        Self { kind, trace: None, is_recorded: None, arrived_at: None }
    }

    /// Returns the caller of a call that can be refused before it reaches the gateway. Afterwards,
    /// [`Self::is_recorded`] says whether the gateway has counted the call.
    pub(crate) fn with_record(mut self) -> Self {
        self.is_recorded = Some(Arc::default());
        self
    }

    fn mark_recorded(&self) {
        if let Some(is_recorded) = &self.is_recorded {
            is_recorded.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_recorded(&self) -> bool {
        let is_recorded = self.is_recorded.as_ref();
        is_recorded.is_some_and(|is_recorded| is_recorded.load(Ordering::Relaxed))
    }

    /// Adds the trace that the headers name.
    fn with_trace(mut self, headers: &HeaderMap) -> Self {
        self.trace = TraceContext::from_headers(headers);
        self
    }

    /// Returns the trace that the call belongs to.
    pub const fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    /// Returns the caller that access control attached to the request. Without access control in
    /// front of a service, the caller has no permissions.
    pub fn from_extensions(extensions: &axum::http::Extensions) -> Self {
        extensions.get().cloned().unwrap_or_else(Self::unauthenticated)
    }

    /// Returns the caller that access control attached to the request.
    pub fn from_request<T>(request: &tonic::Request<T>) -> Self {
        let extensions = request.extensions();
        extensions.get().cloned().unwrap_or_else(Self::unauthenticated)
    }

    /// Returns what tells this caller from others, if it has a token: the id of an access token, or one
    /// that all OIDC tokens of a subject share.
    pub fn token(&self) -> Option<TokenId> {
        match &self.kind {
            CallerKind::Token(token) => Some(token.id),
            CallerKind::Oidc(identity) => Some(identity.id),
            CallerKind::System | CallerKind::Unrestricted | CallerKind::Unauthenticated => None,
        }
    }

    /// Returns the name under which the caller knows itself, if it has a token.
    pub fn display_name(&self) -> Option<String> {
        match &self.kind {
            CallerKind::Oidc(identity) => Some(identity.name.clone()),
            _ => self.token().map(|_| self.author()),
        }
    }

    /// Returns the caller's name for histories and logs. It never contains the secret.
    pub fn author(&self) -> String {
        match &self.kind {
            CallerKind::Token(token) if token.name.is_empty() => format!("token {}", token.id),
            CallerKind::Token(token) => format!("{} (token {})", token.name, token.id),
            CallerKind::Oidc(user) if user.name == user.subject => {
                format!("{} ({})", user.name, user.issuer)
            }
            CallerKind::Oidc(user) => {
                format!("{} ({} at {})", user.name, user.subject, user.issuer)
            }
            CallerKind::System => "atoll".into(),
            CallerKind::Unrestricted | CallerKind::Unauthenticated => "anonymous".into(),
        }
    }

    /// Fails if the caller lacks the permission in the project.
    pub fn require_in_project(
        &self,
        permission: Permission,
        project: &str,
    ) -> Result<(), ApiError> {
        let is_in_project = |grant: &RoleGrant| {
            let name = grant.project.as_ref();
            name.is_none_or(|name| name.as_str() == project)
        };
        self.require(permission, is_in_project, || format!("project {project:?}"))
    }

    /// Fails if the caller lacks the permission in the whole cluster.
    pub fn require_in_cluster(&self, permission: Permission) -> Result<(), ApiError> {
        let is_in_cluster = |grant: &RoleGrant| grant.project.is_none();
        self.require(permission, is_in_cluster, || "the whole cluster".into())
    }

    /// Fails if the caller has the permission in no project.
    pub fn require_in_any_project(&self, permission: Permission) -> Result<(), ApiError> {
        self.require(permission, |_| true, || "a project".into())
    }

    /// Returns whether the caller may know that the project exists.
    pub fn can_see(&self, project: &str) -> bool {
        self.require_in_project(Permission::See, project).is_ok()
    }

    fn require(
        &self,
        permission: Permission,
        is_in_scope: impl Fn(&RoleGrant) -> bool,
        describe_scope: impl Fn() -> String,
    ) -> Result<(), ApiError> {
        let (grants, remedy) = match &self.kind {
            CallerKind::System | CallerKind::Unrestricted => return Ok(()),
            CallerKind::Unauthenticated => (&[][..], "a token that has it"),
            CallerKind::Token(token) => (role_grants(token), "a token that has it"),
            CallerKind::Oidc(identity) => (identity.grants.as_slice(), "it"),
        };
        if grants.iter().any(|grant| permission.is_granted_to(grant.role) && is_in_scope(grant)) {
            return Ok(());
        }
        let message = format!(
            "{} does not have {} in {}; ask an administrator for {remedy}",
            self.author(),
            permission.roles(),
            describe_scope()
        );
        Err(ApiError::new(ErrorReason::Forbidden, message))
    }
}

fn role_grants(token: &AccessToken) -> &[RoleGrant] {
    match &token.purpose {
        TokenPurpose::Access(grants) => grants,
        TokenPurpose::Join { .. } | TokenPurpose::JoinMany(_) => &[],
    }
}

/// The maximum length of a logged message. Messages repeat names that callers invent.
const MESSAGE_CHARACTERS: usize = 300;

/// Counts calls, and logs at most ten refused ones per second. Clones share the counters.
#[derive(Clone)]
pub(crate) struct CallRecorder {
    counts: RejectionMetrics,
    clock: Arc<dyn Clock>,
    window: Arc<Mutex<LogWindow>>,
}

impl CallRecorder {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { counts: RejectionMetrics::default(), clock, window: Arc::default() }
    }

    pub const fn counts(&self) -> &RejectionMetrics {
        &self.counts
    }

    /// Records the result of a call that reached the gateway.
    pub fn record_call<T>(&self, method: ApiMethod, caller: &Caller, result: &Result<T, ApiError>) {
        caller.mark_recorded();
        match result {
            Ok(_) => self.counts.record_success(method),
            Err(failure) => {
                self.record_refusal(method, caller, failure.reason, &failure.message);
            }
        }
    }

    /// Records a call that was refused.
    pub fn record_refusal(
        &self,
        method: ApiMethod,
        caller: &Caller,
        reason: ErrorReason,
        message: &str,
    ) {
        self.counts.record_rejection(method, reason);
        match reason.action() {
            CallerAction::Correct | CallerAction::Stop => {}
            CallerAction::Retry | CallerAction::FailOver | CallerAction::Refresh => return,
        }
        let now_micros = self.clock.now().monotonic_micros();
        let Some(omitted_lines) = self.window.lock().next(now_micros) else {
            return;
        };
        let message: String = message.chars().take(MESSAGE_CHARACTERS).collect();
        let method = method.as_str();
        let caller = caller.author();
        if reason == ErrorReason::Internal {
            tracing::error!(
                target: "atoll::refused_call",
                method, caller, reason = reason.as_str(), error = message, omitted_lines,
                "a call failed because of a bug in Atoll"
            );
        } else {
            tracing::info!(
                target: "atoll::refused_call",
                method, caller, reason = reason.as_str(), error = message, omitted_lines,
                "a call was refused"
            );
        }
    }
}

#[cfg(test)]
mod tests;
