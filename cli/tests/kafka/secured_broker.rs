//! A broker that requires TLS, and a password, a token or a client certificate.

use super::{
    collect_delivery_reports, encode_number, ensure_topic, read_numbers,
    tokens::{CLIENT_SECRET, SCOPE, TokenServer, create_token},
    topic_config, wait_until,
};
use kafka::{
    BrokerConfig, BrokerCredentials, BrokerSecurity, BrokerTls, ClientCertificate,
    ClientCredentials, KafkaCompression, SaslMechanism, Secret, TokenLogin, TokenSource,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use replication::link::ReadStart;
use shards::region_log::{
    LogPartition, LogReadEvent, RecordTag, RegionLogReader as _, RegionLogWriter as _,
    kafka::{KafkaReader, KafkaWriter},
};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};
use test_harness::{broker::KafkaBroker, process::wait_for, single_node::SingleNode};

const PASSWORD: &str = "s3cret-of-eu";

/// Creates a certificate authority and a key for this machine with a certificate of that authority.
/// Returns the path of the authority's certificate and the path of the key with its certificates. Also
/// writes `client.pem` and `client.key`.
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
    let client_key = KeyPair::generate().unwrap();
    let client_certificate = CertificateParams::new(vec!["atoll".to_owned()]).unwrap();
    let client_certificate = client_certificate.signed_by(&client_key, &issuer).unwrap();
    fs::write(folder.join("client.pem"), client_certificate.pem()).unwrap();
    fs::write(folder.join("client.key"), client_key.serialize_pem()).unwrap();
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

/// Creates a topic, writes a record and reads it.
fn check_round_trip(name: &str, brokers: &BrokerConfig) {
    let topic = topic_config(name);
    ensure_topic(&topic, brokers).unwrap();
    let mut writer = KafkaWriter::open(brokers, &topic.name).unwrap();
    writer.send(LogPartition(1), RecordTag(7), &encode_number(7)).unwrap();
    let mut delivered = BTreeSet::new();
    wait_until("the record to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == 1
    });
    let mut reader = KafkaReader::open(brokers, &topic.name).unwrap();
    reader.read(LogPartition(1), ReadStart::Beginning).unwrap();
    assert_eq!(read_numbers(&mut reader, 1), [7]);
}

#[test]
fn records_are_delivered_with_passwords_tokens_and_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let Some((broker, authority_file)) = start_broker("guarded", folder) else {
        return;
    };
    let with_password = |mechanism| broker_config(&broker, &authority_file, mechanism, PASSWORD);
    let tls = BrokerTls { ca_file: Some(authority_file.clone()), client_certificate: None };
    let with_token = |source| {
        let login = TokenLogin { source, extensions: vec![("pool".into(), "eu".into())] };
        let credentials = BrokerCredentials::Token(Box::new(login));
        let security = BrokerSecurity::SaslSsl(tls.clone(), credentials);
        BrokerConfig { security, ..BrokerConfig::plaintext(broker.address()) }
    };
    let with_token_file = |name: &str, token: &str| {
        fs::write(folder.join(name), format!("{token}\n")).unwrap();
        with_token(TokenSource::File(folder.join(name)))
    };
    let token_server = TokenServer::start();
    let with_client_secret = |secret: &str| {
        with_token(TokenSource::ClientCredentials(ClientCredentials {
            token_url: token_server.url.clone(),
            client_id: "atoll".into(),
            client_secret: Secret(secret.into()),
            scope: Some(SCOPE.into()),
            ca_file: None,
        }))
    };
    let with_certificate = |client_certificate| BrokerConfig {
        security: BrokerSecurity::Ssl(BrokerTls { client_certificate, ..tls.clone() }),
        ..BrokerConfig::plaintext(broker.mutual_tls_address())
    };
    let certificate = ClientCertificate {
        certificate_file: folder.join("client.pem"),
        key_file: folder.join("client.key"),
    };
    let compression = KafkaCompression::Gzip;
    for (name, brokers) in [
        ("plain", BrokerConfig { compression, ..with_password(SaslMechanism::Plain) }),
        ("scram-256", with_password(SaslMechanism::ScramSha256)),
        ("scram-512", with_password(SaslMechanism::ScramSha512)),
        ("certificate", with_certificate(Some(certificate))),
        ("token-file", with_token_file("valid", &create_token(3_600))),
        ("client-credentials", with_client_secret(CLIENT_SECRET)),
    ] {
        check_round_trip(name, &brokers);
    }

    // A client renews its token although nothing polls it.
    let issued = token_server.issued_count();
    let idle_reader = KafkaReader::open(&with_client_secret(CLIENT_SECRET), "none").unwrap();
    wait_for("renewed tokens", || (token_server.issued_count() >= issued + 3).then_some(()));
    drop(idle_reader);

    let other_folder = tempfile::tempdir().unwrap();
    let (other_authority, _) = create_certificates(other_folder.path());
    let expired_token = create_token(-3_600);
    let scram = SaslMechanism::ScramSha512;
    let refused = [
        (broker_config(&broker, &authority_file, scram, "an0ther"), "invalid credentials"),
        (broker_config(&broker, &other_authority, scram, PASSWORD), "certificate verify failed"),
        (BrokerConfig::plaintext(broker.address()), "brokers are down"),
        (with_certificate(None), "certificate"),
        (with_token_file("expired", &expired_token), "invalid_token"),
        (with_token_file("damaged", "an0ther\u{e9}"), "a character that Kafka does not allow"),
        (with_client_secret("an0ther"), "401 Unauthorized with invalid_client"),
    ];
    let secrets = [PASSWORD, "an0ther", &expired_token];
    thread::scope(|scope| {
        for (brokers, reason) in &refused {
            scope.spawn(move || {
                let error = ensure_topic(&topic_config("refused"), brokers).unwrap_err();
                let text = format!("{error} {brokers:?}");
                assert!(error.to_string().contains(reason), "{text}");
                assert!(!secrets.iter().any(|secret| text.contains(secret)), "{text}");
            });
        }
        check_sources(&broker, folder, &with_password(scram));
    });
}

