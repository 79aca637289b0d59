//! OpenID Connect: callers who prove who they are with a token of an identity provider.
//!
//! A [`Verifier`] checks tokens with the keys that each [`Issuer`] fetches in the background, so no
//! request waits for a provider. [`login`] obtains tokens for people, in a browser or a terminal.

mod discovery;
mod issuer;
pub mod login;
mod signatures;
mod verifier;

pub use discovery::{Endpoints, check_url, discover};
pub use issuer::{Issuer, IssuerConfig, KeySource};
pub use verifier::{Identity, TokenError, Verifier};

#[cfg(test)]
mod tests;
