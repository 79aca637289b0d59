//! A broker that requires TLS and a password.

use super::{
    collect_delivery_reports, encode_number, ensure_topic, read_numbers, topic_config, wait_until,
};
use kafka::{BrokerConfig, BrokerCredentials, BrokerSecurity, BrokerTls, SaslMechanism, Secret};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use replication::link::ReadStart;
use shards::region_log::{
    LogPartition, RecordTag, RegionLogReader as _, RegionLogWriter as _,
    kafka::{KafkaReader, KafkaWriter},
};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};
use test_harness::{broker::KafkaBroker, process::wait_for, single_node::SingleNode};

const PASSWORD: &str = "s3cret-of-eu";

/// Creates a certificate authority and a key for this machine with a certificate of that authority.
/// Returns the path of the authority's certificate and the path of the key with its certificates.
fn create_certificates(folder: &Path) -> (PathBuf, PathBuf) {
    let authority_key = KeyPair::generate().unwrap();
    let mut authority_params = CertificateParams::new(Vec::new()).unwrap();
    // If the authority and the broker's certificate had the same name, clients would treat the
    // broker's certificate as self-signed.
    authority_params.distinguished_name.push(DnType::CommonName, "authority");
    authority_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority_certificate = authority_params.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(authority_params, &authority_key);
    let broker_key = KeyPair::generate().unwrap();
    let broker_certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let broker_certificate = broker_certificate.signed_by(&broker_key, &issuer).unwrap();
    let authority_file = folder.join("ca.pem");
    let keys_file = folder.join("broker.pem");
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
    let credentials = BrokerCredentials::Password {
        mechanism,
        username: "atoll".to_owned(),
        password: Secret(password.to_owned()),
    };
    let tls = BrokerTls { ca_file: Some(authority_file.to_owned()), client_certificate: None };
    BrokerConfig {
        security: BrokerSecurity::SaslSsl(tls, credentials),
        ..BrokerConfig::plaintext(broker.address())
    }
}

/// Starts a broker, unless the tests cannot use one. Returns it with the path of its authority's
/// certificate.
fn start_broker(name: &str, folder: &Path) -> Option<(KafkaBroker, PathBuf)> {
    if !cfg!(feature = "kafka-tls") {
        let reason =
            "built without the feature kafka-tls: install pkg-config and the headers of OpenSSL";
        test_harness::skip(reason);
        return None;
    }
    let (authority_file, keys_file) = create_certificates(folder);
    let broker = KafkaBroker::start_secured(name, keys_file, PASSWORD)?;
    Some((broker, authority_file))
}

#[test]
fn records_are_delivered_over_a_broker_with_tls_and_password() {
    let folder = tempfile::tempdir().unwrap();
    let Some((broker, authority_file)) = start_broker("guarded", folder.path()) else {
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
        writer.send(LogPartition(1), RecordTag(7), &encode_number(7)).unwrap();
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
            broker_config(&broker, &authority_file, SaslMechanism::ScramSha512, "another"),
            "invalid credentials",
        ),
        (
            broker_config(&broker, &other_authority, SaslMechanism::ScramSha512, PASSWORD),
            "certificate verify failed",
        ),
        (BrokerConfig::plaintext(broker.address()), "brokers are down"),
    ];
    for (brokers, reason) in refused {
        let error = ensure_topic(&topic_config("refused"), &brokers).unwrap_err().to_string();
        println!("{error}");
        assert!(error.contains(reason) && !error.contains(PASSWORD), "{error}");
    }
}

#[test]
fn source_is_read_with_its_credentials_and_follows_their_files() {
    let folder = tempfile::tempdir().unwrap();
    let Some((broker, authority_file)) = start_broker("guarded-source", folder.path()) else {
        return;
    };
    let brokers = broker_config(&broker, &authority_file, SaslMechanism::Plain, PASSWORD);
    let topic = topic_config("source");
    ensure_topic(&topic, &brokers).unwrap();
    let mut writer = KafkaWriter::open(&brokers, &topic.name).unwrap();
    let record = r#"{"id": 1, "n": 7}"#.into();
    writer.send(LogPartition(1), RecordTag(7), &record).unwrap();
    let set_password =
        |name: &str, password| fs::write(folder.path().join(name), password).unwrap();
    let node = SingleNode::start_with(|mut command| {
        for (name, password) in [("right", PASSWORD), ("wrong", "an0ther")] {
            set_password(name, password);
            let section = name.to_uppercase();
            let kafka = |key| format!("ATOLL_KAFKA__{section}__{key}");
            let credentials = |key| format!("ATOLL_CREDENTIALS__{section}__{key}");
            command
                .env(kafka("BROKERS"), format!("[\"{}\"]", broker.address()))
                .env(kafka("SECURITY"), "sasl_ssl")
                .env(kafka("MECHANISM"), "SCRAM-SHA-512")
                .env(kafka("CREDENTIALS"), name)
                .env(credentials("USERNAME"), "atoll")
                .env(credentials("PASSWORD_FILE"), folder.path().join(name))
                .env(credentials("CA_FILE"), &authority_file);
        }
        command
    });
    node.apply(&format!(
        "
project: lab
entities: [{{ name: thing, keys: [{{ name: id, type: int64 }}] }}]
sources:
  - {{ name: right, topic: {0}, brokers: right }}
  - {{ name: wrong, topic: {0}, brokers: wrong }}
views:
  - {{ name: right, entity: thing, from: {{ source: right }}, features: [{{ name: n, type: int64 }}] }}
  - {{ name: wrong, entity: thing, from: {{ source: wrong }}, features: [{{ name: n, type: int64 }}] }}
",
        topic.name
    ));
    wait_for("the row", || (node.row("right", 1)["n"][0] == 7).then_some(()));
    let status = wait_for("a problem of the source", || {
        let status = node.atoll(&["ingest", "status", "wrong"]).expect_success();
        status.contains("\n! wrong on ").then_some(status)
    });
    for part in [topic.name.as_str(), "invalid credentials"] {
        assert!(status.lines().last().unwrap().contains(part), "{status}");
    }
    assert!(!status.contains("an0ther"), "{status}");

    // A client keeps its password and its connections, so only a new one can notice a wrong password.
    set_password("right", "an0ther");
    set_password("wrong", PASSWORD);
    wait_for("the row with the new password", || (node.row("wrong", 1)["n"][0] == 7).then_some(()));
    wait_for("the first source to connect anew", || {
        let status = node.atoll(&["ingest", "status", "right"]).expect_success();
        status.contains("invalid credentials").then_some(())
    });
}
