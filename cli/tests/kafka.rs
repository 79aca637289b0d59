//! Replication streams over a real Apache Kafka broker that `deploy/dev/kafka.sh` starts. While the
//! broker is frozen or killed, records arrive in order and exactly once. A reader reports when the
//! broker no longer has its position.
//!
//! If no broker is installed, the tests report themselves as skipped.

mod secured_broker;
mod slow_link;
mod stream;
mod tokens;
mod topics;

use self::stream::{StreamReceiver, StreamSender};
use bytes::Bytes;
use kafka::{BrokerConfig, BrokerCredentials, BrokerSecurity, BrokerTls, SaslMechanism, Secret};
use replication::link::{LinkState, ReadStart};
use shards::region_log::{
    DeliveryReport, LogPartition, LogReadEvent, PartitionFlow, RecordSendError, RecordTag,
    RegionLogReader, RegionLogWriter,
    kafka::{KafkaReader, KafkaWriter, TopicConfig, TopicError, topic_name},
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use test_harness::broker::KafkaBroker;

/// A client notices a frozen broker after four seconds. A killed broker needs the start time of its
/// JVM.
const TIMEOUT: Duration = Duration::from_secs(90);

fn topic_config(name: &str) -> TopicConfig {
    TopicConfig {
        name: topic_name("tests", name, None),
        partitions: 2,
        replication: None,
        retention_ms: 3_600_000,
    }
}

/// Creates the topic on a thread outside every async runtime, as a node does.
fn ensure_topic(topic: &TopicConfig, brokers: &BrokerConfig) -> Result<(), TopicError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    topic.ensure(brokers, runtime.handle())
}

/// After a freeze, a broker takes records again before its controller answers, so this waits for that.
fn create_topic(name: &str, brokers: &BrokerConfig) -> String {
    let topic = topic_config(name);
    let started = Instant::now();
    while let Err(error) = ensure_topic(&topic, brokers) {
        let is_unanswered = matches!(error, TopicError::Brokers { .. });
        assert!(is_unanswered && started.elapsed() < TIMEOUT, "{error}");
    }
    topic.name
}

fn encode_number(number: usize) -> Bytes {
    Bytes::from(number.to_le_bytes().to_vec())
}

/// Writes numbers in order and retries while the writer's queue is full. Returns the numbers that
/// were reported as delivered in this time.
fn write_numbers(writer: &mut KafkaWriter, numbers: std::ops::Range<usize>) -> BTreeSet<usize> {
    let mut delivered = BTreeSet::new();
    for value in numbers {
        while let Err(error) = writer.send(LogPartition(1), RecordTag(value), &encode_number(value))
        {
            assert_eq!(error, RecordSendError::Full);
            collect_delivery_reports(writer, &mut delivered);
        }
    }
    delivered
}

fn collect_delivery_reports(writer: &mut KafkaWriter, delivered: &mut BTreeSet<usize>) {
    for report in writer.take_delivery_reports() {
        match report {
            DeliveryReport::Delivered(tag) => {
                assert!(delivered.insert(tag.0), "{tag:?} was reported twice");
            }
            DeliveryReport::Unknown(tag, error) => panic!("{tag:?}: {error}"),
        }
    }
    std::thread::sleep(Duration::from_millis(2));
}

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for {description}");
    }
}

/// Reads `count` records of partition 1 and returns their numbers.
fn read_numbers(reader: &mut KafkaReader, count: usize) -> Vec<usize> {
    let mut numbers = Vec::new();
    wait_until("records to arrive", || {
        for event in reader.poll(Duration::from_millis(100)) {
            match event {
                LogReadEvent::Record { partition, record, .. } => {
                    assert_eq!(partition, LogPartition(1));
                    numbers.push(usize::from_le_bytes(record[..].try_into().unwrap()));
                }
                LogReadEvent::PositionUnavailable(partition) => {
                    panic!("the next record of {partition:?} is not in the topic")
                }
                LogReadEvent::Warning(_) => {}
            }
        }
        numbers.len() >= count
    });
    numbers
}

/// Waits until the reader reports that the broker does not have its position, and returns `true`.
fn wait_for_unavailable_position(reader: &mut KafkaReader) -> bool {
    let mut is_unavailable = false;
    wait_until("the unavailable position to be reported", || {
        for event in reader.poll(Duration::from_millis(100)) {
            assert!(!matches!(event, LogReadEvent::Record { .. }), "{event:?}");
            is_unavailable |= event == LogReadEvent::PositionUnavailable(LogPartition(1));
        }
        is_unavailable
    });
    is_unavailable
}

