//! Checks JSON Web Tokens, and maps their claims to roles. It calls no issuer and reads no clock.

use crate::{issuer::Issuer, signatures};
use jsonwebtoken::{Validation, dangerous::insecure_decode, errors::ErrorKind};
use parking_lot::RwLock;
use proto::{conversion::value_text::format_micros, id::TokenId};
use registry::access::RoleGrant;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use std::{collections::HashMap, sync::Arc};

/// How far the clock of an issuer may differ.
const LEEWAY_MILLIS: u64 = 60_000;

/// Tokens with a few hundred groups have less.
const MAX_TOKEN_BYTES: usize = 16 << 10;

/// The number of verified tokens that are remembered. A signature costs as much as a lookup.
const MAX_CACHED_TOKENS: usize = 10_000;

/// The limit of a claim that is quoted in a name or an error.
const MAX_CLAIM_CHARACTERS: usize = 200;

/// Whom a valid token belongs to.
#[derive(Debug, PartialEq, Eq)]
pub struct Identity {
    pub issuer: String,
    /// The claim `sub`.
    pub subject: String,
    /// The name for people. Two subjects can have the same.
    pub name: String,
    /// A hash of issuer and subject, so it is the same for all tokens of one person.
    pub id: TokenId,
    /// Not empty.
    pub grants: Vec<RoleGrant>,
    /// With the leeway.
    pub expires_at_millis: u64,
}

/// Why a token is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("this is neither an Atoll token nor a valid JSON Web Token: {0}")]
    Malformed(String),
    #[error(
        "the token is from the issuer {0}, which this gateway does not trust; use a token of an issuer in its \
         [[oidc]] sections"
    )]
    UnknownIssuer(String),
    #[error(
        "the token is for the audience {found}, not for {expected:?}; ask the issuer for one with that audience"
    )]
    OtherAudience { found: String, expected: String },
    #[error("the token expired at {0}; get a new one from its issuer")]
    Expired(String),
    #[error("the token is not valid before {0}; compare the clocks of its issuer and of this node")]
    NotYetValid(String),
    #[error("the token's signature is not valid")]
    InvalidSignature,
    #[error("the token is signed with a key that {issuer} does not publish")]
    UnknownKey { issuer: String },
    /// The same token may be accepted a moment later.
    #[error("the token's key is not among the known keys of {issuer}: {reason}; try again")]
    KeysUnavailable { issuer: String, reason: String },
    /// The token is valid, and allows nothing.
    #[error(
        "{name} has no role in Atoll: the claim {claim} is {found}, and the setting oidc.grants names none of \
         that; ask an administrator"
    )]
    NoGrants { name: String, claim: String, found: String },
    #[error(
        "{name} has no role in Atoll: the issuer has left the claim {claim} out of the token, as Microsoft Entra does \
         for more than 200 groups; ask an administrator to use app roles, or only the groups that are assigned to Atoll"
    )]
    ClaimLeftOut { name: String, claim: String },
}

/// Checks the tokens of several issuers.
#[derive(Default)]
pub struct Verifier {
    issuers: Vec<Arc<Issuer>>,
    /// By the hash of the token.
    cache: RwLock<HashMap<[u8; 32], VerifiedToken>>,
}

struct VerifiedToken {
    identity: Arc<Identity>,
    issuer: Arc<Issuer>,
    keys_version: u64,
}

impl Verifier {
    pub fn new(issuers: Vec<Arc<Issuer>>) -> Self {
        signatures::install_provider();
        Self { issuers, cache: RwLock::default() }
    }

    pub fn issuers(&self) -> &[Arc<Issuer>] {
        &self.issuers
    }

    /// The issuer that a token claims to be from. This checks nothing else.
    pub fn find_issuer(&self, token: &str) -> Result<&Arc<Issuer>, TokenError> {
        let claims = insecure_decode::<Value>(token).map_err(to_malformed)?.claims;
        let issuer = self.issuers.iter().find(|issuer| claims["iss"] == issuer.config.url);
        issuer.ok_or_else(|| TokenError::UnknownIssuer(quote(&claims["iss"])))
    }

    /// Returns whom a token belongs to, at a time in milliseconds since 1970.
    pub fn verify(&self, token: &str, now_millis: u64) -> Result<Arc<Identity>, TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::Malformed(format!("it has more than {MAX_TOKEN_BYTES} bytes")));
        }
        let hash = hash(token);
        if let Some(verified) = self.cache.read().get(&hash)
            && verified.keys_version == verified.issuer.keys_version()
            && now_millis < verified.identity.expires_at_millis
        {
            return Ok(Arc::clone(&verified.identity));
        }
        let issuer = Arc::clone(self.find_issuer(token)?);
        let keys_version = issuer.keys_version();
        let identity = Arc::new(identify(&issuer, &read_claims(&issuer, token)?, now_millis)?);
        let mut cache = self.cache.write();
        if cache.len() >= MAX_CACHED_TOKENS {
            cache.clear();
        }
        cache.insert(hash, VerifiedToken { identity: Arc::clone(&identity), issuer, keys_version });
        Ok(identity)
    }
}

