//! The cluster's certificate authority. It signs the certificates with which nodes authenticate to
//! each other.
//!
//! Its private key is in no log and no snapshot. The node that initializes the cluster stores it,
//! and every voter of the registry fetches a copy. Its certificate is public and is in the
//! registry.
//!
//! The key stays out of Raft, whose log and snapshots reach every process. Its file is not
//! encrypted, because the decryption key would have to be stored beside it.

use super::{
    node_identity::{CertificateRequest, NodeCredentials, generate_key, public_key_bytes},
    peer_tls::parse_certificate,
};
use data_encoding::HEXLOWER;
use net::tls::{CredentialsError, credentials_error};
use proto::id::ClusterId;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
    date_time_ymd,
};
use std::time::Duration;

/// The validity of an authority's certificate: longer than any cluster runs.
const VALIDITY_YEARS: i32 = 60;
/// The validity of a node's certificate. It is renewed when a third of that remains. So a cluster
/// continues for at least ten days while no node can reach the authority, and a stolen certificate
/// is usable for at most thirty days.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(24 * 30);
/// A certificate is valid from this long before it is signed, so that nodes whose clocks are behind
/// accept it.
const BACKDATED_BY: Duration = Duration::from_hours(1);
/// The maximum number of host names in a node's certificate.
const MAX_NAMES: usize = 32;

pub struct CertificateAuthority {
    key: KeyPair,
}

impl CertificateAuthority {
    /// Creates an authority with a new key.
    pub fn generate() -> Result<Self, CredentialsError> {
        let key = generate_key().map_err(credentials_error("create the authority's key"))?;
        Ok(Self { key })
    }

    /// Loads the authority that has this private key.
    pub fn from_key_pem(pem: &str) -> Result<Self, CredentialsError> {
        let key = KeyPair::from_pem(pem).map_err(credentials_error("read the authority's key"))?;
        Ok(Self { key })
    }

    /// The private key, for storage.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// Creates a certificate with which others can verify its signatures, as PEM.
    pub fn certificate(&self) -> Result<String, CredentialsError> {
        let certificate = self.params().self_signed(&self.key);
        let certificate =
            certificate.map_err(credentials_error("sign the authority's certificate"))?;
        Ok(certificate.pem())
    }

    /// Certifies the key of this authority's successor, as PEM.
    pub fn cross_sign(&self, next: &Self) -> Result<String, CredentialsError> {
        let mut params = next.params();
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&next.key, &Issuer::new(self.params(), &self.key));
        Ok(certificate.map_err(credentials_error("sign the next authority's key"))?.pem())
    }

    /// Whether `certificate` (PEM) has this authority's key.
    pub(super) fn owns(&self, certificate: &str) -> bool {
        parse_certificate(certificate).is_ok_and(|certificate| {
            webpki::anchor_from_trusted_cert(&certificate).is_ok_and(|anchor| {
                anchor.subject_public_key_info.ends_with(self.key.public_key_raw())
            })
        })
    }

    /// Signs the certificate of a node.
    pub(super) fn sign(
        &self,
        cluster: ClusterId,
        request: &CertificateRequest,
        at_millis: u64,
        lifetime: Duration,
    ) -> Result<SignedCertificate, CredentialsError> {
        let public_key = PublicKey::read(&request.public_key)?;
        let identity_names =
            [super::cluster_name(cluster), super::node_name(cluster, request.node)];
        // A node must not get a name that identifies another node.
        let requested_names =
            request.names.iter().take(MAX_NAMES).filter(|name| !super::is_atoll_name(name));
        let names: Vec<String> =
            identity_names.into_iter().chain(requested_names.cloned()).collect();
        let mut params =
            CertificateParams::new(names).map_err(credentials_error("read the node's names"))?;
        let mut name = DistinguishedName::new();
        name.push(DnType::CommonName, format!("node {}", request.node));
        params.distinguished_name = name;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let epoch = date_time_ymd(1970, 1, 1);
        let now = Duration::from_millis(at_millis);
        params.not_before = epoch + now.saturating_sub(BACKDATED_BY);
        params.not_after = epoch + (now + lifetime);
        let issuer = Issuer::new(self.params(), &self.key);
        let signed = params.signed_by(&public_key, &issuer);
        Ok(SignedCertificate {
            certificate: signed.map_err(credentials_error("sign the node's certificate"))?.pem(),
            not_after_millis: (now + lifetime).as_millis() as u64,
        })
    }

    /// Issues the credentials of a node.
    pub fn issue_credentials(
        &self,
        cluster: ClusterId,
        request: &CertificateRequest,
        at_millis: u64,
        lifetime: Duration,
    ) -> Result<NodeCredentials, CredentialsError> {
        let signed = self.sign(cluster, request, at_millis, lifetime)?;
        Ok(NodeCredentials {
            cluster,
            authority: self.certificate()?,
            certificate: signed.certificate,
            names: request.names.clone(),
            not_after_millis: signed.not_after_millis,
            signed_at_millis: at_millis,
            gossip: HEXLOWER.encode(&self.gossip_key()),
            other_gossip: None,
            rotation_step: 0,
        })
    }

    /// The key that authenticates gossip. It is derived from the private key, so every node that
    /// may sign knows it.
    pub(super) fn gossip_key(&self) -> [u8; 32] {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.key.serialized_der());
        let tag = ring::hmac::sign(&key, b"atoll gossip 1");
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// The parameters of the authority's certificate. The name is derived from the key, so two
    /// authorities never have the same name.
    fn params(&self) -> CertificateParams {
        let digest = ring::digest::digest(&ring::digest::SHA256, self.key.public_key_raw());
        let digits = HEXLOWER.encode(&digest.as_ref()[..8]);
        let mut name = DistinguishedName::new();
        name.push(DnType::OrganizationName, "Atoll");
        name.push(DnType::CommonName, format!("authority {digits}"));
        let mut params = CertificateParams::default();
        params.distinguished_name = name;
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2020 + VALIDITY_YEARS, 1, 1);
        // Each rotation makes the chain to this authority longer.
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }
}

pub(super) struct SignedCertificate {
    pub(super) certificate: String,
    pub(super) not_after_millis: u64,
}

/// A node's public key from a request.
struct PublicKey(Vec<u8>);

impl PublicKey {
    /// Parses an uncompressed point of the curve.
    fn read(digits: &str) -> Result<Self, CredentialsError> {
        let bytes = public_key_bytes(digits);
        let invalid_key =
            || credentials_error("read the node's public key")("it is not a P-256 key");
        bytes.map(Self).ok_or_else(invalid_key)
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}