/// librdkafka accepts SCRAM only if it is built with OpenSSL; without it, creating a client fails.
#[test]
fn client_library_supports_what_the_build_claims() {
    let credentials = |mechanism| BrokerCredentials::Password {
        mechanism,
        username: "atoll".to_owned(),
        password: Secret("a secret".to_owned()),
    };
    let mechanisms = [SaslMechanism::Plain, SaslMechanism::ScramSha256, SaslMechanism::ScramSha512];
    let sasl_without_tls =
        mechanisms.map(|mechanism| BrokerSecurity::SaslPlaintext(credentials(mechanism)));
    let sasl_over_tls = mechanisms
        .map(|mechanism| BrokerSecurity::SaslSsl(BrokerTls::default(), credentials(mechanism)));
    let without_sasl = [BrokerSecurity::Plaintext, BrokerSecurity::Ssl(BrokerTls::default())];
    for security in without_sasl.into_iter().chain(sasl_without_tls).chain(sasl_over_tls) {
        assert!(!format!("{security:?}").contains("a secret"), "{security:?}");
        let is_supported = security.is_supported();
        assert!(is_supported || !cfg!(feature = "kafka-tls"), "{security:?}");
        let brokers =
            BrokerConfig { security, ..BrokerConfig::plaintext("127.0.0.1:1".to_owned()) };
        let writer = KafkaWriter::open(&brokers, "atoll.tests.none");
        let reader = KafkaReader::open(&brokers, "atoll.tests.none");
        assert_eq!([writer.is_ok(), reader.is_ok()], [is_supported; 2], "{brokers:?}");
    }
}

#[test]
fn links_over_kafka() {
    let Some(broker) = KafkaBroker::start("eu") else {
        return;
    };
    topics::check_repairs(&broker);
    records_arrive_once_and_in_order_after_a_broker_freeze(&broker);
    full_writer_refuses_records_until_the_broker_answers(&broker);
    delivery_reports_of_many_requests_are_collected_together(&broker);
    reader_starts_at_the_requested_position(&broker);
    paused_partition_delivers_no_records(&broker);
    stream_arrives_complete_after_a_broker_kill(&broker);
}

fn records_arrive_once_and_in_order_after_a_broker_freeze(broker: &KafkaBroker) {
    let brokers = BrokerConfig::plaintext(broker.address());
    let name = create_topic("frozen", &brokers);
    let mut writer = KafkaWriter::open(&brokers, &name).unwrap();
    let mut reader = KafkaReader::open(&brokers, &name).unwrap();
    reader.read(LogPartition(1), ReadStart::Beginning).unwrap();
    let mut delivered = write_numbers(&mut writer, 0..1_000);
    wait_until("the first records to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() > 100
    });
    broker.freeze().unwrap();
    let started = Instant::now();
    delivered.extend(write_numbers(&mut writer, 1_000..3_000));
    while started.elapsed() < Duration::from_secs(8) {
        collect_delivery_reports(&mut writer, &mut delivered);
    }
    broker.thaw().unwrap();
    delivered.extend(write_numbers(&mut writer, 3_000..4_000));
    wait_until("all records to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == 4_000
    });
    assert_eq!(read_numbers(&mut reader, 4_000), (0..4_000).collect::<Vec<_>>());
    assert_eq!(reader.poll(Duration::from_millis(500)), [], "no record arrives twice");
}

fn full_writer_refuses_records_until_the_broker_answers(broker: &KafkaBroker) {
    let brokers = BrokerConfig::plaintext(broker.address());
    let name = create_topic("full", &brokers);
    let mut writer = KafkaWriter::open(&brokers, &name).unwrap();
    let mut delivered = write_numbers(&mut writer, 0..1);
    wait_until("the first record to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == 1
    });
    broker.freeze().unwrap();
    let mut accepted = 1;
    let refused = loop {
        match writer.send(LogPartition(1), RecordTag(accepted), &encode_number(accepted)) {
            Ok(()) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < 100_000, "the writer's queue is never full");
    };
    assert_eq!(refused, RecordSendError::Full);
    broker.thaw().unwrap();
    let total = accepted + 500;
    delivered.extend(write_numbers(&mut writer, accepted..total));
    wait_until("all records to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == total
    });
    let mut reader = KafkaReader::open(&brokers, &name).unwrap();
    reader.read(LogPartition(1), ReadStart::Beginning).unwrap();
    assert_eq!(read_numbers(&mut reader, total), (0..total).collect::<Vec<_>>());
}

