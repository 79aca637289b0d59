//! Three regions of real processes with a real Kafka broker each. Rows that are written in one
//! region can be read in all regions, and stopped brokers and nodes lose no data.
//!
//! If no broker is installed, the tests report themselves as skipped.

mod aggregates;
mod backups;
mod concurrent_faults;
mod consistency_check;
mod deletions;
mod derived_fields;
mod event_ids;
mod failpoints;
mod foreign_records;
mod operations;
mod power;
mod region_failover;
mod replacements;
mod snapshots;
mod streams;
