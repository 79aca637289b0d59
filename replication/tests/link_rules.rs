//! Tests the rules of region links one by one: a single link or outbox, with scripted events.

mod harness;

mod failures;
mod heartbeats;
mod incarnation_recovery;
mod outbox;
mod receiver;
mod tombstone_collector;
