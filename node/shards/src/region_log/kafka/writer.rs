//! Writes to the topic of this node's region.

use crate::region_log::{
    DeliveryReport, LogPartition, RecordSendError, RecordTag, RegionLogWriter,
};
use bytes::Bytes;
use kafka::{BrokerConfig, KafkaLogContext, settings::CredentialsWatch};
use parking_lot::Mutex;
use proto::limits::LINK_RECORD_BYTES;
use rdkafka::{
    ClientContext,
    config::RDKafkaLogLevel,
    error::{KafkaError, RDKafkaErrorCode},
    producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer},
};
use std::sync::Arc;

/// The maximum number of records of one writer in flight: a few seconds of a busy node. The limit
/// bounds the memory during an outage; the shard's log has the records anyway.
pub const MAX_RECORDS_IN_FLIGHT: usize = 5_000;
/// The maximum size of the records in flight.
pub const MAX_BYTES_IN_FLIGHT: usize = 32 << 20;

/// The largest record, with Kafka's own header.
const MESSAGE_BYTES: usize = LINK_RECORD_BYTES + 1_024;

/// Collects the library's delivery reports on a thread of its own. A poll returns the reports of
/// only one request, and a record counts as in flight until its report is polled.
#[derive(Clone, Default)]
struct DeliveryReports(Arc<Mutex<Vec<DeliveryReport>>>);

impl ClientContext for DeliveryReports {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        KafkaLogContext.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        KafkaLogContext.error(error, reason);
    }
}

impl ProducerContext for DeliveryReports {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, tag: usize) {
        let tag = RecordTag(tag);
        self.0.lock().push(match result {
            Ok(_) => DeliveryReport::Delivered(tag),
            Err((error, _)) => DeliveryReport::Unknown(tag, error.to_string()),
        });
    }
}

/// Writes records to one topic. After the first record with an unknown outcome, its later reports
/// do not count: the caller drops it and opens another one.
pub struct KafkaWriter {
    topic: String,
    producer: Arc<ThreadedProducer<DeliveryReports>>,
    reports: DeliveryReports,
    credentials: CredentialsWatch,
}

impl KafkaWriter {
    /// Opens a writer to a topic. Does not fail if the brokers are unreachable: the writer waits
    /// for them.
    pub fn open(brokers: &BrokerConfig, topic: &str) -> Result<Self, RecordSendError> {
        let reports = DeliveryReports::default();
        let mut config = brokers.config();
        config
            .set("enable.idempotence", "true")
            .set("acks", "all")
            // A finite timeout would leave gaps: a record would be dropped and later ones
            // delivered.
            .set("message.timeout.ms", "0")
            .set("request.timeout.ms", "3000")
            // Waits for further records: one request per record would cost the brokers more than
            // the records themselves.
            .set("linger.ms", "3")
            .set("compression.type", brokers.compression.name())
            .set("message.max.bytes", MESSAGE_BYTES.to_string())
            .set("queue.buffering.max.messages", MAX_RECORDS_IN_FLIGHT.to_string())
            .set("queue.buffering.max.kbytes", (MAX_BYTES_IN_FLIGHT >> 10).to_string());
        let producer = brokers.connect(&config, reports.clone());
        Ok(Self {
            topic: topic.to_owned(),
            producer: producer.map_err(|error| RecordSendError::Broken(error.to_string()))?,
            reports,
            credentials: CredentialsWatch::default(),
        })
    }

    /// Lets the writer fail when the credentials change, so that its owner opens another one.
    pub fn until_changed(self, credentials: CredentialsWatch) -> Self {
        Self { credentials, ..self }
    }
}

impl RegionLogWriter for KafkaWriter {
    fn send(
        &mut self,
        partition: LogPartition,
        tag: RecordTag,
        record: &Bytes,
    ) -> Result<(), RecordSendError> {
        let message = BaseRecord::<(), [u8], usize>::with_opaque_to(&self.topic, tag.0)
            .partition(i32::from(partition.0))
            .payload(record);
        match self.producer.send(message) {
            Ok(()) => Ok(()),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => {
                Err(RecordSendError::Full)
            }
            Err((error, _)) => Err(RecordSendError::Broken(error.to_string())),
        }
    }

    fn take_delivery_reports(&mut self) -> Vec<DeliveryReport> {
        let mut reports = std::mem::take(&mut *self.reports.0.lock());
        let change = self.credentials.has_changed().then(|| "the credentials have changed".into());
        if let Some(error) = self.producer.client().fatal_error().map(|(_, error)| error).or(change)
        {
            let is_unknown =
                |report: &DeliveryReport| matches!(report, DeliveryReport::Unknown(..));
            if !reports.iter().any(is_unknown) {
                reports.push(DeliveryReport::Unknown(RecordTag(usize::MAX), error));
            }
        }
        reports
    }
}
