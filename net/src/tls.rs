//! The setup of TLS: what servers and clients have in common, and the configuration of clients that
//! connect to gateways.

use rustls::{
    ClientConfig, Error, InconsistentKeys, RootCertStore,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use std::sync::Arc;

/// A key, a certificate or a secret could not be created, read or used.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}: {reason}")]
pub struct CredentialsError {
    /// The action that failed.
    pub action: &'static str,
    pub reason: String,
}

/// Returns a function that turns the error of `action` into a [`CredentialsError`].
pub fn credentials_error<E: std::fmt::Display>(
    action: &'static str,
) -> impl FnOnce(E) -> CredentialsError {
    move |error| CredentialsError { action, reason: error.to_string() }
}

/// The cryptography of all TLS connections: ring.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum algorithms, but the alternative needs CMake"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes [`provider`] the default of HTTP clients, unless the process has one already.
pub fn install_provider() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// Parses the certificates of a PEM text, which must have at least one.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.map_err(credentials_error("read a certificate"))?;
    if all.is_empty() {
        return Err(credentials_error("read a certificate")("the file has none"));
    }
    Ok(all)
}

/// Whether a PEM key is known to belong to another certificate. A key that [`provider`] cannot read may
/// still suit another library.
pub fn is_key_of_other_certificate(certificate: &str, key: &str) -> bool {
    let (Ok(chain), Ok(key)) =
        (certificates(certificate), PrivateKeyDer::from_pem_slice(key.as_bytes()))
    else {
        return false;
    };
    matches!(
        CertifiedKey::from_der(chain, key, &provider()),
        Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch))
    )
}

/// The certificate that a client presents to a gateway that requires one, as PEM.
#[derive(Clone)]
pub struct ClientCertificate {
    /// The certificate and its chain.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// Creates a configuration that trusts nobody. It serves only to detect whether a server uses TLS.
pub fn client_config_without_roots() -> Result<ClientConfig, CredentialsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(credentials_error("set TLS up"))?;
    let no_roots = RootCertStore::empty();
    Ok(builder.with_root_certificates(no_roots).with_no_client_auth())
}

/// Creates a configuration that trusts certificates of these authorities (PEM). Their validity is
/// checked by the machine's clock.
pub fn client_config(
    authorities: &str,
    certificate: Option<&ClientCertificate>,
) -> Result<ClientConfig, CredentialsError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(authorities)? {
        let added = roots.add(authority);
        added.map_err(credentials_error("use the authority's certificate"))?;
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(credentials_error("set TLS up"))?;
    let builder = builder.with_root_certificates(roots);
    let mut config = match certificate {
        None => builder.with_no_client_auth(),
        Some(certificate) => {
            let key = PrivateKeyDer::from_pem_slice(certificate.key.as_bytes());
            let key = key.map_err(credentials_error("read the client's key"))?;
            let chain = certificates(&certificate.certificate)?;
            let config = builder.with_client_auth_cert(chain, key);
            config.map_err(credentials_error("use the client's certificate with its key"))?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}
