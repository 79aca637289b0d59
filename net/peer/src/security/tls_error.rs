//! Explains TLS errors between nodes, and says what to change.

use std::io;

/// The state of this node's certificate by its own clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnCertificate {
    Valid,
    MissingOrExpired,
}

/// Whether the other node has said that it does not trust the authority of this node's certificate.
pub fn is_unknown_authority_alert(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(inner, Some(rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA)))
}

/// Replaces the error's text by an explanation, if there is one. A node with a wrong clock takes the
/// certificates of all others for invalid, so their owners must not replace them.
pub fn explain_tls_error(error: io::Error, own_certificate: OwnCertificate) -> io::Error {
    use rustls::{AlertDescription as Alert, CertificateError as Bad, Error};
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let explanation = match inner {
        Some(Error::InvalidCertificate(bad)) => match bad {
            Bad::Expired | Bad::ExpiredContext { .. } => {
                "the other node's certificate has expired; put a new join token into its cluster.join_token_file and restart that node"
            }
            Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
                "the other node's certificate is not valid yet by this node's clock, so the clock of this node is behind; correct it (chronyc tracking)"
            }
            Bad::UnknownIssuer | Bad::BadSignature => {
                "the other node's certificate belongs to another cluster; correct the addresses in the settings"
            }
            Bad::NotValidForName | Bad::NotValidForNameContext { .. } => {
                "the other node's certificate does not belong to a node of this cluster; correct the addresses in the settings"
            }
            _ => return error,
        },
        Some(Error::AlertReceived(alert)) => match alert {
            // A node also sends this alert for a certificate that is not valid yet by its clock.
            Alert::CertificateExpired if own_certificate == OwnCertificate::Valid => {
                "the clock of the other node is wrong: it takes this node's certificate for expired or not yet valid, but the certificate is valid; correct the clock of the other node (chronyc tracking)"
            }
            Alert::CertificateExpired => {
                "the other node reports that this node's certificate has expired; put a new join token into cluster.join_token_file and restart this node"
            }
            Alert::UnknownCA | Alert::DecryptError | Alert::BadCertificate => {
                "the other node reports that this node's certificate belongs to another cluster; correct the addresses in the settings or, if this node has missed `atoll authority rotate`, put a join token into cluster.join_token_file"
            }
            _ => return error,
        },
        Some(Error::InvalidMessage(_)) => {
            "the other node does not use TLS; it belongs to no cluster yet, or to an insecure one"
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, explanation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{AlertDescription, Error};

    #[test]
    fn node_with_a_valid_certificate_is_not_told_to_replace_it() {
        let explain = |own_certificate| {
            let alert = Error::AlertReceived(AlertDescription::CertificateExpired);
            explain_tls_error(io::Error::other(alert), own_certificate).to_string()
        };
        let valid = explain(OwnCertificate::Valid);
        assert!(valid.contains("correct the clock of the other node"), "{valid}");
        let expired = explain(OwnCertificate::MissingOrExpired);
        assert!(expired.contains("put a new join token"), "{expired}");
    }
}
