//! A reader whose connections carry only a megabyte per second.

use super::{collect_delivery_reports, ensure_topic, topic_config, wait_until};
use kafka::{BrokerConfig, KafkaCompression};
use replication::link::ReadStart;
use shards::region_log::{
    LogPartition, LogReadEvent, RecordTag, RegionLogReader as _, RegionLogWriter as _,
    kafka::{KafkaReader, KafkaWriter, TopicConfig},
};
use std::{
    collections::BTreeSet,
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::Duration,
};
use test_harness::broker::KafkaBroker;

/// Each has a record of 800 KB. One response with all of them would take longer than a client waits.
const PARTITIONS: u16 = 7;

/// Forwards connections to the broker, and delays each byte of its responses by a microsecond.
fn run_slow_proxy(listener: TcpListener, broker: String) {
    for client in listener.incoming() {
        let mut client = client.unwrap();
        let Ok(mut server) = TcpStream::connect(&broker) else { return };
        let mut from_client = client.try_clone().unwrap();
        let mut to_server = server.try_clone().unwrap();
        thread::spawn(move || {
            let _ = io::copy(&mut from_client, &mut to_server);
            to_server.shutdown(Shutdown::Both)
        });
        thread::spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(length @ 1..) = server.read(&mut buffer)
                && client.write_all(&buffer[..length]).is_ok()
            {
                thread::sleep(Duration::from_micros(length as u64));
            }
        });
    }
}

#[test]
fn reader_catches_up_over_a_slow_link() {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_address = proxy.local_addr().unwrap();
    let Some(broker) = KafkaBroker::start_behind_proxy("slow", proxy_address.port()) else {
        return;
    };
    let broker_address = broker.address();
    thread::spawn(move || run_slow_proxy(proxy, broker_address));
    let brokers = BrokerConfig {
        compression: KafkaCompression::None,
        ..BrokerConfig::plaintext(proxy_address.to_string())
    };
    let topic = TopicConfig { partitions: PARTITIONS, ..topic_config("slow") };
    ensure_topic(&topic, &brokers).unwrap();
    let mut writer = KafkaWriter::open(&brokers, &topic.name).unwrap();
    let record = vec![0; 800_000].into();
    for partition in 0..PARTITIONS {
        writer.send(LogPartition(partition), RecordTag(partition.into()), &record).unwrap();
    }
    let mut delivered = BTreeSet::new();
    wait_until("the backlog to be written", || {
        collect_delivery_reports(&mut writer, &mut delivered);
        delivered.len() == usize::from(PARTITIONS)
    });
    let mut reader = KafkaReader::open(&brokers, &topic.name).unwrap();
    for partition in 0..PARTITIONS {
        reader.read(LogPartition(partition), ReadStart::Position(0)).unwrap();
    }
    let mut received = 0;
    wait_until("the backlog to arrive", || {
        let events = reader.poll(Duration::from_millis(100));
        received +=
            events.iter().filter(|event| matches!(event, LogReadEvent::Record { .. })).count();
        received == usize::from(PARTITIONS)
    });
}
