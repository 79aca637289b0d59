//! Authentication between nodes: the cluster's certificate authority, certificates, and secrets on
//! disk.
//!
//! A cluster without security has none of these. `gateway::access` decides which clients may call.

mod certificate_authority;
mod node_identity;

mod authority_storage;
mod join_token;
mod previous_certificate;

mod link_tls;
mod peer_tls;
mod process_runs;
mod removed_nodes;
mod tls_error;

mod gossip_socket;

mod tls_listener;

pub use authority_storage::{
    AUTHORITY_KEY, AuthorityKeys, create_authority, load_authority_certificate,
};
pub use certificate_authority::{CERTIFICATE_LIFETIME, CertificateAuthority};
pub use gossip_socket::{AuthenticatedUdpSocket, GossipAuthentication, GossipKeys};
pub use join_token::{JoinToken, JoinTokenError};
pub use link_tls::LinkTlsConfig;
pub use net::tls::CredentialsError;
pub use node_identity::{
    AUTHORITY, CertificateRequest, NodeCredentials, NodeIdentity, NodeKey, OWN_SECRETS,
    SecretStore, public_key_bytes,
};
pub use peer_tls::{AcceptedPeerConnection, PeerProof, PeerSecurity};
pub use previous_certificate::PreviousCertificate;
pub(crate) use process_runs::ConnectedRun;
pub use process_runs::{ProcessRunTable, describe_second_process};
pub use removed_nodes::{Removal, RemovedNodeSet};
pub use tls_listener::{ServerTlsError, ServerTlsIdentity, SharedTlsAcceptor, TlsListener};

#[cfg(test)]
pub(crate) use node_identity::generate_key_pair;

use proto::id::{ClusterId, NodeId};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::CertificateDer;

/// The secret with a cluster's first token. The node that initialized the cluster has it until an
/// administrator removes it.
pub const FIRST_TOKEN: &str = "first-admin-token";

/// Returns 256 bits from the kernel's cryptographic random number generator.
pub fn random_bits() -> [u8; 32] {
    let mut bits = [0; 32];
    SystemRandom::new().fill(&mut bits).expect("a machine without randomness cannot run a node");
    bits
}

/// The end of the names in the certificates of nodes. They identify a node by cluster and id, not by
/// address: addresses change, and other nodes report them.
const SUFFIX: &str = ".atoll";

/// The name that every node of a cluster has.
fn cluster_name(cluster: ClusterId) -> String {
    format!("nodes.{cluster}{SUFFIX}")
}

/// The name that only one node has.
fn node_name(cluster: ClusterId, node: NodeId) -> String {
    format!("{node}.{cluster}{SUFFIX}")
}

/// The node that a certificate from the authority identifies.
pub(crate) fn certified_node(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    certificate
        .valid_dns_names()
        .filter(|name| is_atoll_name(name))
        .find_map(|name| name.split_once('.')?.0.parse().ok())
}

/// Whether a name is reserved for the nodes of a cluster.
fn is_atoll_name(name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let label = name.strip_suffix(SUFFIX).and_then(|rest| rest.rsplit('.').next());
    // Other names may have the suffix too, such as that of a pod in a Kubernetes Service `atoll`.
    label.is_some_and(|label| {
        let cluster = label.parse::<ClusterId>();
        label.contains('*') || cluster.is_ok_and(|cluster| cluster.to_string() == label)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_a_cluster_id_are_reserved() {
        let cluster = ClusterId(0xab);
        for name in [
            cluster_name(cluster),
            node_name(cluster, NodeId(7)).to_uppercase() + ".",
            format!("*.{cluster}.atoll"),
            "*.atoll".to_owned(),
        ] {
            assert!(is_atoll_name(&name), "{name}");
        }
        for name in ["atoll", "eu-0.atoll", "db.atoll", "eu-0.atoll.svc"] {
            assert!(!is_atoll_name(name), "{name}");
        }
    }
}
