//! The text of a token: `atoll_<id>_<secret>`. The id is in hexadecimal digits; the secret is 256
//! random bits.
//!
//! The hash is a single SHA-256. Slow hashes protect passwords that people invent, but nobody can
//! guess 256 random bits, and a slow hash would delay every call. The hash covers the cluster and
//! the token id, so that it says nothing about the tokens of another cluster.
//!
//! Tokens are random instead of signed, because revoking a signed token needs a list anyway, and
//! one stolen signing key would grant everything.

use super::TokenHash;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use proto::id::{ClusterId, TokenId};
use std::fmt;

const PREFIX: &str = "atoll_";
const ID_DIGITS: usize = 16;
const SECRET_BYTES: usize = 32;
/// The prefix of the hashed data. It separates these hashes from other uses of SHA-256.
const PURPOSE: &[u8] = b"atoll access token 1";

/// A token with its secret, which a user sees only once. The `Debug` output omits the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret {
    id: TokenId,
    bits: [u8; SECRET_BYTES],
}

/// The text is not a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not an Atoll token; a token begins with \"atoll_\" and has 66 characters")]
pub struct InvalidTokenError;

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.id)
    }
}

impl TokenSecret {
    /// Creates a token from random bits.
    pub const fn new(id: TokenId, bits: [u8; SECRET_BYTES]) -> Self {
        Self { id, bits }
    }

    /// Parses the text of a token.
    pub fn parse(text: &str) -> Result<Self, InvalidTokenError> {
        let rest = text.strip_prefix(PREFIX).ok_or(InvalidTokenError)?;
        let (id, secret) = rest.split_at_checked(ID_DIGITS).ok_or(InvalidTokenError)?;
        let secret = secret.strip_prefix('_').ok_or(InvalidTokenError)?;
        let mut bits = [0; SECRET_BYTES];
        let decoded_length = URL_SAFE_NO_PAD.decode_slice(secret, &mut bits);
        if decoded_length != Ok(SECRET_BYTES) {
            return Err(InvalidTokenError);
        }
        let id = id.parse().map_err(|_| InvalidTokenError)?;
        Ok(Self { id, bits })
    }

    pub const fn id(&self) -> TokenId {
        self.id
    }

    /// Returns the hash that the registry stores.
    pub fn hash(&self, cluster: ClusterId) -> TokenHash {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        context.update(PURPOSE);
        context.update(&cluster.0.to_le_bytes());
        context.update(&self.id.0.to_le_bytes());
        context.update(&self.bits);
        let digest = context.finish();
        let bytes = digest.as_ref().try_into();
        TokenHash(bytes.expect("SHA-256 has 32 bytes"))
    }

    /// Returns whether `hash` belongs to this token.
    pub fn matches(&self, hash: &TokenHash, cluster: ClusterId) -> bool {
        are_equal(hash, &self.hash(cluster))
    }

    /// Returns the text that callers send.
    pub fn text(&self) -> String {
        format!("{PREFIX}{}_{}", self.id, URL_SAFE_NO_PAD.encode(self.bits))
    }
}

/// Compares two hashes in constant time, so that the duration does not reveal where they differ.
fn are_equal(one: &TokenHash, other: &TokenHash) -> bool {
    let differing_bits =
        one.0.iter().zip(&other.0).fold(0, |bits, (one, other)| bits | (one ^ other));
    std::hint::black_box(differing_bits) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_token_text_can_be_parsed() {
        let secret = TokenSecret::new(TokenId(0xab), [7; 32]);
        let text = secret.text();
        assert!(text.starts_with("atoll_00000000000000ab_"), "{text}");
        assert_eq!(text.len(), 66);
        assert_eq!(TokenSecret::parse(&text), Ok(secret.clone()));
        assert_eq!(format!("{secret:?}"), "Secret(00000000000000ab)");
        for invalid in ["", "atoll_", &text[..65], &format!("{text}A"), &text[1..], "atoll_ü"] {
            assert_eq!(TokenSecret::parse(invalid), Err(InvalidTokenError), "{invalid}");
        }
    }

    #[test]
    fn hash_depends_on_cluster_id_and_secret() {
        let hash = |cluster, id, bits| TokenSecret::new(TokenId(id), bits).hash(ClusterId(cluster));
        let token_hash = hash(1, 1, [7; 32]);
        assert!(are_equal(&token_hash, &hash(1, 1, [7; 32])));
        for other in [hash(2, 1, [7; 32]), hash(1, 2, [7; 32]), hash(1, 1, [8; 32])] {
            assert!(!are_equal(&token_hash, &other));
        }
    }
}
