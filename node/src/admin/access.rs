//! Decides who may call: tokens and the certificate authority.

mod authority;
pub mod tokens;
