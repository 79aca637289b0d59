//! Signs JSON Web Tokens as an identity provider would, for short tests and benchmarks. The long tests
//! of the console and of the chart use Keycloak and Kubernetes.

use crate::node::NodeProcess;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use jiff::Timestamp;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value as Json, json};

pub const ISSUER_URL: &str = "https://login.example.com";

fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

/// Lets a node accept these tokens. The group `ml` reads and writes in the project `shop`, and the group
/// `sre` administers the cluster.
pub fn trust_issuer(node: &mut NodeProcess) {
    let public_key = BASE64.encode(key().public_key());
    let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": "1", "x": public_key }] });
    let file = node.write_file("keys.json", &keys.to_string());
    node.configure(&format!(
        "[[oidc]]\nissuer = {ISSUER_URL:?}\naudience = 'atoll'\nroles_claim = 'groups'\nkeys_file = {file:?}\n\
         grants = {{ ml = ['reader:shop', 'writer:shop'], sre = ['admin'] }}"
    ));
}

/// A token of `ada` in the group `ml` that is valid for an hour, with the claims of `changes` replaced.
pub fn sign_token(changes: &Json) -> String {
    let mut claims = json!({
        "iss": ISSUER_URL, "aud": "atoll", "sub": "17", "preferred_username": "ada", "groups": ["ml"],
        "exp": Timestamp::now().as_second() + 3_600,
    });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let header = json!({ "alg": "EdDSA", "kid": "1" });
    let message = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{message}.{}", BASE64.encode(key().sign(message.as_bytes())))
}