/// A caller that collects delivery reports a few times a second keeps up with a writer that sends
/// more often.
fn delivery_reports_of_many_requests_are_collected_together(broker: &KafkaBroker) {
    const RECORDS: usize = 100;
    const POLLS: usize = 20;
    let brokers = BrokerConfig::plaintext(broker.address());
    let name = create_topic("reports", &brokers);
    let mut writer = KafkaWriter::open(&brokers, &name).unwrap();
    for value in 0..RECORDS {
        let partition = LogPartition(u16::from(value % 2 == 1));
        let sent = writer.send(partition, RecordTag(value), &encode_number(value));
        sent.unwrap();
        // This is longer than the writer waits to fill a batch, so each record becomes a separate
        // request.
        std::thread::sleep(Duration::from_millis(40));
    }
    let mut delivered = BTreeSet::new();
    for _ in 0..POLLS {
        std::thread::sleep(Duration::from_millis(500));
        collect_delivery_reports(&mut writer, &mut delivered);
        if delivered.len() == RECORDS {
            return;
        }
    }
    panic!("{POLLS} polls returned {} of {RECORDS} delivery reports", delivered.len());
}

fn reader_starts_at_the_requested_position(broker: &KafkaBroker) {
    let brokers = BrokerConfig::plaintext(broker.address());
    let name = create_topic("positions", &brokers);
    let mut writer = KafkaWriter::open(&brokers, &name).unwrap();
    let mut delivered = write_numbers(&mut writer, 0..100);
    wait_until("all records to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == 100
    });
    let mut reader = KafkaReader::open(&brokers, &name).unwrap();
    reader.read(LogPartition(1), ReadStart::Position(60)).unwrap();
    assert_eq!(read_numbers(&mut reader, 40), (60..100).collect::<Vec<_>>());
    reader.read(LogPartition(1), ReadStart::Position(10)).unwrap();
    assert_eq!(read_numbers(&mut reader, 90), (10..100).collect::<Vec<_>>());
    reader.read(LogPartition(1), ReadStart::Time(1_000)).unwrap();
    assert_eq!(read_numbers(&mut reader, 100), (0..100).collect::<Vec<_>>());
    // This position is past the end, as after the topic was created again. The reader works
    // normally afterwards.
    reader.read(LogPartition(1), ReadStart::Position(5_000)).unwrap();
    assert!(wait_for_unavailable_position(&mut reader));
    reader.read(LogPartition(1), ReadStart::Beginning).unwrap();
    assert_eq!(read_numbers(&mut reader, 100), (0..100).collect::<Vec<_>>());
}

fn paused_partition_delivers_no_records(broker: &KafkaBroker) {
    let brokers = BrokerConfig::plaintext(broker.address());
    let name = create_topic("paused", &brokers);
    let mut writer = KafkaWriter::open(&brokers, &name).unwrap();
    let mut reader = KafkaReader::open(&brokers, &name).unwrap();
    reader.read(LogPartition(1), ReadStart::Beginning).unwrap();
    let mut delivered = write_numbers(&mut writer, 0..10);
    assert_eq!(read_numbers(&mut reader, 10), (0..10).collect::<Vec<_>>());
    reader.set_flow(LogPartition(1), PartitionFlow::Paused).unwrap();
    delivered.extend(write_numbers(&mut writer, 10..20));
    wait_until("all records to be delivered", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == 20
    });
    assert_eq!(reader.poll(Duration::from_secs(1)), []);
    reader.set_flow(LogPartition(1), PartitionFlow::Open).unwrap();
    assert_eq!(read_numbers(&mut reader, 10), (10..20).collect::<Vec<_>>());
}

/// Runs both ends of a link. The broker is killed while entries are in flight, and then started
/// again.
fn stream_arrives_complete_after_a_broker_kill(broker: &KafkaBroker) {
    let brokers = BrokerConfig::plaintext(broker.address());
    let name = create_topic("stream", &brokers);
    let mut sender = StreamSender::new(&brokers, &name);
    let mut receiver = StreamReceiver::new(&brokers, &name);
    for _ in 0..500 {
        sender.write_entry();
    }
    wait_until("the first entries to arrive", || {
        sender.poll();
        receiver.poll();
        receiver.applied_count() > 100
    });
    broker.kill().unwrap();
    for _ in 0..500 {
        sender.write_entry();
        sender.poll();
    }
    broker.restart().unwrap();
    // A new session repeats the entries that were not confirmed, even if none was lost.
    sender.open_session();
    wait_until("all entries to arrive", || {
        sender.poll();
        receiver.poll();
        receiver.applied_count() == sender.written_count()
    });
    assert_eq!(receiver.state(), LinkState::Replay, "no closed timestamp has arrived");
    sender.send_closed_timestamp();
    wait_until("a closed timestamp to arrive", || {
        sender.poll();
        receiver.poll();
        receiver.state() == LinkState::Live
    });
    wait_until("all entries to be confirmed", || {
        sender.poll();
        sender.confirmed_count() == sender.written_count()
    });
}
