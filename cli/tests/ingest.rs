//! Kafka topics that feed views, with a real Apache Kafka broker that `deploy/dev/kafka.sh` starts.
//!
//! If no broker is installed, the tests report themselves as skipped.

mod dead_letters;
mod event_ids;
mod event_stream;
mod events;
mod expression_fields;
mod failures;
mod flink;
mod formats;
mod how_to;
mod lookup_fields;
mod one_node;
mod processors;
mod producers;
mod regions;
