//! TLS for links between regions. QUIC requires TLS, so nodes of an insecure cluster use
//! certificates that prove nothing.

use super::peer_tls::{LinkTlsIdentity, PeerSecurity, disable_session_resumption};
use net::tls::{CredentialsError, credentials_error, provider};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    version::TLS13,
};
use std::sync::Arc;

/// The ALPN protocol. Both ends must name it, so that no other protocol is mistaken for a link.
const PROTOCOL: &[u8] = b"atoll-link/1";
/// The name in the certificates of an insecure cluster.
const INSECURE_NAME: &str = "atoll";

/// The TLS configuration of this node's links.
pub struct LinkTlsConfig {
    /// For links that other nodes open.
    pub server: ServerConfig,
    /// For links that this node opens.
    pub client: ClientConfig,
    /// The name that the other end's certificate must have.
    pub name: String,
    secured: bool,
}

impl LinkTlsConfig {
    /// Whether the other end has to present a certificate.
    pub const fn is_secured(&self) -> bool {
        self.secured
    }
}

impl PeerSecurity {
    /// Builds the configuration for links, with the same credentials as connections within the
    /// region.
    pub fn link_configs(&self) -> Result<LinkTlsConfig, CredentialsError> {
        let mut configs = match self.link_identity() {
            LinkTlsIdentity::None => insecure_config()?,
            LinkTlsIdentity::Certificate { server, client, name } => LinkTlsConfig {
                server: ServerConfig::clone(&server),
                client: ClientConfig::clone(&client),
                name,
                secured: true,
            },
        };
        configs.server.alpn_protocols = vec![PROTOCOL.to_vec()];
        configs.client.alpn_protocols = vec![PROTOCOL.to_vec()];
        configs.client.resumption = Resumption::disabled();
        disable_session_resumption(&mut configs.server);
        Ok(configs)
    }
}

fn insecure_config() -> Result<LinkTlsConfig, CredentialsError> {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed([INSECURE_NAME.to_owned()])
            .map_err(credentials_error("create a certificate"))?;
    let key = PrivateKeyDer::try_from(signing_key.serialize_der());
    let key =
        key.map_err(|error| credentials_error("create a key")(std::io::Error::other(error)))?;
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(credentials_error("set TLS up"))?
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key)
        .map_err(credentials_error("use a certificate"))?;
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(credentials_error("set TLS up"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider())))
        .with_no_client_auth();
    Ok(LinkTlsConfig { server, client, name: INSECURE_NAME.into(), secured: false })
}

/// Accepts every certificate, for insecure clusters.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("links use TLS 1.3 only".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
