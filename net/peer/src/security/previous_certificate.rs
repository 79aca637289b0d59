//! Checks whether an earlier certificate of a node, which may have expired, proves the node's
//! identity.

use super::peer_tls::parse_certificate;
use proto::id::{ClusterId, NodeId};
use rustls::pki_types::{ServerName, UnixTime};
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

pub struct PreviousCertificate<'a> {
    /// The certificate, as PEM.
    pub certificate: &'a str,
    /// A time at which the certificate was valid.
    pub at_millis: u64,
}

impl PreviousCertificate<'_> {
    /// Whether one in `authority` (PEM) signed the certificate for `node` of `cluster` and for
    /// `public_key` (the bytes of the point). A new certificate for the same key is useless to
    /// anyone who does not have the private key.
    pub fn is_signed_by(
        &self,
        authority: &str,
        cluster: ClusterId,
        node: NodeId,
        public_key: &[u8],
    ) -> bool {
        let checked = || {
            let authorities = net::tls::certificates(authority).ok()?;
            let anchors =
                authorities.iter().map(|authority| anchor_from_trusted_cert(authority).ok());
            let anchors: Vec<_> = anchors.collect::<Option<_>>()?;
            let certificate_der = parse_certificate(self.certificate).ok()?;
            let end_entity = EndEntityCert::try_from(&certificate_der).ok()?;
            let algorithms = net::tls::provider();
            let algorithms = algorithms.signature_verification_algorithms.all;
            let time = UnixTime::since_unix_epoch(Duration::from_millis(self.at_millis));
            let usage = KeyUsage::client_auth();
            let signed =
                end_entity.verify_for_usage(algorithms, &anchors, &[], time, usage, None, None);
            signed.ok()?;
            let name = ServerName::try_from(super::node_name(cluster, node)).ok()?;
            end_entity.verify_is_valid_for_subject_name(&name).ok()?;
            end_entity.subject_public_key_info().ends_with(public_key).then_some(())
        };
        checked().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            CERTIFICATE_LIFETIME, CertificateAuthority, CertificateRequest, generate_key_pair,
            node_identity::decode_hex,
        },
        *,
    };

    const LONG_AGO: u64 = 1_700_000_000_000;

    #[test]
    fn previous_certificate_proves_only_the_same_node_with_the_same_key() {
        let authority = CertificateAuthority::generate().unwrap();
        let other = CertificateAuthority::generate().unwrap();
        let (_, public_key) = generate_key_pair().unwrap();
        let request = CertificateRequest {
            node: NodeId(7),
            public_key: public_key.clone(),
            names: Vec::new(),
        };
        let credentials = authority
            .issue_credentials(ClusterId(1), &request, LONG_AGO, CERTIFICATE_LIFETIME)
            .unwrap();
        let key = decode_hex(&public_key).unwrap();
        let another_key = decode_hex(&generate_key_pair().unwrap().1).unwrap();
        let issuing_authority = authority.certificate().unwrap();
        let other_authority = other.certificate().unwrap();
        let check = |authority: &str, cluster, node, at_millis, key: &[u8]| {
            let earlier = PreviousCertificate { certificate: &credentials.certificate, at_millis };
            earlier.is_signed_by(authority, ClusterId(cluster), NodeId(node), key)
        };
        assert!(check(&issuing_authority, 1, 7, LONG_AGO, &key));
        assert!(!check(&other_authority, 1, 7, LONG_AGO, &key));
        assert!(!check(&issuing_authority, 2, 7, LONG_AGO, &key));
        assert!(!check(&issuing_authority, 1, 8, LONG_AGO, &key));
        assert!(!check(&issuing_authority, 1, 7, LONG_AGO, &another_key));
        assert!(!check(&issuing_authority, 1, 7, 0, &key));
    }
}
