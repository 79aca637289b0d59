//! The tokens of Amazon MSK's IAM access control.
//!
//! A token is a URL for the action `kafka-cluster:Connect`, presigned with AWS Signature Version 4
//! and encoded in Base64. Nobody requests that URL. `object_store` finds the credentials, but it
//! presigns only URLs of S3.

use super::{Token, escape};
use crate::Secret;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use data_encoding::HEXLOWER;
use jiff::Timestamp;
use object_store::aws::{AmazonS3Builder, AwsCredential};
use ring::{digest, hmac};
use std::time::Duration;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How long the signature is valid, as in Amazon's own clients.
const SIGNATURE_SECONDS: &str = "900";
/// A token also ends with its temporary credentials, which a machine may hand out until five minutes
/// before they expire.
const LIFETIME: Duration = Duration::from_mins(5);

/// Creates a token with the credentials that `environment` leads to.
pub(super) async fn create_token(
    environment: AmazonS3Builder,
    aws_region: &str,
) -> anyhow::Result<Token> {
    // The library offers its credentials only as part of a store.
    let store = environment.with_bucket_name("unused").with_region(aws_region).build()?;
    let credential = store.credentials().get_credential().await?;
    let url = presign(&credential, aws_region, Timestamp::now());
    Ok(Token { value: Secret(URL_SAFE_NO_PAD.encode(url)), lifetime: LIFETIME })
}

fn presign(credential: &AwsCredential, aws_region: &str, now: Timestamp) -> String {
    let host = format!("kafka.{aws_region}.amazonaws.com");
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{aws_region}/kafka-cluster/aws4_request", now.strftime("%Y%m%d"));
    let key_and_scope = format!("{}/{scope}", credential.key_id);
    // The signature covers the parameters in the order of their names.
    let parameters = [
        ("Action", Some("kafka-cluster:Connect")),
        ("X-Amz-Algorithm", Some(ALGORITHM)),
        ("X-Amz-Credential", Some(key_and_scope.as_str())),
        ("X-Amz-Date", Some(time.as_str())),
        ("X-Amz-Expires", Some(SIGNATURE_SECONDS)),
        ("X-Amz-Security-Token", credential.token.as_deref()),
        ("X-Amz-SignedHeaders", Some("host")),
    ];
    let parameters: Vec<_> = parameters
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", escape(value?))))
        .collect();
    let query = parameters.join("&");
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(""));
    let signed_text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(&request));
    let first_key = format!("AWS4{}", credential.secret_key).into_bytes();
    let key = scope.split('/').fold(first_key, |key, part| hmac_sha256(&key, part));
    let signature = HEXLOWER.encode(&hmac_sha256(&key, &signed_text));
    let version = env!("CARGO_PKG_VERSION");
    format!("https://{host}/?{query}&X-Amz-Signature={signature}&User-Agent=atoll%2F{version}")
}

fn sha256(text: &str) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::{super::run_request, *};

    const START: &str = "https://kafka.eu-west-1.amazonaws.com/?Action=kafka-cluster%3AConnect\
        &X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIDEXAMPLE%2F";

    /// The signatures come from `SigV4QueryAuth` of botocore, which Amazon's signer for MSK uses.
    #[test]
    fn url_has_the_signature_that_botocore_computes() {
        let now = "2026-03-04T05:06:07Z".parse().unwrap();
        for (session, parameter, signature) in [
            (None, "", "1a994ae23ce0e612b90bb9a12d49243ccce6aa32af8fee21ebba3744fc62aa7d"),
            (
                Some("session/token+with=signs"),
                "&X-Amz-Security-Token=session%2Ftoken%2Bwith%3Dsigns",
                "f44e8ce283feda728d52c2df053700282abae96e2e8182765b45d32b211ca39c",
            ),
        ] {
            let credential = AwsCredential {
                key_id: "AKIDEXAMPLE".into(),
                secret_key: "a-secret-key".into(),
                token: session.map(str::to_owned),
            };
            let expected = format!(
                "{START}20260304%2Feu-west-1%2Fkafka-cluster%2Faws4_request&X-Amz-Date=20260304T050607Z\
                 &X-Amz-Expires=900{parameter}&X-Amz-SignedHeaders=host&X-Amz-Signature={signature}\
                 &User-Agent=atoll%2F{}",
                env!("CARGO_PKG_VERSION")
            );
            assert_eq!(presign(&credential, "eu-west-1", now), expected);
        }
    }

    #[test]
    fn token_is_the_url_in_base64_without_padding() {
        let environment = AmazonS3Builder::new()
            .with_access_key_id("AKIDEXAMPLE")
            .with_secret_access_key("a-secret-key");
        let token = run_request(create_token(environment, "eu-west-1")).unwrap();
        let url = String::from_utf8(URL_SAFE_NO_PAD.decode(token.value.0).unwrap()).unwrap();
        assert!(url.starts_with(START) && !url.contains("a-secret-key"), "{url}");
    }
}