/// Checks the signature, the issuer and the audience.
fn read_claims(issuer: &Issuer, token: &str) -> Result<Value, TokenError> {
    let unverified = insecure_decode::<Value>(token).map_err(to_malformed)?;
    let key = issuer.find_key(unverified.header.kid.as_deref())?;
    let mut validation = Validation::new_for_family(key.family());
    validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
    validation.set_issuer(&[&issuer.config.url]);
    validation.set_audience(&[&issuer.config.audience]);
    // The library would read the machine's clock.
    validation.validate_exp = false;
    let other_audience = || TokenError::OtherAudience {
        found: quote(&unverified.claims["aud"]),
        expected: issuer.config.audience.clone(),
    };
    let verified = jsonwebtoken::decode::<Value>(token, &key, &validation);
    verified.map(|token| token.claims).map_err(|error| match error.kind() {
        ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => TokenError::InvalidSignature,
        ErrorKind::InvalidAudience => other_audience(),
        ErrorKind::MissingRequiredClaim(claim) if claim == "aud" => other_audience(),
        _ => to_malformed(error),
    })
}

/// Checks the times of verified claims, and finds the caller's name and roles.
fn identify(issuer: &Issuer, claims: &Value, now_millis: u64) -> Result<Identity, TokenError> {
    let millis = |claim: &str| claims[claim].as_f64().map(|seconds| (seconds * 1e3) as u64);
    let format_time = |millis: u64| format_micros(millis.saturating_mul(1_000).cast_signed());
    let expiry = millis("exp").unwrap_or(0);
    let expires_at_millis = expiry.saturating_add(LEEWAY_MILLIS);
    if now_millis >= expires_at_millis {
        return Err(TokenError::Expired(format_time(expiry)));
    }
    if let Some(start) = millis("nbf").filter(|start| *start > now_millis + LEEWAY_MILLIS) {
        return Err(TokenError::NotYetValid(format_time(start)));
    }

    let config = &issuer.config;
    let subject = claims["sub"].as_str().unwrap_or_default();
    let name = shorten(find_claim(claims, &config.name_claim).as_str().unwrap_or(subject));
    let roles = find_claim(claims, &config.roles_claim);
    let role_names = roles.as_array().map_or(std::slice::from_ref(roles), Vec::as_slice);
    let grants = role_names.iter().filter_map(|role| config.grants.get(role.as_str()?));
    let mut grants: Vec<RoleGrant> = grants.flatten().cloned().collect();
    grants.sort();
    grants.dedup();
    if grants.is_empty() {
        let claim = config.roles_claim.clone();
        if roles.is_null() && claims["_claim_names"].get(&claim).is_some() {
            return Err(TokenError::ClaimLeftOut { name, claim });
        }
        return Err(TokenError::NoGrants { name, claim, found: quote(roles) });
    }
    let id = hash(&format!("{}\n{subject}", config.url));
    Ok(Identity {
        issuer: config.url.clone(),
        subject: shorten(subject),
        name,
        id: TokenId(u64::from_le_bytes(*id.first_chunk().expect("SHA-256 has 32 bytes"))),
        grants,
        expires_at_millis,
    })
}

/// Follows a path with dots. Names can have dots themselves, as in `kubernetes.io.namespace`, so the
/// longest name that exists counts.
fn find_claim<'a>(claims: &'a Value, path: &str) -> &'a Value {
    let nested = || {
        let mut dots = path.rmatch_indices('.');
        dots.find_map(|(dot, _)| Some(find_claim(claims.get(&path[..dot])?, &path[dot + 1..])))
    };
    claims.get(path).or_else(nested).unwrap_or(&Value::Null)
}

fn hash(text: &str) -> [u8; 32] {
    digest(&SHA256, text.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn quote(claim: &Value) -> String {
    if claim.is_null() { "(absent)".into() } else { shorten(&claim.to_string()) }
}

fn shorten(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(MAX_CLAIM_CHARACTERS).collect()
}

fn to_malformed(error: jsonwebtoken::errors::Error) -> TokenError {
    TokenError::Malformed(shorten(&error.to_string()))
}
