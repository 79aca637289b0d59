//! Clients of a gateway that requires client certificates in addition to tokens.

use super::secured_test_nodes::{SecuredNodeOptions, SecuredTestNodes};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use std::path::PathBuf;
use test_harness::process::{CommandOutput, atoll, wait_for};

/// A certificate authority of the operator.
struct OperatorAuthority {
    name: &'static str,
    params: CertificateParams,
    key: KeyPair,
}

impl OperatorAuthority {
    fn new(name: &'static str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Self { name, params, key: KeyPair::generate().unwrap() }
    }

    fn certificate(&self) -> String {
        self.params.self_signed(&self.key).unwrap().pem()
    }

    /// Creates the files of a client's certificate and key. The certificate expires at the start of
    /// `expiry_year`.
    fn create_client_files(
        &self,
        nodes: &SecuredTestNodes,
        expiry_year: i32,
    ) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["client.example".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(expiry_year, 1, 1);
        let issuer = Issuer::new(self.params.clone(), &self.key);
        let certificate = params.signed_by(&key, &issuer).unwrap().pem();
        let name = format!("{}-{expiry_year}", self.name);
        let certificate = nodes[0].write_file(&format!("{name}.pem"), &certificate);
        (certificate, nodes[0].write_file(&format!("{name}.key"), &key.serialize_pem()))
    }
}

#[test]
fn gateway_with_client_ca_requires_client_certificates() {
    let mut nodes = SecuredTestNodes::new();
    let trusted_authority = OperatorAuthority::new("operator");
    let other_authority = OperatorAuthority::new("stranger");
    let file = tempfile::NamedTempFile::new().unwrap();
    let authority = file.path();
    std::fs::write(authority, trusted_authority.certificate()).unwrap();
    let options = SecuredNodeOptions {
        tls: &format!("client_ca_file = {authority:?}"),
        is_voter: true,
        ..SecuredNodeOptions::default()
    };
    let node = nodes.add_node("eu-0", &options);
    let admin_token = nodes.init_cluster(node);
    let list_tokens = |token: &str, client_certificate: Option<(PathBuf, PathBuf)>| {
        let mut command = atoll();
        command
            .args(["token", "list", "--token", token, "--gateway"])
            .arg(format!("https://127.0.0.1:{}", nodes[node].port))
            .arg("--ca-file")
            .arg(nodes.secret_path(node, "authority.pem"));
        if let Some((certificate, key)) = client_certificate {
            command.arg("--client-certificate-file").arg(certificate);
            command.arg("--client-key-file").arg(key);
        }
        CommandOutput::from(command.output().unwrap())
    };
    let valid_certificate = trusted_authority.create_client_files(&nodes, 2090);
    wait_for("a client with a certificate to be served", || {
        let output = list_tokens(&admin_token, Some(valid_certificate.clone()));
        (output.status == Some(0)).then_some(())
    });
    let without_certificate = list_tokens(&admin_token, None);
    without_certificate.expect_failure(1, &["no gateway answers", "CertificateRequired"]);
    let expired =
        list_tokens(&admin_token, Some(trusted_authority.create_client_files(&nodes, 2021)));
    expired.expect_failure(1, &["no gateway answers", "CertificateExpired"]);
    let foreign =
        list_tokens(&admin_token, Some(other_authority.create_client_files(&nodes, 2090)));
    foreign.expect_failure(1, &["no gateway answers", "UnknownCA"]);
    // A valid certificate does not replace a token.
    let without_valid_token = list_tokens(
        "atoll_0000000000000000_00",
        Some(trusted_authority.create_client_files(&nodes, 2091)),
    );
    without_valid_token.expect_failure(1, &["token"]);
}
