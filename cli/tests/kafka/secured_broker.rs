//! A broker that requires TLS and a password.

use crate::{
    collect_delivery_reports, encode_number, ensure_topic, read_numbers, topic_config, wait_until,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use replication::link::ReadStart;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};
use test_harness::broker::KafkaBroker;
use transport::region_log::{
    LogPartition, RecordTag, RegionLogReader as _, RegionLogWriter as _,
    kafka::{
        BrokerAuthority, BrokerConfig, BrokerCredentials, BrokerSecurity, KafkaReader, KafkaWriter,
        SaslMechanism,
    },
};

const PASSWORD: &str = "s3cret-of-eu";

/// Creates a certificate authority and a key for this machine with a certificate of that authority.
/// Returns the path of the authority's certificate and the path of the key with its certificates.
fn create_certificates(folder: &Path) -> (PathBuf, PathBuf) {
    let authority_key = KeyPair::generate().unwrap();
    let mut authority_params = CertificateParams::new(Vec::new()).unwrap();
    // If the authority and the broker's certificate had the same name, clients would treat the
    // broker's certificate as self-signed.
    authority_params
        .distinguished_name
        .push(DnType::CommonName, "authority");
    authority_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_certificate = authority_params.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(authority_params, &authority_key);
    let broker_key = KeyPair::generate().unwrap();
    let broker_certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let broker_certificate = broker_certificate.signed_by(&broker_key, &issuer).unwrap();
    let (authority_file, keys_file) = (folder.join("ca.pem"), folder.join("broker.pem"));
    fs::write(&authority_file, authority_certificate.pem()).unwrap();
    let chain = broker_certificate.pem() + &authority_certificate.pem();
    fs::write(&keys_file, broker_key.serialize_pem() + &chain).unwrap();
    (authority_file, keys_file)
}

fn broker_config(
    broker: &KafkaBroker,
    authority_file: &Path,
    mechanism: SaslMechanism,
    password: &str,
) -> BrokerConfig {
    let credentials = BrokerCredentials {
        mechanism,
        username: "atoll".to_owned(),
        password: password.to_owned(),
    };
    BrokerConfig {
        addresses: vec![broker.address()],
        security: BrokerSecurity::SaslSsl(
            BrokerAuthority(Some(authority_file.to_owned())),
            credentials,
        ),
    }
}

#[test]
fn records_are_delivered_over_a_broker_with_tls_and_password() {
    if !cfg!(feature = "kafka-tls") {
        let reason =
            "built without the feature kafka-tls: install pkg-config and the headers of OpenSSL";
        assert!(std::env::var("CI").as_deref() != Ok("true"), "{reason}");
        eprintln!("skipped: {reason}");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (authority_file, keys_file) = create_certificates(folder.path());
    let Some(broker) = KafkaBroker::start_secured("guarded", keys_file, PASSWORD) else {
        return;
    };
    let mechanisms = [
        ("plain", SaslMechanism::Plain),
        ("scram-256", SaslMechanism::ScramSha256),
        ("scram-512", SaslMechanism::ScramSha512),
    ];
    for (name, mechanism) in mechanisms {
        let brokers = broker_config(&broker, &authority_file, mechanism, PASSWORD);
        let topic = topic_config(name);
        ensure_topic(&topic, &brokers).unwrap();
        let mut writer = KafkaWriter::open(&brokers, &topic.name).unwrap();
        writer
            .send(LogPartition(1), RecordTag(7), &encode_number(7))
            .unwrap();
        let mut delivered = BTreeSet::new();
        wait_until("the record to be delivered", || {
            collect_delivery_reports(&mut writer, &mut delivered);
            delivered.len() == 1
        });
        let mut reader = KafkaReader::open(&brokers, &topic.name).unwrap();
        reader.read(LogPartition(1), ReadStart::Beginning).unwrap();
        assert_eq!(read_numbers(&mut reader, 1), [7]);
    }
    let other_folder = tempfile::tempdir().unwrap();
    let (other_authority, _) = create_certificates(other_folder.path());
    let refused = [
        (
            broker_config(
                &broker,
                &authority_file,
                SaslMechanism::ScramSha512,
                "another",
            ),
            "invalid credentials",
        ),
        (
            broker_config(
                &broker,
                &other_authority,
                SaslMechanism::ScramSha512,
                PASSWORD,
            ),
            "certificate verify failed",
        ),
        (
            BrokerConfig::plaintext(broker.address()),
            "brokers are down",
        ),
    ];
    for (brokers, reason) in refused {
        let error = ensure_topic(&topic_config("refused"), &brokers)
            .unwrap_err()
            .to_string();
        println!("{error}");
        assert!(
            error.contains(reason) && !error.contains(PASSWORD),
            "{error}"
        );
    }
}