/// Sources read records and write dead letters with a token and with a certificate.
fn check_sources(broker: &KafkaBroker, folder: &Path, brokers: &BrokerConfig) {
    let topic = topic_config("sources");
    ensure_topic(&topic, brokers).unwrap();
    let mut writer = KafkaWriter::open(brokers, &topic.name).unwrap();
    for record in [r#"{"id": 1, "n": "seven"}"#, r#"{"id": 2, "n": 7}"#] {
        writer.send(LogPartition(1), RecordTag(7), &record.into()).unwrap();
    }
    let token_file = folder.join("of-source");
    fs::write(&token_file, create_token(-3_600)).unwrap();
    let node = SingleNode::start_with(|mut command| {
        command
            .env("ATOLL_KAFKA__TOKEN__BROKERS", format!("[\"{}\"]", broker.address()))
            .env("ATOLL_KAFKA__TOKEN__SECURITY", "sasl_ssl")
            .env("ATOLL_KAFKA__TOKEN__MECHANISM", "OAUTHBEARER")
            .env("ATOLL_KAFKA__TOKEN__COMPRESSION", "gzip")
            .env("ATOLL_KAFKA__TOKEN__CREDENTIALS", "lab")
            .env("ATOLL_KAFKA__MUTUAL__BROKERS", format!("[\"{}\"]", broker.mutual_tls_address()))
            .env("ATOLL_KAFKA__MUTUAL__SECURITY", "ssl")
            .env("ATOLL_KAFKA__MUTUAL__CREDENTIALS", "lab")
            .env("ATOLL_CREDENTIALS__LAB__TOKEN_FILE", &token_file)
            .env("ATOLL_CREDENTIALS__LAB__CERTIFICATE_FILE", folder.join("client.pem"))
            .env("ATOLL_CREDENTIALS__LAB__KEY_FILE", folder.join("client.key"))
            .env("ATOLL_CREDENTIALS__LAB__CA_FILE", folder.join("ca.pem"));
        command
    });
    node.apply(&format!(
        "
project: lab
entities: [{{ name: thing, keys: [{{ name: id, type: int64 }}] }}]
sources:
  - {{ name: token, topic: {0}, brokers: token }}
  - {{ name: mutual, topic: {0}, brokers: mutual }}
views:
  - {{ name: token, entity: thing, from: {{ source: token }}, features: [{{ name: n, type: int64 }}] }}
  - {{ name: mutual, entity: thing, from: {{ source: mutual }}, features: [{{ name: n, type: int64 }}] }}
",
        topic.name
    ));
    let status = |source| node.atoll(&["ingest", "status", source]).expect_success();
    wait_for("the expired token", || status("token").contains("invalid_token").then_some(()));
    fs::write(&token_file, create_token(3_600)).unwrap();
    for source in ["token", "mutual"] {
        wait_for("the row", || (node.row(source, 2)["n"][0] == 7).then_some(()));
        let letters = format!("atoll.dead.{source}");
        let mut reader = KafkaReader::open(brokers, &letters).unwrap();
        reader.read(LogPartition(0), ReadStart::Beginning).unwrap();
        wait_until("the dead letter", || {
            let events = reader.poll(Duration::from_millis(100));
            events.iter().any(|event| matches!(event, LogReadEvent::Record { .. }))
        });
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
