//! Tokens that are signed here. Those of Keycloak and Kubernetes are in the long tests of the console and
//! the chart.

use crate::{
    Issuer, IssuerConfig, KeySource, TokenError, Verifier, check_url,
    login::{LoginClient, LoginFlow, find_lifetime_seconds},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use registry::access::{AccessRole, RoleGrant};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::sync::Arc;
use tempfile::NamedTempFile;

const URL: &str = "https://login.example.com";
const NOW_SECONDS: u64 = 1_800_000_000;
const NOW: u64 = NOW_SECONDS * 1_000;

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

fn public_key(number: u8) -> Value {
    let x = BASE64.encode(key(number).public_key());
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x })
}

fn sign_as(header: &Value, number: u8, changes: &Value) -> String {
    let mut claims = json!({
        "iss": URL, "aud": "atoll", "sub": "17", "exp": NOW_SECONDS + 300, "preferred_username": "ada",
        "example.com": { "roles": ["other", "ml"] },
    });
    let fields = claims.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    let message = [header, &claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{message}.{}", BASE64.encode(key(number).sign(message.as_bytes())))
}

fn sign(number: u8, changes: Value) -> String {
    sign_as(&json!({ "alg": "EdDSA", "kid": number.to_string() }), number, &changes)
}

struct Setup {
    file: NamedTempFile,
    verifier: Verifier,
}

impl Setup {
    async fn new() -> Self {
        let file = NamedTempFile::new().unwrap();
        let reader = RoleGrant { role: AccessRole::Reader, project: None };
        let issuer = Issuer::new(IssuerConfig {
            url: URL.into(),
            audience: "atoll".into(),
            roles_claim: "example.com.roles".into(),
            name_claim: "preferred_username".into(),
            grants: [("ml".into(), vec![reader])].into(),
            keys: KeySource::File(file.path().into()),
            ca_file: None,
            token_file: None,
            login: None,
        });
        let setup = Self { file, verifier: Verifier::new(vec![Arc::new(issuer)]) };
        setup.publish(json!([{ "kty": "future" }, public_key(1)])).await.unwrap();
        setup
    }

    async fn publish(&self, keys: Value) -> Result<(), String> {
        std::fs::write(&self.file, json!({ "keys": keys }).to_string()).unwrap();
        self.verifier.issuers()[0].refresh().await
    }

    fn refusal(&self, token: &str) -> String {
        self.verifier.verify(token, NOW).unwrap_err().to_string()
    }
}

#[tokio::test]
async fn all_tokens_of_a_subject_have_one_identity_with_its_roles() {
    let Setup { verifier, .. } = Setup::new().await;
    let verify = |changes| verifier.verify(&sign(1, changes), NOW).unwrap();
    let ada = verify(json!({}));
    assert_eq!((ada.name.as_str(), ada.grants[0].role), ("ada", AccessRole::Reader));
    let renamed = verify(json!({ "aud": ["account", "atoll"], "preferred_username": null }));
    assert_eq!((renamed.name.as_str(), renamed.id), ("17", ada.id));
    assert_ne!(verify(json!({ "sub": "18", "example.com": { "roles": "ml" } })).id, ada.id);
}

#[tokio::test]
async fn each_refusal_has_its_reason() {
    let setup = Setup::new().await;
    for (changes, reason) in [
        (json!({ "exp": NOW_SECONDS - 60 }), "expired at 2027-01-15T07:59:00"),
        (json!({ "exp": null }), "exp"),
        (json!({ "sub": null }), "sub"),
        (json!({ "nbf": NOW_SECONDS + 61 }), "not valid before"),
        (json!({ "aud": "account" }), r#"for the audience "account", not for "atoll""#),
        (json!({ "aud": null }), "for the audience (absent)"),
        (json!({ "iss": "https://other.example.com" }), "other.example.com\", which this gateway"),
        (json!({ "example.com": { "roles": ["sales"] } }), r#"example.com.roles is ["sales"]"#),
    ] {
        let refusal = setup.refusal(&sign(1, changes));
        assert!(refusal.contains(reason), "{refusal}");
    }
    for (algorithm, number) in [("EdDSA", 2), ("HS256", 1), ("ES256", 1)] {
        let token = sign_as(&json!({ "alg": algorithm, "kid": "1" }), number, &json!({}));
        assert_eq!(setup.verifier.verify(&token, NOW), Err(TokenError::InvalidSignature));
    }
    assert!(setup.refusal("hello").contains("neither an Atoll token"));
}

#[tokio::test]
async fn remembered_token_ends_with_its_time_and_with_its_key() {
    let setup = Setup::new().await;
    let token = sign(1, json!({}));
    setup.verifier.verify(&token, NOW + 359_999).unwrap();
    assert!(matches!(setup.verifier.verify(&token, NOW + 360_000), Err(TokenError::Expired(_))));
    setup.publish(json!([public_key(2)])).await.unwrap();
    assert!(setup.verifier.verify(&token, NOW).is_err());
}

#[tokio::test]
async fn unknown_key_is_refused_for_good_only_after_the_issuer_was_asked() {
    let setup = Setup::new().await;
    let [old, new, foreign] = [1, 2, 3].map(|number| sign(number, json!({})));
    for token in [&new, &foreign] {
        assert!(setup.refusal(token).ends_with("they are being fetched; try again"));
    }
    let mut for_encryption = public_key(3);
    for_encryption["use"] = "enc".into();
    setup.publish(json!([for_encryption, public_key(1), public_key(2)])).await.unwrap();
    setup.verifier.verify(&new, NOW).unwrap();
    assert!(setup.refusal(&foreign).ends_with("does not publish"));

    setup.publish(json!([])).await.unwrap_err();
    setup.verifier.verify(&old, NOW).unwrap();
    assert!(setup.refusal(&foreign).contains("no public key for signatures; try again"));
}

#[tokio::test]
async fn keys_of_a_file_are_used_while_the_addresses_for_logins_are_unknown() {
    let setup = Setup::new().await;
    let login = LoginClient {
        client_id: "atoll".into(),
        scopes: "openid".into(),
        uses_id_token: false,
        parameters: [].into(),
    };
    let config = setup.verifier.issuers()[0].config.clone();
    let issuer = Issuer::new(IssuerConfig {
        url: "http://127.0.0.1:1".into(),
        login: Some(login),
        ..config
    });
    assert!(issuer.refresh().await.is_err() && issuer.endpoints().is_err());
    assert!(issuer.find_key(None).is_ok());
}

#[tokio::test]
async fn claim_that_the_issuer_has_left_out_is_explained() {
    let changes = json!({ "example.com": null, "_claim_names": { "example.com.roles": "src1" } });
    let refusal = Setup::new().await.refusal(&sign(1, changes));
    assert!(refusal.contains("more than 200 groups"), "{refusal}");
}

#[test]
fn login_has_the_parameters_of_its_settings() {
    let client = LoginClient {
        client_id: "atoll".into(),
        scopes: "openid".into(),
        uses_id_token: false,
        parameters: [("audience".into(), "https://atoll".into())].into(),
    };
    let endpoints = json!({ "issuer": URL, "jwks_uri": URL, "authorization_endpoint": URL });
    let flow = LoginFlow {
        http: net::https::new_client(None).unwrap(),
        endpoints: serde_json::from_value(endpoints).unwrap(),
        client: &client,
    };
    let url = flow.authorization_url("https://console", "state", "verifier").unwrap();
    assert!(url.ends_with("=S256&audience=https%3A%2F%2Fatoll"), "{url}");
}

#[test]
fn lifetime_of_a_token_is_read_from_its_claims() {
    assert_eq!(find_lifetime_seconds(&sign(1, json!({ "iat": 100, "exp": 160 }))), Some(60));
    assert_eq!(find_lifetime_seconds("opaque"), None);
}

#[test]
fn only_this_machine_may_answer_without_tls() {
    for url in ["https://a.example.com", "http://localhost:80", "http://127.0.0.2", "http://[::1]"]
    {
        check_url(url).unwrap();
    }
    for url in ["http://a.example.com", "http://10.0.0.1", "a.example.com", "file:///keys"] {
        check_url(url).unwrap_err();
    }
}
